//! The limits that a login sets for its user.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// What all logins of one user may use together. `None` means unlimited.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserLimits {
    /// The sustained rate of published messages.
    pub publishes_per_second: Option<NonZeroU32>,
    /// The rate at which publishing and subscribing may create topics.
    pub new_topics_per_hour: Option<NonZeroU32>,
    /// The webhooks of each protocol in a vhost.
    pub webhooks_max: Option<NonZeroU32>,
}
