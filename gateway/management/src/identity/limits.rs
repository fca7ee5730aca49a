//! The limits of stored users, tokens and vhosts.

use std::time::Duration;

/// Stored users.
pub(super) const USERS_MAX: usize = 10_000;
/// Stored tokens.
pub(super) const TOKENS_MAX: usize = 10_000;
/// Vhosts, including those of the configuration.
pub(super) const VHOSTS_MAX: usize = 10_000;
/// Internal: the newest deletions of vhosts that are kept for shards that have yet to apply them.
pub(super) const VHOST_DELETIONS_MAX: usize = 256;
/// Internal: the newest deletions of users and tokens that are kept for shards that have yet to apply them.
pub(super) const ACCOUNT_DELETIONS_MAX: usize = 256;
/// The scopes, permissions and topic permissions of all stored users and tokens together.
pub(super) const PERMISSIONS_MAX: usize = 100_000;
/// JWT users that are revoked with a `ttl` in one vhost at the same time.
pub(super) const VHOST_REVOCATIONS_MAX: usize = 10_000;
/// The revocations with a `ttl` in all vhosts together.
pub(super) const REVOCATIONS_MAX: usize = 100_000;
/// The memory that one permanent revocation takes in the index and the directory, rounded up.
pub(super) const PERMANENT_REVOCATION_BYTES: usize = 1024;
/// The permanent revocations in all vhosts, however large the index is. An edge receives them all in one message.
pub(super) const PERMANENT_REVOCATIONS_MAX: usize = 262_144;
/// Tags of one user, token or vhost.
pub(super) const TAGS_MAX: usize = 32;
/// The length of a vhost's description.
pub(super) const DESCRIPTION_BYTES_MAX: usize = 4096;
/// The length of all topic rules of one stored user.
pub(super) const TOPIC_RULES_BYTES_MAX: usize = 16 * 1024;
/// The length of all scopes of one user or token.
pub(super) const ACCOUNT_SCOPES_BYTES_MAX: usize = 16 * 1024;
/// The memory of the compiled scopes of one user or token. Each named vhost repeats the scopes for all vhosts.
pub(super) const COMPILED_SCOPES_BYTES_MAX: usize = 1024 * 1024;
/// The length of a password.
pub(super) const PASSWORD_BYTES_MAX: usize = 4096;

/// Changes to users, tokens and vhosts in one batch, such as an import.
pub(super) const BATCH_CHANGES_MAX: usize = 100_000;
/// Plain-text passwords in one batch. Each costs an Argon2 hash.
pub(super) const BATCH_PASSWORDS_MAX: usize = 1000;

/// Threads that hash passwords. Half of the cores are used, up to this number.
pub(super) const HASHING_THREADS_MAX: usize = 4;
/// How long a login waits for its turn to have its password hashed.
pub(super) const HASHING_WAIT_MAX: Duration = Duration::from_secs(30);

/// The memory cost that an imported Argon2 hash may have.
pub(super) const ARGON2_MEMORY_KIB_MAX: u32 = 256 * 1024;
/// The passes that an imported Argon2 hash may have.
pub(super) const ARGON2_PASSES_MAX: u32 = 16;
/// The iterations that a `$7$` hash of Mosquitto may have.
pub(super) const PBKDF2_ITERATIONS_MAX: u32 = 1_000_000;
