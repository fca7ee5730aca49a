//! Limits and timeouts. Those that clients can observe match the bunqueue server.

use std::time::Duration;

/// Maximum payload of a packet, in either direction.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Internal: space reserved in a list reply for the fields that follow the jobs.
pub(crate) const REPLY_RESERVE_BYTES: usize = 64 * 1024;
/// Fields of a command or of an options object. Job data and results are not limited by this.
pub(crate) const FIELDS_MAX: usize = 256;
/// Bytes of a reply or event as JSON text.
pub(crate) const JSON_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Internal: values of client data that may be converted to a JSON tree, in which each takes about 100 bytes.
pub(crate) const JSON_TREE_VALUES_MAX: usize = 50_000;
/// Bytes of an error reply, which may quote the request.
pub(crate) const ERROR_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of job data as JSON, in UTF-16 code units.
pub(crate) const DATA_UNITS_MAX: u64 = 10 * 1024 * 1024;
/// Size as MessagePack up to which the data of an Update may exceed the maximum length of job data.
pub(crate) const UPDATE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Commands in progress per connection, excluding long polls. Reading pauses at the limit.
pub(crate) const COMMANDS_IN_PROGRESS_MAX: usize = 50;
/// Internal: bytes that a connection's commands may reserve for their replies. Reading pauses at the limit.
pub(crate) const REPLY_BUDGET_BYTES: usize = 2 * PAYLOAD_BYTES_MAX;
/// Internal: the reservation for a reply with one job's data, result or log. A list reserves a full packet.
pub(crate) const JOB_REPLY_BYTES: usize = 16 * 1024 * 1024;
/// Internal: buffered output above which WaitJob results are held back until it has been written.
pub(crate) const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// Long polls (PULL or PULLB with a timeout, and WaitJob) in progress per connection.
pub(crate) const WAITS_IN_PROGRESS_MAX: usize = 1024;
/// Maximum length of a queue name in bunqueue.
pub(crate) const QUEUE_NAME_CHARS_MAX: usize = 256;
/// HTTP queries that may load and encode their replies at once. Further ones wait.
pub(crate) const HTTP_QUERIES_MAX: usize = 4;
/// Internal: HTTP response bodies of at least this size are shared, and count against `HTTP_RESPONSE_BYTES_MAX`.
pub(crate) const LARGE_RESPONSE_BYTES: usize = 64 * 1024;
/// Bytes of distinct large responses that clients have yet to read. Further queries are refused.
pub(crate) const HTTP_RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of jobs in one HTTP push that get a copy of the request's trace context.
pub(crate) const TRACED_JOBS_MAX: usize = 1000;
/// Longest job name in UTF-16 units.
pub(crate) const JOB_NAME_UNITS_MAX: usize = 256;
/// Longest group id in UTF-16 units.
pub(crate) const GROUP_ID_UNITS_MAX: usize = 256;
/// Internal: JavaScript's `Number.MAX_SAFE_INTEGER`.
pub(crate) const SAFE_INTEGER_MAX: i64 = (1 << 53) - 1;
/// Longest wait of PULL and PULLB.
pub(crate) const PULL_WAIT_MS_MAX: i64 = 60_000;
/// Maximum `count` of a PULLB.
pub(crate) const PULL_JOBS_MAX: i64 = 1000;
/// Longest wait of WaitJob.
pub(crate) const JOB_WAIT_MS_MAX: i64 = 600_000;
/// Largest priority in a group; the smallest is 0.
pub(crate) const GROUP_PRIORITY_MAX: i64 = 2_097_151;
/// Longest duration, about 136,900 years. A longer one is clamped. Also the bound of `timestamp`.
pub(crate) const DURATION_MS_MAX: i64 = 4_320_000_000_000_000;
/// Upper bound of `backoff.maxDelay`.
pub(crate) const BACKOFF_CAP_MS_MAX: i64 = 86_400_000;
/// Upper bound of `maxAttempts`. A larger value is clamped.
pub(crate) const ATTEMPTS_MAX: i64 = 2_147_483_647;
/// Names in the `eventTypes` of SubscribeEvents.
pub(crate) const EVENT_TYPES_MAX: usize = 32;
/// Longest name in `eventTypes`, in UTF-16 units.
pub(crate) const EVENT_TYPE_UNITS_MAX: usize = 64;
/// Stack lines taken from a FAIL.
pub(crate) const STACK_LINES_MAX: usize = 100;
/// Time allowed for commands in progress to finish at shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest `reqId` in bytes; a longer one is not echoed.
pub(crate) const REQ_ID_BYTES_MAX: usize = 1024;
/// Longest token in bytes.
pub(crate) const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;
/// Failed logins after which the connection is closed.
pub(crate) const AUTH_FAILURES_MAX: u32 = 10;
/// Time allowed for logging in, if credentials are required.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of jobs in a flow.
pub(crate) const FLOW_JOBS_MAX: usize = 10_000;
/// Maximum length of a job id in a flow, in UTF-16 code units.
pub(crate) const FLOW_ID_UNITS_MAX: usize = 1024;
/// Maximum total length of a flow's job data as JSON, in UTF-16 code units.
pub(crate) const FLOW_DATA_UNITS_MAX: u64 = 64 * 1024 * 1024;
/// Maximum number of jobs in a list reply.
pub(crate) const LIST_JOBS_MAX: u32 = 1000;
/// Time since its last heartbeat after which a worker counts as inactive.
pub(crate) const WORKER_ACTIVE_MS: u64 = 30_000;
/// Queues that get labelled Prometheus series.
pub(crate) const PROMETHEUS_QUEUES_MAX: usize = 100;
/// Jobs per state on a queue's dashboard.
pub(crate) const DASHBOARD_JOBS_MAX: u32 = 50;
/// DLQ entries on a queue's dashboard.
pub(crate) const DASHBOARD_DLQ_MAX: u32 = 10;
/// Maximum length of a webhook URL, in UTF-16 code units.
pub(crate) const WEBHOOK_URL_UNITS_MAX: usize = 2048;
/// Webhooks per vhost.
pub(crate) const WEBHOOKS_MAX: u32 = 1000;
/// Events queued per webhook. Further events are dropped.
pub(crate) const WEBHOOK_BACKLOG_MAX: usize = 1000;
/// Concurrent requests per webhook.
pub(crate) const WEBHOOK_REQUESTS_MAX: usize = 8;
/// Webhook delivery attempts per event.
pub(crate) const WEBHOOK_ATTEMPTS_MAX: u32 = 3;
/// Delay before the first retry of a webhook. The second retry waits twice as long.
pub(crate) const WEBHOOK_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout of a webhook request.
pub(crate) const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Internal: delay before a background task reconnects to the broker.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Workers and schedules listed by `GET /dashboard`.
pub(crate) const DASHBOARD_ENTRIES_MAX: usize = 100;
/// Internal: default and maximum page size of `GET /dashboard/queues`.
pub(crate) const DASHBOARD_QUEUES: (usize, usize) = (100, 500);
/// Job events retained for clients that reconnect.
pub(crate) const EVENTS_RETAINED_MAX: usize = 1000;
/// Events buffered per subscriber. A slower subscriber misses the oldest.
pub(crate) const EVENTS_BUFFERED_MAX: usize = 4096;
/// Internal: how long events are still produced after the last subscriber disconnects.
pub(crate) const EVENTS_LINGER: Duration = Duration::from_secs(60);
/// Internal: debounce interval of `queue:counts`.
pub(crate) const COUNTS_DEBOUNCE: Duration = Duration::from_millis(10);
/// Interval of `stats:snapshot`.
pub(crate) const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5);
/// Internal: snapshots per `health:status` and per `storage:status`.
pub(crate) const SNAPSHOTS_PER_STATUS: (u32, u32) = (2, 6);
/// Time without jobs after which a queue is reported as idle.
pub(crate) const QUEUE_IDLE_MS: u64 = 30_000;
/// Maximum number of SSE clients, and of WebSocket clients.
pub(crate) const SUBSCRIBERS_MAX: u64 = 1000;
/// Interval of SSE keep-alive comments.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(30);
/// Maximum size of a client's WebSocket message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Time allowed for sending one WebSocket message.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of WebSocket pings. A client that is silent for two intervals is disconnected.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(60);
/// Internal: jobs per import batch.
#[cfg(feature = "import")]
pub(crate) const IMPORT_BATCH_JOBS: usize = 500;
/// Internal: frame bytes at which an import batch is flushed.
#[cfg(feature = "import")]
pub(crate) const IMPORT_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Internal: distinct skip reasons per line of the import report.
#[cfg(feature = "import")]
pub(crate) const IMPORT_REASONS_MAX: usize = 20;
