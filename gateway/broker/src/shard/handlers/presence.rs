//! Publishes presence events: joins, leaves, and the first and last subscriber of a topic.
//!
//! Any reader can cause them, so they wait in their backlog while publishers are blocked or the store is behind.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use framegate_frame::{Frame, FrameKind, Limits, names};
use serde_json::{Value, json};
use smallvec::smallvec;

use super::{Shard, publish, quota};
use crate::AMQ_TOPIC;
use crate::presence::{EventPublisher, RoomEvent, Transition};
use crate::shard::command::CommandSender;
use crate::shard::context::Context;
use crate::shard::log::frame_len;
use crate::shard::timers::Timer;
use crate::shared::Shared;
use crate::types::message::Envelope;
use crate::types::name::Name;

const EVENTS_PER_PASS: usize = 256;
const LEAVES_PER_PASS: usize = 1024;
const BLOCKS_IN_FLIGHT_MAX: usize = 64;

struct ShardPublisher {
    shared: Weak<Shared>,
    commands: CommandSender,
}

impl EventPublisher for ShardPublisher {
    fn has_receiver(&self, vhost: &Name, topic: &Name) -> bool {
        self.shared
            .upgrade()
            .is_some_and(|shared| shared.topology.load().route_presence(vhost, topic).is_some())
    }

    fn wake(&self) {
        self.commands.wake();
    }

    fn count_dropped(&self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.messages.count_dropped_event();
        }
    }
}

/// Makes the rooms report their changes to this shard.
pub(super) fn start(shared: &Arc<Shared>, commands: &CommandSender) {
    let publisher = ShardPublisher { shared: Arc::downgrade(shared), commands: commands.clone() };
    shared.presence.backlog.set_publisher(Box::new(publisher));
}

/// Returns whether leaves are waiting for [`schedule_leaves`].
#[inline]
pub(super) fn has_new_leaves(shard: &Shard) -> bool {
    shard.ctx.shared.presence.leaves.has_new() && !shard.log.is_closing()
}

/// Starts the delay of new leaves. A broker that is stopping completes all leaves, because it cannot report them later.
#[inline]
pub(super) fn schedule_leaves(shard: &mut Shard) {
    if shard.ctx.shared.stopping.load(Ordering::Acquire) {
        shard.ctx.shared.presence.leaves.advance(u64::MAX, usize::MAX);
    } else if has_new_leaves(shard) {
        advance_leaves(shard);
    }
}

pub(super) fn on_leave_timer(shard: &mut Shard) {
    if shard.next_leave.take_due(shard.ctx.now.mono_ms) {
        advance_leaves(shard);
    }
}

fn advance_leaves(shard: &mut Shard) {
    let now_ms = shard.ctx.now.mono_ms;
    if let Some(due_ms) = shard.ctx.shared.presence.leaves.advance(now_ms, LEAVES_PER_PASS) {
        shard.next_leave.arm(due_ms.max(now_ms + 1), Timer::Leaves, &mut shard.ctx.timers);
    }
}

/// Returns whether there are events that can be published now.
#[inline]
pub(super) fn is_due(shard: &Shard) -> bool {
    let shared = &shard.ctx.shared;
    !shared.presence.backlog.is_empty()
        && shard.log.is_writable()
        && shared.gate.blocked_reason().is_none()
        && (shard.log.blocks_in_flight() < BLOCKS_IN_FLIGHT_MAX || shared.stopping.load(Ordering::Acquire))
}

/// Publishes the next batch of events.
pub(super) fn publish_due(shard: &mut Shard) {
    if !is_due(shard) {
        return;
    }
    for _ in 0..EVENTS_PER_PASS {
        let Some(event) = shard.ctx.shared.presence.backlog.pop() else { break };
        if !try_publish(shard, &event) {
            shard.ctx.shared.messages.count_dropped_event();
        }
        if shard.log.is_pass_full() {
            break;
        }
    }
}

/// Returns `false` if the store or a queue has no space for the event.
fn try_publish(shard: &mut Shard, event: &RoomEvent) -> bool {
    let Some((key, targets)) = shard.topology.current().route_presence(&event.vhost, &event.topic) else {
        return true;
    };
    let Some(frame) = build_frame(event, &mut shard.ctx) else { return false };
    let envelope = Envelope {
        exchange: Name::from_static(AMQ_TOPIC),
        keys: smallvec![key],
        time_ms: shard.ctx.now.wall_ms,
        persistent: true,
        ..Envelope::default()
    };
    quota::admit_copies(shard, &targets, &envelope, Some(frame_len(&frame)), 0).is_ok()
        && publish::distribute_own(shard, &event.vhost, envelope, &frame, None, &targets, "a presence event")
}

fn build_frame(event: &RoomEvent, ctx: &mut Context) -> Option<Frame> {
    let event_type = match event.transition {
        Transition::Occupied => "framegate.presence.occupied",
        Transition::Join(_) => "framegate.presence.join",
        Transition::Leave(_) => "framegate.presence.leave",
        Transition::Vacated => "framegate.presence.vacated",
    };
    let mut data = json!({"topic": event.topic.as_str()});
    if let Some(user) = event.user() {
        data["user"] = user.user.as_str().into();
        if let Some(name) = &user.name {
            data["name"] = name.as_str().into();
        }
        if let Some(info) = &user.info {
            data["info"] = serde_json::from_str(info).unwrap_or_default();
        }
    }
    build_event(ctx, "/framegate/presence", event_type, &event.topic, &data)
}

/// Builds an event in which the broker reports on a topic.
pub(super) fn build_event(
    ctx: &mut Context,
    source: &str,
    event_type: &str,
    topic: &Name,
    data: &Value,
) -> Option<Frame> {
    let id = ctx.ids.uuid_v7(ctx.now.wall_ms).to_string();
    let time =
        jiff::Timestamp::from_millisecond(ctx.now.wall_ms.cast_signed()).unwrap_or_default().to_string();
    let attributes = [
        (names::SPECVERSION, "1.0"),
        (names::ID, id.as_str()),
        (names::SOURCE, source),
        (names::TYPE, event_type),
        (names::DATACONTENTTYPE, "application/json"),
        (names::SUBJECT, topic.as_str()),
        (names::TIME, time.as_str()),
    ];
    Frame::build(FrameKind::Event, attributes, data.to_string().as_bytes(), &Limits::GATEWAY).ok()
}
