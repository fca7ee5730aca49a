//! Lists the messages of a queue without consuming them.

use super::{Shard, define, dispatch, job, reply, reply_copy};
use crate::limits::{BROWSE_BYTES_MAX, BROWSE_MESSAGES_MAX};
use crate::shard::bodies::{BrowseItem, BrowseRead};
use crate::shard::command::JobHead;
use crate::shard::ids::AnswerTo;
use crate::shard::queue::death_history::hide_moves;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::name::Name;
use crate::types::request::{Browse, Browsed, Reply};

pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    request: &Browse,
) {
    match define::resolve_queue(shard, connection, vhost, &request.queue) {
        Ok(queue) => {
            let (items, more) = select_page(shard, to, queue, request);
            read(shard, to, items, more, None);
        }
        Err(error) => reply::gated(shard, to, Err(error)),
    }
}

/// Returns one page of messages, and whether more follow.
fn select_page(shard: &Shard, to: AnswerTo, id: QueueId, request: &Browse) -> (Vec<BrowseItem>, bool) {
    let mut items = Vec::new();
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get(id)) else {
        return (items, false);
    };
    let max = request.max.clamp(1, BROWSE_MESSAGES_MAX) as usize;
    let bytes_max = request.bytes_max.min(BROWSE_BYTES_MAX);
    let mut bytes = 0;
    let mut next = request.after.map_or(0, |after| after.0.saturating_add(1));
    while let Some((seq, slot)) =
        state.slots.at_or_after(next).filter(|(seq, _)| *seq <= queue.visible_up_to())
    {
        next = seq + 1;
        if queue.is_purging() && shard.work.is_purged(id, Seq(seq)) {
            continue;
        }
        bytes += u64::from(slot.len);
        if items.len() == max || (bytes > bytes_max && !items.is_empty()) {
            return (items, true);
        }
        let held = !queue.ready().is_ready(seq, state.delivery_attrs(Seq(seq)));
        let hold = held.then(|| match queue.parked(Seq(seq)).next() {
            Some(parked) if parked.0 == seq => "parked",
            _ if queue.ready().is_delayed(seq) => "delayed",
            _ => "unacked",
        });
        items.extend(select(shard, to, id, Seq(seq)).map(|item| BrowseItem {
            held,
            hold,
            redelivered: queue.was_delivered(seq) || slot.was_released() || item.envelope.attempts > 0,
            ..item
        }));
    }
    (items, false)
}

/// Replies with up to `max` of a queue's parked messages, from `first` onwards.
pub(super) fn read_parked(shard: &mut Shard, to: AnswerTo, id: QueueId, first: Seq, max: usize) {
    let mut items = Vec::new();
    let mut bytes = 0;
    if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get(id)) {
        for seq in queue.parked(first).take(max) {
            bytes += state.slots.get(seq.0).map_or(0, |slot| u64::from(slot.len));
            if bytes > BROWSE_BYTES_MAX && !items.is_empty() {
                break;
            }
            items.extend(select(shard, to, id, seq));
        }
    }
    read(shard, to, items, false, None);
}

/// Builds the `BrowseItem` for one message, with its flags unset, if `to` may see it.
pub(super) fn select(shard: &Shard, to: AnswerTo, queue: QueueId, seq: Seq) -> Option<BrowseItem> {
    let state = shard.log.queue(queue).filter(|state| !reply_copy::is_hidden(shard, to, state, seq))?;
    let frame = match shard.bodies.frame(queue, seq.0) {
        Some(frame) => Ok(frame.clone()),
        None => Err(shard.log.body_location(queue, seq.0)?),
    };
    let mut envelope = state.envelope(seq)?;
    hide_moves(&mut envelope);
    Some(BrowseItem {
        frame,
        envelope,
        origin: dispatch::origin(state, seq.0),
        held: false,
        hold: None,
        redelivered: false,
    })
}

/// Replies with `items`, after reading the bodies that are not cached.
pub(super) fn read(
    shard: &mut Shard,
    to: AnswerTo,
    items: Vec<BrowseItem>,
    more: bool,
    jobs: Option<Vec<JobHead>>,
) {
    if items.iter().all(|item| item.frame.is_ok()) {
        on_read(shard, to, items.into_iter().filter_map(BrowseItem::into_browsed).collect(), more, jobs);
    } else if let Err(error) = shard.bodies.readers().browse(BrowseRead { to, items, more, jobs }) {
        reply::gated(shard, to, Err(error));
    }
}

pub(super) fn on_read(
    shard: &mut Shard,
    to: AnswerTo,
    messages: Vec<Browsed>,
    more: bool,
    jobs: Option<Vec<JobHead>>,
) {
    match jobs {
        Some(heads) => job::on_bodies_read(shard, to, heads, messages),
        None => reply::gated(shard, to, Ok(Reply::Browsed { messages, more })),
    }
}
