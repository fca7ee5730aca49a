//! Route definitions, with their validation and authorization.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::bridge::{BridgePlugin, TopicMap};
use super::cycle::{Graph, check_relays};
use super::error::RouteError;
use super::hooks::RouteHooks;
use super::relay::PLUGIN_FAILED;
use super::url::RemoteUrl;
use crate::access::Principal;
use crate::limits::ROUTES_MAX;
use crate::shared::Shared;
use crate::topology::{Topology, pattern_matches};
use crate::types::callback::contain;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::route::Endpoint;
use crate::{AMQ_TOPIC, destination};

pub(super) const TOO_MANY_ROUTES: BrokerError =
    BrokerError::Limit { what: "routes per vhost", max: ROUTES_MAX as u64 };

const URL_BYTES_MAX: usize = 4096;

/// The definition of a route, as in the configuration file and the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RouteSpec {
    /// A name that is unique in the vhost. The default is `FROM->TO`.
    pub name: Option<String>,
    /// The vhost of the route, and by default of its endpoints. The default is `/`.
    pub vhost: Option<String>,
    /// The source.
    pub from: Endpoint,
    /// The target. Only that of a bridge may be a pattern.
    pub to: Endpoint,
    /// An expression in the language of the [filter hook](RouteHooks::filter).
    pub filter: Option<String>,
    /// The remote broker that has the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_url: Option<RemoteUrl>,
    /// The remote broker that has the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_url: Option<RemoteUrl>,
    /// The vhost of this server that has the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_vhost: Option<String>,
    /// The vhost of this server that has the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_vhost: Option<String>,
    /// The binding key of a source exchange. The default is `#`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_key: Option<String>,
    /// The routing key for a target exchange, or the name of a target queue. By default, each message keeps its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_key: Option<String>,
    /// The most messages that a relay holds without having acknowledged them. The default is 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<u16>,
    /// Whether a relay from a queue stops for good once that is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_empty: bool,
    /// With `until_empty`, whether the relay also stops after as many messages as the queue had at first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_existing: bool,
    /// Whether a relay waits for a missing target queue instead of declaring it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub to_predeclared: bool,
}

/// The source or target of a route, with its location.
pub(super) struct End<'a> {
    pub(super) endpoint: &'a Endpoint,
    pub(super) url: Option<&'a RemoteUrl>,
    /// Meaningless with a URL.
    pub(super) vhost: &'a str,
    pub(super) key: Option<&'a str>,
    /// Whether the endpoint is in the route's own vhost.
    pub(super) is_own: bool,
}

impl End<'_> {
    /// Returns whether both ends have the same URL, or name the same vhost of this server.
    pub(super) fn is_at(&self, other: &End<'_>) -> bool {
        self.url == other.url && (self.url.is_some() || self.vhost == other.vhost)
    }

    /// Returns whether what is sent to this target certainly reaches `source`, if that is in the same vhost.
    pub(super) fn feeds(&self, source: &End<'_>) -> bool {
        match (self.exchange(), source.exchange()) {
            (Some((to, Some(key))), Some((from, Some(pattern)))) => {
                to == from && (to == "amq.fanout" || pattern_matches(pattern, key))
            }
            (Some((to, _)), Some((from, _))) => to == from,
            (None, None) => self.endpoint.name() == source.endpoint.name(),
            _ => false,
        }
    }

    /// Returns the exchange and key of an end that is not a queue. A topic is a key of `amq.topic`.
    pub(super) fn exchange(&self) -> Option<(&str, Option<&str>)> {
        match self.endpoint {
            Endpoint::Topic(name) => Some((AMQ_TOPIC, Some(name.as_str()))),
            Endpoint::Exchange(name) => Some((name.as_str(), self.key)),
            Endpoint::Queue(_) | Endpoint::Jobs(_) => None,
        }
    }

    fn check(
        &self,
        [field, url_field, key_field]: [&'static str; 3],
        hooks: &RouteHooks,
    ) -> Result<(), RouteError> {
        if let Some(url) = self.url {
            let invalid = |reason: String| RouteError::invalid(url_field, &url.to_string(), reason);
            if url.expose().len() > URL_BYTES_MAX {
                return Err(invalid(format!("expected at most {URL_BYTES_MAX} bytes")));
            }
            let check = match hooks.bridge_for(url) {
                Some(bridge) => bridge.check_url,
                None => hooks.relay_for(url_field, &url.to_string())?.check,
            };
            let checked = contain("relay", || check(url)).unwrap_or_else(|| Err(PLUGIN_FAILED.to_owned()));
            checked.map_err(|reason| invalid(reason + &suggest_bridge(url, hooks)))?;
        }
        match (self.endpoint, self.key) {
            (Endpoint::Exchange(_), Some(key)) => Ok(Name::new(key).map(drop)?),
            (Endpoint::Queue(name), Some(key)) if field == "target" && *name == key => Ok(()),
            (_, Some(key)) => {
                let reason = "only an exchange takes a key, and a target queue its own name";
                Err(RouteError::invalid(key_field, key, reason))
            }
            (Endpoint::Jobs(_), _) if !self.is_own => {
                let reason = "expected queue:NAME outside the route's vhost";
                Err(RouteError::invalid(field, &self.endpoint.to_string(), reason))
            }
            _ => Ok(()),
        }
    }

    fn authorize(&self, principal: &Principal, access: Access) -> Result<(), BrokerError> {
        let vhost = Name::declared(self.vhost)?;
        let name = self.endpoint.name();
        if self.url.is_some() {
            let is_allowed = principal.has_tag("administrator");
            let forbidden = || principal.forbidden(access, self.endpoint.kind(), name, &vhost);
            return if is_allowed { Ok(()) } else { Err(forbidden()) };
        }
        principal.check_vhost(&vhost)?;
        if let Endpoint::Exchange(_) = self.endpoint {
            principal.check(access, Kind::Exchange, name, &vhost)?;
            let key = self.key.map(Name::new).transpose()?;
            if *name != AMQ_TOPIC {
                // Bindings may connect the exchange to the topics, whatever key the route binds with.
                principal.check_key(
                    access,
                    AMQ_TOPIC,
                    key.as_ref().filter(|_| access == Access::Write),
                    &vhost,
                )?;
            }
            return principal.check_key(access, name, key.as_ref(), &vhost);
        }
        if !self.is_own && matches!(self.endpoint, Endpoint::Queue(_)) {
            // To a client, a stream of this name looks like a queue.
            principal.check_key(access, AMQ_TOPIC, Some(name), &vhost)?;
            if access == Access::Write && self.key.is_none() {
                // The queue may dead-letter the keys into topics, which only its own shard can tell.
                principal.check_key(access, AMQ_TOPIC, None, &vhost)?;
            }
        }
        destination::check_route_endpoint(principal, &vhost, access, self.endpoint)
    }
}

