//! The channel over which a shard's owner lists, limits and closes the clients of a mirror.

use std::time::Duration;

use framegate_adaptor_api::connections::{Connections, MirrorHost};
use framegate_adaptor_api::{Authenticator as _, Credentials, LoginError};
use framegate_broker::mirror::Channel;
use framegate_broker::{Broker, Principal};
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::MirrorShard;
use crate::node::{LocalShard, Node};

/// How often the owner asks a gateway for the tokens of the users who own webhooks.
const TOKENS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the gateway's end.
pub(super) async fn run(node: &Node, mirror: &MirrorShard, channel: Channel) {
    let host = Host { node, broker: mirror.broker() };
    mirror.state().get::<Connections>().report_to_owner(&host, channel).await;
}

/// Runs the owner's end.
pub(super) async fn serve(node: &Node, shard: &LocalShard, gateway: &str, channel: Channel) {
    let listeners: Vec<_> = node.listeners.iter().map(|listener| listener.plan.name).collect();
    let connections = shard.state().get::<Connections>();
    tokio::select! {
        () = connections.serve_mirror(shard.broker(), gateway, &listeners, channel) => {}
        () = follow_owner_logins(node, &connections, gateway) => {}
    }
}

/// Repeats the logins that JWT users with webhooks have made on `gateway`, because a webhook runs only while
/// this node knows a valid token of its owner. Never ends.
async fn follow_owner_logins(node: &Node, connections: &Connections, gateway: &str) {
    loop {
        sleep(TOKENS_INTERVAL).await;
        let owners = node.users.jwt_owners();
        if !owners.is_empty() {
            for token in connections.fetch_mirror_tokens(gateway, owners).await {
                // A token that this node refuses leaves the webhooks suspended, which is logged.
                let _ = node.users.authenticate(&Credentials::token(token), false).await;
            }
        }
    }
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

    fn tokens(&self, users: &[String]) -> Vec<String> {
        self.node.users.jwts_of(users)
    }
}
