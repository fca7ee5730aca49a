//! Adds and deletes vhosts at run time.

use super::{Shard, connection, define, kv, policy, publish, reply, session, topic};
use crate::limits::VHOSTS_MAX;
use crate::record::Record;
use crate::shard::command::{ReplyTo, VhostChange};
use crate::types::error::{BrokerError, Kind};
use crate::types::kv::KvWrite;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::Reply;

pub(super) fn handle(shard: &mut Shard, vhost: &Name, change: VhostChange, reply: ReplyTo) {
    let to = shard.outboxes.register_call(reply);
    let result = match change {
        VhostChange::Add => add(shard, vhost),
        VhostChange::Remove => remove(shard, vhost),
    };
    if change == VhostChange::Remove {
        shard.log.request_sync();
        reply::gated(shard, to, result);
    } else {
        // The list of vhosts is stored elsewhere, and a server adds them while it starts.
        reply::ungated(shard, to, result);
    }
}

fn add(shard: &mut Shard, vhost: &Name) -> Result<Reply, BrokerError> {
    let served = &shard.ctx.shared.served_vhosts;
    if served.contains(vhost) {
        return Ok(Reply::Done);
    }
    if served.count() >= VHOSTS_MAX {
        return Err(BrokerError::Limit { what: "vhosts", max: VHOSTS_MAX as u64 });
    }
    shard.topology.add_vhost(vhost);
    // Clients route against the published topology as soon as the vhost is served.
    define::publish_topology(shard);
    shard.ctx.shared.served_vhosts.insert(vhost);
    Ok(Reply::Done)
}

/// Deletes everything in a vhost. All records are in one block, so a crash leaves all of it or nothing.
fn remove(shard: &mut Shard, vhost: &Name) -> Result<Reply, BrokerError> {
    // An engine's bridge would keep writing to the vhost.
    if shard.ctx.shared.sinks.slots().iter().any(|slot| slot.topics().vhost == *vhost) {
        return Err(BrokerError::InUse { kind: Kind::Vhost, name: vhost.clone() });
    }
    shard.ctx.shared.served_vhosts.remove(vhost);
    session::remove_vhost(shard, vhost);
    close_connections(shard, vhost);
    publish::flush_events(shard);
    // Without a topology, the deletions below route no events or dead letters.
    let watches = shard.topology.remove_vhost(vhost);
    shard.topics.remove_vhost(vhost, &watches);
    remove_queues_and_topics(shard, vhost);
    for record in shard.log.logged().removal_records(std::slice::from_ref(vhost)) {
        match record {
            Record::DeleteSchedule { key } => _ = shard.jobs.scheduler.remove(key, &mut shard.log),
            Record::Delete { key } => _ = kv::write(shard, KvWrite { key, value: None }, None),
            record => _ = shard.log.append_synced(record),
        }
    }
    shard.jobs.remove_vhost(vhost);
    shard.events.remove_vhost(vhost);
    shard.ctx.shared.problems.remove_vhost(vhost);
    policy::remove_vhost(shard, vhost);
    Ok(Reply::Done)
}

fn close_connections(shard: &mut Shard, vhost: &Name) {
    let peers = shard.outboxes.peers().filter(|(_, peer)| peer.vhost == *vhost);
    for id in peers.map(|(id, _)| id).collect::<Vec<_>>() {
        connection::close(shard, id);
    }
}

fn remove_queues_and_topics(shard: &mut Shard, vhost: &Name) {
    let queues = shard.log.queues().filter(|queue| queue.vhost == *vhost);
    let mut queues: Vec<_> = queues.map(|queue| (queue.role.is_hidden(), queue.id)).collect();
    // The hidden queues go last, because deleting a job queue removes its jobs from the archive.
    queues.sort();
    for (_, id) in queues {
        define::discard_queue(shard, id, RemovalReason::QueueDeleted);
    }
    let topics = shard.log.logged().topics_in(vhost, "", None);
    for id in topics.map(|topic| topic.id).collect::<Vec<_>>() {
        topic::remove(shard, id);
    }
}