/// Names the schemes of bridges, if no plugin knows that of `url`.
fn suggest_bridge(url: &RemoteUrl, hooks: &RouteHooks) -> String {
    let has_scheme = |scheme: &str| url.expose().split_once("://").is_some_and(|(own, _)| own == scheme);
    let is_relay = hooks.relay.is_some_and(|relay| relay.schemes.iter().any(|(known, _)| has_scheme(known)));
    match hooks.bridge.filter(|_| !is_relay && hooks.bridge_for(url).is_none()) {
        Some(BridgePlugin { schemes: [plain, secure], .. }) => {
            format!("; a bridge takes {plain}:// or {secure}://")
        }
        None => String::new(),
    }
}

impl fmt::Display for End<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.url {
            Some(url) => write!(f, "{} at {url}", self.endpoint),
            None if self.is_own => self.endpoint.fmt(f),
            None => write!(f, "{} in vhost {}", self.endpoint, self.vhost),
        }
    }
}

impl RouteSpec {
    /// Creates a route without a filter in the default vhost.
    #[must_use]
    pub fn new(from: Endpoint, to: Endpoint) -> Self {
        Self {
            name: None,
            vhost: None,
            from,
            to,
            filter: None,
            from_url: None,
            to_url: None,
            from_vhost: None,
            to_vhost: None,
            from_key: None,
            to_key: None,
            prefetch: None,
            until_empty: false,
            only_existing: false,
            to_predeclared: false,
        }
    }

