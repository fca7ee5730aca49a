//! Fixed limits and timeouts. The configurable ones are in `settings`.

use std::time::Duration;

/// Maximum size of a request body.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of an agent card.
pub(crate) const CARD_BYTES_MAX: usize = 256 * 1024;
/// Internal: the memory of a parsed agent card.
pub(crate) const CARD_TREE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of registered agents.
pub(crate) const AGENTS_MAX: usize = 1000;
/// Maximum length of an agent name.
pub(crate) const AGENT_NAME_BYTES_MAX: usize = 128;
/// Maximum length of a task, context or message ID.
pub(crate) const ID_BYTES_MAX: usize = 256;
/// Events retained per task for clients that reconnect or lag.
pub(crate) const EVENTS_MAX: usize = 4096;
/// Maximum size of a task's retained events.
pub(crate) const EVENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Agent output stored per task. Further artifacts are streamed but not stored.
pub(crate) const TASK_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Open requests per task. Replies to older requests are dropped.
pub(crate) const CALLS_MAX: usize = 32;
/// Internal: capacity of the store writer's channel.
pub(crate) const PENDING_WRITES_MAX: usize = 1024;
/// Internal: a task is stored after this many replies, which bounds the replay after a restart.
pub(crate) const CHECKPOINT_REPLIES: usize = 2048;
/// Minimum retention of a response that is a message, so that waiting clients can collect it.
pub(crate) const RESPONSE_RETENTION: Duration = Duration::from_secs(60);
/// How long an agent has to answer `GetTask` or `CancelTask`.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a non-blocking call waits for the agent's first reply.
pub(crate) const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait that `wait_s`, `Prefer: wait` or EventMesh's `timeout` can set.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(600);
/// Internal: how often a blocking call checks that its task still exists.
pub(crate) const WAIT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Internal: how often an idle notifier checks that its configuration still exists.
pub(crate) const PUSH_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Internal: maximum number of users or agents that a rate limiter tracks.
pub(crate) const RATES_MAX: usize = 10_000;
/// How long an agent counts as live after a heartbeat.
pub(crate) const LEASE: Duration = Duration::from_secs(60);
/// Default number of tasks per page.
pub(crate) const PAGE_DEFAULT: usize = 50;
/// Maximum number of tasks per page.
pub(crate) const PAGE_MAX: usize = 100;
/// Internal: how long a request waits for stored state to load after a start.
pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(15);
/// Internal: how often recovery checks whether the reply queue is drained.
pub(crate) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Internal: base delay before a failed operation is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Internal: number of tasks that the console shows.
pub(crate) const VIEW_TASKS_MAX: usize = 100;
/// Tasks that the admin API can search and page through.
pub(crate) const LIST_TASKS_MAX: usize = 1000;
/// Maximum number of push configurations per task.
pub(crate) const PUSHES_MAX: usize = 16;
/// Delivery attempts per push notification. The delay between them doubles.
pub(crate) const PUSH_ATTEMPTS_MAX: u32 = 8;
/// Timeout of one push notification attempt.
pub(crate) const PUSH_TIMEOUT: Duration = Duration::from_secs(15);
/// Concurrent requests per remote agent.
pub(crate) const FORWARDS_MAX: u32 = 1024;
/// Internal: replies per remote agent that can wait to be published.
pub(crate) const RELAYED_REPLIES_MAX: usize = 256;
/// Internal: after a burst, at most one warning about an agent's replies is logged in this time.
pub(crate) const REPLY_WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Internal: warnings about an agent's replies that are logged at once.
pub(crate) const REPLY_WARNING_BURST: u64 = 10;
/// Maximum backoff for an unavailable agent.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(60);
/// Longest delay that a `Retry-After` header can ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// JSON values in a client's request. Each `data` member and each metadata value counts as one.
pub(crate) const REQUEST_VALUES_MAX: usize = 10_000;
/// JSON values in an agent's reply, which can contain a whole conversation.
pub(crate) const REPLY_VALUES_MAX: usize = 100_000;
/// Size up to which a task accepts further client messages.
pub(crate) const CONVERSATION_BYTES_MAX: usize = 48 * 1024 * 1024;
/// Internal: an ended task is not evicted for this long, so that a waiting client can collect the result.
pub(crate) const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// Agent output that each task may hold even when the memory budget is exhausted.
pub(crate) const GUARANTEED_OUTPUT_BYTES: usize = 64 * 1024;

/// Internal: how often task timeouts and retention are checked.
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of a message's metadata members that become attributes of its topic events.
pub(crate) const TOPIC_ATTRIBUTES_MAX: usize = 64;
/// Maximum size of a metadata value that becomes an attribute of a topic event.
pub(crate) const TOPIC_ATTRIBUTE_BYTES_MAX: usize = 1024;
/// Maximum size of a request that sets an agent's credentials.
pub(crate) const CREDENTIALS_BYTES_MAX: usize = 16 * 1024;
