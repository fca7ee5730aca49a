//! Authentication: one table of users and tokens for all protocols. The server implements it; drivers and HTTP
//! handlers ask it.

use std::future::Future;
use std::pin::Pin;

use framegate_broker::Principal;

use crate::session::{Credentials, LoginError};

/// Turns credentials into a principal. May wait; never on the fold.
pub trait Authenticator: Send + Sync + 'static {
    /// Checks credentials in constant time. `anonymous`: whether the listener takes clients without any.
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>>;

    /// Returns the principals that can currently log in as `name`, or `None` if users cannot be looked up.
    ///
    /// Stored webhooks use this to check their owner's permissions after a restart. A user and several tokens
    /// may share a name.
    fn principals(&self, _name: &str, _anonymous: bool) -> Option<Vec<Principal>> {
        None
    }
}
