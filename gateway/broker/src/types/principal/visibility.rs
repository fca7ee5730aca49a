//! Whether lists need to check each object for a user.

use super::Principal;
use crate::types::error::{Access, Kind};

impl Principal {
    /// Returns `true` if [`may_see`](Self::may_see) holds for every topic name in the vhost.
    #[must_use]
    pub fn may_see_all_topics(&self, vhost: &str) -> bool {
        self.grant(vhost).is_some_and(|grant| {
            let allows_all =
                |access| grant.pattern(access, Kind::Topic).is_some_and(|pattern| pattern.matches_all());
            self.may_monitor() || [Access::Read, Access::Write, Access::Configure].into_iter().any(allows_all)
        })
    }
}
