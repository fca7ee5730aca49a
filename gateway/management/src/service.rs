//! The management service on one shard.

use std::sync::{Arc, OnceLock};

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::{HttpContext, ServerState};
use framegate_broker::{Broker, Principal, QueueType};
use futures_util::future::BoxFuture;

use crate::identity::Identity;
use crate::sampler::Sampler;
use crate::{Caller, Error, Node, ShardCall, ShardService, Shards, Transport};

/// The management service on one shard. Cheap to clone.
#[derive(Clone)]
pub struct Management {
    broker: Broker,
    adaptors: Adaptors,
    state: ServerState,
    placement: Placement,
}

/// The position of a shard among all shards. The shard's `ServerState` holds it.
#[derive(Clone)]
struct Placement {
    index: u16,
    shards: Shards,
}

impl Management {
    /// Returns the service of the context's shard. Outside a server, that shard is the only one.
    #[must_use]
    pub fn new(context: &HttpContext) -> Self {
        let broker = context.broker.clone();
        let adaptors = context.adaptors.clone();
        let state = context.state.clone();
        match context.state.get::<OnceLock<Placement>>().get() {
            Some(placement) => Self { broker, adaptors, state, placement: placement.clone() },
            None => SingleShard { broker, adaptors, state }.into_service(),
        }
    }

    /// Starts the service of shard `index` in a server. Its background task ends with `context.stopping`.
    #[must_use]
    pub fn start(context: &HttpContext, index: u16, shards: Shards) -> Self {
        context.state().get::<OnceLock<Placement>>().get_or_init(|| Placement { index, shards });
        let identity = Identity::of(context.state()).as_ref().map(Arc::downgrade);
        let default_type = move |vhost: &str| {
            let directory = identity.as_ref()?.upgrade()?.directory();
            QueueType::parse(directory.vhost(vhost)?.default_queue_type.as_deref()?)
        };
        context.state().describe_queues(context.broker.clone(), Box::new(default_type));
        let service = Self::new(context);
        let sampler = Sampler::new(&service).run();
        let mut stopping = context.stopping.clone();
        task::spawn(async move {
            tokio::select! {
                () = sampler => {}
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
        });
        service
    }

    /// Returns the shard's broker.
    #[must_use]
    pub fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Returns the shard's adaptors.
    #[must_use]
    pub fn adaptors(&self) -> &Adaptors {
        &self.adaptors
    }

    /// Returns the shard's plugin state.
    #[must_use]
    pub fn state(&self) -> &ServerState {
        &self.state
    }

    /// Returns the shard's index.
    #[must_use]
    pub fn index(&self) -> u16 {
        self.placement.index
    }

    /// Returns the handle that reaches every shard.
    #[must_use]
    pub fn shards(&self) -> &Shards {
        &self.placement.shards
    }

    /// Returns the operations that are authorized for, and logged under, one user.
    #[must_use]
    pub fn caller(&self, principal: Principal) -> Caller {
        Caller::new(self.clone(), principal)
    }

    /// Runs a call on the shard of `vhost`, without encoding it if that is this shard.
    pub(crate) async fn call_vhost<C: ShardCall>(&self, vhost: &str, call: C) -> Result<C::Output, Error> {
        match self.shards().shard_of(vhost) {
            shard if shard == self.index() => call.run(self.clone()).await,
            shard => self.shards().call(shard, call).await,
        }
    }

    /// Runs an encoded call that a [`Transport`] has delivered to this shard.
    ///
    /// # Errors
    /// The call's own error, or 501 if no service has that name.
    pub async fn serve(&self, service: &str, request: Vec<u8>) -> Result<Vec<u8>, Error> {
        ShardService::run(self.clone(), service, request).await
    }
}

/// The transport of a broker that runs outside a server.
#[derive(Clone)]
struct SingleShard {
    broker: Broker,
    adaptors: Adaptors,
    state: ServerState,
}

impl SingleShard {
    fn into_service(self) -> Management {
        let placement = Placement { index: 0, shards: Shards::new(self.clone()) };
        Management { broker: self.broker, adaptors: self.adaptors, state: self.state, placement }
    }
}

impl Transport for SingleShard {
    fn shard_count(&self) -> u16 {
        1
    }

    fn shard_of(&self, _vhost: &str) -> u16 {
        0
    }

    fn node_name(&self) -> &str {
        "localhost"
    }

    fn node_status(&self) -> Node {
        let mut node = Node::new(self.node_name());
        node.add_shard(0, &self.broker);
        node
    }

    fn call(&self, _: u16, service: &'static str, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Error>> {
        Box::pin(ShardService::run(self.clone().into_service(), service, request))
    }
}
