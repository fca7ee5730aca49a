//! What a plugin has once for each vhost, however many listeners serve its routes there. Never keeps it alive.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use framegate_broker::Name;

use crate::client::HttpContext;

/// A server's listeners, which tell servers of one process apart. An entry holds on to their place in memory, so that no other server gets it.
type Server = Weak<OnceLock<Vec<(String, String)>>>;

/// See the top of the file. Stands in a `static`.
pub struct PerVhost<T>(Mutex<Vec<(Server, Name, Weak<T>)>>);

impl<T> PerVhost<T> {
    /// Nothing yet.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// That of the context's server and vhost; whoever asks first makes it.
    pub fn of(&self, context: &HttpContext, make: impl FnOnce() -> Arc<T>) -> Arc<T> {
        let server = Arc::downgrade(&context.listeners);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(_, _, made)| made.strong_count() > 0);
        let known = all.iter().find(|(of, vhost, _)| of.ptr_eq(&server) && *vhost == context.vhost);
        if let Some(made) = known.and_then(|(_, _, made)| made.upgrade()) {
            return made;
        }
        let made = make();
        all.push((server, context.vhost.clone(), Arc::downgrade(&made)));
        made
    }
}
