//! The extension point through which a plugin provides the language of route filters.

use std::any::Any;
use std::sync::Arc;

use super::error::RouteError;
use crate::types::callback::contain;
use crate::types::headers::HeaderTable;
use crate::types::message::Delivery;

/// A compiled filter, which returns whether a message should be forwarded. If it panics, the message stays in
/// the source.
pub type Predicate = Arc<dyn Fn(&Delivery, &HeaderTable) -> bool + Send + Sync>;

/// Compiles route filters. Register at most one with `inventory::submit!`.
#[derive(Debug)]
#[non_exhaustive]
pub struct FilterPlugin {
    compile: fn(&str, &dyn Any) -> Result<Predicate, String>,
}

inventory::collect!(FilterPlugin);

impl FilterPlugin {
    /// Creates the descriptor. `compile` must limit the size of an expression, and explain why it rejects
    /// one.
    ///
    /// Its second argument is the context given to [`Routes::start_with`](super::Routes::start_with), or `()`
    /// if there is none or the expression is only being validated.
    #[must_use]
    pub const fn new(compile: fn(&str, &dyn Any) -> Result<Predicate, String>) -> Self {
        Self { compile }
    }
}

pub(super) fn compile(text: &str, context: &dyn Any) -> Result<Predicate, RouteError> {
    let plugin = inventory::iter::<FilterPlugin>.into_iter().next();
    let plugin =
        plugin.ok_or_else(|| RouteError::invalid("filter", text, "this build has no filter plugin"))?;
    let compiled = contain("route filter", || (plugin.compile)(text, context));
    compiled
        .unwrap_or_else(|| Err("the filter plugin failed".to_owned()))
        .map_err(|reason| RouteError::invalid("filter", text, reason))
}
