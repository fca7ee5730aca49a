//! The dependencies that the server passes to each connection's driver.

use std::sync::Arc;

use framegate_broker::Broker;
use tokio::sync::watch;

use super::metrics::DriverMetrics;
use crate::session::SessionContext;
use crate::session::auth::Authenticator;

/// The dependencies of a driver, such as [`drive_stream`](crate::internal::drive_stream). Cheap to clone.
#[derive(Clone)]
pub struct DriverDeps {
    /// The broker.
    pub broker: Broker,
    /// Checks credentials.
    pub authenticator: Arc<dyn Authenticator>,
    /// The context that the session was created with.
    pub context: SessionContext,
    /// Becomes `true` at shutdown, which drains the session. The server aborts the task after a grace period.
    pub stop: watch::Receiver<bool>,
    /// Counters of the listener.
    pub metrics: Arc<DriverMetrics>,
}
