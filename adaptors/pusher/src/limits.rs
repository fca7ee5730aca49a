//! The fixed limits of the Pusher protocol.

use std::time::Duration;

/// The length of an app's id.
pub(crate) const APP_ID_BYTES_MAX: usize = 40;
/// The length of an app's key.
pub(crate) const APP_KEY_BYTES_MAX: usize = 128;
/// The length of the name of a channel or an event.
pub(crate) const NAME_BYTES_MAX: usize = 200;
/// The length of an app's `topic_prefix`.
pub(crate) const PREFIX_BYTES_MAX: usize = 255 - NAME_BYTES_MAX;
/// The highest value of an app's `data_bytes_max`.
pub(crate) const DATA_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How much larger than `data_bytes_max` a client's WebSocket message may be.
pub(crate) const ENVELOPE_BYTES_MAX: usize = 32 * 1024;
/// The length of a socket id in a request.
pub(crate) const SOCKET_ID_BYTES_MAX: usize = 64;
/// The silence after which a client is asked to send a ping.
pub(crate) const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(30);
/// The default time within which a connection must sign in, if its app requires that.
pub(crate) const SIGNIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Channels per connection.
pub(crate) const CHANNELS_MAX: usize = 1000;
/// Internal: the memory of a subscription, including the broker's share.
pub(crate) const SUBSCRIPTION_BYTES: usize = 3072;
/// The length of a user's id.
pub(crate) const USER_ID_BYTES_MAX: usize = 128;
/// The size of `channel_data` and of `user_data`.
pub(crate) const USER_DATA_BYTES_MAX: usize = 10 * 1024;
/// Members per presence channel.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// The total size of the ids and `user_info` of a presence channel's members.
pub(crate) const MEMBERS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The leaves that wait for `presence.leave_delay_ms`, per app. Further ones take effect at once.
pub(crate) const DELAYED_LEAVES_MAX: usize = 32_768;
/// The size of the member events that may wait for a slow client. With more, its connection is closed.
pub(crate) const MEMBER_EVENTS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The size of the joins, leaves and member events that may wait for another gateway. With more, their link is reopened.
pub(crate) const LINK_BACKLOG_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long a gateway's members stay in their channels after a change of owner or a broken link, so that it can link again.
pub(crate) const RELINK_DELAY: Duration = Duration::from_secs(2);
/// The latest terminations that the owner keeps for the gateways that had no link at the time.
pub(crate) const TERMINATIONS_MAX: usize = 10_000;

/// The size of a request to the HTTP API.
pub(crate) const BODY_BYTES_MAX: usize = 10 * 1024 * 1024;
/// The channels of one event, and the events of one batch.
pub(crate) const PUBLISHES_MAX: usize = 100;
/// How far a request's `auth_timestamp` may be from the server's time.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(600);

/// The events that may wait for one webhook. Those of public channels may fill half of this, and client events three quarters.
pub(crate) const WEBHOOK_BACKLOG_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The size at which a webhook request with `batch_webhooks` takes no further event.
pub(crate) const WEBHOOK_BATCH_BYTES: usize = 32 * 1024;
/// The time that a webhook's receiver has to respond.
pub(crate) const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts per webhook request, which span about five minutes.
pub(crate) const WEBHOOK_ATTEMPTS_MAX: u32 = 11;
