//! The limits of the cache of verified tokens.

use std::time::Duration;

/// The memory for verified JWTs, a login service's answers and their permissions on each node.
/// A token that is not in this cache is verified again, not refused.
pub(super) const JWT_CACHE_BYTES_MAX: usize = 16 << 20;
/// The interval at which expired JWTs are removed from that cache.
pub(super) const JWT_CACHE_SWEEP_INTERVAL: Duration = Duration::from_secs(5);
