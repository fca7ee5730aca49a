//! The queues and topics to which the routes of each vhost forward.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::lock::LockExt as _;
use crate::routing::Topology;
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::route::Endpoint;

/// The queue that a route pulls from, and its target.
type Link = (Name, Endpoint);

#[derive(Default)]
pub(crate) struct RouteLinks(Mutex<BTreeMap<Name, Arc<[Link]>>>);

impl RouteLinks {
    pub(crate) fn set(&self, vhost: &Name, links: Vec<Link>) {
        let mut vhosts = self.0.locked();
        if links.is_empty() {
            vhosts.remove(vhost);
        } else {
            vhosts.insert(vhost.clone(), links.into());
        }
    }

    /// Returns the queues into which routes move the messages of `sources` with their keys, whatever the filters.
    pub(crate) fn downstream_queues(
        &self,
        topology: &Topology,
        vhost: &Name,
        sources: &[QueueId],
    ) -> Vec<QueueId> {
        let links = if sources.is_empty() { None } else { self.0.locked().get(vhost).cloned() };
        let Some(links) = links else { return Vec::new() };
        let mut unused: Vec<_> = links
            .iter()
            .filter(|(_, to)| matches!(to, Endpoint::Queue(_) | Endpoint::Jobs(_)))
            .filter_map(|(from, to)| topology.queue(vhost, from).zip(topology.queue(vhost, to.name())))
            .collect();
        let (mut reached, mut next) = (sources.to_vec(), 0);
        while let Some(&queue) = reached.get(next) {
            next += 1;
            reached.extend(unused.extract_if(.., |(from, _)| *from == queue).map(|(_, to)| to));
        }
        reached.split_off(sources.len())
    }

    /// Returns whether routes lead from one of `sources` to the queue `target`, whatever their filters.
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
        let links = self.0.locked().get(vhost).cloned();
        let Some(links) = links.filter(|links| links.iter().any(|(_, to)| is_target(to))) else {
            return false;
        };
        let mut unused: Vec<_> =
            links.iter().filter_map(|(from, to)| Some((topology.queue(vhost, from)?, to))).collect();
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
