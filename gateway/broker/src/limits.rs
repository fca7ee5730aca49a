//! The broker's fixed limits, and the configurable ones in [`Limits`].

/// Internal: the maximum length of a key in the key-value store.
pub(crate) const KV_KEY_BYTES_MAX: usize = 64 * 1024;
/// Internal: the maximum number of entries in one page of a key-value scan.
pub(crate) const KV_PAGE_ENTRIES_MAX: usize = 1024;
/// Internal: the value bytes after which a page of a key-value scan ends.
pub(crate) const KV_PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The maximum length of a session's key or claimed name.
pub(crate) const SESSION_KEY_BYTES_MAX: usize = 1024;
/// The maximum size of a value that a session stores.
pub(crate) const SESSION_VALUE_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of writes in a session's commit.
pub(crate) const SESSION_BATCH_WRITES_MAX: usize = 1024;
/// The maximum total size of the keys and values in a session's commit.
pub(crate) const SESSION_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Internal: the value bytes after which a page of a session's scan ends.
pub(crate) const SESSION_PAGE_BYTES: usize = 64 * 1024;
/// The maximum number of subscriptions of a session.
pub(crate) const SESSION_SUBSCRIPTIONS_MAX: usize = 16_384;
/// The maximum number of sessions in a page of the list of sessions.
pub(crate) const SESSION_PAGE_MAX: usize = 1000;
/// The maximum number of session names that one connection claims.
pub(crate) const CLAIMS_MAX: usize = 16;
/// Internal: how long a client may take to notice that the server has ended its connection. It first has to read the
/// output in its socket's buffers.
pub(crate) const NOTICE_MS: u64 = 180_000;

