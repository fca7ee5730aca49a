//! Serves links: the authenticated connections that other nodes open to the cluster listener.
//!
//! A link is served only by a shard on this node, and is never forwarded again.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Version;
use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::{Handshake, LinkLeases};
use framegate_adaptor_api::sharding::with_client_stopping;
use futures_util::TryFutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tower::ServiceExt as _;

use super::POLLS_PER_LEASE;
use super::forwarded::{ClientSignals, ECHO_TIME_MAX, PINGS_MAX, Ping, watch_standby};
use super::reachability::Target;
use crate::http::{Role, Server, to_link_response};
use crate::link::{
    Client, DEPARTURE_ACCEPTED, HANDSHAKE_TIMEOUT, HEARTBEAT_HOLDS_LEASE, HEARTBEAT_UNREACHABLE, LINK_ENDED,
    LinkError, Purpose, call, read_frame, write_json,
};
use crate::listeners::{AcceptedStream, CLUSTER};
use crate::management::{CALL_TIMEOUT, serve_call};
use crate::mirror;
use crate::node::{LocalShard, Node, Service, Stalls, relays};
use crate::shutdown::until_signalled;

/// Serves a link until it closes.
pub(crate) async fn serve_link(node: Arc<Node>, stream: AcceptedStream, peer: SocketAddr) {
    let should_warn = |reason| node.state.should_warn(CLUSTER, &format!("{} {reason}", peer.ip()));
    match serve(&node, stream).await {
        Ok(()) => {}
        Err(LinkError::Refused(reason)) if should_warn(reason.clone()) => {
            tracing::warn!(%peer, "link refused: {reason}");
        }
        Err(error) => tracing::debug!(%peer, "link closed: {error}"),
    }
}

async fn serve(node: &Node, mut stream: AcceptedStream) -> Result<(), LinkError> {
    let Some(links) = &node.links else { return Ok(()) };
    let accepted = until_signalled(&mut node.stopping.clone(), Box::pin(links.accept(&mut stream))).await;
    let Some((preamble, responder)) = accepted.transpose()? else { return Ok(()) };
    let shard = node.shards.local().find(|shard| {
        (shard.index(), shard.broker().epoch().0) == (preamble.shard, preamble.epoch) && !shard.is_draining()
    });
    let Some(shard) = shard else {
        return Ok(responder.reply(&mut stream, Err(preamble.not_served_by(&node.name))).await?);
    };
    // Before the reply, because the standby may then report at once that the client has left.
    let signals = match (&preamble.purpose, preamble.id) {
        (Purpose::Client(Client { standby, has_stalled, .. }), Some(link)) => {
            if *has_stalled {
                shard.standbys().client_links.record_stall(standby);
            }
            Some(watch_standby(node, &shard, standby.clone(), link, &mut stream))
        }
        _ => None,
    };
    responder.reply(&mut stream, Ok(())).await?;
    let _peer = match &preamble.purpose {
        Purpose::Heartbeat { standby, is_stopping: false, .. } => {
            Some(links.peers().register(standby, &preamble))
        }
        _ => None,
    };
    let is_edge = preamble.is_from_edge();
    let result = match preamble.purpose {
        Purpose::Client(client) => {
            shard.track_connection(Box::pin(serve_client(node, &shard, stream, client, signals))).await
        }
        Purpose::Heartbeat { standby, is_stopping: true, .. } => {
            shard.standbys().announce_departure(standby);
            stream.write_u8(DEPARTURE_ACCEPTED).await?;
            return Ok(stream.flush().await?);
        }
        Purpose::Heartbeat { standby, address, is_stopping: false } => {
            let target = address.clone().map(|address| Target { name: standby.clone(), address });
            let (pings, stalls) = shard.standbys().client_links.receive_pings(standby.clone());
            let _registration = shard.standbys().register(standby, address, is_edge);
            if target.is_some() {
                node.reachability.request_probes();
            }
            let heartbeats = pin!(send_heartbeats(node, &shard, target.as_ref(), stream, pings, &stalls));
            until_signalled(&mut shard.stopped(), heartbeats).await
        }
        Purpose::FailedLogin(login) => {
            shard.report_failed_login(&login);
            return Ok(());
        }
        Purpose::Call { service } => {
            if let Some(kind) = mirror::Kind::of_service(node, &service) {
                return Box::pin(mirror::serve_link(kind, node, &shard, stream)).await;
            }
            let request = timeout(CALL_TIMEOUT, call::read_message(&mut stream)).await??;
            let outcome = serve_call(&shard, &service, request).await;
            return Ok(timeout(CALL_TIMEOUT, call::reply(&mut stream, outcome)).await??);
        }
        Purpose::Calls { service } => {
            until_signalled(&mut shard.draining(), Box::pin(serve_calls(&shard, &service, stream))).await
        }
        Purpose::Spread { successor, owned } => {
            let answer = super::spreading::answer(node, &shard, &successor, owned).await;
            return Ok(write_json(&mut stream, &answer).await?);
        }
        Purpose::Probe => return Ok(()),
        Purpose::Route => {
            relays::serve(node, &shard, Box::new(stream)).await;
            return Ok(());
        }
        Purpose::Handover { successor } => {
            let answer = super::handover::nominate(node, &shard, &successor).await;
            return Ok(write_json(&mut stream, &answer).await?);
        }
    };
    result.unwrap_or(Ok(()))
}

