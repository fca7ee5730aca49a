//! The webhook services of one shard, which follow the creation and the deletion of its vhosts.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::{Startup, WebhookDefinitions, task};
use framegate_adaptor_api::store::Record as _;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, Name};

use super::record::Record;
use super::service::Webhooks;
use crate::http::Context;

pub(super) struct Vhosts {
    /// The first listener, whose settings apply to the vhosts that have none of their own.
    pub(super) default: Arc<Context>,
    listeners: Mutex<HashMap<Name, Arc<Context>>>,
    services: Mutex<HashMap<Name, Arc<Webhooks>>>,
}

impl Vhosts {
    /// Returns the shard's table, to which it adds a listener.
    pub(super) fn with_listener(context: &Arc<Context>) -> Arc<Self> {
        let http = &context.http;
        let vhosts = HttpContext { vhost: Name::default(), ..http.clone() }.per_vhost(|| {
            let default = Arc::clone(context);
            let vhosts = Arc::new(Self { default, listeners: Mutex::default(), services: Mutex::default() });
            http.state().get::<WebhookDefinitions>().provide(&vhosts);
            let started = http.state().get::<Startup>().finished();
            task::spawn(Self::follow(Arc::downgrade(&vhosts), http.clone(), started));
            vhosts
        });
        vhosts.listeners.locked().entry(http.vhost.clone()).or_insert_with(|| Arc::clone(context));
        vhosts.service(&http.vhost);
        vhosts
    }

    /// Returns the service of a vhost, and starts it if necessary. Returns `None` if the shard has no such vhost.
    pub(super) fn service(&self, vhost: &Name) -> Option<Arc<Webhooks>> {
        let generation = self.default.http.broker.admin().vhost_generation(vhost)?;
        let mut services = self.services.locked();
        if let Some(service) = services.get(vhost).filter(|service| service.dispatcher().is_current()) {
            return Some(Arc::clone(service));
        }
        let context = self.listeners.locked().get(vhost).cloned().unwrap_or_else(|| {
            Arc::new(Context::new(&HttpContext { vhost: vhost.clone(), ..self.default.http.clone() }))
        });
        let service = Webhooks::start(context, generation);
        services.insert(vhost.clone(), Arc::clone(&service));
        Some(service)
    }

    /// Starts the services of the vhosts that have stored subscriptions, and stops those of deleted vhosts.
    async fn follow(table: Weak<Self>, mut http: HttpContext, started: impl Future<Output = ()>) {
        // Until then, a vhost's own listener may be unknown.
        started.await;
        let mut changes = http.broker.admin().watch_vhosts();
        let mut known = Vec::new();
        while let Some(vhosts) = table.upgrade() {
            vhosts.services.locked().retain(|_, service| service.dispatcher().is_current());
            let served = http.broker.admin().vhosts();
            for vhost in served.iter().filter(|vhost| known.binary_search(*vhost).is_err()) {
                if has_subscriptions(&http.broker, vhost).await {
                    vhosts.service(vhost);
                }
            }
            known = served;
            drop(vhosts);
            tokio::select! {
                _ = changes.changed() => {}
                _ = http.stopping.wait_for(|is_stopping| *is_stopping) => return,
            }
        }
    }
}

/// A failed read counts, because the service tries again.
pub(super) async fn has_subscriptions(broker: &Broker, vhost: &Name) -> bool {
    let page = broker.kv_store(vhost, Record::NAMESPACE).scan(Record::PREFIX, None).await;
    !page.is_ok_and(|page| page.is_empty())
}
