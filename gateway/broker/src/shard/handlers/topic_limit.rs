//! Enforces the limits on topics, and keeps subscribers from using them up.
//!
//! Subscribing to a name creates its topic, which then retains the events of publishers that create no topics
//! themselves. Such a topic is *blank* until its first event, and gives way to any other new topic.

use framegate_storage::Lsn;

use super::{Shard, quota, topic};
use crate::destination::{AuthorizedSubscribe, Usage};
use crate::limits::GROUPS_MAX;
use crate::record::{FeedRecord, Record};
use crate::state::TopicTotals;
use crate::types::error::BrokerError;
use crate::types::name::Name;

/// Topics leave `index_bytes_max` divided by this to messages, and blank topics take no more than that.
const INDEX_DIVISOR: u64 = 8;

/// Checks that a vhost may have another topic. At a limit, evicts a blank topic if there is one.
pub(super) fn make_room(shard: &mut Shard, vhost: &Name) -> Result<(), BrokerError> {
    let Err(error) = check(shard, vhost) else { return Ok(()) };
    while let Some(id) = shard.topics.retention().first_evictable(vhost)
        && let Some(topic) = shard.log.logged().topic(id)
    {
        if topic.is_blank()
            && !shard.groups.has_topic(id)
            && !shard.topology.is_bound(vhost, &topic.spec.name)
        {
            topic::remove(shard, id);
            return Ok(());
        }
        shard.topics.retention().forbid_eviction(topic);
    }
    Err(error)
}

fn check(shard: &Shard, vhost: &Name) -> Result<(), BrokerError> {
    let state = shard.log.logged();
    let limits = &shard.ctx.shared.limits;
    let max = limits.topics_max as u64;
    if state.topic_totals(vhost).topics >= max {
        return Err(BrokerError::Limit { what: "topics per vhost", max });
    }
    // A full index would block every publisher, and no consumer could free it.
    let max = limits.index_bytes_max as u64 - limits.index_bytes_max as u64 / INDEX_DIVISOR;
    if state.all_topic_totals().memory_bytes >= max {
        return Err(BrokerError::Limit { what: "bytes of topics in the index", max });
    }
    Ok(())
}

/// Returns whether a dead-letter topic may exceed the limits. The reserve has a topic for each possible group, but
/// at most doubles `topics_max`, and takes at most half of the index that is left to messages.
pub(super) fn has_dead_letter_reserve(shard: &Shard, vhost: &Name) -> bool {
    let state = shard.log.logged();
    let limits = &shard.ctx.shared.limits;
    let topics_max = limits.topics_max.saturating_add(limits.topics_max.min(GROUPS_MAX)) as u64;
    let bytes_max = limits.index_bytes_max as u64 - limits.index_bytes_max as u64 / (2 * INDEX_DIVISOR);
    state.topic_totals(vhost).topics < topics_max && state.all_topic_totals().memory_bytes < bytes_max
}

/// Creates a topic that a subscription names, unless it exists, subscribers or the user have had their share, or the
/// store is nearly full. The subscription then waits for a publisher to create it.
pub(super) fn create_for_subscriber(
    shard: &mut Shard,
    vhost: &Name,
    name: &Name,
    request: &AuthorizedSubscribe,
) -> Result<(), BrokerError> {
    if let Some(topic) = topic::find(shard, vhost, name) {
        if topic.count == 0 {
            // The next sweep then sees that the topic is in use.
            let id = topic.id;
            shard.log.changed_topics.push(id);
        }
        return Ok(());
    }
    let state = shard.log.logged();
    let limits = &shard.ctx.shared.limits;
    let TopicTotals { topics, blank, .. } = state.topic_totals(vhost);
    let max = limits.topics_max as u64;
    let has_share = blank < max.div_ceil(2)
        && state.all_topic_totals().blank_bytes < limits.index_bytes_max as u64 / INDEX_DIVISOR;
    let has_room = quota::check_reserve(shard).is_ok();
    if has_share
        && has_room
        && request.may_create(name, vhost, Usage { count: topics, max })
        && admit_for_user(shard, request)
    {
        let id = topic::find_or_create(shard, vhost, name)?;
        if let Some(topic) = shard.log.logged().topic(id) {
            shard.topics.retention().allow_eviction(topic);
        }
        return Ok(());
    }
    if !has_share || topics >= max / 2 {
        shard.ctx.shared.refusals.record("topics that subscribers create", max.div_ceil(2));
    }
    // A resuming subscriber is checked for unretained events only if this table has an entry for its topic.
    if state.feeds.deleted.get(&None).is_none() {
        shard.log.append_synced(Record::Feed(FeedRecord::Deleted(None, Lsn(0))));
    }
    Ok(())
}

/// Counts a new topic against the subscriber's own limit. Returns `false` at the limit.
fn admit_for_user(shard: &Shard, request: &AuthorizedSubscribe) -> bool {
    let shared = &shard.ctx.shared;
    let admitted = shared.user_rates.admit_topic(request.principal(), shard.ctx.now.mono_ms);
    admitted.inspect_err(|error| shared.refusals.observe(error)).is_ok()
}
