//! Starts the accept and receive loops of the bound listeners.

use std::net::SocketAddr;
use std::sync::Arc;

use framegate_adaptor_api::internal::{Handshake, task};
use tokio::net::TcpListener;

use super::accept::{Acceptor, accept};
use super::dispatch::StreamDispatcher;
use super::proxy::ProxyProtocol;
use super::{AcceptedStream, ConnectionLimiter, ListenerKind, Sockets, udp};
use crate::cluster::serve_link;
use crate::http::{Role, Routes, Server, dispatching_routes};
use crate::node::{Listener, Node, Service};

/// Serves the sockets of one listener until the node stops.
pub(crate) fn start(
    node: &Arc<Node>,
    listener: &Arc<Listener>,
    sockets: Sockets,
    limiter: &ConnectionLimiter,
) {
    match (sockets, &listener.plan.kind) {
        (Sockets::Tcp(sockets), _) => start_tcp(node, listener, sockets, limiter),
        (Sockets::Udp(socket), ListenerKind::Stream { protocol, open }) => {
            udp::start(
                node,
                listener,
                socket,
                StreamDispatcher::new(node, listener, protocol, *open),
                limiter,
            );
        }
        (Sockets::Udp(_), _) => unreachable!("only the mounts of sessions are planned as UDP"),
    }
}

fn start_tcp(
    node: &Arc<Node>,
    listener: &Arc<Listener>,
    sockets: Vec<TcpListener>,
    limiter: &ConnectionLimiter,
) {
    let name = listener.plan.name;
    let limiter = match listener.plan.kind {
        ListenerKind::Http(_) if listener.plan.has_own_credentials() => limiter.for_anonymous(),
        ListenerKind::Http(_) => limiter.clone(),
        ListenerKind::Stream { .. } | ListenerKind::Cluster => limiter.for_lasting(),
    };
    let acceptor = Acceptor {
        limiter,
        stats: Arc::clone(&listener.stats),
        proxy: listener.plan.proxy.clone().map(|trusted| ProxyProtocol::new(name, trusted)),
        tls: node.tls.get(name).cloned(),
        tracks_arrivals: matches!(listener.plan.kind, ListenerKind::Stream { .. }),
        stopping: node.stopping.clone(),
        abort: node.abort.clone(),
    };
    let http = |routes: Routes, role| {
        let server = Server::new(name, routes, role, &node.config.http, node.stopping.clone());
        move |stream, peer| server.clone().serve(stream, peer)
    };
    // A single shard that cannot move serves its clients without a dispatcher in between.
    let only_shard =
        node.shards.serving(0).filter(|shard| node.config.shards == 1 && shard.store().ownership().is_none());
    match (only_shard.as_ref().and_then(|shard| shard.service(name)), &listener.plan.kind) {
        (Some(Service::Http(routes)), _) => spawn(sockets, &acceptor, http(routes.clone(), Role::Direct)),
        (Some(Service::Stream(server)), _) => {
            let server = server.clone();
            spawn(sockets, &acceptor, move |mut stream, peer| {
                stream.tcp().limit_unsent_until_pause();
                let certificate_name = stream.certificate_name();
                server.serve(stream, peer, certificate_name, Handshake::default())
            });
        }
        (None, ListenerKind::Http(_)) => {
            spawn(sockets, &acceptor, http(dispatching_routes(node, listener), Role::Dispatcher));
        }
        (None, ListenerKind::Stream { protocol, open }) => {
            let dispatcher = Arc::new(StreamDispatcher::new(node, listener, protocol, *open));
            spawn(sockets, &acceptor, move |stream, peer| Arc::clone(&dispatcher).serve(stream, peer));
        }
        (None, ListenerKind::Cluster) => {
            let node = Arc::clone(node);
            spawn(sockets, &acceptor, move |stream, peer| serve_link(Arc::clone(&node), stream, peer));
        }
    }
}

fn spawn<F, C>(sockets: Vec<TcpListener>, acceptor: &Acceptor, serve: F)
where
    F: Fn(AcceptedStream, SocketAddr) -> C + Clone + Send + Sync + 'static,
    C: Future<Output = ()> + Send + 'static,
{
    for socket in sockets {
        task::spawn(accept(socket, acceptor.clone(), serve.clone()));
    }
}
