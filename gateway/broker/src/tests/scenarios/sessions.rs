//! The deadlines of stored sessions, wills and retained messages, through restarts and steps of the clock.

use framegate_storage::ShardId;

use super::quota::set_room;
use super::rig::{Peer, Rig, consumer, frame, info, name, queue};
use super::store::Store;
use crate::access::Principal;
use crate::clock::{ClockOffset, Now};
use crate::destination::Authorized;
use crate::shard::command::{Command, StoreCommand, StoreStep};
use crate::types::definition::{BindTarget, BindingSpec, QueueProperties};
use crate::types::ids::RequestId;
use crate::types::internal::SESSION_QUEUE;
use crate::types::request::{Consume, Define, Effect, Publish, Reply, Request};
use crate::types::session::{Retain, SessionRequest, SessionSpec, SessionSubscription, Will};
use crate::types::session_store::NAMESPACE_PREFIX;

const DEADLINE_MS: u64 = 60_000;
const DOWNTIME_MS: u64 = 5000;
const STEP_MS: u64 = 365 * 86_400_000;

fn send(rig: &mut Rig, peer: &Peer, request: SessionRequest) {
    let namespace = name(&format!("{NAMESPACE_PREFIX}test"));
    let user = Principal::unrestricted(name("test"));
    let step = StoreStep::Session(RequestId(1), namespace, user, Authorized::unchecked(request));
    rig.shard.handle(Command::Store(Box::new(StoreCommand { connection: peer.id, step })), rig.now);
    rig.run_until_idle();
}

/// Opens a session, and returns whether it was resumed.
fn open(rig: &mut Rig, id: &str, expiry_ms: u64, will: Option<Will>) -> (Peer, bool) {
    let mut peer = rig.connect();
    let spec = SessionSpec { expiry_ms, will, ..SessionSpec::new(id, 100, 100) };
    send(rig, &peer, SessionRequest::Open(Box::new(spec)));
    let effects = peer.effects();
    let [Effect::Reply(_, Ok(Reply::Session(resumed)))] = &effects[..] else { panic!("{effects:?}") };
    (peer, resumed.is_some())
}

/// Returns a will that becomes the retained message of its key.
fn will(delay_ms: u64, ttl_ms: Option<u64>) -> Option<Will> {
    let publish = Publish::new(name(crate::AMQ_TOPIC), name("wills"), frame("gone"));
    Some(Will::new(Publish { persistent: true, ttl_ms, ..publish }, delay_ms, Retain::Replace))
}

fn leave(rig: &mut Rig, expiry_ms: u64, will: Option<Will>) {
    let (peer, _) = open(rig, "device", expiry_ms, will);
    rig.disconnect(peer);
}

fn has_session(rig: &mut Rig) -> bool {
    rig.shard.logged().queues().any(|queue| queue.spec.name == SESSION_QUEUE)
}

/// Returns whether a new subscription finds the will.
fn has_retained(rig: &mut Rig) -> bool {
    let (mut peer, _) = open(rig, "probe", 0, None);
    send(rig, &peer, SessionRequest::Consume(Consume { auto_ack: true, ..consumer(1, "", None) }, None));
    let subscription = SessionSubscription::new(name("#"), name(""), 0);
    send(
        rig,
        &peer,
        SessionRequest::Subscribe(vec![SessionSubscription { wants_retained: true, ..subscription }]),
    );
    let found = peer.texts();
    rig.disconnect(peer);
    found == ["gone"]
}

fn restart(rig: &Rig, ahead_ms: u64) -> Rig {
    Rig::on(&rig.store, Now { wall_ms: rig.now.wall_ms + ahead_ms, mono_ms: 10 })
}

fn wait(rig: &mut Rig, ms: u64) {
    rig.wait(ms);
    rig.run_until_idle();
}

/// Asserts that a condition holds for exactly `remaining_ms`, and that a restart does not bring it back.
#[track_caller]
fn assert_lasts(mut rig: Rig, remaining_ms: u64, condition: fn(&mut Rig) -> bool) {
    wait(&mut rig, remaining_ms - 1);
    assert!(condition(&mut rig), "it ended early");
    wait(&mut rig, 1);
    assert!(!condition(&mut rig), "it ended late");
    rig.assert_log_matches_state();
    assert!(!condition(&mut restart(&rig, 0)));
}

