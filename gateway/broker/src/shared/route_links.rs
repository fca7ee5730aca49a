//! The queues, topics and exchanges of this server to which the routes of a shard forward.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::lock::LockExt as _;
use crate::routing::Topology;
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::route::Endpoint;

/// The queue that a route pulls from, and its target.
pub(crate) struct RouteLink {
    pub(crate) from_vhost: Name,
    pub(crate) from: Name,
    pub(crate) to_vhost: Name,
    pub(crate) to: Endpoint,
    /// Whether the route replaces the keys of its messages.
    pub(crate) has_own_key: bool,
}

/// The links that leave one vhost, by the vhost that defines their routes.
type LinksByOwner = BTreeMap<Name, Vec<Arc<RouteLink>>>;

/// A queue on a message's way. A missing one counts, because its route declares it again.
#[derive(PartialEq)]
enum Source {
    Existing(QueueId),
    Missing(Name),
}

/// The places that messages reach with their own keys, each with its vhost.
#[derive(Default)]
pub(crate) struct Downstream {
    pub(crate) queues: Vec<(Name, QueueId)>,
    /// The names of those queues, and of the targets that are missing.
    pub(crate) queue_names: Vec<(Name, Name)>,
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

    /// Returns where routes move the messages of `sources`, and of the queues `names`, with their keys and whatever
    /// the filters.
    pub(crate) fn downstream(
        &self,
        topology: &Topology,
        vhost: &Name,
        sources: &[QueueId],
        names: &[Name],
    ) -> Downstream {
        let mut found = Downstream::default();
        if (sources.is_empty() && names.is_empty()) || self.leaving(vhost).is_none() {
            return found;
        }
        let find = |vhost: &Name, name: &Name| match topology.queue(vhost, name) {
            Some(queue) => (vhost.clone(), Source::Existing(queue)),
            None => (vhost.clone(), Source::Missing(name.clone())),
        };
        let (mut entered, mut unused) = (Vec::new(), Vec::new());
        let mut pending: Vec<_> =
            sources.iter().map(|queue| (vhost.clone(), Source::Existing(*queue))).collect();
        for name in names {
            pending.push(find(vhost, name));
        }
        while let Some(source) = pending.pop() {
            let vhost = &source.0;
            if !entered.contains(vhost) {
                let by_owner = self.leaving(vhost).unwrap_or_default();
                for link in by_owner.values().flatten().filter(|link| !link.has_own_key) {
                    unused.push((find(vhost, &link.from), Arc::clone(link)));
                }
                entered.push(vhost.clone());
            }
            for (_, link) in unused.extract_if(.., |(from, _)| *from == source) {
                match &link.to {
                    Endpoint::Queue(name) | Endpoint::Jobs(name) => {
                        let to = find(&link.to_vhost, name);
                        if let Source::Existing(queue) = to.1 {
                            found.queues.push((link.to_vhost.clone(), queue));
                        }
                        found.queue_names.push((link.to_vhost.clone(), name.clone()));
                        pending.push(to);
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
