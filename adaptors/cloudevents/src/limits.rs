//! Fixed limits and defaults. Configurable values are in `settings`.

use std::time::Duration;

/// Members of a JSON event, including its data.
pub(crate) const MEMBERS_MAX: usize = framegate_frame::ATTRIBUTES_CEILING;
/// The largest published body that is checked for a wrong `Content-Type`.
pub(crate) const INSPECTED_BODY_BYTES_MAX: usize = 64 * 1024;
/// `Framegate-Header` items per request.
pub(crate) const HEADERS_MAX: usize = 64;
/// The length of a `Framegate-Header` name, which must fit in an AMQP short string.
pub(crate) const HEADER_NAME_BYTES_MAX: usize = 255;
/// Internal: items that a stream takes from its subscription per poll.
pub(crate) const STREAM_ITEMS_MAX: usize = 64;
/// Internal: ready events are coalesced into one buffer up to this size.
pub(crate) const STREAM_COALESCE_BYTES: usize = 64 * 1024;
/// The default backlog of a `drop_oldest` subscription.
pub(crate) const SLOW_EVENTS_DEFAULT: u32 = 1000;
/// The largest backlog of a `drop_oldest` subscription, which is the number of events that the broker keeps in memory.
pub(crate) const SLOW_EVENTS_MAX: u32 = 4096;
/// Unacknowledged messages per queue or group stream.
pub(crate) const STREAM_PREFETCH: u32 = 64;
/// Topic patterns per subscription.
pub(crate) const PATTERNS_MAX: usize = 100;
/// Padding at the start of a stream.
pub(crate) const PAD_BYTES_MAX: usize = 64 * 1024;
/// The event types in the parameter `end` of a stream.
pub(crate) const END_TYPES_MAX: usize = 8;
/// The length of each of those types.
pub(crate) const END_TYPE_BYTES_MAX: usize = 255;
/// Past events that a subscription may request with `rewind`.
pub(crate) const REWIND_MAX: u32 = 10_000;
/// The length of a cursor.
pub(crate) const CURSOR_BYTES_MAX: usize = 512;
/// Operations per WebSocket message.
pub(crate) const OPS_MAX: usize = 1000;
/// Operations in progress per WebSocket.
pub(crate) const INFLIGHT_MAX: usize = 1000;
/// Subscriptions per WebSocket.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1000;
/// Internal: the subscriptions of a WebSocket that are not charged to the server's budget.
pub(crate) const SUBSCRIPTIONS_UNCHARGED: usize = 100;
/// Internal: the memory that a subscription is charged besides its filters, including the broker's share.
pub(crate) const SUBSCRIPTION_BYTES: usize = 2048;
/// Internal: a WebSocket's consumer is paused once this much waits for the response to its `subscribe`.
pub(crate) const UNCONFIRMED_BYTES_MAX: usize = 64 * 1024;
/// How long before its token expires a client is warned.
pub(crate) const EXPIRY_WARNING_MS: u64 = 30_000;
/// The name that a WebSocket client gives itself is cut to this length.
pub(crate) const CLIENT_NAME_CHARS_MAX: usize = 128;
/// Unacknowledged deliveries per subscription.
pub(crate) const CREDIT_MAX: u32 = 1000;
/// The length of a subscription name or an operation id.
pub(crate) const SUB_NAME_BYTES_MAX: usize = 128;
/// Malformed messages after which a WebSocket is closed.
pub(crate) const INVALID_JSON_MAX: u32 = 3;
/// The default lease, after which an unsettled message is redelivered.
pub(crate) const ACK_WAIT: Duration = Duration::from_secs(30);
/// The longest delay or lease that a client may request.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(24 * 3600);
/// The time within which a WebSocket must authenticate.
pub(crate) const LOGIN_WAIT: Duration = Duration::from_secs(10);
/// Filters per subscription, including nested ones.
pub(crate) const FILTERS_MAX: usize = 100;
/// The nesting depth of filters.
pub(crate) const FILTER_DEPTH_MAX: usize = 8;

/// The default number of events per long poll.
pub(crate) const POLL_EVENTS_DEFAULT: u32 = 10;
/// Events per long poll, and ids per ack request.
pub(crate) const POLL_EVENTS_MAX: u32 = 1000;
/// The longest wait for a long poll or a reply.
pub(crate) const POLL_WAIT_MAX: Duration = Duration::from_secs(300);
/// The default wait for the reply to a request.
pub(crate) const CALL_WAIT_DEFAULT: Duration = Duration::from_secs(30);
/// The default number of events in a page of history.
pub(crate) const HISTORY_EVENTS_DEFAULT: u32 = 100;
/// The events that one request for a filtered history examines.
pub(crate) const HISTORY_SEARCHED_MAX: usize = 10_000;
/// The most events in a page of history.
pub(crate) const HISTORY_EVENTS_MAX: u32 = 1000;
/// The default number of users in a page of presence.
pub(crate) const PRESENCE_USERS_DEFAULT: usize = 100;
/// The body size of an ack request.
pub(crate) const ACKS_BYTES_MAX: usize = 256 * 1024;

