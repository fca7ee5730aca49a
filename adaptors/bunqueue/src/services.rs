//! State shared by the TCP and HTTP listeners of a vhost.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use framegate_adaptor_api::{HttpContext, ServerState};
use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;

use crate::events::Hub;
use crate::metrics::Metrics;
use crate::webhook::Webhooks;

pub(crate) struct Services {
    /// Shared by all vhosts of the server.
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) webhooks: Arc<Webhooks>,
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
            Arc::new(Self { metrics: state.get(), hub, webhooks: Arc::default() })
        }))
    }

    /// Like `get`, and also starts the webhook task if it is not running. Requires a tokio runtime.
    pub(crate) fn start(context: &HttpContext) -> Arc<Self> {
        let services = Self::get(context.state(), &context.vhost);
        services.webhooks.start(context, &services.hub, &services.metrics);
        services
    }
}
