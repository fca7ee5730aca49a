//! Declares and deletes exchanges and bindings.

use super::{Shard, define, memory, not_found, policy, query, quota, topic};
use crate::record::Record;
use crate::shard::ids::is_volatile;
use crate::shared::ObjectKind;
use crate::topology::{Removed, Topology, is_predeclared};
use crate::types::definition::{BindTarget, BindingSpec, ExchangeSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::footprint;
use crate::types::ids::ConnectionId;
use crate::types::internal::{QueueRole, RESERVED_PREFIX};
use crate::types::name::Name;
use crate::types::problem::Place;
use crate::types::request::Reply;

pub(super) fn declare(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    spec: &ExchangeSpec,
) -> Result<Reply, BrokerError> {
    if let Some(current) = shard.topology.current().exchange(vhost, &spec.name) {
        check_equivalent(current, spec)?;
    } else {
        if spec.name.is_empty() || spec.name.starts_with(RESERVED_PREFIX) {
            return Err(BrokerError::Reserved { kind: Kind::Exchange, name: spec.name.clone() });
        }
        Name::declared(&spec.name)?;
        memory::admit_definition(shard, footprint::of_exchange(spec))?;
        if spec.durable {
            quota::admit_definition(shard, connection)?;
        }
        shard.topology.declare_exchange(vhost, spec.clone());
        policy::apply_to_exchange(shard, vhost, &spec.name);
        if spec.durable {
            shard.log.append_synced(Record::DefineExchange { vhost: vhost.clone(), spec: spec.clone() });
        }
        shard.emit().exchange_created(vhost, spec);
    }
    query::exchange_reply(shard, vhost, &spec.name)
}

fn check_equivalent(current: &ExchangeSpec, requested: &ExchangeSpec) -> Result<(), BrokerError> {
    let mismatch = |argument: &str, old: Option<&str>, new: Option<&str>| {
        Err(BrokerError::Inequivalent {
            kind: Kind::Exchange,
            name: requested.name.clone(),
            argument: argument.to_owned(),
            current: old.unwrap_or("none").to_owned(),
            given: new.unwrap_or("none").to_owned(),
        })
    };
    if current.kind != requested.kind {
        let old_type = current.kind.as_str();
        let new_type = requested.kind.as_str();
        return match current.kind.first_difference(&requested.kind) {
            Some((argument, old, new)) if old_type == new_type => {
                mismatch(&argument, old.as_deref(), new.as_deref())
            }
            _ => mismatch("type", Some(old_type), Some(new_type)),
        };
    }
    for (argument, old, new) in [
        ("durable", current.durable, requested.durable),
        ("auto_delete", current.auto_delete, requested.auto_delete),
        ("internal", current.internal, requested.internal),
    ] {
        if old != new && (argument == "durable" || !is_predeclared(&requested.name)) {
            return mismatch(argument, Some(&old.to_string()), Some(&new.to_string()));
        }
    }
    if current.alternate != requested.alternate {
        return mismatch("alternate-exchange", current.alternate.as_deref(), requested.alternate.as_deref());
    }
    Ok(())
}

pub(super) fn resolve<'a>(
    shard: &'a Shard,
    vhost: &Name,
    name: &Name,
) -> Result<&'a ExchangeSpec, BrokerError> {
    shard.topology.current().exchange(vhost, name).ok_or_else(|| not_found(Kind::Exchange, name, vhost))
}

pub(super) fn delete(
    shard: &mut Shard,
    vhost: &Name,
    name: &Name,
    if_unused: bool,
) -> Result<Reply, BrokerError> {
    if is_predeclared(name) {
        return Err(BrokerError::Reserved { kind: Kind::Exchange, name: name.clone() });
    }
    resolve(shard, vhost, name)?;
    if if_unused && shard.topology.is_used(vhost, name) {
        return Err(BrokerError::InUse { kind: Kind::Exchange, name: name.clone() });
    }
    remove(shard, vhost, name);
    Ok(Reply::Done)
}

