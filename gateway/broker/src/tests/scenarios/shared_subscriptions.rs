//! The memory and the work per pass of shared subscriptions whose members have different read permissions.

use super::rig::{Peer, Rig, consumer, frame, name, seq, settlement, text};
use crate::access::Principal;
use crate::destination::Authorized;
use crate::limits::WORK_BATCH_MAX;
use crate::shard::command::{Command, StoreCommand, StoreStep};
use crate::types::ids::RequestId;
use crate::types::internal::SESSION_QUEUE;
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::request::{Effect, Outcome, Publish, Request};
use crate::types::session::{SessionRequest, SessionSpec, SessionSubscription};
use crate::types::session_store::NAMESPACE_PREFIX;

const SLICE: u64 = WORK_BATCH_MAX as u64;
/// Longer than one read-ahead.
const BACKLOG: u64 = 8 * SLICE;

fn namespace() -> Name {
    name(&format!("{NAMESPACE_PREFIX}test"))
}

/// Returns a login that may read the keys whose first word matches `words`.
fn login(words: &str) -> Principal {
    Principal::reader(name("test"), name("/"), &format!(r"^(?:{words})\..*$"))
}

fn spec(id: &str, messages_max: u64) -> Box<SessionSpec> {
    Box::new(SessionSpec { expiry_ms: SessionSpec::NEVER, ..SessionSpec::new(id, messages_max, 100) })
}

fn subscription() -> SessionSubscription {
    SessionSubscription::new(name("#"), name("group"), 0)
}

fn submit(rig: &mut Rig, peer: &Peer, step: StoreStep) {
    rig.shard.handle(Command::Store(Box::new(StoreCommand { connection: peer.id, step })), rig.now);
}

fn request(rig: &mut Rig, peer: &Peer, words: &str, request: SessionRequest) {
    let step = StoreStep::Session(RequestId(1), namespace(), login(words), Authorized::unchecked(request));
    submit(rig, peer, step);
}

/// Connects the member `id`, which does not consume yet.
fn join(rig: &mut Rig, id: &str, words: &str, messages_max: u64) -> Peer {
    let mut peer = rig.connect();
    request(rig, &peer, words, SessionRequest::Open(spec(id, messages_max)));
    request(rig, &peer, words, SessionRequest::Subscribe(vec![subscription()]));
    rig.run_until_idle();
    let effects = peer.effects();
    assert!(matches!(effects[..], [Effect::Reply(_, Ok(_)), Effect::Reply(_, Ok(_))]), "{effects:?}");
    peer
}

fn consume(rig: &mut Rig, peer: &Peer) {
    request(rig, peer, "", SessionRequest::Consume(consumer(1, "", None), Some(subscription())));
}

fn start_member(rig: &mut Rig, id: &str, words: &str) -> Peer {
    let peer = join(rig, id, words, BACKLOG);
    consume(rig, &peer);
    rig.run_until_idle();
    peer
}

fn add_absent_member(rig: &mut Rig, id: &str, words: &str) {
    let peer = join(rig, id, words, BACKLOG);
    rig.disconnect(peer);
}

fn message(key: &str) -> Publish {
    Publish { persistent: true, ..Publish::new(name(crate::AMQ_TOPIC), name(key), frame(key)) }
}

/// Publishes `word.0`, `word.1` and so on, with the key as the body.
fn publish(rig: &mut Rig, word: &str, count: u64) {
    let mut peer = rig.connect();
    rig.send(&mut peer, (0..count).map(|n| Request::Publish(message(&format!("{word}.{n}")))).collect());
    rig.run_until_idle();
}

fn settle(rig: &mut Rig, peer: &mut Peer, delivery: &Delivery, outcome: Outcome) {
    rig.call(peer, Request::Settle(settlement(1, &[seq(delivery)], outcome))).expect("settled");
}

fn stored(rig: &Rig) -> u64 {
    rig.shard.logged().queues().filter(|queue| queue.spec.name == SESSION_QUEUE).map(|q| q.count).sum()
}

