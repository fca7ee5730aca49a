//! The limits of stored users, tokens and vhosts.

use std::time::Duration;

pub(super) const USERS_MAX: usize = 10_000;
pub(super) const TOKENS_MAX: usize = 10_000;
/// Includes the vhosts of the configuration.
pub(super) const VHOSTS_MAX: usize = 10_000;
/// The newest deletions of vhosts that are kept for shards that have yet to apply them.
pub(super) const VHOST_DELETIONS_MAX: usize = 256;
/// The newest deletions of users and tokens that are kept for shards that have yet to apply them.
pub(super) const ACCOUNT_DELETIONS_MAX: usize = 256;
/// The permissions and topic permissions of all stored users and tokens together.
pub(super) const PERMISSIONS_MAX: usize = 100_000;
pub(super) const TAGS_MAX: usize = 32;
pub(super) const DESCRIPTION_BYTES_MAX: usize = 4096;
pub(super) const PASSWORD_BYTES_MAX: usize = 4096;

pub(super) const BATCH_CHANGES_MAX: usize = 100_000;
/// Each plain password costs an Argon2 hash.
pub(super) const BATCH_PASSWORDS_MAX: usize = 1000;

/// Hashes run on half of the cores, but on at most this many.
pub(super) const HASHING_THREADS_MAX: usize = 4;
/// How long a login waits for its turn to hash.
pub(super) const HASHING_WAIT_MAX: Duration = Duration::from_secs(30);

/// The costs that an imported Argon2 hash may have.
pub(super) const ARGON2_MEMORY_KIB_MAX: u32 = 256 * 1024;
pub(super) const ARGON2_PASSES_MAX: u32 = 16;
