//! Runs a plugin's callback on the shard, where an uncaught panic would stop the server.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns the result of `callback`, or `None` if it panics. It must not change the shard's state.
pub(crate) fn contain<T>(what: &'static str, callback: impl FnOnce() -> T) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(callback)).ok();
    if result.is_none() {
        tracing::error!("a plugin's {what} panicked; report this to the plugin's author");
    }
    result
}
