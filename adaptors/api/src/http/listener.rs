//! The listener on whose behalf a plugin's routes or its task run.

use std::sync::Arc;

use framegate_broker::Name;

use crate::session::auth::Authenticator;

/// What an [`HttpContext`](super::HttpContext) knows about its listener. The default stands for no listener.
#[derive(Default)]
pub struct ListenerInfo {
    pub(crate) name: &'static str,
    pub(crate) protocol: &'static str,
    /// The name of the `anonymous_user`, or empty.
    pub(crate) user: Name,
    /// Kept apart from the context's own authenticator, which also decides whether stored objects such as webhooks
    /// still have an owner.
    pub(crate) logins: Option<Arc<dyn Authenticator>>,
}

impl ListenerInfo {
    /// Describes the listener `name`, as `protocol` sees it.
    #[must_use]
    pub fn new(name: &'static str, protocol: &'static str) -> Self {
        Self { name, protocol, ..Self::default() }
    }

    /// Sets the `anonymous_user`, as whom `logins` admits clients without credentials.
    #[must_use]
    pub fn with_user(self, user: Name, logins: Arc<dyn Authenticator>) -> Self {
        Self { user, logins: Some(logins), ..self }
    }
}
