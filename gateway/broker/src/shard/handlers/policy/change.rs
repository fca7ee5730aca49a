//! Stores a change of a policy or limit, and applies it to the existing objects over several passes.

use std::collections::VecDeque;

use super::{apply_to_topic, describe, install, store, targets};
use crate::record::Record;
use crate::shard::command::ReplyTo;
use crate::shard::handlers::{Shard, not_found, reply, topic};
use crate::shard::ids::AnswerTo;
use crate::shard::policy::{Deferred, Sweep, Target};
use crate::types::definition::TopicSpec;
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;
use crate::types::policy::{
    BACKTRACKING_POLICIES_MAX, POLICIES_MAX, Policy, PolicyChange, PolicyKind, PolicySet,
};
use crate::types::request::Reply;

/// The number of changes that may wait for a vhost's sweep.
const QUEUED_CHANGES_MAX: usize = 1024;
/// The number of topics that a sweep lists at a time.
const TOPIC_BATCH_MAX: usize = 1024;

/// Applies a change, and replies when it is durable and in force for every object. The reply is `Removed` if
/// a policy was replaced or deleted.
pub(crate) fn handle(shard: &mut Shard, vhost: &Name, change: PolicyChange, reply: ReplyTo) {
    if !shard.log.is_writable() {
        return;
    }
    if matches!(change, PolicyChange::Put(_) | PolicyChange::Delete(..))
        && let Some(sweep) = shard.policies.sweep(vhost)
    {
        if sweep.queued.len() < QUEUED_CHANGES_MAX {
            sweep.queued.push_back((change, reply));
        } else {
            let what = "pending policy changes per vhost";
            let _ = reply.send(Err(BrokerError::Limit { what, max: QUEUED_CHANGES_MAX as u64 }));
        }
        return;
    }
    let to = shard.outboxes.register_call(reply);
    match start(shard, vhost, change, to) {
        Ok(Progress::Sweeping(sweep)) => continue_sweep(shard, sweep),
        Ok(Progress::Done { had_policy }) => confirm(shard, to, had_policy),
        Err(error) => reply::send(shard, to, shard.log.durable_lsn(), Err(error)),
    }
}

enum Progress {
    Done { had_policy: bool },
    Sweeping(Sweep),
}

fn confirm(shard: &mut Shard, to: AnswerTo, had_policy: bool) {
    // Even a change without effect waits, because an equal one may not be durable yet.
    let gate = shard.log.append_synced(Record::Tick);
    reply::send(shard, to, gate, Ok(if had_policy { Reply::Removed { messages: 0 } } else { Reply::Done }));
}

fn start(
    shard: &mut Shard,
    vhost: &Name,
    change: PolicyChange,
    to: AnswerTo,
) -> Result<Progress, BrokerError> {
    shard.ctx.shared.served_vhosts.check(vhost)?;
    match change {
        PolicyChange::Put(policy) => {
            return replace(shard, vhost, (policy.kind(), policy.name().clone()), Some(policy), to);
        }
        PolicyChange::Delete(kind, name) => return replace(shard, vhost, (kind, name), None, to),
        PolicyChange::MaxQueues(max) => {
            store::write_max_queues(shard, vhost, max)?;
            shard.ctx.shared.policies.edit(vhost, |set| set.max_queues = max);
        }
        PolicyChange::TopicRetention { topic, age_ms_max, bytes_max } => {
            let current = topic::resolve(shard, vhost, &topic)?;
            let age_ms_max = age_ms_max.unwrap_or(current.spec.age_ms_max);
            let (id, bytes_max) = (current.id, bytes_max.unwrap_or(current.spec.bytes_max));
            shard
                .log
                .append(Record::DeclareTopic { id, spec: TopicSpec { name: topic, age_ms_max, bytes_max } });
            apply_to_topic(shard, id);
        }
    }
    Ok(Progress::Done { had_policy: false })
}

