//! Starts and stops the tasks of a broker's engines.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::external::TopicSink;
use framegate_broker::{Broker, BrokerError, Name, Principal};
use framegate_engine::{EngineError, TopicEngine};
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::client::Client;
use crate::context::Context;
use crate::discovery::Discovery;
use crate::format::RecordFormat;
use crate::forwarder::Forwarder;
use crate::reader::Reader;
use crate::sender::Sender;
use crate::settings::BridgeSettings;
use crate::stats::Stats;
use crate::status::EngineStatus;

/// How long a stop waits for the sends in progress, and for the reader to leave its group.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const NEW_TOPICS_QUEUED_MAX: usize = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The reason a bridge could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BridgeError {
    /// The broker was started without the engine's topics.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The engine's client refused to create a reader.
    #[error("engine '{0}': cannot create a reader: {1}")]
    Reader(Name, EngineError),
    /// The reader's thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The running bridges of one broker. Dropping the value stops them without waiting.
#[derive(Default)]
pub struct Bridges {
    bridges: Vec<Bridge>,
}

impl Bridges {
    /// Starts a bridge for each engine, on the current Tokio runtime. It does not wait for the engines.
    ///
    /// # Errors
    /// See [`BridgeError`].
    pub fn start(
        broker: &Broker,
        engines: Vec<(BridgeSettings, Arc<dyn TopicEngine>, RecordFormat)>,
    ) -> Result<Self, BridgeError> {
        let bridges = engines.into_iter().map(|(settings, engine, format)| {
            Bridge::start(Arc::new(Context {
                broker: broker.clone(),
                principal: Principal::internal(Name::from_static("engines")),
                format: format.with_scope(&settings.topics.vhost).with_binary(engine.stores_binary_records()),
                engine: Client::new(engine),
                stats: Arc::new(Stats::new(&settings)),
                settings,
            }))
        });
        Ok(Self { bridges: bridges.collect::<Result<_, _>>()? })
    }

    /// Returns the state of each engine.
    pub async fn status(&self) -> Vec<EngineStatus> {
        join_all(self.bridges.iter().map(|bridge| measure_outbound(&bridge.context))).await;
        self.snapshot()
    }

    /// Like [`status`](Self::status), but `outbound_messages` may be a second old.
    #[must_use]
    pub fn snapshot(&self) -> Vec<EngineStatus> {
        self.bridges.iter().map(|bridge| bridge.context.stats.snapshot()).collect()
    }

    /// Stops reading, and waits up to two seconds for the sends in progress. Call it before [`Broker::stop`].
    pub async fn stop(&self) {
        let stops = join_all(self.bridges.iter().map(Bridge::stop));
        if tokio::time::timeout(STOP_TIMEOUT, stops).await.is_err() {
            tracing::warn!("an engine did not answer before the shutdown; unconfirmed messages may be lost");
        }
    }
}

struct Bridge {
    context: Arc<Context>,
    /// Keeps the sink alive, because the broker holds only a weak reference to it.
    _sink: Arc<dyn TopicSink>,
    /// Signals the stop. Each task and the reader's thread hold a receiver, so it closes when all have ended.
    stopping: watch::Sender<bool>,
}

impl Bridge {
    fn start(context: Arc<Context>) -> Result<Self, BridgeError> {
        let (discovery, handle) = Discovery::new(Arc::clone(&context));
        let (announcer, new_partitions) = mpsc::channel(NEW_TOPICS_QUEUED_MAX);
        let reader = Reader::new(Arc::clone(&context), handle.clone(), new_partitions)
            .map_err(|error| BridgeError::Reader(context.name().clone(), error))?;
        let sender = Sender::new(Arc::clone(&context), handle, announcer);
        let sink: Arc<dyn TopicSink> = Arc::new(sender.clone());
        context.broker.attach_sink(context.name(), &sink)?;

        let bridge = Self { context, _sink: sink, stopping: watch::Sender::new(false) };
        bridge.spawn(discovery.run());
        bridge.spawn(sender.clone().follow_discovery());
        bridge.spawn(Forwarder::new(Arc::clone(&bridge.context), sender).run());
        bridge.spawn(sample(Arc::clone(&bridge.context)));
        let runtime = Handle::current();
        let running = bridge.stopping.subscribe();
        std::thread::Builder::new().name("framegate-engine".to_owned()).spawn(move || {
            reader.run(&runtime);
            drop(running);
        })?;
        Ok(bridge)
    }

    /// Runs a task until it ends or the bridge stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stopping = self.stopping.subscribe();
        task::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = stopping.changed() => {}
            }
        });
    }

    async fn stop(&self) {
        self.stopping.send_replace(true);
        self.context.broker.flush_sink(self.context.name()).await;
        self.stopping.closed().await;
    }
}

/// Periodically updates the rates and the depth of the outbound queue.
async fn sample(context: Arc<Context>) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        context.stats.sample_rates();
        measure_outbound(&context).await;
    }
}

async fn measure_outbound(context: &Context) {
    let queries = context.broker.admin().queries(&context.principal, &context.settings.topics.vhost);
    if let Ok(queue) = queries.queue(&context.settings.topics.outbound_queue).await {
        context.stats.update_engine(|status| status.outbound_messages = queue.ready + queue.unacked);
    }
}
