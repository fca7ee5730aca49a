//! Runs a plugin's code on the shard or on a shared task, where an uncaught panic would affect other clients.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Returns the result of `callback`, or `None` if it panics. It must not leave shared state half changed.
#[inline]
pub fn contain<T>(what: &'static str, callback: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(callback)).map_err(|_| report_panic(what)).ok()
}

/// Logs that a plugin's callback has panicked.
#[cold]
pub fn report_panic(what: &'static str) {
    tracing::error!("a plugin's {what} panicked; report this to the plugin's author");
}

/// A plugin's object whose destructor may run on the shard. It is empty only while it is dropped.
#[derive(Debug)]
pub(crate) struct DropGuard<T: ?Sized>(Option<Arc<T>>);

impl<T: ?Sized> DropGuard<T> {
    pub(crate) fn new(object: Arc<T>) -> Self {
        Self(Some(object))
    }

    pub(crate) fn get(&self) -> Option<&T> {
        self.0.as_deref()
    }
}

impl<T: ?Sized> Drop for DropGuard<T> {
    fn drop(&mut self) {
        contain("destructor", || drop(self.0.take()));
    }
}
