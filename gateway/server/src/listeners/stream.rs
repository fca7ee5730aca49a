//! Serves TCP protocols: creates a session for each connection and runs it in the driver.

use std::net::SocketAddr;
use std::sync::Arc;

use framegate_adaptor_api::{DriverDeps, HttpContext, Session, SessionContext, drive_stream};
use framegate_broker::Name;

use super::socket::AcceptedStream;
use super::stats::ListenerStats;
use crate::http::RouterInputs;

/// Serves the connections of one listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StreamServer {
    name: &'static str,
    open: fn(&SessionContext) -> Box<dyn Session>,
    context: HttpContext,
    stats: Arc<ListenerStats>,
}

impl StreamServer {
    pub(crate) fn new(
        name: &'static str,
        protocol: &'static str,
        open: fn(&SessionContext) -> Box<dyn Session>,
        vhost: Name,
        inputs: &RouterInputs,
        stats: &Arc<ListenerStats>,
    ) -> Self {
        let settings = inputs.settings.get(protocol).cloned().unwrap_or_default();
        let context = HttpContext { vhost, settings, ..inputs.context.clone() };
        Self { name, open, context, stats: Arc::clone(stats) }
    }

    /// Starts the protocol's background tasks.
    pub(crate) fn start_tasks(&self, protocol: &str) {
        framegate_adaptor_api::start_tasks(protocol, &self.context);
    }

    /// Serves a connection until it closes.
    pub(crate) fn serve(self, stream: AcceptedStream, peer: SocketAddr) -> impl Future<Output = ()> + Send {
        let shared = self.context;
        let context = SessionContext {
            peer,
            listener: self.name,
            vhost: shared.vhost,
            anonymous: shared.anonymous,
            headers: shared.adaptors.headers().clone(),
            adaptors: shared.adaptors,
            budget: shared.budget,
            settings: shared.settings,
            message_bytes_max: shared.message_bytes_max,
        };
        let mut session = (self.open)(&context);
        if let Some(name) = stream.certified() {
            session.certified(name);
        }
        let deps = DriverDeps {
            broker: shared.broker,
            authenticator: shared.authenticator,
            context,
            stop: shared.stopping,
            metrics: Arc::clone(self.stats.driver()),
        };
        drive_stream(stream, session, deps)
    }
}