/// Runs `start`, and passes until the shard is idle. Returns the most filter evaluations of one pass.
fn peak_work(rig: &mut Rig, start: &mut dyn FnMut(&mut Rig)) -> u64 {
    let mut before = rig.shard.read_filters_evaluated();
    let mut peak = 0;
    start(rig);
    loop {
        rig.pass();
        let after = rig.shard.read_filters_evaluated();
        peak = peak.max(after - std::mem::replace(&mut before, after));
        if rig.store.release(usize::MAX) == 0 && !rig.shard.has_more() {
            return peak;
        }
    }
}

/// Returns a shard with a full backlog for the absent member `a`, followed by two messages for the absent `b`.
fn with_backlog() -> Rig {
    let mut rig = Rig::new();
    add_absent_member(&mut rig, "a", "a");
    add_absent_member(&mut rig, "b", "b");
    publish(&mut rig, "a", BACKLOG);
    publish(&mut rig, "b", 2);
    rig
}

#[test]
fn messages_that_a_member_may_not_read_add_nothing_to_the_index() {
    let mut rig = with_backlog();
    let mut b = start_member(&mut rig, "b", "b");
    assert_eq!(b.texts(), ["b.0", "b.1"]);
    assert_eq!(rig.shard.queues().skipped_bytes(), 0);
    let received = start_member(&mut rig, "a", "a").texts();
    assert_eq!(received, (0..BACKLOG).map(|n| format!("a.{n}")).collect::<Vec<_>>());
    rig.shard.check_invariants();
}

#[test]
fn member_passes_over_a_backlog_in_slices() {
    let mut rig = with_backlog();
    let mut b = join(&mut rig, "b", "b", BACKLOG);
    let peak = peak_work(&mut rig, &mut |rig| consume(rig, &b));
    assert_eq!(b.texts(), ["b.0", "b.1"]);
    assert!(peak <= 2 * SLICE, "{peak}");
}

#[test]
fn body_behind_a_backlog_is_read_from_the_store() {
    let rig = with_backlog();
    let mut rig = Rig::on(&rig.store, rig.now);
    assert_eq!(start_member(&mut rig, "b", "b").texts(), ["b.0", "b.1"]);
}

#[test]
fn member_gets_a_returned_message_without_examining_the_backlog_again() {
    let mut rig = Rig::new();
    add_absent_member(&mut rig, "a", "a");
    let mut first = start_member(&mut rig, "first", "b|c");
    publish(&mut rig, "c", 1);
    publish(&mut rig, "b", 1);
    publish(&mut rig, "a", SLICE);
    assert_eq!(first.texts(), ["c.0", "b.0"]);
    let mut second = start_member(&mut rig, "second", "b");

    let before = rig.shard.read_filters_evaluated();
    rig.disconnect(first);
    assert_eq!(second.texts(), ["b.0"]);
    assert!(rig.shard.read_filters_evaluated() - before < 10);
    rig.shard.check_invariants();
}

#[test]
fn forbidden_message_that_another_member_refused_does_not_hide_later_ones() {
    let mut rig = Rig::new();
    let mut first = start_member(&mut rig, "first", "a|b|c");
    for word in ["a", "b"] {
        publish(&mut rig, word, 1);
    }
    for delivery in first.deliveries() {
        settle(&mut rig, &mut first, &delivery, Outcome::Undeliverable);
    }
    assert_eq!(start_member(&mut rig, "b", "b").texts(), ["b.0"]);
    assert_eq!(start_member(&mut rig, "a", "a").texts(), ["a.0"]);
    rig.shard.check_invariants();
}