/// Maximum length of a name or routing key, matching an AMQP short string.
pub const NAME_BYTES_MAX: usize = 255;
/// Internal: maximum number of requests in one shard pass.
pub const PASS_REQUESTS_MAX: usize = 256;
/// Internal: maximum number of requests that a caller may run inline while the shard is idle.
pub const INLINE_PASS_REQUESTS_MAX: usize = 16;
/// Internal: maximum frame bytes in an inline pass.
pub const INLINE_PASS_BYTES_MAX: usize = 32 * 1024;
/// Internal: record bytes after which a pass closes its block.
pub const PASS_BYTES_MAX: usize = 1024 * 1024;
/// Internal: maximum number of messages per batch of an incremental operation such as expiry, purge or disconnect.
pub const SLICE_MESSAGES_MAX: usize = 1024;
/// Internal: the name of [`SLICE_MESSAGES_MAX`] within this crate.
pub(crate) const WORK_BATCH_MAX: usize = SLICE_MESSAGES_MAX;
/// Internal: maximum number of batches that one connection may have waiting for the shard.
pub const PENDING_BATCHES_MAX: usize = 4;
/// Internal: the default of `Limits::pacing_latency_ms`.
pub(crate) const PACING_LATENCY_MS: u64 = 40;
/// Internal: the number of requests that a connection may submit while the lease has run out and their replies are
/// held.
pub(crate) const FENCED_REQUESTS_MAX: usize = 1024;
/// Internal: admission charge for each queue after the first that a message is routed to.
pub(crate) const FANOUT_BYTES_PER_QUEUE: usize = 128;
/// Bytes that may wait for the answer of one topic engine. Further publishers wait.
pub(crate) const ENGINE_IN_FLIGHT_BYTES_MAX: u32 = 32 * 1024 * 1024;
/// Internal: charge against that budget for each message, in addition to its frame.
pub(crate) const ENGINE_BYTES_PER_MESSAGE: usize = 1024;
/// Internal: fan-out charge at which a batch ends, so that a publisher is admitted before it routes more.
pub(crate) const BATCH_FANOUT_BYTES_MAX: usize = 512 * 1024;
/// Internal: the memory of a consumer, in the shard and in its session.
pub(crate) const CONSUMER_BYTES: u64 = 1024;
/// Internal: a connection adds this many consumers between two checks of the shard's total.
pub(crate) const CONSUMERS_PER_CHECK: usize = 64;
/// Internal: the unsettled deliveries of deleted queues that a connection can still settle in an atomic request.
pub(crate) const ORPHANS_PER_CONNECTION_MAX: usize = 65_536;
/// Internal: number of entries in a page of durable state.
pub const PAGE_ENTRIES: usize = 1024;
/// Internal: bytes read ahead when a queue's next message is not cached.
pub const READ_AHEAD_BYTES: usize = 256 * 1024;
/// Maximum number of recent events that are searched for the last events that match a subscription's filter.
pub(crate) const FILTERED_START_EVENTS_MAX: u32 = 10_000;
/// Maximum number of recent events that are kept in memory for the subscribers of a topic pattern.
pub const RING_FRAMES_MAX: usize = 4096;
/// Maximum size of the recent events that are kept in memory for the subscribers of a topic pattern.
pub const RING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of messages in a session or a transient queue at which it misses ephemeral events.
pub(crate) const EPHEMERAL_BACKLOG_MAX: u64 = 1024;
/// Size of the messages in a session or a transient queue at which it misses ephemeral events.
pub(crate) const EPHEMERAL_BACKLOG_BYTES_MAX: u64 = 1024 * 1024;
/// Internal: frames below this size are copied when cached, so that they do not pin a large buffer.
pub const CACHE_COPY_BELOW_BYTES: usize = 4096;
/// Maximum length of a message's dead-letter history.
pub const DEATHS_MAX: usize = 16;
/// Maximum number of annotations that consumers add to a message.
pub const ANNOTATIONS_MAX: usize = 32;
/// Maximum size of the names and values of those annotations.
pub const ANNOTATION_BYTES_MAX: usize = 4 * 1024;
/// Maximum distance between a group's oldest unsettled offset that has not failed, and the next one delivered. At the
/// limit, new deliveries wait until that event is settled or fails.
pub const GROUP_GAP_MAX: u64 = 65_536;
/// Maximum number of a group's failed events that are exempt from `GROUP_GAP_MAX`. It bounds the memory of retries.
pub const GROUP_FAILED_MAX: usize = 500_000;
/// Maximum number of consumer groups per vhost.
pub const GROUPS_MAX: usize = 10_000;
/// What a webhook's group takes from the budget of definitions. It does not count against `GROUPS_MAX`.
pub const WEBHOOK_GROUP_BYTES: u64 = 2048;
/// The highest delivery limit of a consumer group or webhook, and the most delays in its retry schedule.
pub const RETRY_ATTEMPTS_MAX: u32 = 100;
/// The longest delay in the retry schedule of a consumer group or webhook.
pub const RETRY_DELAY_MS_MAX: u64 = 7 * 86_400_000;
/// How long a consumer group keeps its own dead letters.
pub(crate) const DEAD_LETTERS_AGE_MS_MAX: u64 = 30 * 86_400_000;
/// The size of the dead letters that a consumer group keeps. Beyond it, the oldest are removed.
pub(crate) const DEAD_LETTERS_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Internal: maximum number of events in a sticky or filtered group that are assigned but waiting for credit.
pub const GROUP_ASSIGNED_MAX: usize = 1024;
/// Maximum number of an ordered group's events that wait for earlier events of their keys. At the limit, the group
/// reads no newer event.
pub const GROUP_WAITING_MAX: u64 = 1_000_000;
/// Maximum number of an ordered group's keys, and of its events without a key, that are in progress or have failed.
pub const GROUP_KEYS_MAX: usize = 100_000;
/// Maximum number of blocked keys that a group's status lists.
pub const BLOCKED_KEYS_LISTED_MAX: usize = 100;
/// Time for which a named member of a sticky group keeps its keys after a pull.
pub const MEMBER_AWAY_MS: u64 = 30_000;
/// Maximum number of a sticky group's members that keep their keys between pulls.
pub const MEMBERS_AWAY_MAX: usize = 1024;
/// Time at its prefetch limit after which a group member is reported as slow.
pub const SLOW_MEMBER_MS: u64 = 10_000;
/// Maximum number of events in a history page.
pub const HISTORY_EVENTS_MAX: u32 = 1000;
/// Size after which a history page ends early.
pub const HISTORY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of offsets in one request that removes events from a topic.
pub const REMOVAL_OFFSETS_MAX: usize = 1000;
/// Internal: the number of removals that apply to the events which a stalled subscriber has already taken.
pub(crate) const REMOVALS_REMEMBERED_MAX: usize = 64;
/// Internal: the topics that one slice of an erasure by pattern deletes.
pub(crate) const ERASURE_SLICE_TOPICS_MAX: usize = 8;
/// Internal: the messages that such a slice examines.
pub(crate) const ERASURE_SLICE_MESSAGES_MAX: usize = 512;
/// Internal: the number of removals that wait for a mirror or a webhook.
pub(crate) const REMOVALS_UNSENT_MAX: usize = 256;
/// Maximum number of leaves that wait for `presence.leave_delay_ms`, per shard. Further ones take effect at once.
pub(crate) const DELAYED_LEAVES_MAX: usize = 131_072;
/// Maximum number of users in a page or a sync of a topic's presence.
pub const PRESENCE_USERS_MAX: usize = 1000;
/// Maximum size of a user's `info` object in presence, as compact JSON.
pub(crate) const PRESENCE_INFO_BYTES_MAX: usize = 1024;
/// The total size of `info` objects at which a page or a sync of a topic's presence ends.
pub(crate) const PRESENCE_PAGE_INFO_BYTES_MAX: usize = 256 * 1024;
/// The number of joins and leaves that a topic keeps for its slowest presence watcher.
pub(crate) const PRESENCE_CHANGES_MAX: usize = 1024;
/// Internal: the number of joins and leaves that all topics keep. Above it, each keeps only its newest.
pub(crate) const PRESENCE_CHANGES_TOTAL_MAX: usize = 65_536;
/// Maximum memory of the presence events that wait to be published, per shard. Further ones are dropped.
pub(crate) const PRESENCE_BACKLOG_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of exclusive and non-durable queues per shard. Their ids are reused.
pub const VOLATILE_QUEUES_MAX: u32 = 1 << 20;
/// Number of deliveries that a consumer's protocol cannot carry, after which the message is dead-lettered.
pub const UNDELIVERABLE_MAX: u32 = 3;
/// The default delivery limit of a quorum queue. In one without a limit, a message that has failed this often goes to the back.
pub(crate) const QUORUM_FAILURES_MAX: u32 = 20;
/// Maximum number of overflow-rejected messages waiting to be dead-lettered. Further ones are dropped.
pub const PENDING_DEAD_LETTERS_MAX: usize = 16_384;
/// Maximum number of messages that one request can browse.
pub const BROWSE_MESSAGES_MAX: u32 = 1000;
/// Maximum size of the messages that one request can browse. A single larger message is still returned.
pub const BROWSE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Internal: after an unclean stop a plain queue's next sequence number moves to a multiple of this.
pub const SEQ_STEP_AFTER_CRASH: u64 = 1 << 20;

