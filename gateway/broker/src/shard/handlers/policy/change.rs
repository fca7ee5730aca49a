//! Stores a change of a policy or limit, and applies it to the existing objects over several passes.

use std::collections::{BTreeMap, VecDeque};

use super::{apply_to_topic, describe, install, schemas, store, targets};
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
    if matches!(change, PolicyChange::Put(_) | PolicyChange::PutAll(_) | PolicyChange::Delete(..))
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
        Err(error) => reply::gated(shard, to, Err(error)),
    }
}

enum Progress {
    Done { had_policy: bool },
    Sweeping(Sweep),
}

fn confirm(shard: &mut Shard, to: AnswerTo, had_policy: bool) {
    // Even a change without effect waits, because an equal one may not be durable yet.
    shard.log.append_synced(Record::Tick);
    reply::gated(shard, to, Ok(if had_policy { Reply::Removed { messages: 0 } } else { Reply::Done }));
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
            return replace(shard, vhost, BTreeMap::from([(id(&policy), Some(policy))]), to);
        }
        PolicyChange::PutAll(policies) => {
            let changes = policies.into_iter().map(|policy| (id(&policy), Some(policy)));
            return replace(shard, vhost, changes.into_iter().collect(), to);
        }
        PolicyChange::Delete(kind, name) => {
            return replace(shard, vhost, BTreeMap::from([((kind, name), None)]), to);
        }
        PolicyChange::Schema(name, schema) => {
            return Ok(Progress::Done { had_policy: schemas::replace(shard, vhost, name, schema)? });
        }
        PolicyChange::MaxQueues(max) => {
            store::write_max_queues(shard, vhost, max)?;
            shard.ctx.shared.policies.edit(vhost, |set| set.max_queues = max);
        }
        PolicyChange::TopicRetention { topic, age_ms_max, bytes_max } => {
            let current = topic::resolve(shard, vhost, &topic)?;
            let age_ms_max = age_ms_max.unwrap_or(current.spec.age_ms_max);
            let id = current.id;
            let bytes_max = bytes_max.unwrap_or(current.spec.bytes_max);
            shard
                .log
                .append(Record::DeclareTopic { id, spec: TopicSpec { name: topic, age_ms_max, bytes_max } });
            apply_to_topic(shard, id);
        }
    }
    Ok(Progress::Done { had_policy: false })
}

fn id(policy: &Policy) -> (PolicyKind, Name) {
    (policy.kind(), policy.name().clone())
}

/// Stores the new policies, and deletes those that are `None`.
fn replace(
    shard: &mut Shard,
    vhost: &Name,
    mut changes: BTreeMap<(PolicyKind, Name), Option<Policy>>,
    to: AnswerTo,
) -> Result<Progress, BrokerError> {
    let set = shard.ctx.shared.policies.set(vhost).unwrap_or_default();
    let had_policy = changes.keys().any(|id| set.policies.contains_key(id));
    changes.retain(|id, new| set.policies.get(id) != new.as_ref());
    if changes.is_empty() {
        return Ok(Progress::Done { had_policy });
    }
    let mut added = PolicySet::default();
    added.policies.extend(changes.values().flatten().map(|policy| (id(policy), policy.clone())));
    let kept = set.policies.iter().filter(|(id, _)| !changes.contains_key(*id));
    let result = kept.chain(&added.policies).map(|(_, policy)| policy);
    let count = result.clone().count();
    if count > set.policies.len().max(POLICIES_MAX) {
        return Err(BrokerError::Limit { what: "policies per vhost", max: POLICIES_MAX as u64 });
    }
    if added.policies.values().any(Policy::may_backtrack)
        && result.filter(|policy| policy.may_backtrack()).count() > BACKTRACKING_POLICIES_MAX
    {
        let what = "policies per vhost with a backtracking pattern, such as a look-ahead";
        return Err(BrokerError::Limit { what, max: BACKTRACKING_POLICIES_MAX as u64 });
    }
    drop(set);
    store::write_policies(shard, vhost, &changes)?;
    for (id, new) in &changes {
        if let Some(keys) = new.as_ref().map(Policy::ignored_keys).filter(|keys| !keys.is_empty()) {
            tracing::warn!(?vhost, policy = ?id.1, ?keys, "these keys of the policy have no effect");
        }
    }
    shard.ctx.shared.policies.edit(vhost, |set| {
        for (id, new) in &changes {
            match new {
                Some(policy) => set.policies.insert(id.clone(), policy.clone()),
                None => set.policies.remove(id),
            };
        }
        shard.policies.on_policies_changed(vhost, set);
    });
    Ok(Progress::Sweeping(Sweep {
        vhost: vhost.clone(),
        changed: changes.into_keys().collect(),
        added,
        remaining: targets(shard, vhost).into(),
        last_topic: None,
        to,
        had_policy,
        queued: VecDeque::new(),
    }))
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

/// Applies the changed policies to one object, which may have been deleted or replaced since the sweep began.
fn reselect(shard: &mut Shard, sweep: &Sweep, target: &Target) -> Result<(), Deferred> {
    let vhost = &sweep.vhost;
    let table = &shard.ctx.shared.policies;
    let Some(subject) = describe(shard, vhost, target) else { return Ok(()) };
    let Some(matcher) = shard.policies.matcher(vhost) else { return Ok(()) };
    let object = &subject.object;
    let class = subject.class;
    let current = table.selection(vhost, object.0, &object.1);
    let current = current.iter().flat_map(|selection| selection.policies());
    let selection = if current.clone().any(|policy| sweep.changed.contains(&id(policy))) {
        matcher.select(&table.set(vhost).unwrap_or_default(), object, class)?
    } else if let Some(best) = matcher.select(&sweep.added, object, class)? {
        // Every other policy has already lost against the current ones.
        let mut candidates = PolicySet::default();
        candidates.policies.extend(current.chain(best.policies()).map(|policy| (id(policy), policy.clone())));
        candidates.select_with(class, &mut |_| true)
    } else {
        store::save_outcomes(shard, vhost, &subject);
        return Ok(());
    };
    install(shard, vhost, target, &subject, selection);
    Ok(())
}

/// Drops the policies and schemas of a deleted vhost, and fails its unfinished changes.
pub(crate) fn remove_vhost(shard: &mut Shard, vhost: &Name) {
    shard.ctx.shared.policies.remove_vhost(vhost);
    shard.ctx.shared.schemas.edit(vhost, BTreeMap::clear);
    shard.policies.remove_matcher(vhost);
    let Some(sweep) = shard.policies.take_sweep(vhost) else { return };
    reply::gated(shard, sweep.to, Err(not_found(Kind::Vhost, vhost, vhost)));
    for (_, reply) in sweep.queued {
        let _ = reply.send(Err(not_found(Kind::Vhost, vhost, vhost)));
    }
}