    /// Returns the given or default name.
    #[must_use]
    pub fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("{}->{}", self.from, self.to))
    }

    /// Returns the name of the queue that keeps what the target will never accept.
    pub(super) fn refused_queue(&self) -> String {
        const SUFFIX: &str = ".refused";
        let name = self.name();
        format!("{}{SUFFIX}", &name[..name.floor_char_boundary(crate::limits::NAME_BYTES_MAX - SUFFIX.len())])
    }

    pub(super) fn vhost(&self) -> &str {
        self.vhost.as_deref().unwrap_or("/")
    }

    pub(super) fn source(&self) -> End<'_> {
        self.end(&self.from, self.from_url.as_ref(), self.from_vhost.as_deref(), self.from_key.as_deref())
    }

    pub(super) fn target(&self) -> End<'_> {
        self.end(&self.to, self.to_url.as_ref(), self.to_vhost.as_deref(), self.to_key.as_deref())
    }

    fn end<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        url: Option<&'a RemoteUrl>,
        vhost: Option<&'a str>,
        key: Option<&'a str>,
    ) -> End<'a> {
        let vhost = vhost.unwrap_or(self.vhost());
        End { endpoint, url, vhost, key, is_own: url.is_none() && vhost == self.vhost() }
    }

    /// Returns whether the source and the target, in this order, are in the route's own vhost.
    #[must_use]
    pub fn own_endpoints(&self) -> [bool; 2] {
        [self.source().is_own, self.target().is_own]
    }

    /// Returns whether the route is a relay: it leaves its vhost, or names an exchange or a key.
    #[must_use]
    pub fn is_relay(&self) -> bool {
        let ends = [self.source(), self.target()];
        ends.iter()
            .any(|end| !end.is_own || end.key.is_some() || matches!(end.endpoint, Endpoint::Exchange(_)))
    }

    /// Returns the URL of the remote broker, if the route is a bridge.
    pub(super) fn bridge_url(&self, hooks: &RouteHooks) -> Option<&RemoteUrl> {
        self.from_url.iter().chain(&self.to_url).find(|url| hooks.bridge_for(url).is_some())
    }

    pub(super) fn is_bridge(&self, hooks: &RouteHooks) -> bool {
        self.bridge_url(hooks).is_some()
    }

    pub(super) fn topic_map(&self) -> Result<TopicMap, RouteError> {
        TopicMap::new(self.from.name(), self.to.name()).ok_or_else(|| {
            let reason = format!(
                "expected one topic, or a pattern that differs from {} only before its first wildcard",
                self.from
            );
            RouteError::invalid("target", &self.to.to_string(), reason)
        })
    }

    /// Returns whether the route copies from a topic or exchange, through a queue of its own.
    pub(super) fn copies(&self) -> bool {
        matches!(self.from, Endpoint::Topic(_) | Endpoint::Exchange(_))
    }

    /// Returns the exchange and key that such a queue is bound to.
    pub(super) fn binding(&self) -> (Name, Name) {
        match &self.from {
            Endpoint::Exchange(name) => {
                (name.clone(), Name::new(self.from_key.as_deref().unwrap_or("#")).unwrap_or_default())
            }
            topic => (Name::from_static(AMQ_TOPIC), topic.name().clone()),
        }
    }

    /// Fills in the defaults, so that equivalent definitions are equal.
    pub(super) fn normalized(&self) -> Self {
        let other = |vhost: &Option<String>| vhost.clone().filter(|vhost| vhost != self.vhost());
        let from_vhost = other(&self.from_vhost);
        let to_vhost = other(&self.to_vhost);
        Self {
            name: Some(self.name()),
            vhost: Some(self.vhost().to_owned()),
            from_vhost,
            to_vhost,
            ..self.clone()
        }
    }

    pub(super) fn check(&self, hooks: &RouteHooks) -> Result<(), RouteError> {
        self.name.as_deref().map(Name::declared).transpose()?;
        self.filter.as_deref().map(|text| hooks.compile_filter(text)).transpose()?;
        // An endpoint that was not parsed could otherwise be stored but not read back.
        for endpoint in [&self.from, &self.to] {
            endpoint.to_string().parse::<Endpoint>()?;
        }
        if let Some(plugin) = self.bridge_url(hooks).and_then(|url| hooks.bridge_for(url)) {
            self.check_bridge(plugin)?;
        } else if self.to.is_pattern() {
            return Err(RouteError::invalid(
                "target",
                &self.to.to_string(),
                "expected a topic without wildcards",
            ));
        }
        self.source().check(["source", "from_url", "from_key"], hooks)?;
        self.target().check(["target", "to_url", "to_key"], hooks)?;
        self.check_options(hooks)
    }

    fn check_bridge(&self, plugin: &BridgePlugin) -> Result<(), RouteError> {
        for (field, endpoint) in [("source", &self.from), ("target", &self.to)] {
            let checked = match endpoint {
                Endpoint::Topic(name) => (plugin.check_topic)(name),
                _ => Err("a bridge connects topics; to reach a queue or an exchange, add a second route"
                    .to_owned()),
            };
            checked.map_err(|reason| RouteError::invalid(field, &endpoint.to_string(), reason))?;
        }
        if !self.own_endpoints().contains(&true) {
            let reason = "one end of a bridge must be in the route's own vhost";
            return Err(RouteError::invalid("route", &self.name(), reason));
        }
        if let Some(prefetch) = self.prefetch.filter(|_| self.from_url.is_some()) {
            let reason = "only an outgoing bridge takes it";
            return Err(RouteError::invalid("prefetch", &prefetch.to_string(), reason));
        }
        self.topic_map().map(drop)
    }

    /// Refuses the options that would have no effect.
    fn check_options(&self, hooks: &RouteHooks) -> Result<(), RouteError> {
        const ONLY_RELAYS: &str =
            "only a route to or from an exchange, another vhost or another broker takes it";
        let invalid = |field, value: &dyn fmt::Display, reason| {
            Err(RouteError::invalid(field, &value.to_string(), reason))
        };
        let vhosts =
            [("from_vhost", &self.from_url, &self.from_vhost), ("to_vhost", &self.to_url, &self.to_vhost)];
        for (field, url, vhost) in vhosts {
            match (url, vhost) {
                (Some(_), Some(vhost)) => {
                    return invalid(field, vhost, "put a remote vhost in the URL's path");
                }
                (None, Some(vhost)) => drop(Name::declared(vhost)?),
                _ => {}
            }
        }
        let is_to_queue = matches!(self.to, Endpoint::Queue(_) | Endpoint::Jobs(_));
        match (self.is_relay(), self.prefetch, &self.filter) {
            _ if self.only_existing && !self.until_empty => {
                invalid("only_existing", &true, "it requires until_empty")
            }
            (is_relay, ..) if self.to_predeclared && !(is_relay && is_to_queue) => {
                invalid("to_predeclared", &true, "only a relay to a queue takes it")
            }
            (false, Some(prefetch), _) => invalid("prefetch", &prefetch, ONLY_RELAYS),
            (false, ..) if self.until_empty => invalid("until_empty", &true, ONLY_RELAYS),
            (false, ..) => Ok(()),
            (true, Some(0), _) => invalid("prefetch", &0, "expected 1 to 65535"),
            (true, _, Some(filter)) => {
                invalid("filter", filter, "only a route between the topics and queues of its vhost takes one")
            }
            _ if self.until_empty && self.copies() => {
                invalid("until_empty", &true, "the source must be a queue")
            }
            _ if self.is_bridge(hooks) => Ok(()),
            _ => hooks.relay_for("route", &self.name()).map(drop),
        }
    }

    /// Checks the permissions on both ends that [`Routes::add`](super::Routes::add) requires.
    ///
    /// # Errors
    /// Fails if `principal` lacks one, or if a name is invalid.
    pub fn authorize(&self, principal: &Principal) -> Result<(), BrokerError> {
        self.source().authorize(principal, Access::Read)?;
        self.target().authorize(principal, Access::Write)
    }

    /// Checks the keys with which the messages of a new route could be dead-lettered beyond its target.
    pub(super) fn authorize_forwarding(
        &self,
        shared: &Shared,
        principal: &Principal,
        hooks: &RouteHooks,
    ) -> Result<(), BrokerError> {
        let source = self.source();
        let target = self.target();
        // A route's name must not let its creator write to another user's queue.
        let own_vhost = Name::new(self.vhost())?;
        let refused = Name::new(&self.refused_queue())?;
        if shared.topology.load().queue(&own_vhost, &refused).is_some() {
            principal.check(Access::Write, Kind::Queue, &refused, &own_vhost)?;
        }
        // The keys of a bridge are the names of its topics, which `authorize` has checked.
        if target.url.is_some() || self.is_bridge(hooks) {
            return Ok(());
        }
        let vhost = &Name::new(target.vhost)?;
        let key = target.key.map(Name::new).transpose()?;
        let exchange = source.exchange().filter(|_| source.is_own && target.is_own).map(|(name, _)| name);
        destination::Forwarding { shared, topology: &shared.topology.load(), principal, vhost }.check_route(
            exchange,
            target.endpoint,
            key.as_ref(),
        )
    }
}

