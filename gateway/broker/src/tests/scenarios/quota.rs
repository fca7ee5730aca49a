//! What a shard refuses or postpones so that a store with a quota does not fill up.

use std::sync::atomic::Ordering;

use framegate_storage::{ShardId, Usage};

use super::jobs::{ack, call, fail, get, new_job, options, pull, push, state};
use super::rig::{self, Peer, Rig, dead_letter_to, frame, info, message, name, queue, seq, settlement};
use super::store::Store;
use crate::access::Principal;
use crate::destination::Authorized;
use crate::feed::{From, Subscribe};
use crate::shard::command::{Command, Task};
use crate::shared::Measurement;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, QueueProperties, QueueSpec, TopicSpec,
};
use crate::types::error::BrokerError;
use crate::types::group::GroupSpec;
use crate::types::job::{JobOptions, JobState};
use crate::types::marks::Mark;
use crate::types::request::{Define, JobAck, JobExtend, JobRequest, NewJob, Outcome, Publish, Request};

const QUOTA: u64 = 1 << 20;

fn start() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let peer = rig.connect();
    (rig, peer)
}

/// Reports a quota in which `room` bytes are free beyond half of the reserve.
pub(super) fn set_room(rig: &Rig, room: i64) {
    let shared = rig.shared();
    let capacity = Some(QUOTA);
    let free = (shared.limits.disk_free_min_bytes_within(capacity) / 2).checked_add_signed(room);
    shared.space.measure(&shared.limits, &shared.admission, &mut || Measurement { capacity, free, grown: 0 });
}

fn exchange(exchange: &str, kind: ExchangeKind) -> Request {
    let name = name(exchange);
    let alternate = None;
    let spec = ExchangeSpec { name, kind, durable: true, auto_delete: false, internal: false, alternate };
    Request::Define(Define::Exchange(spec))
}

fn bind(queue: &str, key: &str) -> Request {
    let target = BindTarget::Queue(name(queue));
    let binding = BindingSpec { exchange: name("x"), target, key: name(key), arguments: Vec::new() };
    Request::Define(Define::Bind(binding))
}

/// Declares the exchange `x`, and binds the queues `a` and `b` to it.
fn start_with_targets(kind: ExchangeKind) -> (Rig, Peer) {
    let (mut rig, mut peer) = start();
    rig.call(&mut peer, exchange("x", kind)).expect("declare failed");
    for target in ["a", "b"] {
        rig.call(&mut peer, queue(target, QueueProperties::default())).expect("declare failed");
        rig.call(&mut peer, bind(target, "")).expect("bind failed");
    }
    (rig, peer)
}

/// Returns the lengths of the queues `a` and `b` a second later.
fn copies(rig: &mut Rig, peer: &mut Peer) -> [u64; 2] {
    rig.wait(1000);
    rig.shard.handle(Command::DiskChecked { free: None }, rig.now);
    rig.run_until_idle();
    ["a", "b"].map(|target| info(rig, peer, target).ready)
}

#[test]
fn dead_letter_waits_until_its_copies_fit() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
    let dead_letter_exchange = Some(name("x"));
    let expires_ms = Some(1500);
    let properties = QueueProperties { dead_letter_exchange, expires_ms, ..Default::default() };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "body"));
    rig.send(&mut peer, vec![rig::pull(9, "q", 1, 0, false)]);
    let held = rig.wait_for_fetch(&mut peer).remove(0);
    set_room(&rig, 0);
    let reject = settlement(9, &[seq(&held)], Outcome::Reject);
    rig.call(&mut peer, Request::Settle(reject)).expect("reject failed");
    for _ in 0..3 {
        assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
    }
    set_room(&rig, 10_000);
    assert_eq!(copies(&mut rig, &mut peer), [1, 1]);
    assert_eq!(rig.shard.log().stored_messages(), 2);
}

#[test]
fn dead_letter_that_was_never_stored_is_charged_for_its_body() {
    for auto_delete in [false, true] {
        let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
        let properties = QueueProperties { message_ttl_ms: Some(500), ..dead_letter_to("a") };
        let spec = QueueSpec { name: name("q"), auto_delete, properties, ..QueueSpec::default() };
        rig.call(&mut peer, Request::Define(Define::Queue(spec))).expect("declare failed");
        rig.put(&mut peer, message("q", &"x".repeat(5000)));
        set_room(&rig, 4000);
        assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
        set_room(&rig, 10_000);
        assert_eq!(copies(&mut rig, &mut peer), [1, 0]);
    }
}

