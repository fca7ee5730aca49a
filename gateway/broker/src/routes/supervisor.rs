//! Adds, deletes and recovers the routes of one vhost.
//!
//! Changes run on the supervisor's task, so they are serialized and complete even if their caller is
//! cancelled. A deleted route from a topic is *draining* until it has forwarded its *backlog*, the events
//! that it had already queued.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use super::bridge_task;
use super::cycle::{Graph, check_relays};
use super::error::RouteError;
use super::forwarder::{Forwarder, ForwarderHandle};
use super::hooks::RouteHooks;
use super::relay_task::{self, Transports};
use super::session::Session;
use super::spec::{RouteSpec, TOO_MANY_ROUTES};
use super::status::{Progress, RouteInfo, RouteOrigin, RouteState};
use super::store::{RELAY_ID_BASE, RouteStore, StoredRoute};
use super::vhost_tokens::VhostTokens;
use crate::access::Principal;
use crate::handle::Broker;
use crate::limits::ROUTES_MAX;
use crate::shared::RouteLink;
use crate::types::error::{BrokerError, Kind};
use crate::types::internal::{LOCAL_RELAY_QUEUE_PREFIX, REMOTE_RELAY_QUEUE_PREFIX};
use crate::types::name::Name;
use crate::types::route::Endpoint;

pub(super) type Responder<T> = oneshot::Sender<Result<T, RouteError>>;

pub(super) enum Command {
    /// Adds a route that has been checked, authorized and normalized.
    Add(Box<RouteSpec>, Responder<(RouteInfo, watch::Receiver<Progress>)>),
    Delete {
        principal: Principal,
        name: String,
        force: bool,
        reply: Responder<()>,
    },
    /// Deletes the relays to and from these vhosts, except configured ones.
    Detach(Arc<[Name]>, Responder<()>),
    List(Responder<Vec<RouteInfo>>),
    /// Lists the routes that take new messages from this vhost.
    Readers(Responder<Vec<QueueReader>>),
    /// Makes the configured routes equal to these, which have been normalized.
    Reconcile(Vec<RouteSpec>, RouteOrigin, Responder<()>),
    /// Replaces the first route with the second, unless another change has come first.
    Replace(Box<[RouteSpec; 2]>, Responder<()>),
    /// Starts the routes that [`Startup::is_held`] has held back.
    Release(Responder<()>),
    /// Stops the routes and keeps their definitions. The sender is dropped once they have stopped.
    Stop(oneshot::Sender<()>),
}

/// How the routes of a broker start.
#[derive(Debug, Clone, Copy, Default)]
pub struct Startup {
    /// Whether a stored route that the configuration has removed or replaced runs until
    /// [`Routes::reconcile`](super::Routes::reconcile). A configured route that conflicts with it waits for that too.
    pub keeps_obsolete: bool,
    /// Whether routes only collect their backlogs and create no endpoints until
    /// [`Routes::release`](super::Routes::release), so that an import can declare their queues first.
    pub is_held: bool,
}

/// A route, and the queue or backlog that it reads.
pub(super) struct QueueReader {
    pub(super) queue: Name,
    pub(super) spec: RouteSpec,
    /// Why the route cannot forward its next message.
    pub(super) blocker: Option<String>,
}

struct RunningRoute {
    stored: StoredRoute,
    forwarder: ForwarderHandle,
}

impl RunningRoute {
    fn is_finished(&self) -> bool {
        self.stored.finished.is_some() || self.forwarder.progress().is_finished
    }
}

pub(super) struct Supervisor {
    broker: Broker,
    vhost: Name,
    store: RouteStore,
    routes: BTreeMap<u64, RunningRoute>,
    /// The last id of an ordinary route and of a relay.
    last_ids: [u64; 2],
    transports: Transports,
    /// See [`StoredRoute::site`]. It is taken from a stored bridge, or generated for the first one.
    site: Option<String>,
    is_held: bool,
    /// The routes that are not draining, for cycle detection.
    active: watch::Sender<Arc<[RouteSpec]>>,
    vhost_tokens: VhostTokens,
}

