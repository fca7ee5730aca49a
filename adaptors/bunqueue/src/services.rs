//! State shared by the TCP and HTTP listeners of a vhost.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock};

use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::store::RecordStore;
use framegate_adaptor_api::{HttpContext, ServerState};
use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;
use tokio::sync::watch;

use crate::events::Hub;
use crate::metrics::Metrics;
use crate::shutdown::stopped;
use crate::webhook::{Webhook, Webhooks};

pub(crate) struct Services {
    /// Shared by all vhosts of the server.
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) webhooks: Arc<Webhooks>,
    /// Ends the tasks of a [selected](Self::select) vhost, which unlike a listener's can be deleted.
    ended: OnceLock<watch::Receiver<bool>>,
}

#[derive(Default)]
struct Vhosts(Mutex<HashMap<Name, Arc<Services>>>);

impl Services {
    /// Returns the services of a vhost, creating them on first use.
    pub(crate) fn get(state: &ServerState, vhost: &Name) -> Arc<Self> {
        let vhosts = state.get::<Vhosts>();
        let mut vhosts = vhosts.0.locked();
        Arc::clone(vhosts.entry(vhost.clone()).or_insert_with(|| {
            let hub = Arc::new(Hub::new(vhost.clone()));
            Arc::new(Self { metrics: state.get(), hub, webhooks: Arc::default(), ended: OnceLock::new() })
        }))
    }

    /// Like `get`, and also starts the webhook task if it is not running. Requires a tokio runtime.
    pub(crate) fn start(context: &HttpContext) -> Arc<Self> {
        let services = Self::get(context.state(), &context.vhost);
        services.webhooks.start(context, &services.hub, &services.metrics);
        services
    }

    /// Like `start`, for a vhost of this shard that need not be the listener's.
    pub(crate) fn select(listener: &HttpContext, vhost: &Name) -> Arc<Self> {
        let services = Self::get(listener.state(), vhost);
        services.ended.get_or_init(|| {
            let (end, ended) = watch::channel(false);
            let context = HttpContext { vhost: vhost.clone(), stopping: ended.clone(), ..listener.clone() };
            services.webhooks.start(&context, &services.hub, &services.metrics);
            task::spawn(end_with_vhost(listener.clone(), vhost.clone(), end));
            ended
        });
        services
    }

    /// Returns the context in which a client of `listener` streams this vhost's events.
    pub(crate) fn context(&self, listener: &HttpContext) -> HttpContext {
        let stopping = self.ended.get().unwrap_or(&listener.stopping).clone();
        HttpContext { vhost: self.hub.vhost().clone(), stopping, ..listener.clone() }
    }
}

/// Sets `end` at shutdown, or when the vhost is deleted. A new vhost of that name then gets new services.
async fn end_with_vhost(listener: HttpContext, vhost: Name, end: watch::Sender<bool>) {
    let mut changes = listener.broker.admin().watch_vhosts();
    let deleted = async { drop(changes.wait_for(|()| !listener.broker.has_vhost(&vhost)).await) };
    tokio::select! {
        () = stopped(listener.stopping.clone()) => {}
        () = deleted => {
            listener.state().get::<Vhosts>().0.locked().remove(&vhost);
            listener.state().get::<Metrics>().forget_webhook_counts(&vhost);
        }
    }
    end.send_replace(true);
}

/// Starts the stored webhooks of each vhost of the shard, which must not wait for a request to that vhost.
pub(crate) async fn resume_webhooks(listener: HttpContext) {
    let mut changes = listener.broker.admin().watch_vhosts();
    let resume = async {
        let mut checked = HashSet::new();
        loop {
            let served = HashSet::<Name>::from_iter(listener.broker.admin().vhosts());
            for vhost in served.difference(&checked).filter(|vhost| **vhost != listener.vhost) {
                let stored = RecordStore::<Webhook>::new(&listener.broker, vhost).load().await;
                if stored.is_ok_and(|webhooks| !webhooks.is_empty()) {
                    Services::select(&listener, vhost);
                }
            }
            checked = served;
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = stopped(listener.stopping.clone()) => {}
        () = resume => {}
    }
}
