//! Limits, timeouts and defaults. They match Apache EventMesh where it defines one.

use std::time::Duration;

/// Maximum value of a package's length field in bytes, in both directions.
pub(crate) const LENGTH_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a package header. The protocol defines no limit.
pub(crate) const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of subscriptions per connection, and of topics per request.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1024;
/// Pending broker requests at which a connection stops reading.
pub(crate) const IN_PROGRESS_MAX: usize = 1024;
/// Maximum number of `REQUEST_TO_SERVER` calls in flight per connection.
pub(crate) const CALLS_MAX: usize = 1024;
/// Unanswered pushed requests tracked per connection. The oldest is evicted.
pub(crate) const CALLS_PUSHED_MAX: usize = 4096;
/// Default number of unacknowledged pushes.
pub(crate) const WINDOW_DEFAULT: u32 = 64;
/// Maximum number of unacknowledged pushes that a client can request.
pub(crate) const WINDOW_MAX: u32 = 10_000;
/// An unacknowledged message is redelivered after this time.
pub(crate) const ACK_TIMEOUT_MS: u64 = 30_000;
/// Timeout of a call that has no TTL.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum timeout of a call.
pub(crate) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Time allowed for `HELLO_REQUEST`.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a connection stays open after a goodbye.
pub(crate) const GOODBYE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for pending requests at shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Default idle timeout of a connection.
pub(crate) const IDLE_CLOSE_DEFAULT: Duration = Duration::from_secs(120);
/// Internal: how often a session checks its timeouts.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// Internal: maximum number of client processes whose body format is remembered.
pub(crate) const FORMAT_HINTS_MAX: usize = 10_000;

/// Maximum body size of a publish request.
pub(crate) const PUBLISH_BYTES_MAX: usize = 1024 * 1024;
/// Internal: the size of event data above which HTTP consumers share one encoding.
pub(crate) const UNSHARED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum body size of an HTTP request that is not a publish.
pub(crate) const COMMAND_BYTES_MAX: usize = 64 * 1024;
/// A publish fails if it is not stored within this time.
pub(crate) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a `clientId`.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 128;
/// Maximum number of HTTP subscribers.
pub(crate) const SUBSCRIBERS_MAX: usize = 100_000;
/// Default time after which an inactive HTTP client loses its subscriptions.
pub(crate) const SUBSCRIPTION_IDLE_DEFAULT: Duration = Duration::from_secs(90);
/// Internal: a delivery that waits this long for a poll is requeued. That must precede the end of its lease, which
/// would count as a failed attempt.
pub(crate) const BUFFERED_TIME_MAX: Duration = Duration::from_secs(5);
/// Internal: how often idle subscribers are removed.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of events per poll.
pub(crate) const POLL_EVENTS_MAX: u32 = 1000;
/// Default number of events per poll.
pub(crate) const POLL_EVENTS_DEFAULT: u32 = 100;
/// Maximum duration of a poll.
pub(crate) const POLL_WAIT_MAX: Duration = Duration::from_secs(300);
/// Default duration of a poll.
pub(crate) const POLL_WAIT_DEFAULT: Duration = Duration::from_secs(1);
/// The keep-alive interval of streams.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// A WebSocket is closed after this long without a pong or a message.
pub(crate) const WS_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for sending one WebSocket message.
pub(crate) const WS_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a WebSocket message from a client.
pub(crate) const WS_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Reply routes tracked for HTTP clients. The oldest is evicted.
pub(crate) const REPLY_ROUTES_MAX: usize = 10_000;
/// Internal: the age at which an unanswered request is replaced by a new one with the same correlation ID.
pub(crate) const REPLY_ROUTE_STALE: Duration = Duration::from_secs(300);
/// Internal: capacity of a record store's channel.
pub(crate) const PENDING_CHANGES_MAX: usize = 1024;
/// Maximum number of webhook subscriptions.
pub(crate) const HOOKS_MAX: usize = 10_000;
/// How long a heartbeat can resume a webhook subscription that has expired.
pub(crate) const HOOK_EXPIRED_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Concurrent requests per webhook subscription.
pub(crate) const HOOK_WINDOW: u32 = 8;
/// Timeout of one webhook request, including its response.
pub(crate) const HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a webhook response that are read.
pub(crate) const HOOK_RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Maximum delay that `Retry-After` can request.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of topics with a rate limit.
pub(crate) const RATES_MAX: usize = 10_000;
/// Maximum number of streaming agents.
pub(crate) const AGENTS_MAX: usize = 10_000;
/// Maximum number of streaming sessions.
pub(crate) const SESSIONS_MAX: usize = 100_000;
/// Default heartbeat timeout of a streaming agent.
pub(crate) const AGENT_STALE_DEFAULT: Duration = Duration::from_secs(30);
/// Idle timeout of a streaming session.
pub(crate) const SESSION_IDLE: Duration = Duration::from_secs(300);
/// How long a client's new streaming sessions prefer its previous agent.
pub(crate) const BINDING_TIME: Duration = Duration::from_secs(1800);
/// Chunks buffered for a slow client. The turn (one prompt and its streamed response) fails if the buffer
/// overflows.
pub(crate) const CHUNKS_MAX: usize = 1024;
/// Minimum timeout of a turn.
pub(crate) const TURN_TIME_MIN: Duration = Duration::from_secs(1);
/// Default timeout of a turn.
pub(crate) const TURN_TIME_DEFAULT: Duration = Duration::from_secs(120);
/// Maximum timeout of a turn.
pub(crate) const TURN_TIME_MAX: Duration = Duration::from_secs(3600);
/// Internal: how often a turn checks that its agent is alive.
pub(crate) const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