impl Supervisor {
    /// Starts the stored routes, and reconciles them with the configuration.
    pub(super) async fn recover(
        broker: &Broker,
        vhost: &Name,
        mut configured: Vec<RouteSpec>,
        Startup { keeps_obsolete, is_held }: Startup,
        transports: &Transports,
    ) -> Result<Self, RouteError> {
        let (active, routes) = watch::channel(Arc::default());
        let mut supervisor = Self {
            broker: broker.clone(),
            vhost: vhost.clone(),
            store: RouteStore::new(broker, vhost),
            routes: BTreeMap::new(),
            last_ids: [0, RELAY_ID_BASE],
            transports: transports.clone(),
            site: None,
            is_held,
            active,
            vhost_tokens: VhostTokens::new(routes, transports.hooks.clone()),
        };
        let mut removed = Vec::new();
        let mut kept = Vec::new();
        for mut route in supervisor.store.load().await? {
            supervisor.last_ids[usize::from(route.spec.is_relay())] = route.id;
            supervisor.site = supervisor.site.or_else(|| route.site.clone());
            match configured.iter().position(|spec| spec.name == route.spec.name) {
                _ if route.draining => removed.push(route),
                Some(index) if configured[index] == route.spec => {
                    configured.remove(index);
                    if route.origin != RouteOrigin::Config {
                        route.origin = RouteOrigin::Config;
                        supervisor.store.save(&route).await?;
                    }
                    supervisor.resume(route).await?;
                }
                None if route.origin == RouteOrigin::Api => supervisor.resume(route).await?,
                _ if keeps_obsolete => {
                    let name = route.spec.name();
                    tracing::info!(%vhost, route = name, "keeping a route that other nodes may have configured");
                    kept.push(route.clone());
                    supervisor.resume(route).await?;
                }
                _ => {
                    log_removal(&route);
                    removed.push(route);
                }
            }
        }
        // The successor of a kept relay waits for `reconcile`, which passes the queue on.
        let mut configured = pair_with_predecessors(configured, &mut removed, &transports.hooks);
        configured.retain(|(spec, _)| !kept.iter().any(|route| route.collects_for(spec, &transports.hooks)));
        for route in removed.extract_if(.., |route| route.bound_queue.is_none()).collect::<Vec<_>>() {
            supervisor.drain(route).await?;
        }
        for (spec, predecessor) in configured {
            let route = spec.name();
            match supervisor.add(spec, RouteOrigin::Config, predecessor.as_ref()).await {
                // A route that was kept may have its name, or form a cycle with it.
                Err(error) if keeps_obsolete => {
                    tracing::warn!(%vhost, route, %error, "cannot add a configured route yet");
                }
                result => result.map(drop)?,
            }
        }
        // The sources of these relays may have publishers already, so their successors start first.
        for route in removed {
            supervisor.drain(route).await?;
        }
        Ok(supervisor)
    }

    /// Serves commands until the returned sender is dropped.
    pub(super) fn spawn(mut self) -> mpsc::Sender<Command> {
        let (sender, mut commands) = mpsc::channel(1);
        tokio::spawn(async move {
            while let Some(command) = commands.recv().await {
                let count = self.routes.len();
                self.routes.retain(|_, route| !(route.stored.draining && route.forwarder.is_finished()));
                if self.routes.len() < count {
                    self.publish_targets();
                }
                match command {
                    Command::Add(spec, reply) => drop(reply.send(self.add_at_run_time(*spec).await)),
                    Command::Delete { principal, name, force, reply } => {
                        drop(reply.send(self.delete(&principal, name, force).await));
                    }
                    Command::Detach(vhosts, reply) => drop(reply.send(self.detach(&vhosts).await)),
                    Command::List(reply) => drop(reply.send(self.list().await)),
                    Command::Readers(reply) => drop(reply.send(Ok(self.readers()))),
                    Command::Reconcile(specs, origin, reply) => {
                        drop(reply.send(self.reconcile(specs, origin).await));
                    }
                    Command::Replace(specs, reply) => drop(reply.send(self.replace(*specs).await)),
                    Command::Release(reply) => drop(reply.send(self.release().await)),
                    Command::Stop(_stopped) => {
                        while let Some((_, route)) = self.routes.pop_first() {
                            route.forwarder.stop().await;
                        }
                        self.publish_active();
                        return;
                    }
                }
            }
        });
        sender
    }

    fn hooks(&self) -> &RouteHooks {
        &self.transports.hooks
    }