/// Maximum number of schedules per shard.
pub const SCHEDULES_MAX: usize = 10_000;
/// Maximum size of a schedule's message.
pub const SCHEDULE_FRAME_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a schedule name.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 1024;
/// Internal: maximum interval between schedule checks, so that clock changes are detected.
pub const SCHEDULE_CHECK_MS: u64 = 10_000;
/// Number of recent broker events retained per vhost.
pub const EVENTS_KEPT_MAX: usize = 10_000;
/// Maximum number of broker events in one reply.
pub const EVENTS_PAGE_MAX: usize = 1000;
/// A vhost with more topics is *large*: monitoring reports its totals, and lists show only a selection.
pub const TOPICS_LISTED_MAX: usize = 10_000;
/// Internal: the most topics whose statistics the shard reads at once.
pub(crate) const TOPIC_SLICE_MAX: usize = 1000;

/// Internal: the default of `Limits::ring_bytes_max`.
pub(crate) const RINGS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Configurable resource limits.
///
/// # Examples
///
/// ```
/// use framegate_broker::Limits;
///
/// let limits = Limits { cache_bytes_max: 256 << 20, ..Limits::default() };
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections across all protocols.
    pub connections_max: usize,
    /// Maximum number of consumers per connection.
    pub consumers_per_connection_max: usize,
    /// Maximum number of queues per vhost.
    pub queues_max: usize,
    /// Maximum number of topics per vhost.
    pub topics_max: usize,
    /// Maximum number of bindings per vhost.
    pub bindings_max: usize,
    /// Maximum number of waiting pulls across all connections.
    pub waiters_max: usize,
    /// Maximum number of outstanding queries per connection.
    pub queries_per_connection_max: usize,
    /// Maximum bytes of publishes that are accepted but not yet durable.
    pub admission_bytes_max: usize,
    /// Capacity of the body cache.
    pub cache_bytes_max: usize,
    /// Maximum bytes of bodies read ahead for consumers.
    pub read_ahead_bytes_max: usize,
    /// Maximum bytes of the events that subscribers have yet to read. Replays may use half as much again.
    pub ring_bytes_max: usize,
    /// Maximum bytes of the results that are kept of removed jobs. The newest result is kept whatever its size.
    pub removed_result_bytes_max: usize,
    /// Maximum bytes in flight to one connection.
    pub window_bytes: usize,
    /// Default retention of a topic by age, in ms. It spares the events that a group has not settled.
    pub topic_age_ms_max: u64,
    /// Default retention of a topic by size, in frame bytes. It spares the same events.
    pub topic_bytes_max: u64,
    /// How long an empty topic without groups and subscribers is kept, in ms. Subscribers to patterns do not count.
    pub topic_idle_ms: u64,
    /// Largest message in frame bytes.
    pub message_bytes_max: usize,
    /// Record bytes of log after which a snapshot is written.
    pub snapshot_log_bytes: u64,
    /// Maximum time between a change and the next snapshot. Zero triggers snapshots by log length only.
    pub snapshot_every_ms: u64,
    /// How long a clean shutdown waits for space on a full disk.
    pub stop_full_ms: u64,
    /// Free disk space below which publishers are blocked. They resume at 125% of this value. Zero disables
    /// the check. A quota can [lower it](Self::disk_free_min_bytes_within).
    pub disk_free_min_bytes: u64,
    /// Index size above which publishers are blocked. They resume at 90% of this value.
    pub index_bytes_max: usize,
    /// Unwritten record bytes above which publishers are blocked. They resume at half this value. The limit
    /// covers records that bypass admission control, so it should exceed both the admission budget and the
    /// largest message.
    pub log_queue_bytes_max: usize,
    /// Interval between checks of free disk space and index size.
    pub check_interval_ms: u64,
    /// The backlog that pacing allows an overloaded queue, as the time that its consumers need to take it. Zero
    /// disables pacing.
    pub pacing_latency_ms: u64,
    /// How long a user stays present after their last subscription to a topic has ended.
    pub leave_delay_ms: u64,
    /// Maximum bytes of the deliveries that consumers have not read yet. A frame of 128 KiB or more counts until it
    /// is dropped, and at the limit such messages wait in their queues.
    pub unread_bytes_max: usize,
}

