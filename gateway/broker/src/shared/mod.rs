//! State that the shard shares with client tasks: limits, metrics, the routing topology and health.

mod ack_holds;
mod admission;
mod arguments;
mod config;
pub(crate) mod mailbox;
mod meter;
mod policies;
mod problems;
mod read_alarm;
mod remote;
mod route_links;
mod sampling;
mod schemas;
mod sinks;
mod space;
mod unread;
mod user_rates;
mod vhosts;
mod window;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use framegate_frame::Frame;
use framegate_storage::{Generation, StoreError};
use tokio::sync::{broadcast, watch};

use self::config::{AccountTest, DefaultQueueType};
use self::problems::ProblemLog;
pub(crate) use self::route_links::{Hop, RouteLink};
use self::route_links::{RouteLinks, RouteTargets};
use self::schemas::SchemaTable;
use self::space::Space;
use self::user_rates::UserRates;
use self::vhosts::ServedVhosts;
use crate::access::Principal;
use crate::clock::CalendarClock;
use crate::feed::{FeedSource, Hub};
use crate::histogram::Latencies;
use crate::limits::{Limits, REMOVALS_UNSENT_MAX};
use crate::metrics::Metrics;
use crate::presence;
use crate::rate_limit::LogLimit;
use crate::topology::{Topology, TopologyEditor};
use crate::trace::Tracer;
use crate::types::blocking::Gate;
use crate::types::churn::ChurnCounter;
use crate::types::error::BrokerError;
use crate::types::fence::{ClaimEnd, Fence};
use crate::types::headers::HeaderTable;
use crate::types::history::RemovedEvents;
use crate::types::job_message::JobResultCodec;
use crate::types::kv::KvWrite;
use crate::types::name::Name;
use crate::types::refusals::LimitRefusals;
use crate::types::removal::MessageCounters;
use crate::types::schema::SchemaCompiler;

pub use ack_holds::AckHolds;
pub(crate) use admission::{Admission, Permit};
pub(crate) use arguments::{ArgumentRecord, ArgumentRecords};
pub use config::{Config, Hooks};
pub(crate) use meter::{KeyHint, Meter, Path, Tally};
pub(crate) use policies::{ObjectKind, PolicyTable};
pub(crate) use read_alarm::{BodySource, ReadAlarm};
pub use remote::RemoteConnections;
pub(crate) use remote::{Remote, RemotePeer, RemoteShard, UserQuery};
pub(crate) use sinks::{SinkSlot, Sinks};
pub(crate) use space::{Measurement, SETTLEMENT_BYTES};
pub(crate) use unread::{LARGE_BYTES_MIN, UnreadBudget};
pub(crate) use window::Window;

/// The largest write that may use the reserve of a quota while publishers are blocked.
const RESERVE_WRITE_BYTES_MAX: usize = 16 * 1024;

type LoginRestorer = Box<dyn Fn(&str) -> Option<Principal> + Send + Sync>;

