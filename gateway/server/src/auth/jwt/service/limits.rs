//! The limits of the logins that a login service decides.

use std::time::Duration;

/// The size of the service's answer.
pub(super) const LOGIN_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// How long a login waits for its turn while `auth.http.requests_max` requests are running.
pub(super) const LOGIN_WAIT_MAX: Duration = Duration::from_secs(20);
/// The memory for the logins that wait for the service, at about 2 KiB each. Further clients must try again.
pub(super) const LOGIN_WAITING_BYTES_MAX: u32 = 64 << 20;
/// The HTTP requests that wait for the service, so that they leave room for other clients in `http.requests_max`.
pub(super) const LOGIN_WAITING_REQUESTS_MAX: usize = 256;
/// How long a login lasts if the answer has no `exp`.
pub(super) const LOGIN_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// How long a refusal is repeated without a request, unless `auth.http.cache_ms` is shorter.
pub(super) const LOGIN_REFUSAL_CACHE_TIME: Duration = Duration::from_secs(2);
/// The refusals that are remembered for that time.
pub(super) const LOGIN_REFUSALS_MAX: usize = 16_384;
