//! The kinds of channels between a mirror and the shard's owner, and what runs at their two ends.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::internal::{BrokerHooks, MirrorChannel};
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_broker::mirror::{Channel, serve_feeds, serve_requests};
use futures_util::future::join;
use tokio::time::{sleep, timeout};

use super::{MirrorShard, clients};
use crate::link::{HANDSHAKE_TIMEOUT, LinkError, call, channel};
use crate::listeners::Io;
use crate::node::{LocalShard, Node};
use crate::shutdown::signalled;

/// How long a shard that is being released goes on serving its channels, for the work of its last clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A node needs time to link again, however short the lease is.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// Topic subscriptions and their presence.
    Feeds,
    /// The list of clients, with their admission, closing and traffic.
    Clients,
    /// HTTP publishes and the other requests of WebSockets, with their replies and deliveries.
    Requests,
    /// The state that a protocol's sessions share. An owner without the protocol's listener lacks it.
    Protocol(&'static MirrorChannel),
}

impl Kind {
    /// Returns the kinds that a node's listeners need.
    pub(super) fn all(node: &Node) -> Vec<Self> {
        let mut kinds = vec![Self::Feeds, Self::Clients, Self::Requests];
        let mounts = node.listeners.iter().flat_map(|listener| listener.plan.mounts());
        for channel in mounts.filter_map(|http| VhostRoutes::find(http.mount.name)?.channel()) {
            if kinds.iter().all(|kind| kind.service() != channel.service) {
                kinds.push(Self::Protocol(channel));
            }
        }
        kinds
    }

    /// Returns the name of the call that opens such a channel. It ends with the version of the messages.
    pub(super) fn service(self) -> &'static str {
        match self {
            Self::Feeds => "mirror.feeds.1",
            Self::Clients => "mirror.clients.1",
            Self::Requests => "mirror.requests.1",
            Self::Protocol(channel) => channel.service,
        }
    }

    pub(crate) fn of_service(node: &Node, service: &str) -> Option<Self> {
        Self::all(node).into_iter().find(|kind| kind.service() == service)
    }
}

/// Runs the node's end of a channel.
pub(super) async fn run(kind: Kind, node: &Node, mirror: &MirrorShard, channel: Channel) {
    match kind {
        Kind::Feeds => mirror.mirror().run_feeds(channel).await,
        Kind::Clients => clients::run(node, mirror, channel).await,
        Kind::Requests => mirror.mirror().run_requests(channel).await,
        Kind::Protocol(ends) => (ends.run)(mirror.state(), channel).await,
    }
}

/// Runs the owner's end of a channel, until the shard stops.
pub(super) async fn serve(kind: Kind, node: &Node, shard: &LocalShard, peer: &str, channel: Channel) {
    let serve = async {
        match kind {
            Kind::Feeds => serve_feeds(shard.broker(), channel).await,
            Kind::Clients => clients::serve(node, shard, peer, channel).await,
            Kind::Requests => {
                let users = Arc::clone(&node.users);
                let context = shard.context().clone();
                let restore = BrokerHooks::collect().member_filter;
                let restore = Box::new(move |text: &str| restore?(text, &context));
                let find_login = Box::new(move |reference: &str| users.find_login(reference));
                let admit = |version: u64| (version == node.users_version()).then(|| shard.work_guard());
                serve_requests(shard.broker(), restore, find_login, &admit, shard.draining(), channel).await;
            }
            Kind::Protocol(ends) => (ends.serve)(shard.context(), channel).await,
        }
    };
    let mut draining = shard.draining();
    let mut stopped = shard.stopped();
    let released = async {
        signalled(&mut draining).await;
        let _ = timeout(DRAIN_TIMEOUT, signalled(&mut stopped)).await;
    };
    tokio::select! {
        // The last replies must be queued before the channel closes.
        biased;
        () = Box::pin(serve) => {}
        () = released => {}
    }
}

/// Serves a channel that another node has opened. The request of its call is the node's name. The reply is the
/// owner's time, which a mirror needs before it serves its first client.
pub(crate) async fn serve_link(
    kind: Kind,
    node: &Node,
    shard: &LocalShard,
    mut stream: impl Io,
) -> Result<(), LinkError> {
    let peer = timeout(HANDSHAKE_TIMEOUT, call::read_message(&mut stream)).await??;
    let peer = String::from_utf8_lossy(&peer).into_owned();
    call::reply(&mut stream, Ok(shard.broker().calendar().now_ms().to_be_bytes().to_vec())).await?;
    let (near, far) = Channel::pair();
    let served = pin!(join(serve(kind, node, shard, &peer, near), channel::carry(stream, far)));
    // A hung node leaves its links open, and does not read what is left to send.
    let absent = shard.standbys().absent(peer.clone(), node.lease().max(ABSENCE_MIN));
    let mut draining = shard.draining();
    let released = async {
        signalled(&mut draining).await;
        sleep(2 * DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        _ = served => {}
        () = absent => {}
        () = released => {}
    }
    Ok(())
}
