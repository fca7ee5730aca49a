//! The channel over which a shard's owner lists, limits and closes the clients of a mirror.

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::MirrorHost;
use framegate_adaptor_api::{Authenticator as _, Credentials, LoginError};
use framegate_broker::mirror::Channel;
use framegate_broker::{Broker, Principal};
use futures_util::future::BoxFuture;

use super::MirrorShard;
use crate::node::{LocalShard, Node};

/// Runs the node's end.
pub(super) async fn run(node: &Node, mirror: &MirrorShard, channel: Channel) {
    let host = Host { node, broker: mirror.broker() };
    mirror.state().get::<Connections>().report_to_owner(&host, channel).await;
}

/// Runs the owner's end.
pub(super) async fn serve(node: &Node, shard: &LocalShard, peer: &str, channel: Channel) {
    let listeners: Vec<_> = node.listeners.iter().map(|listener| listener.plan.name).collect();
    let connections = shard.state().get::<Connections>();
    connections.serve_mirror(shard.broker(), peer, &listeners, channel).await;
}

struct Host<'a> {
    node: &'a Node,
    broker: &'a Broker,
}

impl MirrorHost for Host<'_> {
    fn broker(&self) -> &Broker {
        self.broker
    }

    fn update_users(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.node.update_directory(self.node.owner_timeout()))
    }

    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        self.node.users.authenticate(credentials, self.node.allows_anonymous())
    }
}
