//! Collects what the protocols provide to the broker.

use std::sync::Arc;

use framegate_broker::routes::bridge::{BridgePlugin, Runner};
use framegate_broker::routes::relay::RelayPlugin;
use framegate_broker::routes::{Predicate, RouteHooks};
use framegate_broker::{DeathHeaders, FeedEvent, Filter, Hooks, JobResultCodec, Name};
use serde_json::Value;

use super::registry::Adaptors;
use super::state::ServerState;
use super::table;
use crate::http::client::HttpContext;
use crate::payload::{Accept, Converter};

type CompileFilter = fn(&str, &Converter) -> Result<Predicate, String>;
type ParseFilter = fn(&Value, Accept, &Adaptors, &ServerState) -> Result<Arc<dyn EventFilter>, String>;
type RestoreFilter = fn(&str, &HttpContext) -> Option<Arc<dyn Filter>>;
type Bridges = (&'static BridgePlugin, fn(&HttpContext) -> Runner);

/// A subscriber's filter, in the language of HTTP subscriptions.
pub trait EventFilter: std::fmt::Debug + Send + Sync {
    /// Returns whether the subscriber receives the event.
    fn matches(&self, event: &FeedEvent) -> bool;

    /// Returns the same filter for a member of a group on `topic`, or `None` if it has no conditions.
    ///
    /// # Errors
    /// Says why a group cannot have this filter.
    fn for_group(&self, topic: &Name) -> Result<Option<Arc<dyn Filter>>, &'static str>;
}

/// What a protocol provides to the broker. Only one protocol should provide each hook.
///
/// Stored messages and routes need these hooks, so they stay in effect when a plugin replaces their protocol. The
/// exception is `bridges`, which need the protocol's own adaptor.
#[derive(Clone, Copy)]
pub struct BrokerHooks {
    /// Reads why a message has failed.
    pub deaths: Option<DeathHeaders>,
    /// Converts between job results and replies.
    pub job_results: Option<JobResultCodec>,
    /// Compiles the filter of a route.
    pub route_filter: Option<CompileFilter>,
    /// Parses the filter of another protocol's subscriber. An error continues a sentence about the filter.
    pub event_filter: Option<ParseFilter>,
    /// Rebuilds the [exported](Filter::export) filter of a group member that is connected to another node.
    pub member_filter: Option<RestoreFilter>,
    /// Runs relays.
    pub relay: Option<&'static RelayPlugin>,
    /// The plugin that checks bridges, and the function that prepares a shard to run them.
    pub bridges: Option<Bridges>,
}

impl BrokerHooks {
    /// Provides nothing.
    pub const NONE: Self = Self {
        deaths: None,
        job_results: None,
        route_filter: None,
        event_filter: None,
        member_filter: None,
        relay: None,
        bridges: None,
    };

    /// Combines the hooks of all protocols.
    #[must_use]
    pub fn collect() -> Self {
        let linked = || table::linked().map(|protocol| protocol.broker_hooks);
        Self {
            deaths: linked().find_map(|hooks| hooks.deaths),
            job_results: linked().find_map(|hooks| hooks.job_results),
            route_filter: linked().find_map(|hooks| hooks.route_filter),
            event_filter: linked().find_map(|hooks| hooks.event_filter),
            member_filter: linked().find_map(|hooks| hooks.member_filter),
            relay: linked().find_map(|hooks| hooks.relay),
            bridges: table::active().find_map(|protocol| protocol.broker_hooks.bridges),
        }
    }
}

/// Returns the protocols' part of a broker's hooks.
#[must_use]
pub fn broker_hooks(adaptors: &Adaptors) -> Hooks {
    let job_results = BrokerHooks::collect().job_results.unwrap_or_default();
    Hooks { headers: adaptors.headers().clone(), job_results, ..Hooks::default() }
}

/// Returns the hooks of routes. With the server's `converter`, filters see the same attributes as subscribers.
#[must_use]
pub fn route_hooks(converter: Converter) -> RouteHooks {
    let BrokerHooks { route_filter, relay, bridges, .. } = BrokerHooks::collect();
    let mut hooks = RouteHooks { filter: None, relay, bridge: bridges.map(|(plugin, _)| plugin) };
    if let Some(compile) = route_filter {
        hooks.filter = Some(Arc::new(move |text: &str| compile(text, &converter)));
    }
    hooks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    const BRIDGE: BridgePlugin = BridgePlugin {
        protocol: "replaced",
        schemes: ["x", "xs"],
        check_url: |_| Ok(()),
        check_topic: |_| Ok(()),
    };

    const HOOKS: BrokerHooks = BrokerHooks {
        route_filter: Some(|text, _| Err(format!("compiled {text}"))),
        bridges: Some((&BRIDGE, |_| unreachable!())),
        ..BrokerHooks::NONE
    };

    inventory::submit! { Protocol::new("replaced", &[]).broker_hooks(HOOKS).bundled("framegate-replaced") }
    inventory::submit! { Protocol::new("replaced", &[]) }

    #[test]
    fn a_replaced_protocol_still_compiles_filters_but_runs_no_bridges() {
        let hooks = route_hooks(Converter::default());
        assert_eq!(hooks.filter.unwrap()("a").err().as_deref(), Some("compiled a"));
        assert!(hooks.bridge.is_none());
    }
}