#[test]
fn dead_letter_that_waits_for_space_outlives_its_queue() {
    for (durable, restarts) in [(false, false), (true, false), (true, true)] {
        let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
        let dead_letter_exchange = Some(name("x"));
        let message_ttl_ms = Some(500);
        let properties = QueueProperties { dead_letter_exchange, message_ttl_ms, ..Default::default() };
        let spec = QueueSpec { name: name("q"), durable, properties, ..QueueSpec::default() };
        rig.call(&mut peer, Request::Define(Define::Queue(spec.clone()))).expect("declare failed");
        rig.put(&mut peer, message("q", &"x".repeat(5000)));
        set_room(&rig, 0);
        assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
        // This is enough to log the dead letter again, but not also for its copies.
        set_room(&rig, if restarts { 600 } else { 0 });
        let stored = rig.shard.log().store().usage(ShardId(0)).log_bytes;
        let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
        rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
        assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
        assert!(rig.shard.log().store().usage(ShardId(0)).log_bytes < stored + 5000, "the body must wait");

        // A successor of the expired message's queue is a cycle.
        set_room(&rig, 100_000);
        let successor = QueueSpec { properties: QueueProperties::default(), ..spec };
        rig.call(&mut peer, Request::Define(Define::Queue(successor))).expect("declare failed");
        rig.call(&mut peer, bind("q", "")).expect("bind failed");
        if restarts {
            rig = Rig::on(&rig.store, rig.now);
            peer = rig.connect();
        }
        assert_eq!(copies(&mut rig, &mut peer), [1, 1]);
        assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
        rig = Rig::on(&rig.store, rig.now);
        assert_eq!(rig.shard.log().stored_messages(), 2, "the copies are persistent");
    }
}

#[test]
fn low_reserve_refuses_the_group_of_a_webhook() {
    let (mut rig, _peer) = start();
    set_room(&rig, -1);
    let caller = Box::new(Principal::internal(name("webhooks")).with_protocol("webhook"));
    let group = Request::Define(Define::Group(GroupSpec::new(name("t"), name("g"))));
    let mut reply =
        super::calls::call_as(&mut rig, Some(caller), Task::Request(Authorized::unchecked(group)));
    assert!(matches!(reply.try_recv(), Ok(Err(BrokerError::Limit { max: QUOTA, .. }))));
}

#[test]
fn low_reserve_refuses_the_queues_of_clients_without_a_connection() {
    let (mut rig, _peer) = start();
    set_room(&rig, -1);
    let own = Principal::unrestricted(name("ann"));
    let declare = || Task::Request(Authorized::unchecked(queue("c", QueueProperties::default())));
    let push = || {
        Task::Job(
            Box::new(JobRequest::Push(vec![new_job("a")])),
            Box::new(own.clone()),
            Vec::new(),
            Vec::new(),
        )
    };
    // A gateway imports its definitions at startup without a protocol.
    for (caller, is_refused) in [(own.clone().with_protocol("http"), true), (own.clone(), false)] {
        for task in [declare(), push()] {
            let mut reply = super::calls::call_as(&mut rig, Some(Box::new(caller.clone())), task);
            rig.run_until_idle();
            let result = reply.try_recv().expect("no reply");
            match result {
                Err(BrokerError::Limit { max: QUOTA, .. }) if is_refused => {}
                Ok(_) if !is_refused => {}
                other => panic!("unexpected result: {other:?}"),
            }
        }
    }
}

#[test]
fn restricted_dead_letter_that_outlives_its_queue_reaches_no_topic() {
    for (is_restricted, restarts) in [(true, false), (true, true), (false, true)] {
        let (mut rig, mut peer) = start();
        let target = "t".repeat(100);
        rig.call(&mut peer, queue(&target, QueueProperties::default())).expect("declare failed");
        let topic = TopicSpec { name: name(&target), age_ms_max: None, bytes_max: None };
        rig.call(&mut peer, Request::Define(Define::Topic(topic))).expect("declare failed");
        let dead_letter_exchange = Some(name(""));
        let dead_letter_key = Some(name(&target));
        let mut properties = QueueProperties { dead_letter_exchange, dead_letter_key, ..Default::default() };
        properties.message_ttl_ms = Some(500);
        if is_restricted {
            properties.marks.insert(Mark::DeadLettersToQueue);
        }
        let source = "q".repeat(100);
        rig.call(&mut peer, queue(&source, properties)).expect("declare failed");
        rig.put(&mut peer, message(&source, "body"));
        set_room(&rig, 0);
        rig.wait(1000);
        rig.run_until_idle();
        // This is enough to log the dead letter again, but not also to send it.
        set_room(&rig, 1500);
        for queue in [&source, &target] {
            let delete = Define::DeleteQueue { name: name(queue), if_unused: false, if_empty: false };
            if queue == &target && !restarts {
                set_room(&rig, 10_000);
            }
            rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
        }
        if restarts {
            rig = Rig::on(&rig.store, rig.now);
        }
        rig.wait(1000);
        rig.shard.handle(Command::DiskChecked { free: None }, rig.now);
        rig.run_until_idle();
        assert_eq!(rig.shard.log().logged().all_topic_totals().events, u64::from(!is_restricted));
    }
}