/// Checks that what `prepare` starts lasts for [`DEADLINE_MS`], counting downtime but no step of the clock.
fn assert_deadline(prepare: fn(&mut Rig), condition: fn(&mut Rig) -> bool) {
    let prepared = |step_ms: u64| {
        let mut rig = Rig::new();
        rig.shard.set_clock_offset(rig.now, ClockOffset(-step_ms.cast_signed()));
        prepare(&mut rig);
        rig
    };
    assert_lasts(prepared(0), DEADLINE_MS, condition);
    assert_lasts(restart(&prepared(0), DOWNTIME_MS), DEADLINE_MS - DOWNTIME_MS, condition);
    // What is overdue at a start runs on the first timer.
    let mut overdue = restart(&prepared(0), DEADLINE_MS);
    wait(&mut overdue, 1);
    assert!(!condition(&mut overdue));
    assert_lasts(restart(&prepared(STEP_MS), STEP_MS + DOWNTIME_MS), DEADLINE_MS - DOWNTIME_MS, condition);

    let mut rig = prepared(STEP_MS);
    rig.shard.start_snapshot();
    rig.wait_for_snapshot();
    assert_lasts(restart(&restart(&rig, STEP_MS), DOWNTIME_MS), DEADLINE_MS - DOWNTIME_MS, condition);
}

#[test]
fn offline_session_expires() {
    assert_deadline(|rig| leave(rig, DEADLINE_MS, None), has_session);
}

#[test]
fn session_resumes_with_a_low_reserve_and_its_will_waits_for_room() {
    let mut rig = Rig::new();
    let mut reader = rig.connect();
    rig.call(&mut reader, queue("q", QueueProperties::default())).expect("declare failed");
    let exchange = name(crate::AMQ_TOPIC);
    let target = BindTarget::Queue(name("q"));
    let binding = BindingSpec { exchange, target, key: name("wills"), arguments: Vec::new() };
    rig.call(&mut reader, Request::Define(Define::Bind(binding))).expect("bind failed");
    leave(&mut rig, SessionSpec::NEVER, None);
    set_room(&rig, -1);
    let stored = rig.store.usage(ShardId(0)).log_bytes;
    let publish = Publish::new(name(crate::AMQ_TOPIC), name("wills"), frame(&"x".repeat(5000)));
    let will = Will::new(Publish { persistent: true, ..publish }, 0, Retain::Unchanged);
    leave(&mut rig, SessionSpec::NEVER, Some(will));
    wait(&mut rig, 1000);
    assert!(rig.store.usage(ShardId(0)).log_bytes < stored + 5000);
    assert_eq!(info(&mut rig, &mut reader, "q").ready, 0);
    set_room(&rig, 10_000);
    rig.shard.handle(Command::DiskChecked { free: None }, rig.now);
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut reader, "q").ready, 1);
}

#[test]
fn will_waits_for_its_delay() {
    assert_deadline(|rig| leave(rig, SessionSpec::NEVER, will(DEADLINE_MS, None)), |rig| !has_retained(rig));
}

#[test]
fn expiry_cuts_the_delay_of_a_will_short() {
    assert_deadline(|rig| leave(rig, DEADLINE_MS, will(STEP_MS, None)), |rig| !has_retained(rig));
}

#[test]
fn retained_message_expires() {
    assert_deadline(|rig| leave(rig, 0, will(0, Some(DEADLINE_MS))), has_retained);
}

#[test]
fn connection_that_a_crash_ends_counts_from_the_first_restart() {
    let mut rig = Rig::new();
    let _connected = open(&mut rig, "device", DEADLINE_MS, None);
    wait(&mut rig, 2 * DEADLINE_MS);
    assert_lasts(
        restart(&restart(&rig, 2 * DEADLINE_MS), DOWNTIME_MS),
        DEADLINE_MS - DOWNTIME_MS,
        has_session,
    );
}

