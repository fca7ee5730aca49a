//! Authorization by tags, and the log of administrative changes.

use framegate_adaptor_api::internal::task;
use framegate_broker::Principal;

use crate::{Error, Management};

/// A level of access, which a user's tags grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Lists the objects that the user's permissions cover, and the user's own connections.
    Viewer,
    /// Also lists nodes and the connections of other users.
    Monitor,
    /// Changes objects and messages, as far as the user's permissions allow.
    Operator,
    /// Changes policies.
    PolicyMaker,
    /// Manages users, vhosts, limits and the connections of other users.
    Administrator,
}

impl Role {
    /// Returns the tags that grant this role. `monitoring` never allows a change.
    fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Viewer => &["administrator", "monitoring", "policymaker", "management"],
            Self::Monitor => &["administrator", "monitoring"],
            Self::Operator => &["administrator", "policymaker", "management"],
            Self::PolicyMaker => &["administrator", "policymaker"],
            Self::Administrator => &["administrator"],
        }
    }
}

/// One user's access to the management service. Cheap to clone.
///
/// Every operation checks the user's tags and permissions, and every change is logged.
#[derive(Clone)]
pub struct Caller {
    management: Management,
    principal: Principal,
}

impl Caller {
    pub(crate) fn new(management: Management, principal: Principal) -> Self {
        Self { management, principal }
    }

    /// Returns the user.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns the service of the shard that this caller is on.
    #[must_use]
    pub fn management(&self) -> &Management {
        &self.management
    }

    /// Returns whether the user has a tag that grants `role`.
    #[must_use]
    pub fn has_role(&self, role: Role) -> bool {
        role.tags().iter().any(|tag| self.principal.has_tag(tag))
    }

    /// Checks that the user has a tag that grants `role`.
    ///
    /// # Errors
    /// 403, which names the tags.
    pub fn require(&self, role: Role) -> Result<(), Error> {
        if self.has_role(role) {
            return Ok(());
        }
        let user = self.principal.name();
        let tags = role.tags().join(" or ");
        Err(Error::forbidden(format!("user '{user}' needs the tag {tags}")))
    }

    /// Logs a change that has taken effect. `action` is a verb and a noun, such as `delete queue`.
    pub fn audit(&self, action: &str, vhost: Option<&str>, object: &str) {
        let user = self.principal.name().as_str();
        tracing::info!(user, action, vhost, object, "administrative change");
    }
}

/// Runs a change in a task of its own, so that it is logged even if its request is cancelled.
pub(crate) async fn complete<T: Send + 'static>(
    change: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    task::run(change)
        .await
        .map_err(|error| Error::internal(format!("the change was interrupted: {error}")))?
}
