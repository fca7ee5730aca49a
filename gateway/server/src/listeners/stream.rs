//! Serves TCP and UDP protocols: creates a session for each connection or peer, and runs it in the driver.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::internal::{DriverDeps, Handshake, drive_datagrams, resume_stream};
use framegate_adaptor_api::session::SessionContext;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::anonymous_user;
use super::plan::OpenSession;
use super::socket::{AcceptedStream, Io};
use super::stats::ListenerStats;
use crate::config::UdpSection;
use crate::node::Listener;

/// Serves the connections of one listener on one shard. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StreamServer {
    open: OpenSession,
    context: Arc<HttpContext>,
    stats: Arc<ListenerStats>,
    protocol: &'static str,
    is_tls: bool,
    udp: Option<UdpSection>,
}

impl StreamServer {
    pub(crate) fn new(
        protocol: &'static str,
        open: OpenSession,
        mut context: HttpContext,
        listener: &Listener,
    ) -> Self {
        context.anonymous |= listener.plan.anonymous_user.is_some();
        context.authenticator = anonymous_user::authenticator(context.authenticator, &listener.plan);
        let stats = Arc::clone(&listener.stats);
        let is_tls = listener.plan.tls.is_some();
        Self { open, context: Arc::new(context), stats, protocol, is_tls, udp: listener.plan.udp }
    }

    pub(crate) fn is_udp(&self) -> bool {
        self.udp.is_some()
    }

    /// Returns a server whose sessions drain at `stopping` instead of with the shard.
    pub(crate) fn with_stopping(&self, stopping: watch::Receiver<bool>) -> Self {
        let context = Arc::new(HttpContext { stopping, ..HttpContext::clone(&self.context) });
        Self { context, ..self.clone() }
    }

    /// Serves a connection until it closes. `certificate_name` is the name in the client's certificate.
    pub(crate) fn serve(
        &self,
        mut stream: AcceptedStream,
        peer: SocketAddr,
        certificate_name: Option<String>,
        mut handshake: Handshake,
    ) -> impl Future<Output = ()> + Send + use<> {
        let mut endpoint = Endpoint::new(self.protocol, self.stats.name(), peer);
        endpoint.link = stream.tcp().link();
        handshake.endpoint = Some(endpoint.with_local(stream.local_addr_of(peer)).with_tls(self.is_tls));
        let deps = self.driver_deps(peer);
        let mut session = (self.open)(&deps.context);
        if let Some(name) = certificate_name {
            session.certified(&name);
        }
        if let Some(arrival) = stream.arrival() {
            session.arrived(arrival);
        }
        resume_stream(stream.with_arrival(None), session, deps, handshake, AcceptedStream::unwatch)
    }

    /// Serves a UDP peer until its stream of length-prefixed datagrams ends. `link` is set if another node forwards it.
    pub(crate) fn serve_peer(
        &self,
        stream: Box<dyn Io>,
        peer: SocketAddr,
        link: Option<NonZeroU64>,
    ) -> BoxFuture<'static, ()> {
        let mut endpoint = Endpoint::new(self.protocol, self.stats.name(), peer);
        endpoint.link = link;
        let amplification_max = self.udp.unwrap_or_default().amplification_max;
        Box::pin(drive_datagrams(stream, self.open, self.driver_deps(peer), endpoint, amplification_max))
    }

    fn driver_deps(&self, peer: SocketAddr) -> DriverDeps {
        let shared = HttpContext::clone(&self.context);
        let anonymous = shared.allows_anonymous();
        let context = SessionContext {
            peer,
            listener: self.stats.name(),
            vhost: shared.vhost,
            anonymous,
            headers: shared.adaptors.headers().clone(),
            adaptors: shared.adaptors,
            state: shared.state,
            budget: shared.budget,
            settings: shared.settings,
            message_bytes_max: shared.message_bytes_max,
        };
        DriverDeps {
            broker: shared.broker,
            authenticator: shared.authenticator,
            context,
            stop: shared.stopping,
            metrics: Arc::clone(self.stats.driver()),
        }
    }
}
