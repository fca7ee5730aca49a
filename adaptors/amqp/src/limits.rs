//! Limits and defaults of an AMQP connection. The configurable ones are read in `settings.rs`.

use std::time::Duration;

use framegate_adaptor_api::session::CREDENTIAL_BYTES_MAX;

/// The default `channel_max`.
pub(crate) const CHANNELS_MAX: u16 = 2047;
/// The default `frame_max`.
pub(crate) const FRAME_BYTES_MAX: u32 = 131_072;
/// The largest `frame_max` that can be configured.
pub(crate) const FRAME_BYTES_CEILING: u32 = 16 * 1024 * 1024;
/// The frame limit before tuning: the longest token, and the protocol's minimum for the client properties.
pub(crate) const INITIAL_FRAME_BYTES_MAX: usize = CREDENTIAL_BYTES_MAX + 4096;
/// The default heartbeat interval.
pub(crate) const HEARTBEAT_S: u16 = 60;
/// The time allowed for opening a connection.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The default delay of the reply to a failed login, which slows down password guessing.
pub(crate) const LOGIN_REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for `connection.close-ok`.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping server waits for `connection.close-ok` from a client without no-ack deliveries.
///
/// Idle clients such as pika and Celery do not read their sockets, so they never send it.
pub(crate) const STOP_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping server waits for `connection.close-ok` from a client with no-ack deliveries.
///
/// The client would lose its unread messages with the socket. The wait and the close that follows it must end within
/// the default `shutdown.grace_ms`.
pub(crate) const NO_ACK_STOP_CLOSE_TIMEOUT: Duration = Duration::from_secs(7);
/// The default time after which an unacknowledged delivery closes its channel.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The longest acknowledgement timeout that can be configured.
pub(crate) const ACK_TIMEOUT_MS_MAX: u64 = 3650 * 24 * 3600 * 1000;
/// Internal: shortest interval between checks for acknowledgement timeouts.
pub(crate) const ACK_CHECK_MIN: Duration = Duration::from_millis(50);
/// Internal: longest interval between those checks.
pub(crate) const ACK_CHECK_MAX: Duration = Duration::from_secs(60);
/// Pending replies per channel. Reading pauses at this limit.
pub(crate) const PENDING_MAX: usize = 1024;
/// Unconfirmed publishes per connection. Reading pauses at this limit.
pub(crate) const UNCONFIRMED_MAX: usize = 262_144;
/// Internal: deliveries per batched settle request.
pub(crate) const SETTLE_BATCH_MAX: usize = 4096;
/// Publishes and settlements in all open transactions of a connection.
pub(crate) const TX_PARTS_MAX: usize = 65_536;
/// Message bytes in all open transactions of a connection.
pub(crate) const TX_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The longest time to live: ten years.
pub(crate) const TTL_MS_MAX: u64 = 315_360_000_000;
/// Additional routing keys of one message (CC and BCC together).
pub(crate) const EXTRA_KEYS_MAX: usize = 1024;
/// The values in the arguments of a queue, including nested ones. Each takes far more memory than input.
pub(crate) const QUEUE_ARGUMENT_VALUES_MAX: usize = 10_000;
/// Values in one stream filter.
pub(crate) const FILTER_VALUES_MAX: usize = 256;
/// The sessions of an AMQP 1.0 connection. A lower `amqp.channel_max` applies too.
pub(crate) const AMQP10_SESSIONS_MAX: u16 = 64;
/// The links of an AMQP 1.0 session.
pub(crate) const AMQP10_LINKS_MAX: u32 = 256;
/// The length of an AMQP 1.0 link's name.
pub(crate) const AMQP10_LINK_NAME_BYTES_MAX: usize = 1024;
/// The nesting depth of AMQP 1.0 lists, maps, arrays and described values.
pub(crate) const AMQP10_DEPTH_MAX: usize = 32;
/// The elements of an AMQP 1.0 array whose type takes no space, such as null.
pub(crate) const AMQP10_EMPTY_ELEMENTS_MAX: u32 = 16;
/// The encoded arguments of an AMQP 1.0 management request. A frame bounds those of AMQP 0-9-1 to the same size.
pub(crate) const AMQP10_ARGUMENTS_BYTES_MAX: usize = 128 * 1024;
/// The shortest idle time-out that an AMQP 1.0 client may ask for.
pub(crate) const AMQP10_IDLE_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The credit of an AMQP 1.0 publisher. It is renewed when half of it is used.
pub(crate) const AMQP10_PUBLISHER_CREDIT: u32 = 2048;
/// The frames that an AMQP 1.0 client may send on a session. The window is renewed when half of it is used.
pub(crate) const AMQP10_SESSION_WINDOW: u32 = 4096;
/// Internal: messages per pull, while an AMQP 1.0 consumer drains its credit.
pub(crate) const AMQP10_DRAIN_BATCH_MAX: u32 = 256;
/// How soon an AMQP 1.0 publisher or stream consumer learns that its queue was deleted.
pub(crate) const AMQP10_DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
