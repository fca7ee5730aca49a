//! Finds the engine's topics and partitions, and decides where reading starts.
//!
//! A *search* is one periodic listing of the topics. The *first start* is the first time that this shard
//! reaches the engine, when no offsets are stored yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_broker::{BrokerError, Define, Request, TopicSpec};
use framegate_engine::{Partition, TopicInfo};
use tokio::sync::{Notify, watch};

use crate::context::{Context, is_shutdown};
use crate::offsets::OffsetStore;

/// The longest pause after a failure, so that a long `discover_interval` does not prolong an outage.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// The result of the last successful search.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Catalog {
    /// Whether the offsets of the first start are stored.
    pub(crate) is_initialized: bool,
    pub(crate) topics: BTreeSet<Arc<str>>,
    /// The offset at which this bridge starts each partition.
    pub(crate) starts: BTreeMap<Partition, u64>,
    /// The offsets that each partition holds.
    pub(crate) offsets: BTreeMap<Partition, Range<u64>>,
    /// When the search began.
    pub(crate) searched_at: Option<Instant>,
}

/// Observes the discovery task.
#[derive(Clone)]
pub(crate) struct DiscoveryHandle {
    pub(crate) catalog: watch::Receiver<Catalog>,
    refresh: Arc<Notify>,
}

impl DiscoveryHandle {
    /// Asks for a search ahead of the interval.
    pub(crate) fn refresh(&self) {
        self.refresh.notify_one();
    }
}

pub(crate) struct Discovery {
    context: Arc<Context>,
    offsets: OffsetStore,
    /// The stored offsets, and the earliest ones of partitions that had none. `None` until loaded.
    starts: Option<BTreeMap<Partition, u64>>,
    catalog: watch::Sender<Catalog>,
    refresh: Arc<Notify>,
}

impl Discovery {
    pub(crate) fn new(context: Arc<Context>) -> (Self, DiscoveryHandle) {
        let (sender, catalog) = watch::channel(Catalog::default());
        let handle = DiscoveryHandle { catalog, refresh: Arc::default() };
        let offsets = OffsetStore::new(&context);
        let refresh = Arc::clone(&handle.refresh);
        (Self { context, offsets, starts: None, catalog: sender, refresh }, handle)
    }

    /// Runs until the broker stops.
    pub(crate) async fn run(mut self) {
        loop {
            let interval = self.context.settings.discover_interval;
            let delay = match self.search().await {
                Ok(true) => interval,
                Ok(false) => interval.min(RETRY_DELAY_MAX),
                Err(error) if is_shutdown(&error) => return,
                Err(error) => {
                    self.context.stats.warn(
                        "cannot load or store the read offsets",
                        self.context.name(),
                        &error,
                    );
                    interval.min(RETRY_DELAY_MAX)
                }
            };
            let _ = tokio::time::timeout(delay, self.refresh.notified()).await;
        }
    }

    /// Lists the topics and publishes a new catalog. Returns whether the offsets of every partition are
    /// known.
    async fn search(&mut self) -> Result<bool, BrokerError> {
        let searched_at = Some(Instant::now());
        let wanted = self.context.settings.topics.clone();
        let listing = self.context.with_engine(move |engine| engine.topics(&|name| wanted.contains(name)));
        let topics = match listing.await {
            Ok(topics) => topics,
            Err(error) => {
                self.context.stats.on_unavailable(&error);
                return Ok(false);
            }
        };
        self.context.stats.on_discovered(&topics);
        if self.starts.is_none() {
            self.starts = self.load_starts(&topics).await?;
        }
        let Some(starts) = &mut self.starts else { return Ok(false) };

        let mut catalog = Catalog { is_initialized: true, searched_at, ..Catalog::default() };
        let mut is_complete = true;
        for topic in topics {
            for info in topic.partitions {
                let Some(offsets) = info.offsets else {
                    is_complete = false;
                    continue;
                };
                let start = *starts.entry(info.partition.clone()).or_insert(offsets.start);
                catalog.starts.insert(info.partition.clone(), start);
                catalog.offsets.insert(info.partition, offsets);
            }
            catalog.topics.insert(topic.name);
        }
        self.catalog.send_replace(catalog);
        Ok(is_complete)
    }

    /// Declares the poison topic in advance, so that it exists when the vhost reaches its limit of topics.
    async fn declare_poison_topic(&self) {
        let name = &self.context.settings.poison_topic;
        let spec = TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None };
        if let Err(error) = self.context.call(Request::Define(Define::Topic(spec))).await {
            self.context.stats.warn("cannot declare the poison topic", name, &error);
        }
    }

    /// Loads the stored offsets, or chooses and stores them at the first start. Returns `None` if
    /// `from_latest` is set and the end offset of a partition is unknown.
    async fn load_starts(
        &self,
        topics: &[TopicInfo],
    ) -> Result<Option<BTreeMap<Partition, u64>>, BrokerError> {
        self.declare_poison_topic().await;
        if let Some(stored) = self.offsets.load().await? {
            return Ok(Some(stored));
        }
        let mut starts = BTreeMap::new();
        if self.context.settings.from_latest {
            for info in topics.iter().flat_map(|topic| &topic.partitions) {
                let Some(offsets) = &info.offsets else {
                    let text = "cannot start from the latest records until every partition answers";
                    self.context.stats.warn(text, &info.partition, &"its offsets are unknown");
                    return Ok(None);
                };
                starts.insert(info.partition.clone(), offsets.end);
            }
        }
        self.offsets.commit(&self.context, self.offsets.initial_batch(&starts)).await?;
        Ok(Some(starts))
    }
}