    async fn release(&mut self) -> Result<(), RouteError> {
        if !std::mem::take(&mut self.is_held) {
            return Ok(());
        }
        let (draining, others): (Vec<_>, Vec<_>) =
            self.routes.values().map(|route| route.stored.clone()).partition(|route| route.draining);
        for route in others {
            self.resume(route).await?;
        }
        for route in draining {
            let session = Session::open(&self.broker, &route.spec)?;
            self.start(route, session);
        }
        Ok(())
    }

    async fn create_endpoints(&self, session: &mut Session, spec: &RouteSpec) -> Result<(), BrokerError> {
        // Like the remote broker's own clients, a bridge needs no stored topics.
        if self.is_held || spec.is_bridge(self.hooks()) {
            Ok(())
        } else {
            session.create_endpoints(spec).await
        }
    }

    /// Removes, replaces and adds routes to match the configuration, while clients publish. With the origin `Api`, it
    /// only replaces and adds.
    ///
    /// An old backlog stays bound until its replacement is, so an event may be forwarded twice but is never
    /// missed. If a route cannot be added, the old routes that have no replacement go on.
    async fn reconcile(
        &mut self,
        mut configured: Vec<RouteSpec>,
        origin: RouteOrigin,
    ) -> Result<(), RouteError> {
        let is_obsolete = |route: &StoredRoute| {
            let is_named = configured.iter().any(|spec| spec.name == route.spec.name);
            let is_affected = match origin {
                RouteOrigin::Config => is_named || route.origin == origin,
                RouteOrigin::Api => is_named && route.origin == origin,
            };
            is_affected && !route.draining && !configured.contains(&route.spec)
        };
        let obsolete: Vec<_> = self.routes.extract_if(.., |_, route| is_obsolete(&route.stored)).collect();
        self.publish_active();
        let mut stopped = Vec::new();
        for (_, RunningRoute { stored, forwarder }) in obsolete {
            forwarder.stop().await;
            stopped.push(stored);
        }
        let mut result = Ok(());
        configured.retain(|spec| !self.active.borrow().contains(spec));
        for (spec, predecessor) in pair_with_predecessors(configured, &mut stopped, self.hooks()) {
            result = result.and(self.add(spec, origin, predecessor.as_ref()).await.map(drop));
            stopped.extend(predecessor.filter(|route| !self.routes.contains_key(&route.id)));
        }
        for route in stopped {
            let is_replaced = self.active.borrow().iter().any(|spec| spec.name == route.spec.name);
            if result.is_ok() || is_replaced {
                log_removal(&route);
                self.drain(route).await?;
            } else {
                self.resume(route).await?;
            }
        }
        result
    }

    async fn replace(&mut self, [old, new]: [RouteSpec; 2]) -> Result<(), RouteError> {
        if !self.active.borrow().contains(&old) {
            return Err(RouteError::Changed(old.name()));
        }
        self.reconcile(vec![new], RouteOrigin::Api).await
    }

    /// Starts a stored route. If clients have changed its endpoints, the route may be blocked, but startup
    /// must not fail.
    async fn resume(&mut self, route: StoredRoute) -> Result<(), RouteError> {
        let mut session = Session::open(&self.broker, &route.spec)?;
        let created = self.create_endpoints(&mut session, &route.spec).await;
        if let Err(error) = created.and(self.store.bind_backlog(&route).await) {
            tracing::warn!(route = route.spec.name(), %error, "cannot create the endpoints of a route");
        }
        self.start(route, session);
        Ok(())
    }

    async fn add_at_run_time(
        &mut self,
        spec: RouteSpec,
    ) -> Result<(RouteInfo, watch::Receiver<Progress>), RouteError> {
        let id = self.add(spec, RouteOrigin::Api, None).await?;
        let route = &self.routes[&id];
        Ok((self.describe(route).await?, route.forwarder.progress.clone()))
    }

    /// Stops and returns the draining relay of the same name whose queue `spec` can continue. That relay's own
    /// password may no longer work.
    async fn stop_predecessor(&mut self, spec: &RouteSpec) -> Option<StoredRoute> {
        let is_predecessor = |old: &StoredRoute| {
            old.draining && old.spec.name == spec.name && old.collects_for(spec, self.hooks())
        };
        let id = self.routes.values().find(|route| is_predecessor(&route.stored))?.stored.id;
        let RunningRoute { stored, forwarder } = self.routes.remove(&id)?;
        forwarder.stop().await;
        Some(stored)
    }

