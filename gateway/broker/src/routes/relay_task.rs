//! The task of one relay: a route that a [`RelayPlugin`] runs as a client of both ends.
//!
//! - On this server, a relay connects as the user `routes` and counts against the vhost's connection limit.
//! - Vhosts are found by name. Deleting a vhost deletes the relays to and from it. A configured relay is blocked
//!   instead, and resumes in a new vhost of that name.
//! - A relay from a topic or exchange outside its vhost binds a durable queue there, which it drains and
//!   deletes when the route is deleted. If a configured route gets another source or key, the old queue stays
//!   bound until the new one is, so a message may arrive twice.
//! - After a forced deletion or the deletion of the route's vhost, that queue remains if its source cannot be
//!   reached, and a warning names it. For a deleted vhost, the server retries for about a minute, but not
//!   after a restart.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::bridge_task::Bridges;
use super::error::RouteError;
use super::forwarder::ForwarderHandle;
use super::hooks::RouteHooks;
use super::refused_queue::RefusedQueue;
use super::relay::{
    Dialer, Location, NO_REFUSED_MESSAGE, PLUGIN_FAILED, Relay, RelayPlugin, Source, Target, Task,
};
use super::session::Session;
use super::spec::End;
use super::status::{ForwardError, Progress};
use super::store::{RouteStore, StoredRoute};
use super::vhost_tokens::VhostTokens;
use crate::AMQ_TOPIC;
use crate::types::callback::contain;
use crate::types::name::Name;
use crate::types::problem::Reason;
use crate::types::route::Endpoint;

const PREFETCH_DEFAULT: u16 = 1000;
/// How long a stopping relay may wait for its outstanding confirms.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const BIND_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the queue of a deleted vhost's relay is tried, with pauses of `RELEASE_TIMEOUT`.
const RELEASE_ATTEMPTS_MAX: u32 = 12;
/// How long adding a relay waits for the binding of its queue.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);

/// What routes need from the server. It provides the dialer and the bridges only once it has started.
#[derive(Clone, Default)]
pub(super) struct Transports {
    pub(super) hooks: RouteHooks,
    pub(super) dialer: watch::Sender<Option<Dialer>>,
    pub(super) bridges: watch::Sender<Option<Bridges>>,
}

