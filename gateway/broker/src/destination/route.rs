//! Authorizes the definitions of routes, and the operations of routes and moves.
//!
//! A route needs `read` on its source, `write` on its target and `configure` on both, each in its own vhost.
//! A topic pattern needs `read` on `amq.topic` instead, and an exchange needs no `configure`. A topic
//! permission on `amq.topic` must allow every key that the route could carry.

use super::Authorized;
use super::forwarding::Forwarding;
use crate::access::{Action, Principal};
use crate::shared::Shared;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::route::{Endpoint, RouteTask};

/// Checks that the user may add or delete a route that reads from or writes to a topic or queue.
pub(crate) fn check_route_endpoint(
    principal: &Principal,
    vhost: &Name,
    access: Access,
    endpoint: &Endpoint,
) -> Result<(), BrokerError> {
    let action = if endpoint.is_pattern() {
        Action::RoutePattern(access, endpoint.name())
    } else {
        Action::Route(access, endpoint.kind(), endpoint.name())
    };
    principal.authorize(action, vhost)
}

/// Checks one step of a route, which runs as the gateway, or of a move, which runs as its operator.
pub(crate) fn authorize_route_task(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    task: RouteTask,
) -> Result<Authorized<RouteTask>, BrokerError> {
    let require =
        |access, endpoint: &Endpoint| principal.check(access, endpoint.kind(), endpoint.name(), vhost);
    let check_target = |target: &Endpoint| {
        require(Access::Write, target)?;
        if target.kind() != Kind::Queue {
            return Ok(());
        }
        Forwarding { shared, topology: &shared.topology.load(), principal, vhost }
            .check_entry(target.name(), None)
    };
    match &task {
        RouteTask::Create(endpoint) => require(Access::Configure, endpoint)?,
        RouteTask::Pull(fetch) => principal.check(Access::Read, Kind::Queue, &fetch.queue, vhost)?,
        RouteTask::ReadParked { queue, .. } => principal.check(Access::Read, Kind::Queue, queue, vhost)?,
        RouteTask::Settle { target, .. } | RouteTask::MoveParked { target, .. } => check_target(target)?,
        RouteTask::Take { queue, destination, .. } => {
            principal.check(Access::Read, Kind::Queue, queue, vhost)?;
            destination.as_deref().map_or(Ok(()), |(target, _)| check_target(target))?;
        }
        RouteTask::Release => {}
    }
    Ok(Authorized(task))
}