    /// Adds a route, and returns its id. It takes the id and the bound queue of a stopped `predecessor`, so one
    /// write replaces that.
    async fn add(
        &mut self,
        spec: RouteSpec,
        origin: RouteOrigin,
        predecessor: Option<&StoredRoute>,
    ) -> Result<u64, RouteError> {
        match self.routes.values().find(|route| !route.stored.draining && route.stored.spec.name == spec.name)
        {
            Some(route) if route.stored.spec == spec => return Ok(route.stored.id),
            Some(_) => return Err(RouteError::Exists(spec.name())),
            None if self.routes.len() >= ROUTES_MAX => return Err(TOO_MANY_ROUTES.into()),
            None => {}
        }
        if let Some(text) = &spec.filter {
            self.hooks().compile_filter(text)?;
        }
        let mut session = Session::open(&self.broker, &spec)?;
        Graph::new(&session.shared().topology.load(), &self.active.borrow()).check(&spec, None)?;
        let running = self.routes.values().filter(|route| !route.stored.draining && !route.is_finished());
        check_relays(running.map(|route| &route.stored.spec).collect(), &spec, self.hooks())?;
        // A relay is checked when it has connected.
        if !spec.is_relay() {
            self.vhost_tokens.check(&spec)?;
        }
        // A misspelt exchange must not leave a new target behind.
        if origin == RouteOrigin::Api
            && spec.source().is_own
            && let Endpoint::Exchange(name) = &spec.from
            && session.shared().topology.load().exchange(&self.vhost, name).is_none()
        {
            let name = name.clone();
            let vhost = self.vhost.clone();
            return Err(BrokerError::NotFound { kind: Kind::Exchange, name, vhost }.into());
        }
        self.create_endpoints(&mut session, &spec).await?;
        let draining = if predecessor.is_none() { self.stop_predecessor(&spec).await } else { None };
        let predecessor = predecessor.or(draining.as_ref());
        let (id, bound_queue) = if let Some(route) = predecessor {
            (route.id, route.bound_queue.clone())
        } else {
            let last_id = &mut self.last_ids[usize::from(spec.is_relay())];
            *last_id += 1;
            let prefix = if spec.source().url.is_some() {
                REMOTE_RELAY_QUEUE_PREFIX
            } else {
                LOCAL_RELAY_QUEUE_PREFIX
            };
            // The name is random, because several servers may copy from one exchange.
            let bound_queue = (spec.copies() && !spec.source().is_own)
                .then(|| format!("{prefix}{:032x}", rand::random::<u128>()));
            (*last_id, bound_queue)
        };
        let has_new_queue = predecessor.is_none();
        let new_site = || format!("{:016x}", rand::random::<u64>());
        let site = spec.is_bridge(self.hooks()).then(|| self.site.get_or_insert_with(new_site).clone());
        let route = StoredRoute {
            id,
            spec,
            origin,
            draining: false,
            bound_queue,
            finished: None,
            site,
            has_new_queue,
        };
        self.store.save(&route).await?;
        match self.store.bind_backlog(&route).await {
            // A configured route may be older than its exchange. It is blocked until that is declared.
            Err(BrokerError::NotFound { .. }) if origin == RouteOrigin::Config => {}
            Err(error) => {
                self.store.delete(&route).await?;
                return Err(error.into());
            }
            Ok(()) => {}
        }
        self.start(route, session);
        Ok(id)
    }

    /// Deletes the route with this name. `force` discards its backlog, and those of draining routes of that
    /// name.
    async fn delete(&mut self, principal: &Principal, name: String, force: bool) -> Result<(), RouteError> {
        let mut ids = Vec::new();
        let mut is_configured = false;
        for RunningRoute { stored, .. } in
            self.routes.values().filter(|route| route.stored.spec.name() == name)
        {
            stored.spec.authorize(principal)?;
            if stored.origin == RouteOrigin::Config && !stored.draining {
                is_configured = true;
            } else {
                ids.push(stored.id);
            }
        }
        if is_configured && (ids.is_empty() || !force) {
            return Err(RouteError::Configured(name));
        }
        if ids.is_empty() {
            return Err(RouteError::NotFound(name));
        }
        self.remove(ids, force).await
    }