fn replace(
    shard: &mut Shard,
    vhost: &Name,
    id: (PolicyKind, Name),
    new: Option<Policy>,
    to: AnswerTo,
) -> Result<Progress, BrokerError> {
    let set = shard.ctx.shared.policies.set(vhost).unwrap_or_default();
    let (old, count) = (set.policies.get(&id).cloned(), set.policies.len());
    let others = set.policies.iter().filter(|(other, _)| **other != id);
    let backtracking = others.filter(|(_, policy)| policy.may_backtrack()).count();
    drop(set);
    let had_policy = old.is_some();
    if old == new {
        return Ok(Progress::Done { had_policy });
    }
    if old.is_none() && count >= POLICIES_MAX {
        return Err(BrokerError::Limit { what: "policies per vhost", max: POLICIES_MAX as u64 });
    }
    if new.as_ref().is_some_and(Policy::may_backtrack) && backtracking >= BACKTRACKING_POLICIES_MAX {
        let what = "policies per vhost with a backtracking pattern, such as a look-ahead";
        return Err(BrokerError::Limit { what, max: BACKTRACKING_POLICIES_MAX as u64 });
    }
    store::write_policy(shard, vhost, &id, new.as_ref())?;
    if let Some(keys) = new.as_ref().map(Policy::ignored_keys).filter(|keys| !keys.is_empty()) {
        tracing::warn!(?vhost, policy = ?id.1, ?keys, "these keys of the policy have no effect");
    }
    shard.ctx.shared.policies.edit(vhost, |set| {
        match &new {
            Some(policy) => set.policies.insert(id.clone(), policy.clone()),
            None => set.policies.remove(&id),
        };
        shard.policies.on_policies_changed(vhost, set);
    });
    let mut added = PolicySet::default();
    added.policies.extend(new.map(|policy| (id.clone(), policy)));
    let (vhost, remaining, queued) = (vhost.clone(), targets(shard, vhost).into(), VecDeque::new());
    Ok(Progress::Sweeping(Sweep { vhost, id, added, remaining, last_topic: None, to, had_policy, queued }))
}

/// Runs one slice of a sweep. After the last one, it replies and starts the vhost's next change.
pub(super) fn continue_sweep(shard: &mut Shard, mut sweep: Sweep) {
    loop {
        if sweep.remaining.is_empty() {
            list_topics(shard, &mut sweep);
        }
        if sweep.remaining.front().is_none_or(|target| reselect(shard, &sweep, target).is_err()) {
            break;
        }
        sweep.remaining.pop_front();
    }
    shard.payload_sizes.read_next(&shard.log, &shard.bodies);
    if !sweep.remaining.is_empty() {
        return shard.policies.push_sweep(sweep);
    }
    let Sweep { vhost, to, had_policy, queued, .. } = sweep;
    confirm(shard, to, had_policy);
    if shard.ctx.shared.policies.set(&vhost).is_none_or(|set| set.policies.is_empty()) {
        shard.policies.remove_matcher(&vhost);
    }
    for (change, reply) in queued {
        handle(shard, &vhost, change, reply);
    }
}

fn list_topics(shard: &Shard, sweep: &mut Sweep) {
    let topics = shard.log.logged().topics_in(&sweep.vhost, "", sweep.last_topic.as_ref());
    for topic in topics.take(TOPIC_BATCH_MAX) {
        sweep.remaining.push_back(Target::Topic(topic.id));
        sweep.last_topic = Some(topic.spec.name.clone());
    }
}

/// Applies a changed policy to one object, which may have been deleted or replaced since the sweep began.
fn reselect(shard: &mut Shard, sweep: &Sweep, target: &Target) -> Result<(), Deferred> {
    let (vhost, table) = (&sweep.vhost, &shard.ctx.shared.policies);
    let Some(subject) = describe(shard, vhost, target) else { return Ok(()) };
    let Some(matcher) = shard.policies.matcher(vhost) else { return Ok(()) };
    let (object, class) = (&subject.object, subject.class);
    let current = table.selection(vhost, object.0, &object.1);
    let current = current.iter().flat_map(|selection| selection.policies());
    let id = |policy: &Policy| (policy.kind(), policy.name().clone());
    let selection = if current.clone().any(|policy| id(policy) == sweep.id) {
        matcher.select(&table.set(vhost).unwrap_or_default(), object, class)?
    } else if matcher.select(&sweep.added, object, class)?.is_some() {
        // Every other policy has already lost against the current ones.
        let mut candidates = sweep.added.clone();
        candidates.policies.extend(current.map(|policy| (id(policy), policy.clone())));
        candidates.select_with(class, &mut |_| true)
    } else {
        store::save_outcomes(shard, vhost, &subject);
        return Ok(());
    };
    install(shard, vhost, target, &subject, selection);
    Ok(())
}

/// Drops the policies of a deleted vhost, and fails its unfinished changes.
pub(crate) fn remove_vhost(shard: &mut Shard, vhost: &Name) {
    shard.ctx.shared.policies.remove_vhost(vhost);
    shard.policies.remove_matcher(vhost);
    let Some(sweep) = shard.policies.take_sweep(vhost) else { return };
    reply::ungated(shard, sweep.to, Err(not_found(Kind::Vhost, vhost, vhost)));
    for (_, reply) in sweep.queued {
        let _ = reply.send(Err(not_found(Kind::Vhost, vhost, vhost)));
    }
}
