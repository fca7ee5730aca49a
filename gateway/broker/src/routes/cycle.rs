//! Detects cycles of routes, bindings and dead-letter exchanges.
//!
//! Cycles of relays are refused only among the unfinished routes of one vhost, without examining bindings.

use std::collections::VecDeque;

use framegate_frame::Frame;

use super::error::RouteError;
use super::hooks::RouteHooks;
use super::spec::{End, RouteSpec};
use super::url::RemoteUrl;
use crate::AMQ_TOPIC;
use crate::limits::ROUTE_DEAD_LETTER_ROUNDS_MAX;
use crate::topology::{RoutingInput, Targets, Topology, pattern_matches};
use crate::types::headers::{self, HeaderTable};
use crate::types::ids::QueueId;
use crate::types::message::{Death, DeathReason};
use crate::types::name::Name;
use crate::types::route::Endpoint;

/// The routes and bindings of one vhost.
pub(super) struct Graph<'a> {
    topology: &'a Topology,
    routes: &'a [RouteSpec],
}

/// The queues and topics that a message enters when a route forwards it.
struct Destinations<'a> {
    target: &'a Endpoint,
    bound_queues: Vec<QueueId>,
    topics: Vec<&'a Name>,
}

impl<'a> Graph<'a> {
    pub(super) fn new(topology: &'a Topology, routes: &'a [RouteSpec]) -> Self {
        Self { topology, routes }
    }

    /// Fails with the shortest path on which a message returns to the source of `start`. Filters are ignored.
    ///
    /// Some bindings depend on headers, so the result is exact only for a given `message`.
    pub(super) fn check(
        &self,
        start: &'a RouteSpec,
        message: Option<(&Frame, &HeaderTable)>,
    ) -> Result<(), RouteError> {
        if start.is_relay() {
            return Ok(());
        }
        let mut unvisited: Vec<&RouteSpec> = self.routes.iter().filter(|route| !route.is_relay()).collect();
        let mut pending = VecDeque::from([(start, vec![&start.from])]);
        while let Some((route, mut path)) = pending.pop_front() {
            let destinations = self.destinations(route, message);
            path.push(&route.to);
            if self.reads_from(start, &destinations) {
                let mut steps: Vec<String> = path.iter().map(ToString::to_string).collect();
                if route.to != start.from {
                    steps.push(start.from.to_string());
                }
                return Err(RouteError::Cycle(steps.join(" -> ")));
            }
            for next in unvisited.extract_if(.., |next| self.reads_from(next, &destinations)) {
                let mut path = path.clone();
                path.extend((next.from != route.to).then_some(&next.from));
                pending.push_back((next, path));
            }
        }
        Ok(())
    }

    fn destinations(
        &self,
        route: &'a RouteSpec,
        message: Option<(&Frame, &HeaderTable)>,
    ) -> Destinations<'a> {
        let mut destinations =
            Destinations { target: &route.to, bound_queues: Vec::new(), topics: Vec::new() };
        let Endpoint::Topic(topic) = &route.to else { return destinations };
        destinations.topics.push(topic);
        let input = RoutingInput {
            keys: std::slice::from_ref(topic),
            headers: &|visit| {
                if let Some((frame, table)) = message {
                    table.read_for_routing(frame, visit);
                }
            },
            property: &|property| headers::property(message?.0, property),
            delayed: false,
            // A message that is sent to an engine comes back, so a cycle can pass through one.
            from_engine: true,
        };
        let vhost = route.vhost();
        let mut targets = Targets::default();
        if self.topology.route_message(vhost, AMQ_TOPIC, &input, &mut targets).is_ok() {
            let others = targets.topics.iter().filter(|id| Some(**id) != self.topology.topic(vhost, topic));
            destinations.topics.extend(others.filter_map(|id| self.topology.topic_name(vhost, *id)));
            destinations.bound_queues = targets.queues.into_vec();
        }
        destinations
    }

    fn reads_from(&self, route: &RouteSpec, destinations: &Destinations<'_>) -> bool {
        match (&route.from, destinations.target) {
            (Endpoint::Topic(pattern), _) => {
                destinations.topics.iter().any(|topic| pattern_matches(pattern, topic))
            }
            (source, Endpoint::Topic(_)) => {
                let queue = self.topology.queue(route.vhost(), source.name());
                queue.is_some_and(|id| destinations.bound_queues.contains(&id))
            }
            (source, target) => source.name() == target.name(),
        }
    }
}

/// Fails if the routes of one vhost lead from the target of `start` to its source, through a relay.
///
/// The bindings and routes of other vhosts and brokers are unknown, so only equal endpoints are connected.
///
/// # Errors
/// `Cycle`, with the path.
pub fn check_relays(
    routes: Vec<&RouteSpec>,
    start: &RouteSpec,
    hooks: &RouteHooks,
) -> Result<(), RouteError> {
    check_relays_with(routes, start, hooks, &|_, _| false)
}

/// Like [`check_relays`]. `is_alias` tells whether two ends with different locations are in the same vhost.
pub(super) fn check_relays_with(
    routes: Vec<&RouteSpec>,
    start: &RouteSpec,
    hooks: &RouteHooks,
    is_alias: &dyn Fn(&End<'_>, &End<'_>) -> bool,
) -> Result<(), RouteError> {
    let feeds = |route: &RouteSpec, next: &RouteSpec| {
        let target = route.target();
        let source = next.source();
        // A bridge returns no message to the broker from which it came.
        let remote = route.bridge_url(hooks).map(RemoteUrl::address);
        let is_echo = remote.is_some() && remote == next.bridge_url(hooks).map(RemoteUrl::address);
        !is_echo && target.feeds(&source) && (target.is_at(&source) || is_alias(&target, &source))
    };
    let mut unvisited = routes;
    let mut pending = VecDeque::from([(start, start.source().to_string(), start.is_relay())]);
    while let Some((route, path, has_relay)) = pending.pop_front() {
        let path = format!("{path} -> {}", route.target());
        if has_relay && feeds(route, start) {
            return Err(RouteError::Cycle(path));
        }
        for next in unvisited.extract_if(.., |next| feeds(route, next)) {
            pending.push_back((next, path.clone(), has_relay || next.is_relay()));
        }
    }
    Ok(())
}

/// Returns whether a message keeps being dead-lettered without a consumer having failed to process it.
///
/// Such a cycle cannot be refused in advance, because a route out of a dead-letter queue is a valid way to
/// retry.
pub(super) fn is_dead_letter_loop(deaths: &[Death]) -> bool {
    let is_automatic =
        |death: &&Death| !matches!(death.reason, DeathReason::Rejected | DeathReason::DeliveryLimit);
    let rounds = deaths.iter().filter(is_automatic).map(|death| death.count).max().unwrap_or(0);
    let retries = deaths.iter().filter(|death| !is_automatic(death));
    retries.fold(rounds, |rounds, death| rounds.saturating_sub(death.count)) >= ROUTE_DEAD_LETTER_ROUNDS_MAX
}
