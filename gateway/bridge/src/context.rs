//! What the tasks of one bridge share.

use std::sync::Arc;

use framegate_adaptor_api::internal::task;
use framegate_broker::{Broker, BrokerError, Name, Principal, Reply, Request};
use framegate_engine::{EngineError, TopicEngine};

use crate::client::Client;
use crate::format::RecordFormat;
use crate::settings::BridgeSettings;
use crate::stats::Stats;

pub(crate) struct Context {
    pub(crate) settings: BridgeSettings,
    pub(crate) broker: Broker,
    pub(crate) principal: Principal,
    pub(crate) engine: Client,
    pub(crate) format: RecordFormat,
    pub(crate) stats: Arc<Stats>,
}

impl Context {
    pub(crate) fn name(&self) -> &Name {
        &self.settings.topics.engine
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.broker.call(&self.principal, &self.settings.topics.vhost, request).await
    }

    /// Runs blocking calls of the engine on a thread of their own.
    pub(crate) async fn with_engine<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn TopicEngine) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let engine = self.engine.clone();
        let task = task::run_blocking(move || engine.call(call));
        task.await
            .unwrap_or_else(|error| Err(EngineError::Unavailable(format!("the client failed: {error}"))))
    }
}

/// Returns whether the broker will accept no further publishes.
pub(crate) fn is_shutdown(error: &BrokerError) -> bool {
    matches!(error, BrokerError::Stopping | BrokerError::StorageFailed)
}

/// Returns whether a retry of the same message would fail too, unless an operator intervenes.
pub(crate) fn is_permanent(error: &BrokerError) -> bool {
    use framegate_broker::external::EngineFailure;
    matches!(
        error,
        BrokerError::Conflict
            | BrokerError::Limit { .. }
            | BrokerError::Invalid { .. }
            | BrokerError::TooLarge { .. }
            | BrokerError::Engine { failure: EngineFailure::Invalid | EngineFailure::TooLarge, .. }
    )
}