#[test]
fn dead_letter_is_charged_for_a_long_history() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
    // Each step alone is covered by the reserve.
    let steps = ["1", "2"].map(|step| step.repeat(40));
    for (step, next) in [(&steps[0], &*steps[1]), (&steps[1], "a")] {
        let dead_letter_exchange = Some(name(""));
        let dead_letter_key = Some(name(next));
        let properties = QueueProperties { dead_letter_exchange, dead_letter_key, ..Default::default() };
        let properties = QueueProperties { message_ttl_ms: Some(500), ..properties };
        rig.call(&mut peer, queue(step, properties)).expect("declare failed");
    }
    rig.put(&mut peer, message(&steps[0], "body"));
    set_room(&rig, 100);
    for _ in 0..3 {
        assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
    }
    set_room(&rig, 10_000);
    copies(&mut rig, &mut peer);
    assert_eq!(copies(&mut rig, &mut peer), [1, 0]);
}

#[test]
fn postponed_snapshot_lets_messages_move_only_towards_consumers() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
    let properties = QueueProperties { message_ttl_ms: Some(500), ..dead_letter_to("a") };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "body"));
    set_room(&rig, 0);
    rig.shared().space.set_postponed_snapshot(1);
    assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
    let mut worker = rig.connect();
    rig.send(&mut worker, vec![Request::Consume(rig::consumer(1, "a", None))]);
    copies(&mut rig, &mut peer);
    assert_eq!(worker.texts(), ["body"]);
}

#[test]
fn retry_ladder_reaches_its_consumer_without_room() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
    let steps = ["1", "2", "3"].map(|step| step.repeat(100));
    for (step, next) in [(&steps[0], &*steps[1]), (&steps[1], &*steps[2]), (&steps[2], "a")] {
        let dead_letter_exchange = Some(name(""));
        let dead_letter_key = Some(name(next));
        let properties = QueueProperties { dead_letter_exchange, dead_letter_key, ..Default::default() };
        let properties = QueueProperties { message_ttl_ms: Some(500), ..properties };
        rig.call(&mut peer, queue(step, properties)).expect("declare failed");
    }
    rig.put(&mut peer, message(&steps[0], "body"));
    set_room(&rig, 0);
    let mut worker = rig.connect();
    rig.send(&mut worker, vec![Request::Consume(rig::consumer(1, "a", None))]);
    for _ in steps {
        copies(&mut rig, &mut peer);
    }
    assert_eq!(worker.texts(), ["body"]);
}

#[test]
fn snapshot_that_would_fill_the_store_waits_for_a_removal() {
    let store = Store::files();
    let Store::Files(files) = &store else { unreachable!() };
    let mut rig = Rig::on(&store, Rig::new().now);
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    for _ in 0..200 {
        rig.put(&mut peer, Publish { ttl_ms: Some(1 << 30), ..message("q", "body") });
    }
    let snapshot_with_room = |rig: &mut Rig| {
        *files.capacity.lock().unwrap() = Some(store.usage(ShardId(0)).disk_bytes + 1000);
        rig.shard.start_snapshot();
        rig.run_until_idle();
        rig.wait_for_snapshot();
        (rig.shared().metrics.snapshots.load(Ordering::Relaxed), rig.shared().space.has_postponed_snapshot())
    };
    assert_eq!(snapshot_with_room(&mut rig), (0, true));
    let capacity = store.capacity_bytes(ShardId(0));
    let usage = Usage { free_bytes: Some(1000), ..store.usage(ShardId(0)) };
    assert_eq!(rig.shared().space.free_bytes(capacity, &usage), Some(0), "publishers must wait");
    rig.call(&mut peer, Request::Define(Define::Purge(name("q")))).expect("purge failed");
    assert_eq!(snapshot_with_room(&mut rig), (1, false));
}