#[test]
fn resuming_cancels_the_will_and_restarts_the_expiry() {
    let mut rig = Rig::new();
    leave(&mut rig, 2 * DEADLINE_MS, will(DEADLINE_MS, None));
    let mut rig = restart(&rig, DEADLINE_MS - 1);
    let (peer, is_resumed) = open(&mut rig, "device", STEP_MS, None);
    assert!(is_resumed);
    wait(&mut rig, 2 * DEADLINE_MS);
    send(&mut rig, &peer, SessionRequest::SetExpiry(DEADLINE_MS));
    rig.disconnect(peer);
    assert!(!has_retained(&mut rig));
    assert_lasts(restart(&rig, 0), DEADLINE_MS, |rig| has_session(rig) || has_retained(rig));
}

#[test]
fn expired_retained_message_is_deleted_without_a_subscriber() {
    let mut rig = Rig::new();
    leave(&mut rig, 0, will(0, Some(DEADLINE_MS)));
    assert_eq!(rig.shard.logged().kv.retained_counts().len(), 1);
    wait(&mut rig, 2 * DEADLINE_MS);
    assert_eq!(rig.shard.logged().kv.retained_bytes().total(), 0);
}

#[test]
fn restarts_count_no_earlier_outage_towards_an_expiry_or_a_will_delay() {
    let no_will: fn(&mut Rig) -> bool = |rig| !has_retained(rig);
    for (expiry_ms, condition) in [(SessionSpec::NEVER, no_will), (DEADLINE_MS, has_session)] {
        let mut rig = Rig::new();
        let (peer, _) = open(&mut rig, "device", expiry_ms, will(DEADLINE_MS, None));
        // The outages before the disconnect earn no time, whether or not they are logged by then.
        rig.suffer_outage(7000, 7000);
        rig.suffer_outage(300, 7300);
        rig.disconnect(peer);
        rig.suffer_outage(2 * DEADLINE_MS, 7300 + 2 * DEADLINE_MS);
        let mut rig = restart(&rig, DOWNTIME_MS);
        rig.suffer_outage(DEADLINE_MS, DEADLINE_MS);
        rig.shard.start_snapshot();
        rig.wait_for_snapshot();
        assert_lasts(restart(&rig, 0), DEADLINE_MS - DOWNTIME_MS, condition);
    }
}

#[test]
fn takeovers_count_only_the_time_that_was_served() {
    let mut rig = Rig::on(Store::shared_files(), Now { wall_ms: 1_000_000, mono_ms: 10 });
    leave(&mut rig, DEADLINE_MS, None);
    for _ in 0..3 {
        rig = restart(&rig, 2 * DEADLINE_MS);
        wait(&mut rig, DOWNTIME_MS);
        // An outage that is too short for a block of its own precedes the last write.
        rig.suffer_outage(300, 300);
        let (peer, _) = open(&mut rig, "other", DEADLINE_MS, None);
        send(&mut rig, &peer, SessionRequest::SetExpiry(0));
        rig.disconnect(peer);
    }
    assert_lasts(restart(&rig, DEADLINE_MS), DEADLINE_MS - 3 * DOWNTIME_MS, has_session);
}

#[test]
fn total_of_outages_ends_with_the_last_session() {
    let mut rig = Rig::new();
    leave(&mut rig, DEADLINE_MS, None);
    rig.suffer_outage(DEADLINE_MS, DEADLINE_MS);
    assert_eq!(rig.shard.logged().kv.iter().count(), 1);
    wait(&mut rig, DEADLINE_MS);
    assert!(rig.shard.logged().stored_vhosts().is_empty());
}

/// The texts are a fixture. If they change, the old ones need a migration.
#[test]
fn outages_are_stored_in_session_format_1() {
    let mut rig = Rig::new();
    let (peer, _) = open(&mut rig, "device", DEADLINE_MS, None);
    rig.suffer_outage(7000, 7000);
    rig.disconnect(peer);
    rig.suffer_outage(2000, 9000);

    let state = rig.shard.logged();
    let session = state.queues().find_map(|queue| queue.spec.properties.argument("framegate.session"));
    assert_eq!(session, Some(r#"[1,"framegate.session.test","device","test",60000,[1007000,7000]]"#));
    let keys: Vec<_> = state.kv.iter().map(|value| (&*value.key.namespace, &*value.key.key)).collect();
    assert_eq!(keys, [("framegate.outages", "1\x009000")]);
    assert_lasts(restart(&rig, 0), DEADLINE_MS, has_session);
}
