//! Connects relays, the routes that leave their vhost, to the vhosts of this server or cluster.
//!
//! A relay is a client of its plugin's protocol. Its stream is a pipe or a link instead of a listener's
//! socket, and needs no credentials: the route was authorized when it was added.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::internal::{BrokerHooks, DriverDeps, Handshake, resume_stream, task};
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{Authenticator, Credentials, HttpContext, LoginError, Protocol, Serve};
use framegate_broker::routes::Routes;
use framegate_broker::routes::relay::{ConnectHolds, Dialer, LISTENER, Stream, USER};
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use tokio::io::duplex;
use tokio::time::{Instant, sleep};

use super::{LocalShard, Node, Upstream, connect};
use crate::link::{Purpose, tunnel};
use crate::listeners::Io;
use crate::shutdown::until_signalled;

const PIPE_BYTES: usize = 256 * 1024;
/// How long a connection waits for an import. It is then closed, and its relay tries again.
const HOLD_WAIT: Duration = Duration::from_secs(10);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The node holds its shards and they hold the dialer, so its reference to the node is weak.
pub(super) fn dialer(node: &Arc<Node>) -> Dialer {
    let node = Arc::downgrade(node);
    Arc::new(move |vhost| Box::pin(dial(node.clone(), vhost.clone())))
}

/// Lets the bridges of a shard connect to their remote brokers.
pub(super) fn start_bridges(node: &Node, routes: &Routes, template: &HttpContext) {
    let Some((plugin, start)) = BrokerHooks::collect().bridges else { return };
    let context =
        HttpContext { settings: node.session_settings(plugin.protocol, LISTENER), ..template.clone() };
    routes.set_bridge_runner(start(&context));
}

async fn dial(node: Weak<Node>, vhost: Name) -> Result<Box<dyn Stream>, String> {
    let node = node.upgrade().ok_or("the server is shutting down")?;
    let index = node.config.shard_of(&vhost);
    let upstream = connect(&node, index, &Purpose::Route).await?;
    let (client, server) = duplex(PIPE_BYTES);
    task::spawn(async move {
        match upstream {
            Upstream::Local(shard) => serve(&node, &shard, Box::new(server)).await,
            Upstream::Remote(mut link, mut replaced) => {
                let forward = tunnel(server, &mut link.io, link.end.clone(), node.input_ended(index));
                until_signalled(&mut replaced, Box::pin(forward)).await;
            }
        }
    });
    Ok(Box::new(client))
}

/// Serves a relay's connection until it closes.
pub(crate) async fn serve(node: &Node, shard: &LocalShard, stream: Box<dyn Io>) {
    let Some(protocol) = BrokerHooks::collect().relay.and_then(|relay| Protocol::find(relay.protocol)) else {
        return;
    };
    let open = protocol.mounts.iter().find_map(|mount| match mount.serve {
        Serve::Stream(open) => Some(open),
        _ => None,
    });
    let Some(open) = open else { return };
    let holds = shard.management().state().get::<ConnectHolds>().holds.clone();
    let deadline = Instant::now() + HOLD_WAIT;
    while holds.is_held() {
        if Instant::now() >= deadline {
            return;
        }
        sleep(HOLD_POLL_INTERVAL).await;
    }
    if !shard.admits_clients(node.owner_timeout()).await {
        return;
    }
    let shared = shard.context().clone();
    let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let context = SessionContext {
        peer,
        listener: LISTENER,
        vhost: shared.vhost,
        anonymous: false,
        headers: shared.adaptors.headers().clone(),
        adaptors: shared.adaptors,
        state: shared.state,
        budget: shared.budget,
        settings: node.session_settings(protocol.name, LISTENER),
        message_bytes_max: shared.message_bytes_max,
    };
    let session = open(&context);
    let deps = DriverDeps {
        broker: shared.broker,
        authenticator: Arc::new(RouteLogin),
        context,
        stop: shared.stopping,
        metrics: Arc::default(),
    };
    let mut handshake = Handshake::default();
    handshake.endpoint = Some(Endpoint::new(protocol.name, LISTENER, peer));
    shard.track(Box::pin(resume_stream(stream, session, deps, handshake, |_| {}))).await;
}

/// Logs every connection in as the server itself.
struct RouteLogin;

impl Authenticator for RouteLogin {
    fn authenticate<'a>(
        &'a self,
        _: &'a Credentials,
        _: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        Box::pin(std::future::ready(Ok(Principal::internal(Name::from_static(USER)))))
    }
}