async fn serve_client(
    node: &Node,
    shard: &LocalShard,
    stream: AcceptedStream,
    client: Client,
    signals: Option<ClientSignals>,
) -> Result<(), LinkError> {
    let Some(ClientSignals { stopping, mut abandoned, leases }) = signals else {
        return serve_until(node, shard, stream, client, shard.draining(), None).await;
    };
    // A WebSocket outlives this call and is cut off by its socket, which a blocked publisher does not touch.
    let served = until_signalled(
        &mut abandoned,
        pin!(serve_until(node, shard, stream, client, stopping, Some(leases))),
    )
    .await;
    served.unwrap_or_else(|| Err(LinkError::Failed("its standby sends no heartbeats".to_owned())))
}

/// Serves a forwarded client, and asks it to close at `stopping`.
async fn serve_until(
    node: &Node,
    shard: &LocalShard,
    mut stream: AcceptedStream,
    client: Client,
    stopping: watch::Receiver<bool>,
    leases: Option<LinkLeases>,
) -> Result<(), LinkError> {
    // Direct reads find an end of input that has arrived, even if the reactor has yet to report it.
    stream.unwatch();
    match shard.service(&client.listener) {
        Some(Service::Stream(server)) => {
            let mut handshake = Handshake::default();
            if !server.is_udp() {
                handshake.input = timeout(HANDSHAKE_TIMEOUT, read_frame(&mut stream)).await??;
            }
            handshake.logins = client.logins;
            if !shard.admits_clients(node.owner_timeout()).await {
                return Err(LinkError::Failed("the shard cannot confirm its lease or its users".to_owned()));
            }
            let server = server.with_stopping(stopping);
            if server.is_udp() {
                let link = stream.tcp().link();
                server.serve_peer(Box::new(stream), client.address, link).await;
            } else {
                let stream = stream.with_arrival(client.arrival);
                // Use the client's certificate name. The link's own certificate identifies only the standby.
                server.serve(stream, client.address, client.certified, handshake).await;
            }
        }
        Some(Service::Http(routes)) => {
            let router = routes.router().clone();
            let service = tower::service_fn(move |request: Request| {
                // A standby sends the next HTTP/1 request only after it has forwarded the previous response.
                if let Some(leases) = leases.as_ref().filter(|_| request.version() != Version::HTTP_2) {
                    leases.clear();
                }
                let response = LinkLeases::scope(leases.clone(), router.clone().oneshot(request));
                with_client_stopping(stopping.clone(), response).map_ok(to_link_response)
            });
            // The connection stays open for the requests that a stopping standby still forwards.
            let routes = routes.with_router(Router::new().fallback_service(service));
            let server = Server::new(CLUSTER, routes, Role::Link, &node.config.http, shard.draining());
            server.serve(stream, client.address).await;
        }
        None => return Err(LinkError::Refused(format!("unknown listener {:?}", client.listener))),
    }
    Ok(())
}

/// Answers requests to one service until the link closes or is idle.
async fn serve_calls(shard: &LocalShard, service: &str, mut stream: AcceptedStream) -> Result<(), LinkError> {
    loop {
        let request = timeout(CALL_TIMEOUT, call::read_message(&mut stream)).await??;
        let outcome = serve_call(shard, service, request).await;
        timeout(CALL_TIMEOUT, call::reply(&mut stream, outcome)).await??;
    }
}

/// Sends heartbeats until the standby fails to echo one. A ping causes a heartbeat at once, and is answered at its
/// echo.
async fn send_heartbeats(
    node: &Node,
    shard: &LocalShard,
    target: Option<&Target>,
    mut stream: AcceptedStream,
    mut pings: mpsc::Receiver<Ping>,
    stalls: &Stalls,
) -> Result<(), LinkError> {
    let mut waiting: Vec<Ping> = Vec::new();
    let mut prompt_since = Instant::now();
    let interval = node.lease() / POLLS_PER_LEASE;
    stalls.beat(interval);
    loop {
        let sent_at = Instant::now();
        let mut heartbeat = if shard.holds_lease() { HEARTBEAT_HOLDS_LEASE } else { 0 };
        if target.is_some_and(|target| node.reachability.has_failed(target)) {
            heartbeat |= HEARTBEAT_UNREACHABLE;
        }
        stream.write_u8(heartbeat).await?;
        stream.flush().await?;
        timeout(node.lease(), read_echo(shard, &mut stream)).await??;
        stalls.beat(interval);
        if sent_at.elapsed() > ECHO_TIME_MAX {
            prompt_since = Instant::now();
        }
        for ping in waiting.drain(..) {
            let _ = ping.send(prompt_since);
        }
        // The sender outlives this receiver, so this never returns without a ping.
        let _ = timeout(interval, pings.recv_many(&mut waiting, PINGS_MAX)).await;
    }
}

/// Reads the echo of a heartbeat, and the ids of ended links that precede it.
async fn read_echo(shard: &LocalShard, stream: &mut AcceptedStream) -> io::Result<()> {
    while stream.read_u8().await? == LINK_ENDED {
        if let Some(link) = NonZeroU64::new(stream.read_u64().await?) {
            shard.standbys().client_links.set_client_left(link, shard.state().get::<Connections>());
        }
    }
    Ok(())
}
