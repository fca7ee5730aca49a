//! A shard that runs on this node: its broker, and the routers, plugin state and tasks that end with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::http::EngineTopics;
use framegate_adaptor_api::internal::{FailedLogin, Startup, route_hooks, start_task, task};
use framegate_adaptor_api::state::Views;
use framegate_adaptor_api::{HttpContext, ServerState, webhook};
use framegate_bridge::Bridges;
use framegate_broker::{Broker, Name};
use framegate_management::Management;
use framegate_storage::{ShardId, ShardStore, StoreError};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::identity::ShardIdentity;
use super::{Node, collect_adaptors, fan_out, pipe_waker, relays};
use crate::cluster::Standbys;
use crate::engines;
use crate::exit::FatalError;
use crate::http::{Routes, ShardFence, build_routes};
use crate::link::FLUSH_TIMEOUT;
use crate::listeners::{ListenerKind, StreamServer, anonymous_user};
use crate::rolling::start_routes;
use crate::shutdown::{blocking, until_signalled};

/// How a shard serves the clients of one listener.
pub(crate) enum Service {
    Stream(StreamServer),
    Http(Routes),
}

/// One epoch of a shard on this node.
pub(crate) struct LocalShard {
    index: u16,
    broker: Broker,
    store: Arc<dyn ShardStore>,
    state: ServerState,
    bridges: Arc<Bridges>,
    management: Management,
    identity: Arc<ShardIdentity>,
    /// The service of each listener, by listener name.
    services: BTreeMap<&'static str, Service>,
    /// What the sessions of routes share.
    context: HttpContext,
    standbys: Standbys,
    /// Becomes `true` when the shard stops accepting work.
    draining: watch::Sender<bool>,
    /// Becomes `true` once the broker has stopped.
    stopped: watch::Sender<bool>,
    /// Cancels the tracked connections, each of which holds a receiver.
    abort: watch::Sender<bool>,
}

impl LocalShard {
    /// Builds the routers and starts the protocols' tasks. After an error, the caller stops the broker.
    pub(crate) async fn start(
        node: &Arc<Node>,
        index: u16,
        broker: Broker,
        store: Arc<dyn ShardStore>,
    ) -> Result<Arc<Self>, FatalError> {
        let config = &node.config;
        let state = ServerState::default();
        let adaptors = collect_adaptors(config, &state)?;
        state.align_broker_clock(&broker);
        state.get_or_init(|| {
            Connections::for_shard(index, config.shards)
                .with_id_source(broker.connection_id_source())
                .with_login_log(Arc::clone(&node.login_log))
        });
        state.get_or_init(|| EngineTopics::new(engines::external_topics(config, index)));
        webhook::set_connection_limit(&state, node.outbound_max / usize::from(config.shards));
        let [draining, stopped, abort] = [false; 3].map(watch::Sender::new);
        let waker = Box::pin(broker.wake_subscribers(fan_out::spawn_deliveries));
        let mut on_stop = stopped.subscribe();
        task::spawn(async move { until_signalled(&mut on_stop, waker).await });
        let batches = Box::pin(pipe_waker::run(Box::pin(broker.batch_calls())));
        let mut on_stop = stopped.subscribe();
        task::spawn(async move { until_signalled(&mut on_stop, batches).await });
        // Announce before serving, so that `broker.started` is the first event.
        broker.announce(node.addresses.clone());
        let hooks = route_hooks(adaptors.converter().clone());
        // Routes create their queues with the default type that is stored for the vhost.
        ShardIdentity::load(node, index, &broker).await?;
        let routes = start_routes(node, index, &broker, &state, hooks, draining.subscribe()).await?;
        routes.set_dialer(relays::dialer(node));
        let identity = ShardIdentity::start(node, index, &broker, Arc::clone(&routes), &state).await?;
        Arc::clone(&identity).follow(stopped.subscribe());
        // Start the bridges after the routes, whose bindings must exist before the first record is read.
        let start_bridges = {
            let node = Arc::clone(node);
            let broker = broker.clone();
            let adaptors = adaptors.clone();
            move || engines::start(&node.engines, index, &broker, &adaptors)
        };
        let bridges = blocking(start_bridges).await?;
        let bridges = state.get_or_init(|| bridges);
        let context = node.http_context(&broker, adaptors, &state, draining.subscribe());
        let management = crate::management::start_shard(node, index, &context);
        let services = match start_services(node, index, &context) {
            Ok(services) => services,
            Err(error) => {
                bridges.stop().await;
                return Err(error);
            }
        };
        state.get::<Startup>().finish();
        // Last, because the steps above wait for the fence.
        identity.guard(node, &broker);
        // After the guard, so that stored wills are not checked against outdated users.
        let users = Arc::downgrade(&node.users);
        broker.set_login_restorer(move |reference| users.upgrade()?.restore_login(reference));
        relays::start_bridges(node, &routes, &context);
        let standbys = Standbys::default();
        let shard = Arc::new(Self {
            index,
            broker,
            store,
            state,
            bridges,
            management,
            identity,
            services,
            context,
            standbys,
            draining,
            stopped,
            abort,
        });
        let stalls = Arc::clone(&node.stalls);
        let checked = Arc::downgrade(&shard);
        shard.state.get::<Connections>().set_stall_check(move |link| {
            stalls.is_recent()
                || link.is_some_and(|link| {
                    checked.upgrade().is_some_and(|shard| shard.standbys.has_stalled(link))
                })
        });
        Ok(shard)
    }