impl Limits {
    /// Returns the free space below which publishers are blocked, for a store with this
    /// [capacity](framegate_storage::ShardStore::capacity_bytes). Half of a small quota stays usable.
    #[must_use]
    pub fn disk_free_min_bytes_within(&self, capacity_bytes: Option<u64>) -> u64 {
        // Even a quota that others have used up must block publishers.
        self.disk_free_min_bytes.min(capacity_bytes.map_or(u64::MAX, |bytes| (bytes / 2).max(1)))
    }

    /// The part of the index that exchanges, bindings and queue arguments may use. No consumer can drain
    /// them, so they alone must never block publishers.
    pub(crate) fn definition_bytes_max(&self) -> u64 {
        self.index_bytes_max as u64 / 4
    }

    /// The budget for the keys and values of sessions. Values count too, which bounds their disk space.
    pub(crate) fn session_store_bytes_max(&self) -> u64 {
        self.index_bytes_max as u64 / 8
    }

    /// The budget for the keys and frames of retained messages. Only the keys are in memory.
    pub(crate) fn retained_bytes_max(&self) -> u64 {
        self.index_bytes_max as u64 / 4
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            consumers_per_connection_max: 16_384,
            queues_max: 10_000,
            topics_max: 2_000_000,
            bindings_max: 100_000,
            waiters_max: 10_000,
            queries_per_connection_max: 64,
            admission_bytes_max: 32 * 1024 * 1024,
            cache_bytes_max: 48 * 1024 * 1024,
            read_ahead_bytes_max: 16 * 1024 * 1024,
            ring_bytes_max: RINGS_BYTES_MAX,
            removed_result_bytes_max: JOB_REMOVED_RESULT_BYTES_MAX,
            window_bytes: 1024 * 1024,
            topic_age_ms_max: 24 * 3600 * 1000,
            topic_bytes_max: 1024 * 1024 * 1024,
            topic_idle_ms: 3600 * 1000,
            message_bytes_max: 65 * 1024 * 1024,
            snapshot_log_bytes: 256 * 1024 * 1024,
            snapshot_every_ms: 5 * 60 * 1000,
            stop_full_ms: 5000,
            disk_free_min_bytes: 128 * 1024 * 1024,
            index_bytes_max: 1024 * 1024 * 1024,
            log_queue_bytes_max: 128 * 1024 * 1024,
            check_interval_ms: 1000,
            pacing_latency_ms: PACING_LATENCY_MS,
            leave_delay_ms: 0,
            unread_bytes_max: usize::MAX,
        }
    }
}

