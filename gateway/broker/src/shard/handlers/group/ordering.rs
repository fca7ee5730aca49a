//! Finds the next event of an ordered group, by reading new events until one has a free key.

use std::borrow::Cow;

use framegate_frame::Frame;
use framegate_frame::names::PARTITIONKEY;

use super::bodies::load_bodies;
use super::settlement::settle;
use crate::record::{SeqSet, Settled};
use crate::shard::group::GroupView;
use crate::shard::handlers::Shard;
use crate::shard::ids::ConsumerKey;
use crate::types::definition::HeaderValue;
use crate::types::headers::HeaderTable;
use crate::types::ids::{Offset, QueueId, Seq};

/// How many waiting events of a key keep their bodies in the cache. The others are read again when their turn comes.
const CACHED_PER_KEY_MAX: usize = 1024;

/// Reads new events until one is ready for `member`. Each event that is not uses one unit of `budget`. Returns
/// false if the search continues in a later dispatch.
pub(super) fn read_keys(shard: &mut Shard, id: QueueId, member: ConsumerKey, budget: &mut usize) -> bool {
    let is_index_full = shard.ctx.shared.is_index_full();
    let has_filter = shard.groups.filter(id).is_some_and(|filter| !filter.is_empty());
    let state = shard.log.logged();
    let (Some(view), Some(group)) = (GroupView::new(state, id), shard.groups.get_mut(id)) else {
        return false;
    };
    let mut unmatched = SeqSet::default();
    let mut missing_body = None;
    let mut is_out_of_budget = false;
    while group.needs_new_event(member, &shard.consumers)
        && let Some(offset) = group.next_new(view, &shard.log, is_index_full)
    {
        if *budget == 0 {
            is_out_of_budget = true;
            shard.queues.mark_dirty(id);
            break;
        }
        let Some(frame) = shard.bodies.frame(id, offset) else {
            missing_body = Some(offset);
            break;
        };
        // An event that has failed passed the filter before, and may be waiting for its retry.
        if has_filter
            && view.group.attempts(offset) == 0
            && group.is_filtered_out(&view.topic.envelope(Offset(offset)), frame)
        {
            group.take_ready(offset);
            unmatched.push(Seq(offset));
            *budget -= 1;
            continue;
        }
        let headers = &shard.ctx.shared.headers;
        let preceding = group.add_to_key(offset, key_of(frame, headers).as_deref(), view.group);
        if group.needs_new_event(member, &shard.consumers) {
            *budget -= 1;
            if preceding > CACHED_PER_KEY_MAX {
                shard.bodies.remove(id, Seq(offset));
            } else {
                // Waiting must not use up the read-ahead budget.
                shard.bodies.mark_delivered(id, offset);
            }
        }
    }
    settle(shard, id, &unmatched, Settled::Skipped);
    if missing_body.is_some() {
        load_bodies(shard, id, missing_body);
    }
    missing_body.is_none() && !is_out_of_budget
}

/// Returns an event's `partitionkey`. Consumers see a header of that name as the attribute, so it counts too.
fn key_of<'a>(frame: &'a Frame, headers: &HeaderTable) -> Option<Cow<'a, str>> {
    if let Some(key) = frame.attr(PARTITIONKEY) {
        return Some(key.into());
    }
    let mut key = None;
    headers.read_on_shard(frame, &mut |name, value| {
        if name == PARTITIONKEY {
            key = match value {
                HeaderValue::Null => None,
                HeaderValue::Bool(value) => Some(value.to_string()),
                HeaderValue::Int(value) => Some(value.to_string()),
                HeaderValue::Float(value) => Some(value.to_string()),
                HeaderValue::Text(value) => Some(value.to_string()),
                HeaderValue::Bytes(value) => Some(String::from_utf8_lossy(&value).into_owned()),
                HeaderValue::Time(value) => Some(value.to_string()),
            };
        }
    });
    key.map(Cow::Owned)
}

/// Frees the keys of events that are settled, or are about to be.
pub(super) fn release_keys(shard: &mut Shard, id: QueueId, offsets: &SeqSet) {
    let Some(group) = shard.groups.get_mut(id).filter(|group| group.is_ordered()) else { return };
    let Some(stored) = shard.log.logged().group(id) else { return };
    for (first, len) in offsets.runs() {
        group.release_keys(*first..first + len, stored);
    }
}
