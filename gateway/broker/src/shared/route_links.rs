//! The queues, topics and exchanges of this server to which the routes of a shard forward.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::AMQ_TOPIC;
use crate::lock::LockExt as _;
use crate::topology::Topology;
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::route::Endpoint;

/// The queue that a route pulls from, and its target.
pub(crate) struct RouteLink {
    pub(crate) from_vhost: Name,
    pub(crate) from: Name,
    /// The exchange to which the route binds that queue, also after the exchange was declared again.
    pub(crate) from_exchange: Option<Name>,
    pub(crate) to_vhost: Name,
    pub(crate) to: Endpoint,
    /// Whether the route replaces the keys of its messages.
    pub(crate) has_own_key: bool,
}

impl RouteLink {
    /// `from` is the id of the route's queue, if that exists.
    fn takes_from(&self, topology: &Topology, from: Option<QueueId>, hop: &Hop) -> bool {
        let copies_topic = |name: &Name| {
            self.from_exchange.as_deref() == Some(AMQ_TOPIC)
                && topology.bound_queues(&self.from_vhost, name).any(|queue| Some(queue) == from)
        };
        match hop {
            Hop::Queue(queue) => from == Some(*queue),
            Hop::Named(name) => self.from == *name || copies_topic(name),
            Hop::Topic(name) => copies_topic(name),
            // `amq.topic` cannot be deleted, so routing already finds the queues that are bound to it.
            Hop::Exchange(name) => *name != AMQ_TOPIC && self.from_exchange.as_ref() == Some(name),
        }
    }
}

/// A step on a message's way. Those with a name need not exist, because they may be declared later.
#[derive(Clone)]
pub(crate) enum Hop {
    Queue(QueueId),
    /// Any queue or stream of this name.
    Named(Name),
    /// A topic that the message reaches as a stream, with keys other than its name.
    Topic(Name),
    Exchange(Name),
}

/// The links that leave one vhost, by the vhost that defines their routes.
type LinksByOwner = BTreeMap<Name, Vec<Arc<RouteLink>>>;

/// The targets that messages reach with their own keys, each with its vhost. They need not exist.
#[derive(Default)]
pub(crate) struct Downstream {
    pub(crate) queues: Vec<(Name, Name)>,
    pub(crate) exchanges: Vec<(Name, Name)>,
}

/// The links of all routes, by the vhost of their source.
#[derive(Default)]
pub(crate) struct RouteLinks(Mutex<BTreeMap<Name, Arc<LinksByOwner>>>);

impl RouteLinks {
    /// Replaces the links of the routes that the vhost `owner` defines.
    pub(crate) fn set(&self, owner: &Name, links: Vec<RouteLink>) {
        let mut vhosts = self.0.locked();
        vhosts.retain(|_, by_owner| {
            if by_owner.contains_key(owner) {
                Arc::make_mut(by_owner).remove(owner);
            }
            !by_owner.is_empty()
        });
        for link in links {
            let by_owner = Arc::make_mut(vhosts.entry(link.from_vhost.clone()).or_default());
            by_owner.entry(owner.clone()).or_default().push(Arc::new(link));
        }
    }

    fn leaving(&self, vhost: &Name) -> Option<Arc<LinksByOwner>> {
        self.0.locked().get(vhost).cloned()
    }

    /// Returns where routes move the messages of `hops` with their keys, whatever the filters.
    pub(crate) fn downstream(&self, topology: &Topology, vhost: &Name, hops: &[Hop]) -> Downstream {
        let mut found = Downstream::default();
        if hops.is_empty() || self.leaving(vhost).is_none() {
            return found;
        }
        let mut entered = Vec::new();
        let mut unused = Vec::new();
        let mut pending: Vec<_> = hops.iter().map(|hop| (vhost.clone(), hop.clone())).collect();
        while let Some((vhost, hop)) = pending.pop() {
            if !entered.contains(&vhost) {
                let by_owner = self.leaving(&vhost).unwrap_or_default();
                for link in by_owner.values().flatten().filter(|link| !link.has_own_key) {
                    unused.push((topology.queue(&vhost, &link.from), Arc::clone(link)));
                }
                entered.push(vhost.clone());
            }
            let leaves = |(from, link): &mut (Option<QueueId>, Arc<RouteLink>)| {
                link.from_vhost == vhost && link.takes_from(topology, *from, &hop)
            };
            for (_, link) in unused.extract_if(.., leaves) {
                match &link.to {
                    Endpoint::Queue(name) | Endpoint::Jobs(name) => {
                        found.queues.push((link.to_vhost.clone(), name.clone()));
                        pending.push((link.to_vhost.clone(), Hop::Named(name.clone())));
                    }
                    Endpoint::Exchange(name) => found.exchanges.push((link.to_vhost.clone(), name.clone())),
                    // The topic's name replaces the keys.
                    Endpoint::Topic(_) => {}
                }
            }
        }
        found
    }

    /// Returns whether routes within the vhost lead from one of `sources` to the queue `target`, whatever their
    /// filters.
    pub(crate) fn lead_to(
        &self,
        topology: &Topology,
        vhost: &Name,
        sources: &[QueueId],
        target: &Name,
    ) -> bool {
        let is_target =
            |to: &Endpoint| matches!(to, Endpoint::Queue(name) | Endpoint::Jobs(name) if name == target);
        if sources.is_empty() {
            return false;
        }
        let Some(by_owner) = self.leaving(vhost) else { return false };
        let links = by_owner.values().flatten().filter(|link| link.to_vhost == *vhost);
        if !links.clone().any(|link| is_target(&link.to)) {
            return false;
        }
        let mut unused: Vec<_> =
            links.filter_map(|link| Some((topology.queue(vhost, &link.from)?, &link.to))).collect();
        let mut reached = sources.to_vec();
        while let Some(queue) = reached.pop() {
            for (_, to) in unused.extract_if(.., |(from, _)| *from == queue) {
                match to {
                    _ if is_target(to) => return true,
                    Endpoint::Topic(name) => reached.extend(topology.bound_queues(vhost, name)),
                    Endpoint::Queue(name) | Endpoint::Jobs(name) => {
                        reached.extend(topology.queue(vhost, name));
                    }
                    Endpoint::Exchange(_) => {}
                }
            }
        }
        false
    }
}

/// The vhost and name of each queue that a route adds to, by the vhost that defines the route. Unlike
/// [`RouteLinks`], this includes draining routes and those whose source is in another broker.
#[derive(Default)]
pub(crate) struct RouteTargets(Mutex<BTreeMap<Name, Vec<(Name, Name)>>>);

impl RouteTargets {
    /// Replaces the targets of the routes that the vhost `owner` defines.
    pub(crate) fn set(&self, owner: &Name, targets: Vec<(Name, Name)>) {
        let mut by_owner = self.0.locked();
        if targets.is_empty() {
            by_owner.remove(owner);
        } else {
            by_owner.insert(owner.clone(), targets);
        }
    }

    pub(crate) fn contains(&self, vhost: &Name, queue: &Name) -> bool {
        self.0.locked().values().flatten().any(|(to_vhost, name)| to_vhost == vhost && name == queue)
    }

    /// Returns the targets that exist in `vhost`.
    pub(crate) fn queues(&self, topology: &Topology, vhost: &Name) -> Vec<QueueId> {
        let mut queues = Vec::new();
        for (to_vhost, name) in self.0.locked().values().flatten() {
            if to_vhost == vhost {
                queues.extend(topology.queue(vhost, name));
            }
        }
        queues
    }
}