#[test]
fn member_gets_no_expired_message_from_behind_a_backlog() {
    let mut rig = Rig::new();
    add_absent_member(&mut rig, "a", "a");
    publish(&mut rig, "a", 1);
    let mut publisher = rig.connect();
    rig.put(&mut publisher, Publish { ttl_ms: Some(10), ..message("b.expired") });
    publish(&mut rig, "b", 1);
    rig.wait(20);
    let deliveries = start_member(&mut rig, "b", "b").deliveries();
    assert_eq!(deliveries.iter().map(text).collect::<Vec<_>>(), ["b.0"]);
    assert_eq!(stored(&rig), 2);
    rig.shard.check_invariants();
}

/// Opens the session `id`, and returns whether the login was admitted.
fn is_admitted(rig: &mut Rig, peer: &mut Peer, id: &str, login: Principal, messages_max: u64) -> bool {
    let open = Authorized::unchecked(SessionRequest::Open(spec(id, messages_max)));
    submit(rig, peer, StoreStep::Session(RequestId(1), namespace(), login, open));
    rig.run_until_idle();
    let effects = peer.effects();
    let [Effect::Reply(_, result)] = &effects[..] else { panic!("{effects:?}") };
    result.is_ok()
}

fn renew(rig: &mut Rig, peer: &Peer, words: &str) {
    submit(rig, peer, StoreStep::Renew(login(words)));
    rig.run_until_idle();
}

#[test]
fn renewed_member_gets_the_messages_that_it_had_passed_over() {
    let mut rig = Rig::new();
    add_absent_member(&mut rig, "b", "b");
    let mut member = start_member(&mut rig, "a", "a");
    publish(&mut rig, "b", 2);
    publish(&mut rig, "a", 1);
    assert_eq!(member.texts(), ["a.0"]);
    renew(&mut rig, &member, "a|b");
    assert_eq!(member.texts(), ["b.0", "b.1"]);
    rig.shard.check_invariants();
}

#[test]
fn login_from_before_a_renewal_leaves_the_backlog_in_its_group() {
    let mut rig = Rig::new();
    let member = join(&mut rig, "member", "a", BACKLOG);
    renew(&mut rig, &member, "a|b");
    publish(&mut rig, "b", 2);
    // The restart precedes the disconnect, which would also store the session.
    let mut rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert!(is_admitted(&mut rig, &mut peer, "member", login("a"), BACKLOG));
    rig.disconnect(peer);
    assert_eq!(start_member(&mut rig, "member", "a|b").texts(), ["b.0", "b.1"]);
}

#[test]
fn public_topics_do_not_displace_the_backlog_of_a_group() {
    const LIMIT: u64 = 10;
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    assert!(is_admitted(&mut rig, &mut peer, "b", login("b|public").with_own_rights(login("b")), LIMIT));
    request(&mut rig, &peer, "b", SessionRequest::Subscribe(vec![subscription()]));
    rig.run_until_idle();
    rig.disconnect(peer);
    publish(&mut rig, "b", 2);
    publish(&mut rig, "public", 2 * LIMIT);
    let mut rig = Rig::on(&rig.store, rig.now);
    publish(&mut rig, "public", 2 * LIMIT);
    assert_eq!(start_member(&mut rig, "b", "b").texts(), ["b.0", "b.1"]);
}

#[test]
fn sweep_is_spread_over_publishes_and_keeps_up_with_them() {
    const READERS: u64 = 16;
    const LIMIT: u64 = 50;
    let mut rig = Rig::new();
    for reader in 0..READERS {
        let word = format!("r{reader}");
        let peer = join(&mut rig, &word, &word, LIMIT);
        rig.disconnect(peer);
    }
    let mut publisher = rig.connect();
    for n in 0..3 * READERS * LIMIT {
        // Distinct keys, so that each message is matched against every reader.
        let publish = Request::Publish(message(&format!("r{}.{n}", n % READERS)));
        let peak = peak_work(&mut rig, &mut |rig| drop(rig.send(&mut publisher, vec![publish.clone()])));
        assert!(peak <= SLICE + READERS, "{peak} at message {n}");
    }
    assert!((READERS * LIMIT..READERS * LIMIT * 5 / 4).contains(&stored(&rig)), "{}", stored(&rig));
}
