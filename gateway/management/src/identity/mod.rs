//! Users, tokens, vhosts and permissions, from the configuration and from shard 0's key-value store.
//!
//! [`Identity`] holds the current [`Directory`], authenticates against it and applies [`Change`]s.
//!
//! A directory is immutable. Each node holds one, and a standby updates it from the log that it follows. After a
//! change, each shard checks its connections against the new directory.

mod account;
pub(crate) mod anchors;
mod change;
mod configured;
mod deletions;
mod directory;
mod edit;
mod hasher;
mod limits;
mod login;
mod model;
mod mosquitto_hash;
mod password;
mod records;
pub(crate) mod revocations;
pub(crate) mod scopes;
mod service;
pub(crate) mod tags;
pub(crate) mod topic_rules;
mod totals;
mod vhosts;

pub use self::change::{Batch, Change, Committed, IdentityError, NewToken, Outcome, Password};
pub use self::configured::Configured;
pub use self::directory::Directory;
pub use self::model::{Permission, Source, Token, TopicPermission, User, Vhost};
pub use self::password::PasswordHash;
pub use self::service::{Cluster, Identity};
pub use self::vhosts::ServedVhosts;

/// Starts the name of every user who logged in with a JSON Web Token. No stored name may start with it.
pub const JWT_USER_PREFIX: &str = "jwt:";
/// The well-known default user, which is accepted from loopback addresses only.
pub const GUEST: &str = "guest";

const ADMINISTRATOR: &str = "administrator";
/// The vhost of a permission that applies to every vhost.
const ANY_VHOST: &str = "*";
