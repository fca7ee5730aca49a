//! Authenticates the WebSockets of a mirror, whose tokens can arrive long after the upgrade request.

use std::sync::{Arc, Weak};
use std::time::Duration;

use framegate_adaptor_api::{Authenticator, Credentials, LoginError};
use framegate_broker::Principal;
use futures_util::future::BoxFuture;

use crate::node::Node;

/// After this wait, a login uses the directory as it is. The mirror's fence limits its age.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Updates the directory before a login. A change of users waits only for the owners of shards, so this node may
/// not know a new token or permission yet. Only for sessions, which call no other methods than these.
pub(crate) struct CurrentUsers(Weak<Node>);

impl CurrentUsers {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self(Arc::downgrade(node))
    }
}

impl Authenticator for CurrentUsers {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        Box::pin(async move {
            let node = self.0.upgrade().ok_or(LoginError::Unavailable)?;
            if !matches!(credentials, Credentials::Anonymous) {
                node.update_directory(UPDATE_TIMEOUT).await;
            }
            node.users.authenticate(credentials, anonymous).await
        })
    }

    fn principals(&self, name: &str, anonymous: bool) -> Option<Vec<Principal>> {
        self.0.upgrade()?.users.principals(name, anonymous)
    }
}
