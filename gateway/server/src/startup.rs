//! Validates a configuration, and starts the shards and listeners of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::{Reloads, protocols};
use framegate_adaptor_api::session::UnfinishedBudget;
use framegate_adaptor_api::{Authenticator, Protocol, ServerState};
use framegate_broker::routes::Routes;
use framegate_storage::ShardStore;
use tokio::sync::watch;

use crate::auth::{AuthSettings, Logins};
use crate::config::{AuthSection, Backend, Config, ConfigError, Origins, log_budgets};
use crate::definitions::Definitions;
use crate::engines::{self, PreparedEngine};
use crate::exit::{Exit, FatalError};
use crate::files::OpenFileLimit;
use crate::http::Policy;
use crate::link::{LinkCredentials, Links};
use crate::listeners::{
    BoundListener, ConnectionLimiter, ListenerKind, ListenerPlan, ListenerStats, Sockets, Tls, bind,
    check_exposure, effective, plan,
};
use crate::mirror::Mirrors;
use crate::node::{
    ExclusiveShards, Listener, Node, ReadinessTracker, ShardTable, collect_adaptors, hooks, identity,
    watch_stalls,
};
use crate::otlp::SpanExporter;
use crate::rolling::release_routes;
use crate::shutdown::{ShardTasks, Shutdown, blocking, next_error, signalled};
use crate::storage::Surplus;
use crate::{cluster, listeners, storage};

/// What an embedding program supplies instead of configuration.
#[derive(Clone, Default)]
pub(crate) struct Components {
    pub(crate) store: Option<Arc<dyn ShardStore>>,
    pub(crate) authenticator: Option<Arc<dyn Authenticator>>,
    /// Whether to open the listeners for which the configuration has no address.
    pub(crate) default_listeners: bool,
}

/// The validated configuration, prepared before any socket or store is opened.
pub(crate) struct Setup {
    config: Config,
    warnings: Vec<String>,
    planned: Vec<ListenerPlan>,
    tls: BTreeMap<&'static str, Tls>,
    protocols: Vec<&'static Protocol>,
    adaptors: Adaptors,
    state: ServerState,
    engines: Vec<PreparedEngine>,
    users: Arc<Logins>,
    policy: Policy,
    credentials: Option<LinkCredentials>,
    store: Option<Arc<dyn ShardStore>>,
    definitions: Option<Definitions>,
}

impl Setup {
    /// Validates the configuration and reads the files that it names. Blocks.
    pub(crate) fn new(config: Config, origins: &Origins, components: Components) -> Result<Self, FatalError> {
        check_components(&config, &components)?;
        let protocols = protocols().map_err(FatalError::usage)?;
        let state = ServerState::default();
        let adaptors = collect_adaptors(&config, &state)?;
        let mut planned = plan(&protocols, &config, origins).map_err(FatalError::usage)?;
        planned.retain(|listener| components.default_listeners || !listener.is_default);
        let auth = AuthSettings::load(&config.auth, &config.vhosts, origins).map_err(FatalError::usage)?;
        let digests = auth.digests.clone();
        let users = Arc::new(Logins::new(auth, components.authenticator));
        let policy = Policy::new(&config, users.identity(), origins).map_err(FatalError::usage)?;
        for listener in &planned {
            check_exposure(listener, !users.has_credentials(), config.auth.allow_anonymous)?;
        }
        listeners::check_addresses(&config, &planned, origins).map_err(FatalError::usage)?;
        let tls = tls_acceptors(&planned, &users, origins).map_err(FatalError::usage)?;
        storage::check(&config, origins).map_err(FatalError::usage)?;
        Ok(Self {
            credentials: LinkCredentials::load(&config, &planned, &digests, origins)
                .map_err(FatalError::usage)?,
            engines: engines::prepare(&config, &adaptors, origins).map_err(FatalError::usage)?,
            warnings: [origins.warnings(&config), listeners::expired_certificates(&planned)].concat(),
            definitions: Definitions::read(&config)?,
            config,
            planned,
            tls,
            protocols,
            adaptors,
            state,
            users,
            policy,
            store: components.store,
        })
    }

