//! A mirror with the routes and plugin state that serve its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use framegate_adaptor_api::connections::{Connections, Disconnect, DisconnectCause};
use framegate_adaptor_api::http::EngineTopics;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::{HttpContext, ServerState};
use framegate_broker::lock::LockExt as _;
use framegate_broker::mirror::Mirror;
use framegate_broker::{Broker, Name, Revocation};
use framegate_management::identity::{Directory, Identity};
use framegate_storage_memory::MemoryStore;
use tokio::sync::{Mutex, watch};

use crate::engines;
use crate::exit::FatalError;
use crate::http::{Routes, ShardFence, build_mirror_routes};
use crate::listeners::ListenerKind;
use crate::node::{DIRECTORY_AGE_MAX, Node, collect_adaptors, fan_out, hooks};
use crate::shutdown::{blocking, until_signalled};

/// The stand-in for a shard that another node owns.
pub(crate) struct MirrorShard {
    index: u16,
    mirror: Mirror,
    state: ServerState,
    identity: Arc<Identity>,
    /// The directory against which the clients were last checked.
    checked: std::sync::Mutex<Arc<Directory>>,
    placement: BTreeMap<String, u16>,
    /// The revision of the directory whose vhosts the broker serves.
    vhosts_revision: Mutex<Option<u64>>,
    /// The routes of each HTTP listener, by listener name.
    routes: BTreeMap<&'static str, Routes>,
    /// Becomes `true` when the clients must close.
    draining: watch::Sender<bool>,
}

impl MirrorShard {
    pub(super) async fn start(node: &Arc<Node>, index: u16) -> Result<Arc<Self>, FatalError> {
        let config = &node.config;
        let state = ServerState::default();
        let adaptors = collect_adaptors(config, &state)?;
        let store = Arc::new(MemoryStore::new());
        let mirror_config = framegate_broker::Config {
            limits: config.shard_limits(),
            vhosts: config.vhosts_of(index),
            external_topics: Vec::new(),
            hooks: hooks::for_data(&adaptors),
        };
        // This node authorizes the clients, so a revocation that it has missed must stop their deliveries.
        let polls = Arc::clone(&node.poll_identity);
        let age_max = node.lease().min(DIRECTORY_AGE_MAX);
        let is_current = Box::new(move || polls.is_younger_than(age_max));
        let mirror = blocking(move || Mirror::start(store, mirror_config, is_current)).await?;
        let broker = mirror.broker();
        let identity = node.users.identity();
        state.align_broker_clock(broker);
        state.get_or_init(|| {
            Connections::for_shard(index, config.shards)
                .with_id_source(broker.connection_id_source())
                .with_login_log(Arc::clone(&node.login_log))
                .mirrored()
        });
        let stalls = Arc::clone(&node.stalls);
        state.get::<Connections>().set_stall_check(move |_| stalls.is_recent());
        state.get_or_init(|| EngineTopics::new(engines::external_topics(config, index)));
        state.get_or_init(|| broker.admin().limit_refusals().clone());
        identity.install(&state);
        let draining = watch::Sender::new(false);
        let waker = Box::pin(broker.wake_subscribers(fan_out::spawn_deliveries));
        let mut on_drain = draining.subscribe();
        task::spawn(async move { until_signalled(&mut on_drain, waker).await });
        let context = node.http_context(broker, adaptors, &state, draining.subscribe());
        let mut routes = BTreeMap::new();
        for listener in node.listeners.iter().filter(|l| matches!(l.plan.kind, ListenerKind::Http(_))) {
            let context = HttpContext { vhost: listener.plan.vhost.clone(), ..context.clone() };
            let fence = ShardFence { index, fence: broker.fence().clone(), wait_max: node.owner_timeout() };
            routes.insert(listener.plan.name, build_mirror_routes(node, listener, &context, fence)?);
        }
        let identity = Arc::clone(identity);
        let placement = config.placement.clone();
        let vhosts_revision = Mutex::default();
        let checked = identity.directory().into();
        Ok(Arc::new(Self {
            index,
            mirror,
            state,
            identity,
            checked,
            placement,
            vhosts_revision,
            routes,
            draining,
        }))
    }

    pub(crate) fn index(&self) -> u16 {
        self.index
    }

    pub(crate) fn mirror(&self) -> &Mirror {
        &self.mirror
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.mirror.broker()
    }

    pub(crate) fn state(&self) -> &ServerState {
        &self.state
    }

    pub(crate) fn routes(&self, listener: &str) -> Option<&Routes> {
        self.routes.get(listener)
    }

    /// Closes the connections that a change of the directory or a reload has revoked.
    pub(super) async fn follow_directory(&self) -> Infallible {
        let mut changes = self.identity.subscribe();
        while changes.changed().await.is_ok() {
            self.revalidate();
        }
        std::future::pending().await
    }

    /// Closes the revoked connections, and those of a vhost whose deletion this node has missed because it was
    /// created again.
    pub(crate) fn revalidate(&self) {
        let connections = self.state.get::<Connections>();
        let mut checked = self.checked.locked();
        let directory = self.identity.directory();
        for name in directory.recreated_vhosts(&checked) {
            let disconnect = Disconnect::new(DisconnectCause::Revoked, &Revocation::VhostDeleted.to_string());
            connections.close_where(|client| client.vhost.as_deref() == Some(name.as_str()), &disconnect);
        }
        *checked = directory;
        connections.revalidate();
    }

    /// Makes the broker serve the shard's vhosts in the current directory.
    pub(super) async fn update_vhosts(&self) {
        let mut revision = self.vhosts_revision.lock().await;
        let directory = self.identity.directory();
        if *revision == Some(directory.revision()) {
            return;
        }
        let is_placed_here = |name: &&String| self.placement.get(*name).copied().unwrap_or(0) == self.index;
        let names = directory.vhosts().map(|vhost| &vhost.name).filter(is_placed_here);
        let mut wanted = BTreeSet::<Name>::new();
        wanted.extend(names.filter_map(|name| Name::new(name).ok()));
        // Both fail only if the broker has stopped, and it then refuses the client anyway.
        for vhost in self.broker().admin().vhosts().iter().filter(|vhost| !wanted.contains(*vhost)) {
            let _ = self.broker().admin().remove_vhost(vhost).await;
        }
        for vhost in wanted.iter().filter(|vhost| !self.broker().has_vhost(vhost)) {
            let _ = self.broker().admin().add_vhost(vhost).await;
        }
        *revision = Some(directory.revision());
    }

    /// Asks the clients to close.
    pub(super) fn drain(&self) {
        // The broker comes first, so that the owner knows why the connections end.
        self.broker().refuse_publishes();
        self.draining.send_replace(true);
    }

    pub(super) async fn stop(&self) {
        self.mirror.close();
        // The store is volatile, so nothing depends on a clean stop.
        let _ = self.broker().stop().await;
    }
}