/// Maximum number of state transitions, and of failures, stored per job.
pub const JOB_STEPS_MAX: usize = 20;
/// Maximum number of log lines per job.
pub const JOB_LOG_LINES_MAX: usize = 100;
/// Maximum number of completed jobs retained per vhost.
pub const JOBS_COMPLETED_MAX: usize = 50_000;
/// Maximum delay between two attempts of a job that does not set its own maximum.
pub const JOB_BACKOFF_MS_MAX: u64 = 3_600_000;
/// How long a wait can still get the result of a job that was removed on completion.
pub(crate) const JOB_REMOVED_RESULT_MS: u64 = 60_000;
/// Maximum number of results of removed jobs that are kept per shard.
pub(crate) const JOB_REMOVED_RESULTS_MAX: usize = 10_000;
/// Maximum size of the results of removed jobs per shard, including their job ids. It is lower on a small machine.
pub(crate) const JOB_REMOVED_RESULT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Internal: maximum interval between checks for automatic retries of failed jobs.
pub const JOB_DLQ_CHECK_MS: u64 = 60_000;
/// Time without a heartbeat after which a worker is unregistered.
pub const JOB_WORKER_MS: u64 = 90_000;
/// Time after a heartbeat during which a worker counts as active.
pub const JOB_WORKER_SEEN_MS: u64 = 30_000;
/// Maximum number of registered workers.
pub const JOB_WORKERS_MAX: usize = 10_000;
/// Maximum number of dependencies, and of children, of a new job.
pub const JOB_DEPENDENCIES_MAX: usize = 10_000;
/// Maximum number of job groups that are paused, suspended or individually limited.
pub const JOB_GROUP_RULES_MAX: usize = 100_000;
/// Maximum size of the job events retained per vhost, including payloads.
///
/// `EVENTS_KEPT_MAX` limits their number.
pub const JOB_EVENT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long job events are still recorded after a watcher disconnects, so that it can resume without loss.
pub const JOB_WATCH_RESUME_MS: u64 = 60_000;
/// Internal: maximum number of queues recorded on behalf of disconnected watchers.
pub const JOB_DETACHED_WATCHES_MAX: usize = 100;
/// Minutes in a job queue's history: two weeks.
pub const JOB_MINUTES_MAX: usize = 20_160;
/// Maximum number of jobs in a list reply.
pub const JOB_LIST_MAX: u32 = 1000;
/// Bytes of job data and records after which a list ends early.
pub(crate) const JOB_LIST_BYTES_MAX: usize = 62 * 1024 * 1024;
/// Maximum number of jobs in one request.
pub const JOB_BATCH_MAX: usize = 100_000;
/// Maximum number of dependencies and children named by one request.
pub const JOB_BATCH_LINKS_MAX: usize = 250_000;
/// Maximum length of a job id, a cron expression, a time zone, or a worker's id, name or host.
pub const JOB_ID_BYTES_MAX: usize = 4096;
/// Maximum length of a deduplication key.
pub const JOB_KEY_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a log line, a progress message, an error or a stack trace.
pub const JOB_TEXT_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of a job result.
pub(crate) const JOB_RESULT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Internal: maximum bytes of child results that one request may copy to parents.
pub(crate) const JOB_COPIED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Internal: record bytes after which the remaining jobs of a batch are refused.
pub(crate) const JOB_BATCH_RECORD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of queues that a worker may list.
pub(crate) const JOB_WORKER_QUEUES_MAX: usize = 1000;
/// Maximum size of all worker registrations.
pub(crate) const JOB_WORKERS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Maximum number of vhosts that can be reached by adding them at run time.
pub const VHOSTS_MAX: usize = 10_000;