/// The thread-safe state of one broker.
pub(crate) struct Shared {
    pub(crate) limits: Limits,
    /// The largest frame that fits a block of the store. `limits.message_bytes_max` does not exceed it.
    pub(crate) body_bytes_max: usize,
    /// Reads the headers of each protocol's frames.
    pub(crate) headers: HeaderTable,
    pub(crate) job_results: JobResultCodec,
    /// The vhosts of the initial topology: those that are served at startup, and those that have stored data.
    pub(crate) vhosts: Vec<Name>,
    pub(crate) served_vhosts: ServedVhosts,
    pub(crate) generation: Generation,
    /// The topology that the shard published last.
    pub(crate) topology: ArcSwap<Topology>,
    pub(crate) metrics: Metrics,
    pub(crate) latencies: Latencies,
    pub(crate) meter: Arc<Meter>,
    /// Set if tracing is on.
    pub(crate) tracer: Option<Tracer>,
    /// Counts added messages, and removed messages by reason.
    pub(crate) messages: MessageCounters,
    pub(crate) refusals: LimitRefusals,
    pub(crate) problems: ProblemLog,
    pub(crate) user_rates: UserRates,
    /// Limits the warnings about a browser's lifetime or delay.
    pub(crate) timing_log_limit: LogLimit,
    pub(crate) churn: ChurnCounter,
    /// Set once the broker rejects new publishes.
    pub(crate) stopping: AtomicBool,
    pub(crate) admission: Admission,
    pub(crate) space: Space,
    pub(crate) unread: Arc<UnreadBudget>,
    /// The memory of exchanges, bindings and queue arguments at the last check of resources.
    pub(crate) definition_bytes: AtomicU64,
    /// Publishers wait here while flow control blocks them.
    pub(crate) gate: Gate,
    /// Output waits here while the lease has run out.
    pub(crate) fence: Fence,
    /// Wakes the subscribers of topics that have new events.
    pub(crate) hub: Hub,
    /// Starts the subscriptions of a mirror.
    pub(crate) feed_source: OnceLock<Arc<dyn FeedSource>>,
    /// Set on a mirror, whose connections are served by the shard's owner.
    pub(crate) remote: OnceLock<Remote>,
    /// Set on a mirror whose node is stopping.
    pub(crate) is_node_stopping: AtomicBool,
    pub(crate) remote_connections: RemoteConnections,
    /// The users who subscribe to each topic.
    pub(crate) presence: presence::Registry,
    /// Tells the mirrors of removed events, which their rings may hold.
    pub(crate) removed_events: broadcast::Sender<Arc<RemovedEvents>>,
    /// Held by the erasure of a pattern's topics. Several at once would delay other clients more.
    pub(crate) erasure_turn: Arc<tokio::sync::Mutex<()>>,
    /// The senders to the topic engines.
    pub(crate) sinks: Sinks,
    pub(crate) read_alarm: ReadAlarm,
    pub(crate) policies: PolicyTable,
    pub(crate) schemas: SchemaTable,
    pub(crate) schema_compiler: Option<SchemaCompiler>,
    pub(crate) route_links: RouteLinks,
    pub(crate) route_targets: RouteTargets,
    pub(crate) default_queue_type: Option<DefaultQueueType>,
    pub(crate) ack_holds: AckHolds,
    pub(crate) arguments: ArgumentRecords,
    /// Finds the login of a stored will. The users are stored in shard 0, so it is set after the start.
    pub(crate) login_restorer: OnceLock<LoginRestorer>,
    /// Tells whether the sessions of an account have no owner.
    pub(crate) is_ownerless: Option<AccountTest>,
    /// Broker time minus system time.
    pub(crate) clock_offset_ms: AtomicI64,
    pub(crate) calendar: CalendarClock,
    /// The number of live topic subscriptions.
    pub(crate) subscriptions: AtomicU64,
    /// Mirrors `failure`, so that the publish path takes no lock.
    failed: AtomicBool,
    failure: watch::Sender<Option<StoreError>>,
}

impl Shared {
    pub(crate) fn new(
        Config { limits, mut vhosts, mut external_topics, hooks }: Config,
        stored_vhosts: Vec<Name>,
        body_bytes_max: usize,
        generation: Generation,
        fence: Fence,
    ) -> Arc<Self> {
        external_topics.retain(|topics| vhosts.contains(&topics.vhost));
        let served_vhosts = ServedVhosts::new(&vhosts);
        vhosts.extend(stored_vhosts.into_iter().filter(|vhost| !served_vhosts.contains(vhost)));
        let metrics = Metrics::default();
        for (gauge, budget) in [
            (&metrics.admission_bytes_max, limits.admission_bytes_max),
            (&metrics.cache_bytes_max, limits.cache_bytes_max),
            (&metrics.read_ahead_bytes_max, limits.read_ahead_bytes_max),
        ] {
            gauge.store(budget as u64, Ordering::Relaxed);
        }
        Arc::new(Self {
            topology: ArcSwap::new(TopologyEditor::new(&vhosts).publish().unwrap_or_default()),
            admission: Admission::new(&limits),
            space: Space::new(&limits),
            unread: Arc::new(UnreadBudget::new(limits.unread_bytes_max)),
            presence: presence::Registry::new(limits.leave_delay_ms),
            limits,
            body_bytes_max,
            headers: hooks.headers,
            job_results: hooks.job_results,
            vhosts,
            served_vhosts,
            generation,
            metrics,
            latencies: Latencies::default(),
            meter: Arc::default(),
            tracer: hooks.tracer,
            messages: MessageCounters::default(),
            refusals: LimitRefusals::default(),
            problems: ProblemLog::default(),
            user_rates: UserRates::new(),
            timing_log_limit: LogLimit::new(std::time::Duration::from_secs(3600), 1),
            churn: ChurnCounter::default(),
            stopping: AtomicBool::new(false),
            definition_bytes: AtomicU64::new(0),
            gate: Gate::default(),
            fence,
            hub: Hub::default(),
            feed_source: OnceLock::new(),
            remote: OnceLock::new(),
            is_node_stopping: AtomicBool::new(false),
            remote_connections: RemoteConnections::default(),
            removed_events: broadcast::Sender::new(REMOVALS_UNSENT_MAX),
            erasure_turn: Arc::default(),
            sinks: Sinks::new(external_topics),
            read_alarm: ReadAlarm::default(),
            policies: PolicyTable::default(),
            schemas: SchemaTable::default(),
            schema_compiler: hooks.schema_compiler,
            route_links: RouteLinks::default(),
            route_targets: RouteTargets::default(),
            default_queue_type: hooks.default_queue_type,
            ack_holds: AckHolds::default(),
            arguments: ArgumentRecords::default(),
            login_restorer: OnceLock::new(),
            is_ownerless: hooks.is_ownerless,
            clock_offset_ms: AtomicI64::new(0),
            calendar: CalendarClock::default(),
            subscriptions: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            failure: watch::channel(None).0,
        })
    }