    /// Describes the settings that have no effect.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the configuration with the address of every listener filled in.
    pub(crate) fn into_effective_config(self) -> Config {
        Config { listeners: effective(&self.protocols, &self.planned), ..self.config }
    }

    /// Starts the shards and the listeners. No client is served unless all of them start.
    ///
    /// Waits for a shared store until `cancelled` is set or closed, and then fails with `Exit::Success`.
    pub(crate) async fn start(
        self,
        open_files: OpenFileLimit,
        cancelled: watch::Receiver<bool>,
    ) -> Result<Shutdown, FatalError> {
        self.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        for &(bundled, plugin) in framegate_adaptor_api::internal::replaced_protocols() {
            tracing::info!(protocol = bundled.name, plugin, "an outside plugin replaces a bundled protocol");
        }
        if self.config.auth.allow_anonymous {
            tracing::warn!("clients without credentials have all rights on every listener (allow_anonymous)");
        }
        log_budgets(&self.config.limits);
        let mut exclusive = ExclusiveShards::default();
        let started = Box::pin(start_node(self, open_files, cancelled, &mut exclusive)).await;
        if started.is_err() {
            exclusive.stop().await;
        }
        started
    }
}

/// Refuses settings that a supplied component would leave without effect.
fn check_components(config: &Config, components: &Components) -> Result<(), FatalError> {
    if components.store.is_some() && config.shards > 1 {
        return Err(FatalError::usage(format!(
            "shards = {}, but a supplied store holds one shard; register a StoragePlugin instead",
            config.shards
        )));
    }
    if components.store.is_some() && config.storage.backend != Backend::Journal {
        return Err(FatalError::usage("storage.backend is set, but a store is supplied; remove one of them"));
    }
    let AuthSection { users, tokens, jwt, .. } = &config.auth;
    if components.authenticator.is_some() && !(users.is_empty() && tokens.is_empty() && jwt.is_none()) {
        return Err(FatalError::usage(
            "[auth] defines credentials, but an authenticator is supplied; remove one of them",
        ));
    }
    Ok(())
}

/// Builds the TLS acceptors, keyed by listener name.
fn tls_acceptors(
    planned: &[ListenerPlan],
    users: &Arc<Logins>,
    origins: &Origins,
) -> Result<BTreeMap<&'static str, Tls>, ConfigError> {
    let with_tls = planned.iter().filter_map(|listener| Some((listener, listener.tls.as_ref()?)));
    with_tls
        .map(|(listener, section)| {
            let alpn: &'static [&str] = match listener.kind {
                ListenerKind::Http(_) => &["h2", "http/1.1"],
                ListenerKind::Stream { .. } | ListenerKind::Cluster => &[],
            };
            Ok((listener.name, Tls::new(listener.name, section, alpn, users, origins)?))
        })
        .collect()
}

