//! Every bound of a bunqueue connection in one table, with units: those of the real server where clients may notice.

use std::time::Duration;

/// Largest payload of a packet in bytes, both ways.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Payload bytes after which no further job is put into a reply to PULLB; the rest of the answer stays small beside it.
pub(crate) const REPLY_RESERVE_BYTES: usize = 64 * 1024;
/// Deepest nesting of a MessagePack value; deeper is no value.
pub(crate) const DEPTH_MAX: usize = 512;
/// Fields of a command or of an options object. Job data and results are not limited by this.
pub(crate) const FIELDS_MAX: usize = 256;
/// Bytes of a reply or event as JSON text.
pub(crate) const JSON_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Values of client data that may be converted to a JSON tree, in which each takes about 100 bytes.
pub(crate) const JSON_TREE_VALUES_MAX: usize = 50_000;
/// Bytes of an error reply, which may quote the request.
pub(crate) const ERROR_BYTES_MAX: usize = 16 * 1024;
/// Longest JSON text of a job's data, in UTF-16 units.
pub(crate) const DATA_UNITS_MAX: u64 = 10 * 1024 * 1024;
/// Commands of one connection in progress, long waits aside; more stay unread.
pub(crate) const COMMANDS_IN_PROGRESS_MAX: usize = 50;
/// `GetJobs` and `Dlq` commands of one connection in progress. Each may load a full packet of job data.
pub(crate) const LISTS_IN_PROGRESS_MAX: usize = 2;
/// Long waits (PULL and PULLB with a timeout, WaitJob) of one connection; more stay unread.
pub(crate) const WAITS_IN_PROGRESS_MAX: usize = 1024;
/// Longest queue name in characters on the real server.
pub(crate) const QUEUE_NAME_CHARS_MAX: usize = 256;
/// Longest queue name here: names of every protocol end there.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Longest job name in UTF-16 units.
pub(crate) const JOB_NAME_UNITS_MAX: usize = 256;
/// Longest group id in UTF-16 units.
pub(crate) const GROUP_ID_UNITS_MAX: usize = 256;
/// Largest integer that JavaScript keeps exactly.
pub(crate) const SAFE_INTEGER_MAX: i64 = (1 << 53) - 1;
/// Longest wait of PULL and PULLB in ms.
pub(crate) const PULL_WAIT_MS_MAX: i64 = 60_000;
/// Most jobs of a PULLB.
pub(crate) const PULL_JOBS_MAX: i64 = 1000;
/// Longest wait of WaitJob in ms.
pub(crate) const JOB_WAIT_MS_MAX: i64 = 600_000;
/// Bounds of a job's priority.
pub(crate) const PRIORITY_MAX: i64 = 1_000_000;
/// Largest priority in a group; the smallest is 0.
pub(crate) const GROUP_PRIORITY_MAX: i64 = 2_097_151;
/// Longest delay and time to live in ms.
pub(crate) const YEAR_MS: i64 = 31_536_000_000;
/// Longest backoff and timeout in ms.
pub(crate) const DAY_MS: i64 = 86_400_000;
/// Most attempts.
pub(crate) const ATTEMPTS_MAX: i64 = 1000;
/// Stack lines taken from a FAIL.
pub(crate) const STACK_LINES_MAX: usize = 100;
/// Time that commands in progress get after a shutdown, before the connection is closed all the same.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest `reqId` in bytes; a longer one is not echoed.
pub(crate) const REQ_ID_BYTES_MAX: usize = 1024;
/// Longest token in bytes.
pub(crate) const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;
/// Refused logins before the connection is closed.
pub(crate) const AUTH_FAILURES_MAX: u32 = 10;
/// Time to log in where credentials are needed.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(60);
/// Most jobs of a flow.
pub(crate) const FLOW_JOBS_MAX: usize = 10_000;
/// Longest id of a job of a flow in UTF-16 units.
pub(crate) const FLOW_ID_UNITS_MAX: usize = 1024;
/// Longest JSON text of the data of a flow's jobs together, in UTF-16 units.
pub(crate) const FLOW_DATA_UNITS_MAX: u64 = 64 * 1024 * 1024;
/// Most jobs of a list.
pub(crate) const LIST_JOBS_MAX: u32 = 1000;
/// A worker that was not heard for so long, in ms, does not count as active.
pub(crate) const WORKER_ACTIVE_MS: u64 = 30_000;
/// Queues with figures of their own in the text for Prometheus.
pub(crate) const PROMETHEUS_QUEUES_MAX: usize = 100;
/// Jobs of one state that a queue's dashboard shows at most.
pub(crate) const DASHBOARD_JOBS_MAX: u32 = 50;
/// Dead jobs that it shows.
pub(crate) const DASHBOARD_DEAD_MAX: u32 = 10;
/// Longest URL of a web hook in UTF-16 units.
pub(crate) const HOOK_URL_UNITS_MAX: usize = 2048;
/// Web hooks of a vhost.
pub(crate) const HOOKS_MAX: u32 = 1000;
/// Events that wait for one web hook; more are not sent.
pub(crate) const HOOK_EVENTS_WAITING_MAX: usize = 1000;
/// Requests to one web hook at once.
pub(crate) const HOOK_REQUESTS_MAX: usize = 8;
/// Attempts to send one event.
pub(crate) const HOOK_ATTEMPTS_MAX: u32 = 3;
/// Wait behind the first failed attempt; behind the second one twice as long.
pub(crate) const HOOK_PAUSE: Duration = Duration::from_secs(1);
/// Time for one request.
pub(crate) const HOOK_TIME: Duration = Duration::from_secs(10);
/// Wait before the broker is asked again for the web hooks that there are.
pub(crate) const HOOK_AGAIN: Duration = Duration::from_secs(1);
/// Workers and schedules that a dashboard over HTTP lists at most.
pub(crate) const DASHBOARD_ENTRIES_MAX: usize = 100;
/// Queues on a page of a dashboard over HTTP; as many at most as the second number says.
pub(crate) const DASHBOARD_QUEUES: (usize, usize) = (100, 500);
/// News of jobs that are kept for those who listen again.
pub(crate) const NEWS_KEPT_MAX: usize = 1000;
/// News that wait for one who listens; a slower one misses some.
pub(crate) const NEWS_WAITING_MAX: usize = 4096;
/// How long news are still made when the last one who listened has gone.
pub(crate) const NEWS_LINGER: Duration = Duration::from_secs(60);
/// Changes of a queue within this time make one `queue:counts`.
pub(crate) const COUNTS_PAUSE: Duration = Duration::from_millis(10);
/// Time between two `stats:snapshot`.
pub(crate) const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
/// Every so many snapshots come with a `health:status`, and a `storage:status`.
pub(crate) const SNAPSHOTS_A_STATUS: (u32, u32) = (2, 6);
/// How long a queue is without jobs before it is called idle.
pub(crate) const QUEUE_IDLE_MS: u64 = 30_000;
/// Clients with Server-Sent Events, and WebSockets; more are refused.
pub(crate) const LISTENERS_MAX: u64 = 1000;
/// Time between two signs of life of a stream of events.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(30);
/// News that a stream of events holds for a client that takes none.
pub(crate) const EVENTS_HELD_MAX: usize = 64;
/// Longest message of a WebSocket in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Time that a WebSocket may take for one message, before its connection is given up.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_secs(30);
/// A WebSocket that says nothing for so long is pinged, and closed after as much again.
pub(crate) const SILENCE: Duration = Duration::from_secs(60);
/// Jobs of the original's database that are put down at once.
#[cfg(feature = "import")]
pub(crate) const IMPORT_BATCH_JOBS: usize = 500;
/// Bytes of their messages after which no further one is added.
#[cfg(feature = "import")]
pub(crate) const IMPORT_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Reasons that are told apart for what an import passes over.
#[cfg(feature = "import")]
pub(crate) const IMPORT_REASONS_MAX: usize = 20;
