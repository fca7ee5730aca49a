//! State that all listeners of one vhost share.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;

use crate::http::client::HttpContext;

/// Identifies a server by the address of its listener list. The weak reference prevents reuse of that
/// address.
type Server = Weak<OnceLock<Vec<(String, String)>>>;

/// Holds a weak reference to one `T` per server and vhost. Prefer [`HttpContext::per_vhost`] to a static.
pub struct PerVhost<T>(Mutex<Vec<(Server, Name, Weak<T>)>>);

impl<T> PerVhost<T> {
    /// Creates an empty table.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the value for the context's server and vhost, calling `init` if there is none.
    pub fn of(&self, context: &HttpContext, init: impl FnOnce() -> Arc<T>) -> Arc<T> {
        let server = Arc::downgrade(&context.listeners);
        let mut entries = self.0.locked();
        entries.retain(|(_, _, value)| value.strong_count() > 0);
        let existing =
            entries.iter().find(|(owner, vhost, _)| owner.ptr_eq(&server) && *vhost == context.vhost);
        if let Some(value) = existing.and_then(|(_, _, value)| value.upgrade()) {
            return value;
        }
        let value = init();
        entries.push((server, context.vhost.clone(), Arc::downgrade(&value)));
        value
    }
}
