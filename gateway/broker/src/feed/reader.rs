//! Which topics a subscription with wildcards shows: those that its user may read, each by its own name. A pattern is no name, and what
//! permissions say of its text says nothing of what it matches.

use crate::types::error::{Access, Kind};
use crate::types::name::Name;
use crate::types::principal::Principal;

/// See the module.
pub(crate) struct Reader {
    principal: Principal,
    vhost: Name,
    /// The topic asked for last: events of one come in runs.
    last: Option<(Name, bool)>,
}

impl Reader {
    pub(crate) fn new(principal: Principal, vhost: Name) -> Self {
        Self { principal, vhost, last: None }
    }

    /// Whether the user may read the topic.
    pub(super) fn may_read(&mut self, topic: &Name) -> bool {
        if let Some((_, may)) = self.last.as_ref().filter(|(name, _)| name == topic) {
            return *may;
        }
        let may = self.principal.check(Access::Read, Kind::Topic, topic, &self.vhost).is_ok();
        self.last = Some((topic.clone(), may));
        may
    }
}
