//! Subscriptions that span topics with different retention.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Wake, Waker};

use super::rig::{Peer, Rig, frame, name};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{FeedItem, From, Subscribe, Subscription};
use crate::shard::command::Command;
use crate::shard::log::segment_usage::LiveBody;
use crate::types::definition::TopicSpec;
use crate::types::request::{Define, Publish, Request};

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

fn subscribe(rig: &mut Rig, from: From) -> Subscription {
    let (reply, mut response) = tokio::sync::oneshot::channel();
    let request = Subscribe { patterns: vec![name("short"), name("long")], from };
    let request = AuthorizedSubscribe::unchecked(request);
    rig.shard.handle(Command::Subscribe { vhost: name("/"), request, reply }, rig.now);
    Subscription::new(response.try_recv().expect("no reply").expect("subscribe failed"))
}

/// Reads up to the event `end`. Returns the bodies, with `lost` for each loss notice.
fn read_to_end(rig: &mut Rig, mut subscription: Subscription) -> Vec<String> {
    let (sender, wakeups) = channel();
    let waker = Waker::from(Arc::new(ChannelWaker(sender)));
    let mut received = Vec::new();
    while received.last().map(String::as_str) != Some("end") {
        let mut items = Vec::new();
        // Read one item at a time, so that the cursor stops between events.
        if subscription.poll_next(&mut Context::from_waker(&waker), &mut items, 1).is_pending() {
            rig.pass();
            wakeups.recv().expect("reader wakeup");
        }
        for item in items {
            received.push(match item {
                FeedItem::Event(event) => {
                    String::from_utf8(event.frame.data().to_vec()).expect("invalid UTF-8")
                }
                FeedItem::Lost { .. } => "lost".to_owned(),
            });
        }
    }
    drop(subscription);
    received
}

fn publish(rig: &mut Rig, peer: &mut Peer, topic: &str, body: &str) {
    rig.call(peer, Request::Publish(Publish::to_topic(name(topic), frame(body)))).expect("publish failed");
}

/// Creates a topic `short` that has dropped its events before `s2`, and a topic `long` that retains
/// everything. Also returns the cursor after `l1`.
fn setup() -> (Rig, Peer, String) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let spec = TopicSpec { name: name("short"), age_ms_max: Some(10_000), bytes_max: None };
    rig.call(&mut peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    publish(&mut rig, &mut peer, "long", "l1");
    let after = subscribe(&mut rig, From::Latest).cursor().to_string();
    publish(&mut rig, &mut peer, "short", "s0");
    publish(&mut rig, &mut peer, "long", "l2");
    publish(&mut rig, &mut peer, "short", "s1");
    publish(&mut rig, &mut peer, "long", "l3");
    rig.wait(9000);
    publish(&mut rig, &mut peer, "short", "s2");
    publish(&mut rig, &mut peer, "long", "l4");
    rig.wait(2000);
    rig.run_until_idle();
    publish(&mut rig, &mut peer, "long", "end");
    (rig, peer, after)
}

#[test]
fn earliest_replays_every_retained_event_of_all_topics() {
    let (mut rig, _peer, _) = setup();
    let subscription = subscribe(&mut rig, From::Earliest);
    assert_eq!(read_to_end(&mut rig, subscription), ["l1", "l2", "l3", "s2", "l4", "end"]);
}

#[test]
fn replay_waits_for_the_block_into_which_its_events_were_relocated() {
    let (mut rig, _peer, _) = setup();
    let mut subscription = subscribe(&mut rig, From::Earliest);
    let mut bodies = Vec::new();
    rig.shard.logged().freeze().bodies(&mut |owner, body| bodies.push(LiveBody { owner, body }));
    rig.shard.start_relocation(bodies);
    rig.wait(1000);
    rig.pass();
    while rig.shard.is_relocating() {
        rig.handle_next_command();
    }
    assert!(rig.read(&mut subscription).is_empty() && subscription.is_replaying());
    rig.run_until_idle();
    assert_eq!(read_to_end(&mut rig, subscription), ["l1", "l2", "l3", "s2", "l4", "end"]);
}

#[test]
fn lost_cursor_yields_one_notice_and_all_later_retained_events() {
    let (mut rig, _peer, after) = setup();
    let subscription = subscribe(&mut rig, From::After(after));
    assert!(!subscription.resumed_exactly());
    assert_eq!(read_to_end(&mut rig, subscription), ["lost", "l2", "l3", "s2", "l4", "end"]);
    let subscription = subscribe(&mut rig, From::After("nonsense".to_owned()));
    assert_eq!(read_to_end(&mut rig, subscription), ["lost", "l1", "l2", "l3", "s2", "l4", "end"]);
}

#[test]
fn retention_during_replay_is_reported_once() {
    let (mut rig, mut peer, _) = setup();
    let subscription = subscribe(&mut rig, From::Earliest);
    rig.wait(9000);
    rig.run_until_idle();
    // `s2` has expired, while `long` retains the events on both sides of it.
    assert_eq!(read_to_end(&mut rig, subscription), ["lost", "l1", "l2", "l3", "l4", "end"]);
    publish(&mut rig, &mut peer, "short", "s3");
}