    pub(crate) fn index(&self) -> u16 {
        self.index
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    pub(crate) fn store(&self) -> &dyn ShardStore {
        &*self.store
    }

    pub(crate) fn state(&self) -> &ServerState {
        &self.state
    }

    pub(crate) fn bridges(&self) -> &Bridges {
        &self.bridges
    }

    pub(crate) fn management(&self) -> &Management {
        &self.management
    }

    pub(crate) fn service(&self, listener: &str) -> Option<&Service> {
        self.services.get(listener)
    }

    pub(crate) fn context(&self) -> &HttpContext {
        &self.context
    }

    pub(crate) fn standbys(&self) -> &Standbys {
        &self.standbys
    }

    /// Returns whether the store has recently confirmed the ownership. Always `true` for an unshared store.
    pub(crate) fn holds_lease(&self) -> bool {
        self.store.ownership().is_none_or(|ownership| ownership.holds_lease(ShardId(0)))
    }

    /// Waits up to `limit` until the shard may answer clients, and returns whether it may.
    pub(crate) async fn admits_clients(&self, limit: Duration) -> bool {
        let fence = self.broker.fence();
        fence.is_open() || matches!(Box::pin(timeout(limit, fence.opened())).await, Ok(Ok(())))
    }

    pub(crate) fn report_failed_login(&self, login: &FailedLogin) {
        if let Ok(vhost) = Name::new(&login.vhost) {
            self.broker.report_failed_login(&vhost, &login.label, &login.user, &login.reason);
        }
    }

    /// Like [`Self::track`], but leaves time for the client to read the deliveries that are already acknowledged.
    pub(crate) async fn track_connection<F: Future + Unpin>(&self, mut connection: F) -> Option<F::Output> {
        match self.track(&mut connection).await {
            None => Box::pin(timeout(FLUSH_TIMEOUT, connection)).await.ok(),
            output => output,
        }
    }

    /// Runs a connection or request, unless [`Self::abort`] cancels it.
    pub(crate) async fn track<F: Future + Unpin>(&self, work: F) -> Option<F::Output> {
        until_signalled(&mut self.abort.subscribe(), work).await
    }

    /// Returns a guard that counts as tracked work.
    pub(crate) fn work_guard(&self) -> watch::Receiver<bool> {
        self.abort.subscribe()
    }

    /// Waits until no tracked work is left. Cancel-safe.
    pub(crate) async fn idle(&self) {
        self.abort.closed().await;
    }

    /// Cancels all work that runs in `track`.
    pub(crate) fn abort(&self) {
        self.abort.send_replace(true);
    }

    /// Refuses further publishes, and asks connections and background tasks to finish.
    pub(crate) fn drain(&self) {
        // The broker comes first, so that it knows why the connections end.
        self.broker.refuse_publishes();
        self.draining.send_replace(true);
    }

    /// Stops delivering jobs, and gives consumers until `deadline` to settle the ones that they hold.
    pub(crate) async fn stop_jobs(&self, deadline: Instant) {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        let mut jobs = self.broker.stop_jobs().await;
        if jobs > 0 {
            tracing::info!(shard = self.index(), jobs, "waiting for consumers to settle their jobs");
        }
        while jobs > 0 && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            jobs = self.broker.stop_jobs().await;
        }
        if jobs > 0 {
            tracing::warn!(
                shard = self.index(),
                jobs,
                "consumers have not settled their jobs, which will run again"
            );
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    pub(crate) fn draining(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// Waits until the broker has failed. Cancel-safe.
    pub(crate) async fn failed(&self) -> StoreError {
        let error =
            self.broker.failure().wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        match error {
            Some(error) => error,
            None => std::future::pending().await,
        }
    }

    /// Stops the bridges and then the broker, which releases the shard.
    pub(crate) async fn stop(&self) -> Result<(), StoreError> {
        self.identity.stop();
        self.bridges.stop().await;
        let broker = self.broker.clone();
        let store = Arc::clone(&self.store);
        let runtime = Handle::current();
        // Closing a store blocks, for as long as its timeout if the engine is unreachable.
        let result = blocking(move || runtime.block_on(broker.stop()).inspect(|()| store.close())).await;
        self.stopped.send_replace(true);
        result
    }

    /// Returns a signal that is set once [`Self::stop`] has finished.
    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }
}

/// Creates the service of every listener. One whose vhost is on another shard starts no tasks, and serves
/// only the clients that select a vhost of this shard.
fn start_services(
    node: &Arc<Node>,
    index: u16,
    template: &HttpContext,
) -> Result<BTreeMap<&'static str, Service>, FatalError> {
    let built_in = node.listeners.iter().filter(|listener| !listener.plan.is_additional());
    // Keep console views per vhost, so that a listener cannot replace or show those of another vhost.
    let mut views = BTreeMap::<&Name, Views>::new();
    views.extend(built_in.map(|l| (&l.plan.vhost, template.views.clone())));
    let mut services = BTreeMap::new();
    for listener in &node.listeners {
        let plan = &listener.plan;
        let has_vhost = node.config.shard_of(&plan.vhost) == index;
        let views = views.entry(&plan.vhost).or_default().clone();
        let context = HttpContext { vhost: plan.vhost.clone(), views, ..template.clone() };
        let service = match plan.kind {
            ListenerKind::Http(_) => {
                let fence = node.is_clustered().then(|| ShardFence {
                    index,
                    fence: context.broker.fence().clone(),
                    wait_max: node.owner_timeout(),
                });
                Service::Http(build_routes(node, listener, &context, has_vhost, fence)?)
            }
            ListenerKind::Stream { protocol, open } => {
                let context = HttpContext { settings: node.session_settings(protocol, plan.name), ..context };
                if has_vhost {
                    start_task(protocol, &anonymous_user::context(context.clone(), protocol, plan));
                }
                Service::Stream(StreamServer::new(protocol, open, context, listener))
            }
            ListenerKind::Cluster => continue,
        };
        services.insert(plan.name, service);
    }
    Ok(services)
}
