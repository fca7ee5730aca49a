//! The fixed limits of a MessageX connection.

use std::time::Duration;

/// The maximum payload in either direction, as set by the specification.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1_048_576;
/// Internal: space reserved for a delivery's names, tags and counters, so that any accepted message can be delivered.
pub(crate) const DELIVERY_RESERVE_BYTES: usize = 4096;
/// Internal: data and attribute sizes that always fit a packet, even if JSON escapes every byte as six.
pub(crate) const SAFE_DELIVERY_BYTES: (usize, usize) = (128 * 1024, 8 * 1024);
/// Internal: space reserved for the last item and the end of a list response.
pub(crate) const LIST_RESERVE_BYTES: usize = 4096;
/// Longest name, routing key or tag in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Longest `requestId` in bytes.
pub(crate) const REQUEST_ID_BYTES_MAX: usize = 255;
/// Longest user name, password, token or client id in bytes.
pub(crate) const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;
/// Commands in progress per connection. Reading pauses at this limit.
pub(crate) const COMMANDS_IN_PROGRESS_MAX: usize = 1024;
/// The commands that a connection keeps while its publishes are blocked. Reading pauses at this limit.
pub(crate) const BLOCKED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Internal: the time between two notices to a blocked client whose input is not being read.
pub(crate) const BLOCKED_NOTICE_INTERVAL: Duration = Duration::from_secs(2);
/// Commands in progress whose responses carry warnings. Further warnings are only logged.
pub(crate) const WARNED_COMMANDS_MAX: usize = 8;
/// Consumers per connection.
pub(crate) const CONSUMERS_MAX: usize = 1024;
/// Unsettled deliveries per connection.
pub(crate) const UNSETTLED_MAX: u32 = 65_535;
/// Values in one stream filter.
pub(crate) const FILTER_VALUES_MAX: usize = 100;
/// Topic patterns in one subscription.
pub(crate) const PATTERNS_PER_SUBSCRIPTION_MAX: usize = 100;
/// Topic patterns in all subscriptions of a connection.
pub(crate) const PATTERNS_MAX: usize = 1000;
/// Internal: the patterns of a connection that are not charged to the memory budget.
pub(crate) const PATTERNS_UNCHARGED: usize = 100;
/// Internal: the charge for each further pattern.
pub(crate) const PATTERN_BYTES: usize = 2048;
/// Past events with which a subscription can start.
pub(crate) const REWIND_MAX: i64 = 10_000;
/// The default number of events that a `drop_oldest` subscription keeps.
pub(crate) const SLOW_EVENTS_DEFAULT: u32 = 1000;
/// The most events that a `drop_oldest` subscription keeps.
pub(crate) const SLOW_EVENTS_MAX: i64 = 4096;
/// Delivery tags in one settlement.
pub(crate) const TAGS_PER_COMMAND_MAX: usize = 65_535;
/// Consecutive invalid JSON payloads that a connection tolerates.
pub(crate) const BAD_JSON_MAX: u32 = 10;
/// Failed logins after which the connection is closed.
pub(crate) const AUTH_FAILURES_MAX: u32 = 3;
/// The time allowed for AUTH if credentials are required.
pub(crate) const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// Internal: the checks for overdue deliveries within one acknowledgement timeout.
pub(crate) const ACK_CHECKS_PER_TIMEOUT: u32 = 10;
/// The time allowed for commands in progress after DISCONNECT or at shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest delay of a NACK.
pub(crate) const NACK_DELAY_MS_MAX: i64 = 24 * 3600 * 1000;
/// Longest delay of a message: about 136 years.
pub(crate) const DELAY_MS_MAX: i64 = 1 << 42;