#[test]
fn delayed_message_waits_until_its_copies_fit() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Delayed(Box::new(ExchangeKind::Fanout)));
    let publish = Publish::new(name("x"), name(""), frame("body"));
    rig.put(&mut peer, Publish { persistent: true, delay_ms: 500, ..publish });
    set_room(&rig, 0);
    assert_eq!(copies(&mut rig, &mut peer), [0, 0]);
    set_room(&rig, 10_000);
    assert_eq!(copies(&mut rig, &mut peer), [1, 1]);
    assert_eq!(rig.shard.log().stored_messages(), 2);
}

#[test]
fn low_reserve_refuses_only_new_definitions() {
    let (mut rig, mut peer) = start_with_targets(ExchangeKind::Fanout);
    let topic = TopicSpec { name: name("t"), age_ms_max: None, bytes_max: None };
    let new = [
        exchange("y", ExchangeKind::Fanout),
        queue("c", QueueProperties::default()),
        bind("a", "key"),
        Request::Define(Define::Topic(topic)),
        Request::Define(Define::Group(GroupSpec::new(name("t"), name("g")))),
    ];
    set_room(&rig, -1);
    for request in new.clone() {
        let refused = rig.call(&mut peer, request);
        assert!(matches!(refused, Err(BrokerError::Limit { max: QUOTA, .. })), "{refused:?}");
    }
    for existing in [exchange("x", ExchangeKind::Fanout), queue("a", Default::default()), bind("a", "")] {
        rig.call(&mut peer, existing).expect("redeclare failed");
    }
    set_room(&rig, 0);
    for request in new {
        rig.call(&mut peer, request).expect("declare failed");
    }
}

#[test]
fn subscriber_creates_no_topic_with_a_low_reserve() {
    let (mut rig, _peer) = start();
    for (room, topics) in [(-1, 0), (0, 1)] {
        set_room(&rig, room);
        let _subscription =
            rig.subscribe(Subscribe::new([name("t")], From::Latest)).expect("subscribe failed");
        assert_eq!(rig.shard.log().logged().topic_totals(&name("/")).topics, topics);
    }
}

#[test]
fn attempt_whose_data_is_refused_does_not_count() {
    let log = || JobRequest::Log { id: "a".into(), level: 0, text: "line".into() };
    for (ending, is_log) in [("expiry", false), ("expiry", true), ("disconnect", false), ("restart", false)] {
        let (mut rig, mut peer) = start();
        let options = JobOptions { max_attempts: 1, remove_on_fail: true, ..options() };
        push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }]);
        let mut worker = rig.connect();
        let token = pull(&mut rig, &mut worker)[0].token;
        set_room(&rig, 0);
        let request = if is_log { log() } else { JobRequest::Ack(vec![ack("a", token)]) };
        call(&mut rig, &mut worker, request).expect_err("no room");
        set_room(&rig, 10_000);
        call(&mut rig, &mut worker, fail("a", token)).expect_err("the attempt is uncounted");
        if ending == "disconnect" {
            rig.disconnect(worker);
        } else {
            let renewal = JobExtend { id: "a".into(), token, lock_ms: None, needs_lock: false };
            call(&mut rig, &mut worker, JobRequest::Extend(vec![renewal])).expect("renewal failed");
        }
        if ending == "restart" {
            rig = Rig::on(&rig.store, rig.now);
            peer = rig.connect();
        }
        rig.wait(60_000);
        rig.run_until_idle();
        assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Waiting), "{ending}");
        assert_eq!(get(&mut rig, &mut peer, "a").job.attempts, 0, "{ending}");
    }
}

#[test]
fn quota_refuses_job_data_but_not_the_requests_that_free_space() {
    let (mut rig, mut peer) = start();
    push(&mut rig, &mut peer, ["a", "b", "c", "d"].map(new_job).into());
    let jobs = pull(&mut rig, &mut peer);
    let ack_of = |index: usize| ack(&jobs[index].job.id, jobs[index].token);
    // One result fits, and its charge outlasts the next measurement.
    set_room(&rig, 30);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack_of(0)])).expect("completed");
    set_room(&rig, 30);
    let log = JobRequest::Log { id: "b".into(), level: 0, text: "line".into() };
    let progress = JobRequest::Progress { id: "b".into(), progress: 1.0, message: Some("busy".into()) };
    for request in [JobRequest::Ack(vec![ack_of(1)]), log, progress] {
        assert!(matches!(call(&mut rig, &mut peer, request), Err(BrokerError::Blocked { .. })));
    }
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Active));

    set_room(&rig, 0);
    let acks = vec![JobAck { result: None, ..ack_of(2) }, JobAck { remove: Some(true), ..ack_of(3) }];
    call(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("completed");

    set_room(&rig, 1000);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack_of(1)])).expect("completed");
    set_room(&rig, 0);
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("removed");
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
}
