//! What protocols provide to routes: the language of filters, and the clients that reach other vhosts and brokers.

use std::sync::Arc;

use super::bridge::BridgePlugin;
use super::error::RouteError;
use super::relay::RelayPlugin;
use super::url::RemoteUrl;
use crate::types::callback::contain;
use crate::types::headers::HeaderTable;
use crate::types::message::Delivery;

/// A compiled filter, which returns whether a message should be forwarded. If it panics, the message stays in
/// the source.
pub type Predicate = Arc<dyn Fn(&Delivery, &HeaderTable) -> bool + Send + Sync>;

type CompileFilter = Arc<dyn Fn(&str) -> Result<Predicate, String> + Send + Sync>;

/// The hooks of routes. A new route that needs a missing one is refused, and a stored one is blocked.
#[derive(Clone, Default)]
pub struct RouteHooks {
    /// Compiles a filter. It must limit the size of an expression, and explain why it rejects one.
    pub filter: Option<CompileFilter>,
    /// Runs relays.
    pub relay: Option<&'static RelayPlugin>,
    /// Recognizes and checks bridges.
    pub bridge: Option<&'static BridgePlugin>,
}

impl RouteHooks {
    /// Returns the plugin that runs relays.
    ///
    /// # Errors
    /// Fails if there is none. The error names the `field` that needs it, and its `value`.
    pub fn relay_for(&self, field: &'static str, value: &str) -> Result<&'static RelayPlugin, RouteError> {
        let reason = "this build cannot route to exchanges, other vhosts or other brokers; \
                      build it with the feature `bundle`";
        self.relay.ok_or_else(|| RouteError::invalid(field, value, reason))
    }

    /// Returns the plugin of bridges if `url` has one of its schemes.
    pub(super) fn bridge_for(&self, url: &RemoteUrl) -> Option<&'static BridgePlugin> {
        let (scheme, _) = url.expose().split_once("://")?;
        self.bridge.filter(|plugin| plugin.schemes.contains(&scheme))
    }

    pub(super) fn compile_filter(&self, text: &str) -> Result<Predicate, RouteError> {
        let invalid = |reason: &str| RouteError::invalid("filter", text, reason);
        let compile = self.filter.as_ref().ok_or_else(|| invalid("this build has no filter plugin"))?;
        contain("route filter", || compile(text))
            .ok_or_else(|| invalid("the filter plugin failed"))?
            .map_err(|reason| invalid(&reason))
    }
}