    /// Refuses a frame that the store cannot hold. Publishes have their own, lower limit.
    pub(crate) fn check_body(&self, frame: &Frame) -> Result<(), BrokerError> {
        let bytes = frame.as_bytes().len() as u64;
        let max = self.body_bytes_max as u64;
        if bytes > max { Err(BrokerError::TooLarge { bytes, max }) } else { Ok(()) }
    }

    /// Passes on a write of a batch, unless the store cannot hold its value.
    pub(crate) fn check_write(&self, write: Result<KvWrite, BrokerError>) -> Result<KvWrite, BrokerError> {
        let write = write?;
        write.value.as_ref().map_or(Ok(()), |value| self.check_body(value))?;
        Ok(write)
    }

    /// Waits until `bytes` fit into the admission budget and the store's quota. Zero bytes need no permit.
    ///
    /// With `may_refuse`, it fails with `Blocked` instead if the quota blocks publishers meanwhile.
    pub(crate) async fn admit(&self, bytes: usize, may_refuse: bool) -> Result<Option<Permit>, BrokerError> {
        if bytes == 0 {
            return Ok(None);
        }
        let requested_at = Instant::now();
        // Only wills and a plugin's own writes start while publishers are blocked. The latter may free space.
        let may_use_reserve = bytes <= RESERVE_WRITE_BYTES_MAX && self.gate.blocked_reason().is_some();
        loop {
            let reserved = self.admission.reserve(bytes).await.map_err(|_| self.closed_error())?;
            if may_use_reserve || self.space.try_take(bytes as u64)? {
                return Ok(Some(Permit { requested_at, _reserved: reserved }));
            }
            drop(reserved);
            if let Some(hold) = self.gate.blocked_reason().filter(|_| may_refuse) {
                return Err(BrokerError::Blocked { reason: hold });
            }
            // Boxed, so that the future of a connection stays small.
            Box::pin(self.space.wait_for(bytes as u64)).await;
        }
    }

    /// Waits while the fence is closed. Fails if the broker stops meanwhile.
    pub(crate) async fn pass_fence(&self) -> Result<(), BrokerError> {
        self.fence.opened().await.map_err(|_| self.closed_error())
    }

    /// Wakes all waiting publishers, so that they notice that the shard has stopped.
    pub(crate) fn close(&self) {
        self.admission.close();
        self.space.close();
        self.gate.open_permanently();
    }

    /// Stores a fatal error without waking its watchers. This must precede anything that closes a client, which
    /// then looks up the reason.
    pub(crate) fn note_failure(&self, error: &StoreError) {
        self.failure.send_if_modified(|failure| {
            *failure = Some(error.clone());
            false
        });
    }

    /// Records a fatal storage error.
    pub(crate) fn fail(&self, error: StoreError) {
        self.note_failure(&error);
        self.failed.store(true, Ordering::Release);
        self.fence.end(ClaimEnd::Lost);
        self.close();
        self.failure.send_replace(Some(error));
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    pub(crate) fn failure(&self) -> watch::Receiver<Option<StoreError>> {
        self.failure.subscribe()
    }

    /// Returns the error for a request that the shard can no longer handle.
    pub(crate) fn closed_error(&self) -> BrokerError {
        if self.has_failed() { BrokerError::StorageFailed } else { BrokerError::Stopping }
    }

    /// Whether the message index exceeded its limit when it was last measured.
    pub(crate) fn is_index_full(&self) -> bool {
        self.metrics.index_bytes.load(Ordering::Relaxed) > self.limits.index_bytes_max as u64
    }
}