/// A user with a publish rate may send the messages of this many seconds at once.
pub(crate) const USER_PUBLISH_BURST_S: u64 = 10;
/// Maximum number of users per shard whose allowance of publishes, or of new topics, is refilling at one time.
pub(crate) const RATE_LIMITED_USERS_MAX: usize = 50_000;

/// Maximum number of backups that read a shard at the same time.
pub const BACKUPS_MAX: usize = 4;

/// Maximum number of finished spans that wait for export. Further spans are dropped.
pub(crate) const SPANS_BUFFERED_MAX: usize = 8192;
/// Percentage of the span rate that the messages of one user may use.
pub(crate) const SPAN_RATE_USER_PERCENT: u64 = 25;
/// Time for which unused span rate accumulates for a burst.
pub(crate) const SPAN_BURST_S: u64 = 4;
/// Maximum length of a message id or destination in a span. A longer one is truncated.
pub(crate) const SPAN_TEXT_BYTES_MAX: usize = 255;
/// Maximum number of queued messages per shard that are traced. Above it, the oldest get no further spans.
pub(crate) const TRACED_MESSAGES_MAX: usize = 16_384;
/// Maximum number of queues, sessions and consumer groups into which a trace follows one publish.
pub(crate) const TRACED_COPIES_MAX: usize = 32;

/// Maximum number of JSON Schemas per vhost.
pub const SCHEMAS_MAX: usize = 256;
/// Maximum number of event types to which a JSON Schema can be restricted.
pub const SCHEMA_TYPES_MAX: usize = 50;
/// Maximum size of each of those types.
pub const SCHEMA_TYPE_BYTES_MAX: usize = 256;
/// Maximum size of a JSON Schema, as compact JSON.
pub const SCHEMA_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a payload to which a JSON Schema applies. A larger one is invalid.
pub const SCHEMA_PAYLOAD_BYTES_MAX: usize = 1024 * 1024;
/// Maximum estimated memory to parse a payload to which a JSON Schema applies. A payload that needs more is invalid.
pub const SCHEMA_TREE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum nesting of arrays and objects in a JSON Schema, and in a payload to which one applies.
pub const SCHEMA_DEPTH_MAX: usize = 64;
/// Maximum number of backtracking steps to match one string against a pattern of a JSON Schema.
pub const SCHEMA_BACKTRACKS_MAX: usize = 10_000;

/// Maximum number of recent problems that a shard lists.
pub(crate) const PROBLEMS_MAX: usize = 512;
/// Maximum number of recent problems with one reason in one vhost.
pub(crate) const PROBLEMS_PER_REASON_MAX: usize = 32;
/// Maximum length of each text in a recent problem. A longer one is cut.
pub(crate) const PROBLEM_TEXT_BYTES_MAX: usize = 256;
/// Maximum number of steps in the explanation of a publish.
pub(crate) const EXPLANATION_STEPS_MAX: usize = 500;
/// Number of routes in a row that the explanation of a publish follows at least.
pub(crate) const EXPLANATION_ROUTES_MAX: usize = 8;
/// Internal: the number of names of each kind among which an explanation looks for a similar one.
pub(crate) const EXPLANATION_NAMES_MAX: usize = 10_000;

/// Maximum number of routes per vhost.
pub(crate) const ROUTES_MAX: usize = 256;
/// Times that a message may expire or overflow in one queue before routes stop forwarding it.
pub(crate) const ROUTE_DEAD_LETTER_ROUNDS_MAX: u64 = 16;