/// Starts a relay. A draining one leaves its queue bound until its `successors` have bound theirs.
pub(super) fn spawn(
    mut route: StoredRoute,
    mut session: Session,
    store: RouteStore,
    transports: &Transports,
    vhost_tokens: VhostTokens,
    successors: Vec<watch::Receiver<Progress>>,
) -> Result<ForwarderHandle, RouteError> {
    let plugin = transports.hooks.relay_for("route", &route.spec.name())?;
    let source = source_of(&route)?;
    let target = target_of(&route)?;
    let vhost = Name::new(route.spec.vhost())?;
    let forwarded = route.finished.unwrap_or(0);
    let is_finished = route.finished.is_some();
    let is_unbound = route.bound_queue.is_some() && !route.draining;
    let (progress, reported) =
        watch::channel(Progress { forwarded, is_unbound, is_finished, ..Progress::default() });
    let (stop, stopped) = oneshot::channel();
    let (stop_relay, stopping) = watch::channel(false);
    let mut dialer = transports.dialer.subscribe();
    let rebind = Box::pin(keep_bound(route.clone(), store.clone(), progress.clone()));
    let (refused_message, changes) = watch::channel(None);
    let save_refused_messages = Box::pin(save_refused_messages(route.clone(), store.clone(), changes));
    let refused_queue = RefusedQueue {
        broker: store.broker().clone(),
        spec: route.spec.clone(),
        reason: Reason::RelayRefused,
        progress: progress.clone(),
    };
    let ack_holds = session.shared().ack_holds.clone();
    let id = route.id;
    let locate = vhost_tokens.locator(&route);
    let run = async move {
        let mut stop = stopping.clone();
        for mut successor in successors {
            tokio::select! {
                _ = successor.wait_for(|progress| !progress.is_unbound) => {}
                _ = stop.wait_for(|is_stopping| *is_stopping) => return,
            }
        }
        let dialer = dialer.wait_for(Option::is_some).await.ok().and_then(|dialer| dialer.clone());
        let Some(dialer) = dialer.filter(|_| !is_finished) else { return };
        let stored =
            store.load_refused_message(&route).await.unwrap_or_else(|_| Some(NO_REFUSED_MESSAGE.to_vec()));
        refused_message.send_if_modified(|refused_message| {
            *refused_message = stored;
            false
        });
        let shard_store = store.clone();
        let relay = Relay {
            name: route.spec.name(),
            vhost,
            source,
            target,
            prefetch: route.spec.prefetch.unwrap_or(PREFETCH_DEFAULT),
            until_empty: route.spec.until_empty || route.draining,
            only_existing: route.spec.only_existing,
            dialer,
            locate,
            ack_holds,
            stopping,
            is_shard_stopping: Arc::new(move || shard_store.is_stopping()),
            progress: progress.clone(),
            refused_message,
            refused_queue,
        };
        if route.draining && route.bound_queue.is_some() {
            while release_source(plugin, relay.source.clone(), relay.dialer.clone(), false).await.is_err() {
                if !run_plugin(plugin, relay.clone()).await {
                    return;
                }
                sleep(Duration::from_secs(1)).await;
            }
            let _ = store.delete(&route).await;
            return;
        }
        while run_plugin(plugin, relay.clone()).await {
            // A write fails only if the broker has stopped. The next start then finds the source empty again.
            if !route.draining {
                route.finished = Some(progress.borrow().forwarded);
                if store.save(&route).await.is_ok() {
                    progress.send_modify(|progress| progress.is_finished = true);
                }
                return;
            }
            // The plugin does not see the messages that a lost connection still holds.
            if store.is_drained(&route).await == Ok(true) {
                let _ = store.delete(&route).await;
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    let task = tokio::spawn(async move {
        let mut run = Box::pin(run);
        tokio::select! {
            () = &mut run => {}
            () = rebind => {}
            () = save_refused_messages => {}
            // Another node may run the route from now on.
            () = session.closed() => {}
            _ = stopped => {
                stop_relay.send_replace(true);
                let _ = timeout(STOP_TIMEOUT, run).await;
            }
        }
        vhost_tokens.forget(id);
    });
    Ok(ForwarderHandle { stop, task, progress: reported })
}

/// Returns whether the relay has finished. After a panic it stays blocked, because every new attempt would count
/// against the delivery limit of the source.
async fn run_plugin(plugin: &RelayPlugin, mut relay: Relay) -> bool {
    if let Some(is_finished) = contain_task(|| (plugin.run)(relay.clone())).await {
        return is_finished;
    }
    let error = ForwardError::Other(PLUGIN_FAILED.to_owned());
    relay.progress.send_modify(|progress| progress.error = Some(error));
    let _ = relay.stopping.wait_for(|is_stopping| *is_stopping).await;
    false
}

/// Runs a plugin's task. Returns `None` if it panics.
pub(super) async fn contain_task<T>(start: impl FnOnce() -> Task<T>) -> Option<T> {
    let mut task = contain("relay", start)?;
    poll_fn(|cx| contain("relay", || task.as_mut().poll(cx).map(Some)).unwrap_or(Poll::Ready(None))).await
}

/// Stores each change of a relay's refused message. Returns only after the relay has.
async fn save_refused_messages(
    route: StoredRoute,
    store: RouteStore,
    mut changes: watch::Receiver<Option<Vec<u8>>>,
) {
    while changes.changed().await.is_ok() {
        let refused_message = changes.borrow_and_update().clone();
        // The message may exceed a limit of this server. Otherwise a write fails only if the broker has stopped.
        if store.save_refused_message(&route, refused_message.as_deref()).await.is_err() {
            let _ = store.save_refused_message(&route, Some(NO_REFUSED_MESSAGE)).await;
        }
    }
}

/// Binds a backlog again and again, because its exchange may be deleted and declared anew. Never returns.
async fn keep_bound(route: StoredRoute, store: RouteStore, progress: watch::Sender<Progress>) {
    if route.draining || !route.has_backlog() || !matches!(route.spec.from, Endpoint::Exchange(_)) {
        return std::future::pending().await;
    }
    loop {
        let error = store.bind_backlog(&route).await.err().map(|error| error.to_string());
        progress.send_modify(|progress| progress.bind_error = error);
        sleep(BIND_INTERVAL).await;
    }
}

/// Waits until a new relay has bound its queue or has failed to, and returns its progress.
pub(super) async fn wait_until_bound(mut progress: watch::Receiver<Progress>) -> Progress {
    // An error of the target says nothing about the source.
    let has_tried = |progress: &Progress| {
        !progress.is_unbound
            || matches!(progress.error, Some(ForwardError::Source(_) | ForwardError::Other(_)))
    };
    let _ = timeout(BIND_TIMEOUT, progress.wait_for(has_tried)).await;
    progress.borrow().clone()
}

/// Removes the queue that a deleted route has bound in another vhost or broker. Fails if the queue may remain.
pub(super) async fn release(route: &StoredRoute, transports: &Transports, force: bool) -> Result<(), String> {
    if route.spec.is_bridge(&transports.hooks) {
        let bridges = transports.bridges.borrow().clone().ok_or("the server is starting")?;
        let released = timeout(RELEASE_TIMEOUT, Box::pin(bridges.release(route, force))).await;
        return released.unwrap_or_else(|_| Err("timed out".to_owned()));
    }
    let plugin = transports.hooks.relay_for("route", "").map_err(|error| error.to_string())?;
    let source = source_of(route).map_err(|error| error.to_string())?;
    let dialer = transports.dialer.borrow().clone().ok_or("the server is starting")?;
    release_source(plugin, source, dialer, force).await
}

/// Removes the queues that the relays of a deleted vhost have bound elsewhere. This runs in the background, because
/// an unreachable source must not delay the deletion, or the start of a shard.
pub(super) fn release_all(mut routes: Vec<StoredRoute>, transports: Transports) {
    routes.retain(|route| route.bound_queue.is_some());
    tokio::spawn(async move {
        for attempt in 1..=RELEASE_ATTEMPTS_MAX {
            for route in std::mem::take(&mut routes) {
                match release(&route, &transports, true).await {
                    Ok(()) => {}
                    Err(_) if attempt < RELEASE_ATTEMPTS_MAX => routes.push(route),
                    Err(reason) => warn_of_remaining_queue(&route, &reason, &transports.hooks),
                }
            }
            if routes.is_empty() {
                return;
            }
            sleep(RELEASE_TIMEOUT).await;
        }
    });
}

pub(super) fn warn_of_remaining_queue(route: &StoredRoute, reason: &str, hooks: &RouteHooks) {
    if route.spec.is_bridge(hooks) {
        let route = route.spec.name();
        return tracing::warn!(route, reason, "the subscription of a deleted route may remain");
    }
    let queue = route.bound_queue.as_deref();
    let route = route.spec.name();
    tracing::warn!(route, queue, reason, "the queue of a deleted route may remain");
}

async fn release_source(
    plugin: &RelayPlugin,
    source: Source,
    dialer: Dialer,
    force: bool,
) -> Result<(), String> {
    let result = timeout(RELEASE_TIMEOUT, contain_task(|| (plugin.release)(source, dialer, force))).await;
    let result = result.unwrap_or_else(|_| Some(Err("timed out".to_owned())));
    result.unwrap_or_else(|| Err(PLUGIN_FAILED.to_owned()))
}

fn location(end: &End<'_>) -> Result<Location, RouteError> {
    Ok(match end.url {
        Some(url) => Location::Remote(url.clone()),
        None => Location::Vhost(Name::new(end.vhost)?),
    })
}

fn source_of(route: &StoredRoute) -> Result<Source, RouteError> {
    let location = location(&route.spec.source())?;
    let (queue, binding) = match &route.bound_queue {
        Some(queue) => (Name::new(queue)?, Some(route.spec.binding())),
        None => (route.queue(), None),
    };
    Ok(Source { location, queue, binding, is_draining: route.draining })
}

fn target_of(route: &StoredRoute) -> Result<Target, RouteError> {
    let end = route.spec.target();
    let (exchange, key) = match end.endpoint {
        Endpoint::Exchange(name) => (name.clone(), end.key.map(Name::new).transpose()?),
        Endpoint::Topic(name) => (Name::from_static(AMQ_TOPIC), Some(name.clone())),
        Endpoint::Queue(name) | Endpoint::Jobs(name) => (Name::default(), Some(name.clone())),
    };
    let has_own_key = end.key.is_some();
    let is_predeclared = route.spec.to_predeclared;
    Ok(Target { location: location(&end)?, exchange, key, has_own_key, is_predeclared })
}