fn remove(shard: &mut Shard, vhost: &Name, name: &Name) {
    if resolve(shard, vhost, name).is_ok_and(|spec| spec.durable) {
        shard.log.append_synced(Record::DeleteExchange { vhost: vhost.clone(), name: name.clone() });
    }
    policy::remove_object(shard, vhost, ObjectKind::Exchange, name);
    shard.ctx.shared.problems.remove_object(vhost, Place::Exchange, name);
    let removed = shard.topology.delete_exchange(vhost, name);
    shard.emit().bindings_deleted(vhost, &removed.bindings);
    shard.emit().exchange_deleted(vhost, name);
    remove_unused(shard, vhost, removed);
}

/// Deletes the auto-delete exchanges that have lost their last binding.
pub(super) fn remove_unused(shard: &mut Shard, vhost: &Name, removed: Removed) {
    for name in removed.unused {
        remove(shard, vhost, &name);
    }
}

pub(super) fn bind(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut binding: BindingSpec,
) -> Result<Reply, BrokerError> {
    resolve_queue_target(shard, connection, vhost, &mut binding.target)?;
    let max = shard.ctx.shared.limits.bindings_max;
    if shard.topology.counts(vhost).bindings >= max {
        return Err(BrokerError::Limit { what: "bindings per vhost", max: max as u64 });
    }
    if !shard.topology.check_bind(vhost, &binding)? {
        return Ok(Reply::Done);
    }
    // A stored route binds its backlog again at every start.
    if !matches!(&binding.target, BindTarget::Queue(name) if QueueRole::of(name) == QueueRole::RouteBacklog) {
        memory::admit_definition(shard, footprint::of_binding(&binding))?;
        if is_durable(shard.topology.current(), vhost, &binding) {
            quota::admit_definition(shard, connection)?;
        }
    }
    if shard.topology.bind(vhost, &binding) {
        if is_durable(shard.topology.current(), vhost, &binding) {
            shard.log.append_synced(Record::Bind { vhost: vhost.clone(), binding: binding.clone() });
        }
        shard.emit().binding_created(vhost, &binding);
    }
    Ok(Reply::Done)
}

pub(super) fn unbind(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    mut binding: BindingSpec,
) -> Result<Reply, BrokerError> {
    resolve(shard, vhost, &binding.exchange)?;
    match &binding.target {
        BindTarget::Queue(_) => resolve_queue_target(shard, connection, vhost, &mut binding.target)?,
        BindTarget::Exchange(name) => resolve(shard, vhost, name).map(drop)?,
        BindTarget::Topic(name) => topic::resolve(shard, vhost, name).map(drop)?,
    }
    let durable = is_durable(shard.topology.current(), vhost, &binding);
    let removed = shard.topology.unbind(vhost, &binding);
    shard.emit().bindings_deleted(vhost, &removed.bindings);
    // Log the original binding, because the request may list the arguments in another order.
    if durable && let Some(original) = removed.bindings.first() {
        shard.log.append_synced(Record::Unbind { vhost: vhost.clone(), binding: original.clone() });
    }
    remove_unused(shard, vhost, removed);
    Ok(Reply::Done)
}

/// Checks access to a target queue. If only a topic has that name, makes the topic the target instead.
fn resolve_queue_target(
    shard: &Shard,
    connection: ConnectionId,
    vhost: &Name,
    target: &mut BindTarget,
) -> Result<(), BrokerError> {
    let BindTarget::Queue(name) = target else { return Ok(()) };
    let queue = shard.topology.current().queue(vhost, name);
    if queue.is_none() && topic::find(shard, vhost, name).is_some() {
        *target = BindTarget::Topic(name.clone());
        return Ok(());
    }
    define::check_access(shard, connection, vhost, name, queue).map(drop)
}

/// Returns whether both ends of a binding survive a restart.
fn is_durable(topology: &Topology, vhost: &Name, binding: &BindingSpec) -> bool {
    let is_durable_exchange = |name: &Name| topology.exchange(vhost, name).is_some_and(|spec| spec.durable);
    is_durable_exchange(&binding.exchange)
        && match &binding.target {
            BindTarget::Queue(name) => topology.queue(vhost, name).is_some_and(|id| !is_volatile(id)),
            BindTarget::Exchange(name) => is_durable_exchange(name),
            BindTarget::Topic(_) => true,
        }
}