    async fn detach(&mut self, vhosts: &[Name]) -> Result<(), RouteError> {
        let mut ids = Vec::new();
        for RunningRoute { stored, .. } in self.routes.values() {
            let mut others = [&stored.spec.from_vhost, &stored.spec.to_vhost].into_iter().flatten();
            if let Some(other) = others.find(|other| vhosts.iter().any(|vhost| *vhost == other.as_str()))
                && (stored.origin == RouteOrigin::Api || stored.draining)
            {
                let route = stored.spec.name();
                tracing::info!(vhost = %self.vhost, route, other, "deleting a route whose other vhost was deleted");
                ids.push(stored.id);
            }
        }
        self.remove(ids, true).await
    }

    /// Stops and deletes routes. `force` discards their backlogs.
    async fn remove(&mut self, ids: Vec<u64>, force: bool) -> Result<(), RouteError> {
        for id in ids {
            let Some(RunningRoute { stored, forwarder }) = self.routes.remove(&id) else { continue };
            let progress = forwarder.progress.clone();
            forwarder.stop().await;
            self.publish_active();
            let mut is_done = force;
            if stored.bound_queue.is_some() {
                // A relay that has never reached its source, for example with a misspelt URL, has no backlog.
                is_done |= stored.has_new_queue && progress.borrow().is_unbound;
                match relay_task::release(&stored, &self.transports, force).await {
                    Ok(()) => is_done = true,
                    Err(reason) if is_done => {
                        relay_task::warn_of_remaining_queue(&stored, &reason, self.hooks());
                    }
                    Err(_) => {}
                }
            }
            if is_done {
                self.store.delete(&stored).await?;
            } else {
                self.drain(stored).await?;
            }
        }
        Ok(())
    }

    /// Deletes a stopped route, or leaves that to a forwarder if it may have a backlog of confirmed events.
    async fn drain(&mut self, mut route: StoredRoute) -> Result<(), RouteError> {
        let mut has_messages = route.bound_queue.is_some();
        if route.has_backlog() {
            self.store.unbind_backlog(&route).await?;
            has_messages = !self.store.is_drained(&route).await?;
        }
        if !has_messages {
            return Ok(self.store.delete(&route).await?);
        }
        if !route.draining {
            route.draining = true;
            self.store.save(&route).await?;
        }
        let session = Session::open(&self.broker, &route.spec)?;
        self.start(route, session);
        Ok(())
    }

    /// Returns the progress of the routes that may replace a draining one: they have its name or its target.
    fn successors(&self, old: &StoredRoute) -> Vec<watch::Receiver<Progress>> {
        let is_replaceable = old.draining && old.bound_queue.is_some();
        let is_successor =
            |new: &RouteSpec| is_replaceable && (new.name == old.spec.name || new.to == old.spec.to);
        let successors = self.routes.values().filter(|route| is_successor(&route.stored.spec));
        successors.map(|route| route.forwarder.progress.clone()).collect()
    }

    /// A route that this build cannot run, for example without its plugin, is blocked and keeps its messages.
    fn start(&mut self, stored: StoredRoute, session: Session) {
        let route = stored.clone();
        let store = self.store.clone();
        let forwarder = if self.is_held {
            Ok(ForwarderHandle::idle(None))
        } else if stored.spec.is_bridge(self.hooks()) {
            bridge_task::spawn(route, session, store, self.transports.bridges.subscribe())
        } else if stored.spec.is_relay() {
            relay_task::spawn(
                route,
                session,
                store,
                &self.transports,
                self.vhost_tokens.clone(),
                self.successors(&stored),
            )
        } else {
            Forwarder::spawn(route, session, store, self.active.subscribe(), self.hooks())
        };
        let forwarder = forwarder.unwrap_or_else(|error| {
            tracing::error!(vhost = %self.vhost, route = stored.spec.name(), %error, "cannot start a route");
            ForwarderHandle::idle(Some(error.to_string()))
        });
        self.routes.insert(stored.id, RunningRoute { stored, forwarder });
        self.publish_active();
    }

    /// Sends the current list of non-draining routes to the forwarders, and to the checks of publishes.
    fn publish_active(&self) {
        let active = self.routes.values().filter(|route| !route.stored.draining);
        let links = active.clone().filter_map(|route| link_of(&route.stored)).collect();
        self.broker.shared().route_links.set(&self.vhost, links);
        self.active.send_replace(active.map(|route| route.stored.spec.clone()).collect());
        self.publish_targets();
    }

