//! Starts the routes of a shard, and decides when a new owner may remove or replace a configured one.
//!
//! A route that is removed misses the events that are published until it is added again. An owner therefore
//! adds its own routes at once, but keeps the others until its standbys have the same routes as it has.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::internal::task;
use framegate_broker::Broker;
use framegate_broker::routes::{RouteError, RouteHooks, Routes, Startup};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::exit::FatalError;
use crate::node::Node;
use crate::shutdown::until_signalled;

/// The standbys must agree for one lease, within this range, so that all of them have had time to link.
const AGREEMENT_MIN: Duration = Duration::from_secs(2);
const AGREEMENT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the stored and configured routes of a shard, which this node serves until `draining` is set.
pub(crate) async fn start_routes(
    node: &Arc<Node>,
    index: u16,
    broker: &Broker,
    state: &ServerState,
    hooks: RouteHooks,
    mut draining: watch::Receiver<bool>,
) -> Result<Arc<Routes>, FatalError> {
    let vhosts = node.config.vhosts_of(index);
    let configured = &node.config.routes;
    let failed = |error: RouteError| FatalError::usage(format!("cannot start routes: {error}"));
    let keeps = node.links.is_some() && !node.shards.succession(index).is_cold_start();
    let mut imported = node.imported.clone();
    // A route would create the queues of the definitions without their arguments.
    let is_held = !*imported.borrow();
    let startup = Startup { keeps_obsolete: keeps, is_held };
    let routes = Routes::start(broker, &vhosts, configured, startup, hooks).await.map_err(failed)?;
    let routes = state.get_or_init(|| routes);
    if is_held {
        // The shard may not be serving yet when the import ends.
        let held = Arc::clone(&routes);
        task::spawn(async move {
            if imported.wait_for(|is_imported| *is_imported).await.is_ok() {
                release_routes(&held).await;
            }
        });
    }
    if !keeps {
        return Ok(routes);
    }
    let node = Arc::clone(node);
    let kept = Arc::clone(&routes);
    let reconcile = async move {
        wait_for_agreement(&node, index).await;
        if let Err(error) = kept.reconcile(&node.config.routes).await {
            tracing::error!(shard = index, "cannot apply the configured routes: {error}");
        }
    };
    task::spawn(async move { until_signalled(&mut draining, Box::pin(reconcile)).await });
    Ok(routes)
}

/// Starts the routes that have waited for the import of the definitions.
pub(crate) async fn release_routes(routes: &Routes) {
    if let Err(error) = routes.release().await {
        tracing::error!("cannot start routes: {error}");
    }
}

async fn wait_for_agreement(node: &Node, index: u16) {
    let period = node.lease().clamp(AGREEMENT_MIN, AGREEMENT_MAX);
    let mut since = Instant::now();
    while since.elapsed() < period {
        sleep(POLL_INTERVAL).await;
        if !node.links.as_ref().is_some_and(|links| links.peers().agree_on_routes(index)) {
            since = Instant::now();
        }
    }
}
