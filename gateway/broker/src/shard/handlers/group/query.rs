//! Read-only queries on consumer groups and their members.

use super::dead_letter_store::describe_dead_letters;
use super::definition::find;
use super::pattern::source_of;
use crate::shard::handlers::{Shard, not_found, topic};
use crate::state::GroupState;
use crate::types::backlog::is_pattern;
use crate::types::error::{BrokerError, Kind};
use crate::types::group::{GroupInfo, GroupSpec, MemberInfo, Presence};
use crate::types::ids::{Offset, QueueId};
use crate::types::name::Name;
use crate::types::request::Reply;

/// Lists the groups of a vhost or of one topic or pattern, ordered by topic and name.
pub(crate) fn list(shard: &Shard, vhost: &Name, topic_name: Option<&Name>) -> Result<Reply, BrokerError> {
    if let Some(name) = topic_name.filter(|name| !is_pattern(name)) {
        topic::find(shard, vhost, name).ok_or_else(|| not_found(Kind::Topic, name, vhost))?;
    }
    let matches = |group: &&GroupState| {
        group.vhost == *vhost && topic_name.is_none_or(|name| source_of(shard, group) == *name)
    };
    let mut groups: Vec<_> =
        shard.log.logged().groups().filter(matches).filter_map(|group| group_info(shard, group.id)).collect();
    groups.sort_by(|a, b| (&a.spec.topic, &a.spec.name).cmp(&(&b.spec.topic, &b.spec.name)));
    Ok(Reply::Groups(groups))
}

/// Describes one group.
pub(crate) fn describe(shard: &Shard, vhost: &Name, topic: &Name, name: &Name) -> Result<Reply, BrokerError> {
    find(shard, vhost, topic, name).map(|id| info_reply(shard, id))
}

/// Reports the subscribers and group members of a topic, which need not exist.
pub(crate) fn presence(shard: &Shard, vhost: &Name, name: &Name) -> Reply {
    let subscribers = shard.topology.subscribers(vhost, name);
    let members = match shard.topology.current().topic(vhost, name) {
        Some(topic) => shard.groups.of_topic(topic).iter().flat_map(|id| member_infos(shard, *id)).collect(),
        None => Vec::new(),
    };
    Reply::Presence(Presence { subscribers, members })
}

pub(super) fn info_reply(shard: &Shard, id: QueueId) -> Reply {
    group_info(shard, id).map_or(Reply::Done, |info| Reply::Group(Box::new(info)))
}

/// Returns the reply to a request that has set the group's position.
pub(super) fn start_reply(shard: &Shard, id: QueueId, is_start_lost: bool) -> Reply {
    group_info(shard, id)
        .map_or(Reply::Done, |info| Reply::Group(Box::new(GroupInfo { is_start_lost, ..info })))
}

fn group_info(shard: &Shard, id: QueueId) -> Option<GroupInfo> {
    let stored = shard.log.logged().group(id)?;
    let group = shard.groups.get(id)?;
    Some(GroupInfo {
        spec: GroupSpec {
            topic: source_of(shard, stored),
            retry_settings: shard.groups.retry_settings(id).clone(),
            ..stored.spec.clone()
        },
        filter: shard.groups.filter(id).filter(|filter| !filter.is_empty()).map(str::to_owned),
        floor: Offset(stored.floor()),
        settled_above: stored.settled().len(),
        gaps: stored.settled().run_count() as u64,
        lag: shard.log.message_count(id),
        unacked: shard.queues.get(id)?.leased(),
        waiting: group.retry_count(),
        next_retry_ms: group.next_retry_ms(shard.ctx.now),
        paused: group.is_paused(stored, shard.ctx.shared.is_index_full()),
        blocked: group.blocked_keys(stored, shard.ctx.now),
        counts: stored.counts,
        dead_letters: describe_dead_letters(shard, stored),
        members: member_infos(shard, id),
        is_start_lost: false,
    })
}

fn member_infos(shard: &Shard, id: QueueId) -> Vec<MemberInfo> {
    let (Some(stored), Some(group)) = (shard.log.logged().group(id), shard.groups.get(id)) else {
        return Vec::new();
    };
    group.members().describe(&stored.spec.name, &shard.consumers, &shard.outboxes, shard.ctx.now)
}

/// Panics if a group's state is inconsistent. Returns the number of events that are neither ready nor leased.
#[cfg(test)]
pub(crate) fn check_invariants(shard: &Shard, id: QueueId, leased: &std::collections::BTreeSet<u64>) -> u64 {
    let stored = shard.log.logged().group(id).expect("group is stored");
    shard.groups.get(id).expect("group is active").check_invariants(stored, leased)
}
