//! The task of one bridge: a route that a [`BridgePlugin`](super::bridge::BridgePlugin) runs.

use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::bridge::{Bridge, Direction, Phase, Runner};
use super::error::RouteError;
use super::forwarder::ForwarderHandle;
use super::refused_queue::RefusedQueue;
use super::relay::PLUGIN_FAILED;
use super::relay_task::contain_task;
use super::session::Session;
use super::status::{ForwardError, Progress};
use super::store::{RouteStore, StoredRoute};
use crate::handle::Broker;
use crate::types::name::Name;
use crate::types::problem::Reason;

const DRAIN_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the bridges of a broker, once the server can.
#[derive(Clone)]
pub(super) struct Bridges {
    pub(super) broker: Broker,
    pub(super) runner: Runner,
}

impl Bridges {
    /// Returns once a deleted route has finished, or `None` if the plugin has panicked.
    async fn run(&self, route: &StoredRoute, phase: Phase, progress: watch::Sender<Progress>) -> Option<()> {
        let spec = &route.spec;
        let bridge = Bridge {
            id: route.id,
            name: spec.name(),
            vhost: Name::new(spec.vhost()).ok()?,
            url: spec.from_url.as_ref().or(spec.to_url.as_ref())?.clone(),
            site: route.site.clone().unwrap_or_default(),
            direction: if route.has_backlog() {
                Direction::Out { backlog: route.queue() }
            } else {
                Direction::In
            },
            topics: spec.topic_map().ok()?,
            prefetch: spec.prefetch,
            phase,
            is_new: route.has_new_queue,
            broker: self.broker.clone(),
            refused_queue: RefusedQueue {
                broker: self.broker.clone(),
                spec: spec.clone(),
                reason: Reason::BridgeRefused,
                progress: progress.clone(),
            },
            progress,
        };
        contain_task(|| (self.runner)(bridge)).await
    }

    /// Ends the subscription of a deleted route, and forwards or discards what has waited for it.
    pub(super) async fn release(&self, route: &StoredRoute, force: bool) -> Result<(), String> {
        let phase = if force { Phase::Discarding } else { Phase::Draining };
        self.run(route, phase, watch::Sender::default()).await.ok_or_else(|| PLUGIN_FAILED.to_owned())
    }
}

pub(super) fn spawn(
    route: StoredRoute,
    mut session: Session,
    store: RouteStore,
    mut bridges: watch::Receiver<Option<Bridges>>,
) -> Result<ForwarderHandle, RouteError> {
    route.spec.topic_map()?;
    let is_unbound = route.bound_queue.is_some() && !route.draining;
    let (progress, reported) = watch::channel(Progress { is_unbound, ..Progress::default() });
    let (stop, stopped) = oneshot::channel();
    let run = async move {
        let bridges = bridges.wait_for(Option::is_some).await.ok().and_then(|bridges| bridges.clone());
        let Some(bridges) = bridges else { return };
        let phase = if route.draining { Phase::Draining } else { Phase::Running };
        while bridges.run(&route, phase, progress.clone()).await.is_some() {
            // The plugin does not see delayed messages.
            if !route.has_backlog() || store.is_drained(&route).await == Ok(true) {
                // If the broker has stopped, the next start deletes the route.
                let _ = store.delete(&route).await;
                return;
            }
            sleep(DRAIN_INTERVAL).await;
        }
        progress.send_modify(|progress| progress.error = Some(ForwardError::Other(PLUGIN_FAILED.to_owned())));
        std::future::pending::<()>().await;
    };
    let task = tokio::spawn(async move {
        tokio::select! {
            () = Box::pin(run) => {}
            // Another node may run the route from now on.
            () = session.closed() => {}
            _ = stopped => {}
        }
    });
    Ok(ForwarderHandle { stop, task, progress: reported })
}