/// Checks configured routes without a broker.
///
/// # Errors
/// Returns the index and error of the first route that is invalid, reuses a name or closes a cycle.
pub fn validate(
    routes: &[RouteSpec],
    vhosts: &[String],
    hooks: &RouteHooks,
) -> Result<(), (usize, RouteError)> {
    let mut by_vhost: BTreeMap<&str, Vec<RouteSpec>> =
        vhosts.iter().map(|name| (name.as_str(), Vec::new())).collect();
    let principal = Principal::unrestricted(Name::from_static("configuration"));
    let mut add = |spec: &RouteSpec| {
        let Some(earlier) = by_vhost.get_mut(spec.vhost()) else {
            return Err(RouteError::invalid("vhost", spec.vhost(), format!("expected one of {vhosts:?}")));
        };
        spec.check(hooks)?;
        spec.authorize(&principal)?;
        let spec = spec.normalized();
        if earlier.iter().any(|other| other.name == spec.name) {
            return Err(RouteError::Exists(spec.name()));
        }
        if earlier.len() >= ROUTES_MAX {
            return Err(TOO_MANY_ROUTES.into());
        }
        Graph::new(&Topology::default(), earlier).check(&spec, None)?;
        check_relays(earlier.iter().collect(), &spec, hooks)?;
        earlier.push(spec);
        Ok(())
    };
    routes.iter().enumerate().try_for_each(|(index, spec)| add(spec).map_err(|error| (index, error)))
}