async fn start_node(
    setup: Setup,
    open_files: OpenFileLimit,
    cancelled: watch::Receiver<bool>,
    exclusive: &mut ExclusiveShards,
) -> Result<Shutdown, FatalError> {
    let Setup {
        config,
        planned,
        tls,
        adaptors,
        state,
        engines,
        users,
        policy,
        credentials,
        store,
        definitions,
        ..
    } = setup;
    let span_exporter = SpanExporter::new(&config).map(Arc::new);
    let hooks = hooks::for_owner(&adaptors, users.identity(), span_exporter.as_deref());
    // A shared store is opened after binding, because a claim contains the cluster listener's address.
    let is_shared = config.storage.backend == Backend::JetStream;
    if !is_shared {
        // A supplied store is not part of the configured storage.
        let configured = store.is_none().then(|| Arc::new(config.clone()));
        if let Some(config) = configured.clone() {
            blocking(move || storage::check_presence(&config)).await?;
        }
        exclusive.recover(&config, &hooks, users.identity(), store).await?;
        if let Some(config) = configured {
            blocking(move || storage::record_shards(&config, Surplus::Forget)).await?;
        }
    }
    let bound = planned.into_iter().map(bind).collect::<Result<Vec<BoundListener>, FatalError>>()?;
    let addresses: Vec<_> = bound.iter().map(BoundListener::addresses).collect();
    let (listeners, sockets): (Vec<_>, Vec<_>) = bound
        .into_iter()
        .map(|BoundListener { planned: plan, sockets }| {
            let stats = Arc::new(ListenerStats::new(plan.name));
            (Arc::new(Listener { plan, stats }), sockets)
        })
        .unzip();
    let loops = sockets.iter().map(Sockets::accept_loops).sum();
    let lasting_loops = listeners
        .iter()
        .zip(&sockets)
        .filter(|(listener, _)| !matches!(listener.plan.kind, ListenerKind::Http(_)))
        .map(|(_, sockets)| sockets.accept_loops())
        .sum();
    let connections =
        open_files.divide(config.limits.connections_max, loops, config.shards, credentials.is_some());
    let [stopping, abort] = [false; 2].map(watch::Sender::new);
    let imported = watch::Sender::new(definitions.is_none());
    let node = Arc::new(Node {
        name: config.cluster.node_name(),
        started: Instant::now(),
        listeners,
        tls,
        addresses: addresses.concat(),
        users,
        poll_identity: Arc::default(),
        login_log: Arc::default(),
        policy,
        settings: config
            .protocols
            .iter()
            .map(|(name, section)| (name.clone(), Arc::new(section.clone())))
            .collect(),
        reloads: Reloads::default(),
        adaptors,
        state,
        hooks,
        engines,
        budget: UnfinishedBudget::new(config.limits.unfinished_bytes_max),
        outbound_max: connections.outbound,
        shards: ShardTable::new(config.shards),
        stalls: Arc::default(),
        readiness: ReadinessTracker::default(),
        spreading: cluster::Spreading::default(),
        reachability: cluster::Reachability::default(),
        mirrors: Mirrors::new(config.shards),
        links: credentials.map(|credentials| Links::new(credentials, connections.inbound)),
        span_exporter,
        imported: imported.subscribe(),
        stopping: stopping.subscribe(),
        abort: abort.subscribe(),
        config,
    });
    identity::start(&node);
    watch_stalls(&node);
    let mut shutdown = Shutdown {
        node: Arc::clone(&node),
        tasks: ShardTasks::new(),
        limiter: ConnectionLimiter::new(&connections, loops, lasting_loops),
        stopping,
        abort,
        grace: Duration::from_millis(node.config.shutdown.grace_ms),
    };
    let connections_max = connections.inbound;
    let subscribers_max = shutdown.limiter.subscribers_max();
    tracing::info!(connections_max, subscribers_max, "connection limits");
    let tasks = &mut shutdown.tasks;
    let started = if is_shared {
        cluster::start(&node, tasks, cancelled.clone()).await
    } else {
        exclusive.start(&node, tasks).await
    };
    if let Err(error) = started {
        shutdown.stop_now().await;
        return Err(error);
    }
    // The import may need the other nodes, but no client may see the server without its users and queues.
    let (links, clients): (Vec<_>, Vec<_>) = node
        .listeners
        .iter()
        .zip(sockets)
        .partition(|(listener, _)| matches!(listener.plan.kind, ListenerKind::Cluster));
    for (listener, sockets) in links {
        listeners::start(&node, listener, sockets, &shutdown.limiter);
    }
    if let Some(definitions) = definitions
        && let Err(error) = import_definitions(definitions, &node, &mut shutdown.tasks, cancelled).await
    {
        shutdown.stop_now().await;
        return Err(error);
    }
    if !imported.send_replace(true) {
        // Clients must find the queues of routes.
        for shard in (0..node.config.shards).filter_map(|index| node.shards.serving(index)) {
            release_routes(&shard.state().get::<Routes>()).await;
        }
    }
    for (listener, sockets) in clients {
        listeners::start(&node, listener, sockets, &shutdown.limiter);
    }
    Ok(shutdown)
}

async fn import_definitions(
    definitions: Definitions,
    node: &Arc<Node>,
    tasks: &mut ShardTasks,
    mut cancelled: watch::Receiver<bool>,
) -> Result<(), FatalError> {
    tokio::select! {
        result = Box::pin(definitions.import(node)) => result,
        Some(error) = next_error(tasks) => Err(error),
        () = signalled(&mut cancelled) => {
            Err(FatalError { exit: Exit::Success, message: "stopped before the definitions were imported".to_owned() })
        }
    }
}
