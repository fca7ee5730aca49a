//! Serves TCP protocols: creates a session for each connection and runs it in the driver.

use std::net::SocketAddr;
use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::internal::{DriverDeps, Handshake, resume_stream};
use framegate_adaptor_api::session::SessionContext;
use tokio::sync::watch;

use super::anonymous_user;
use super::plan::OpenSession;
use super::socket::AcceptedStream;
use super::stats::ListenerStats;
use crate::node::Listener;

/// Serves the connections of one listener on one shard. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StreamServer {
    open: OpenSession,
    context: Arc<HttpContext>,
    stats: Arc<ListenerStats>,
    protocol: &'static str,
    is_tls: bool,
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
        Self { open, context: Arc::new(context), stats, protocol, is_tls }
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
        let mut session = (self.open)(&context);
        if let Some(name) = certificate_name {
            session.certified(&name);
        }
        if let Some(arrival) = stream.arrival() {
            session.arrived(arrival);
        }
        let deps = DriverDeps {
            broker: shared.broker,
            authenticator: shared.authenticator,
            context,
            stop: shared.stopping,
            metrics: Arc::clone(self.stats.driver()),
        };
        resume_stream(stream.with_arrival(None), session, deps, handshake, AcceptedStream::unwatch)
    }
}