/// The length of a job's name or group.
pub(crate) const JOB_NAME_BYTES_MAX: usize = 256;
/// The longest delay or timeout of a job, and the longest interval of a schedule.
pub(crate) const JOB_DURATION_MAX: Duration = Duration::from_secs(3650 * 24 * 3600);
/// The nesting depth of a job's data.
pub(crate) const JOB_DATA_DEPTH_MAX: usize = 127;
/// The body size of a request that reschedules a job or creates a schedule.
pub(crate) const JOB_CHANGE_BYTES_MAX: usize = 128 * 1024;
/// Attempts per job.
pub(crate) const JOB_ATTEMPTS_MAX: u32 = 1_000_000;

/// The body size of a webhook subscription.
pub(crate) const WEBHOOK_BYTES_MAX: usize = 64 * 1024;
/// Custom headers per webhook.
pub(crate) const WEBHOOK_HEADERS_MAX: usize = 32;
/// The size of a webhook's custom header.
pub(crate) const WEBHOOK_HEADER_BYTES_MAX: usize = 4096;
/// Entries in a webhook's `types` list.
pub(crate) const WEBHOOK_TYPES_MAX: usize = 50;
/// The most concurrent requests per webhook.
pub(crate) const WEBHOOK_INFLIGHT_MAX: u32 = 256;
/// The concurrent requests with which a webhook without a limit starts. An ordered one keeps that number.
pub(crate) const WEBHOOK_INFLIGHT_DEFAULT: u32 = 4;
/// The most concurrent requests that a receiver gets before it has shown that it keeps up.
pub(crate) const WEBHOOK_INFLIGHT_START_MAX: u32 = 16;
/// Events per webhook batch.
pub(crate) const WEBHOOK_BATCH_MAX: u32 = 1000;
/// The size at which a webhook batch is full.
///
/// It must be well below the connection's flow-control window, or a batch could never fill.
pub(crate) const WEBHOOK_BATCH_BYTES: usize = 256 * 1024;
/// The longest wait for a webhook batch to fill.
pub(crate) const WEBHOOK_BATCH_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest delay that a receiver's `Retry-After` header can ask for.
pub(crate) const WEBHOOK_RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// The timeout of a webhook's validation handshake.
pub(crate) const WEBHOOK_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts in a webhook's delivery log.
pub(crate) const WEBHOOK_HISTORY_MAX: usize = 100;
/// Webhooks of a vhost that keep more than their last attempt in their delivery log.
pub(crate) const WEBHOOK_HISTORIES_MAX: usize = 1000;
/// The length of a webhook id that the caller chooses.
pub(crate) const WEBHOOK_ID_BYTES_MAX: usize = 128;
/// Webhooks per page of their list, which is also the default.
pub(crate) const WEBHOOK_PAGE_MAX: u32 = 10_000;
/// Webhooks of a vhost that keep their connections while they have no events.
pub(crate) const WEBHOOK_IDLE_WORKERS_MAX: usize = 1000;
/// Internal: the workers of a vhost that start within `WEBHOOK_START_TIME`, unless they end sooner. It bounds the memory
/// of an event that wakes every webhook.
pub(crate) const WEBHOOK_STARTING_MAX: usize = 256;
/// Internal: see `WEBHOOK_STARTING_MAX`.
pub(crate) const WEBHOOK_START_TIME: Duration = Duration::from_millis(20);
/// How long a replaced webhook secret still signs requests.
pub(crate) const WEBHOOK_ROTATION: Duration = Duration::from_secs(24 * 3600);
/// Internal: the wait before subscriptions are loaded again after an error.
pub(crate) const WEBHOOK_LOAD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Internal: how long a request waits for subscriptions to be loaded or written.
pub(crate) const WEBHOOK_STORE_TIMEOUT: Duration = Duration::from_secs(15);

/// Existing topics that the AsyncAPI document lists.
pub(crate) const ASYNCAPI_TOPICS_MAX: usize = 1000;
/// Size of the channels and schemas in the AsyncAPI document, beyond which further channels are omitted.
pub(crate) const ASYNCAPI_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The longest `ttl` of a revocation. One without a `ttl` is permanent.
pub(crate) const REVOCATION_TTL_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