    /// Tells the shard which queues the routes feed, for example so that it does not reclaim them.
    fn publish_targets(&self) {
        let targets = self.routes.values().filter_map(|route| target_queue_of(&route.stored)).collect();
        self.broker.shared().route_targets.set(&self.vhost, targets);
    }

    fn readers(&self) -> Vec<QueueReader> {
        let reads = |route: &&RunningRoute| route.stored.spec.source().is_own && !route.is_finished();
        let describe = |RunningRoute { stored, forwarder }: &RunningRoute| QueueReader {
            queue: stored.queue(),
            spec: stored.spec.clone(),
            blocker: forwarder.progress().blocker(),
        };
        self.routes.values().filter(reads).map(describe).collect()
    }

    async fn list(&self) -> Result<Vec<RouteInfo>, RouteError> {
        let mut routes = Vec::with_capacity(self.routes.len());
        for route in self.routes.values() {
            routes.push(self.describe(route).await?);
        }
        Ok(routes)
    }

    async fn describe(&self, route: &RunningRoute) -> Result<RouteInfo, RouteError> {
        let RunningRoute { stored, forwarder } = route;
        let is_finished = route.is_finished();
        let progress = forwarder.progress();
        let error = progress.blocker();
        let Progress { forwarded, skipped, mut pending, .. } = progress;
        if stored.spec.source().is_own {
            // Problem reports list the routes, and must not wait for the disk.
            pending = match self.broker.admin().monitor(&self.vhost).queue(&stored.queue()).await {
                Ok(queue) => queue.ready + queue.unacked,
                Err(BrokerError::NotFound { .. }) => 0,
                Err(error) => return Err(error.into()),
            };
        }
        let state = match error {
            _ if stored.draining => RouteState::Draining,
            _ if is_finished => RouteState::Finished,
            Some(_) => RouteState::Blocked,
            None => RouteState::Running,
        };
        Ok(RouteInfo {
            spec: stored.spec.clone(),
            origin: stored.origin,
            state,
            error,
            forwarded,
            skipped,
            pending,
        })
    }
}

/// Pairs each new route with the obsolete relay whose bound queue it can continue, preferably one of its name.
fn pair_with_predecessors(
    specs: Vec<RouteSpec>,
    obsolete: &mut Vec<StoredRoute>,
    hooks: &RouteHooks,
) -> Vec<(RouteSpec, Option<StoredRoute>)> {
    let mut pairs: Vec<(RouteSpec, Option<StoredRoute>)> =
        specs.into_iter().map(|spec| (spec, None)).collect();
    for any_name in [false, true] {
        for (spec, predecessor) in pairs.iter_mut().filter(|(_, predecessor)| predecessor.is_none()) {
            let index = obsolete.iter().position(|route| {
                route.collects_for(spec, hooks) && (any_name || route.spec.name == spec.name)
            });
            *predecessor = index.map(|index| obsolete.remove(index));
        }
    }
    pairs
}

fn log_removal(StoredRoute { spec, .. }: &StoredRoute) {
    tracing::info!(vhost = %spec.vhost(), route = spec.name(), "route removed or replaced");
}

/// Returns the vhost and name of a route's target, if that is a queue of this server and the route has not finished.
fn target_queue_of(route: &StoredRoute) -> Option<(Name, Name)> {
    let target = route.spec.target();
    match target.endpoint {
        Endpoint::Queue(name) | Endpoint::Jobs(name) if target.url.is_none() && route.finished.is_none() => {
            Some((Name::new(target.vhost).ok()?, name.clone()))
        }
        _ => None,
    }
}

/// Returns what a route connects, unless it has finished or one of its ends is in another broker.
fn link_of(route: &StoredRoute) -> Option<RouteLink> {
    let source = route.spec.source();
    let target = route.spec.target();
    if source.url.is_some() || target.url.is_some() || route.finished.is_some() {
        return None;
    }
    Some(RouteLink {
        from_vhost: Name::new(source.vhost).ok()?,
        from: route.bound_queue.as_deref().map_or_else(|| Ok(route.queue()), Name::new).ok()?,
        from_exchange: source.exchange().and_then(|(name, _)| Name::new(name).ok()),
        to_vhost: Name::new(target.vhost).ok()?,
        to: target.endpoint.clone(),
        has_own_key: target.key.is_some(),
    })
}
