//! Calls that belong to no connection, such as HTTP long polls. A cancelled pull stops waiting and loses no
//! messages.

use tokio::sync::oneshot;

use super::groups::{declare, event, group, info, publish};
use super::rig::{Peer, Rig, message, name, queue, text};
use super::store::Store;
use crate::access::Principal;
use crate::clock::Now;
use crate::destination::Authorized;
use crate::shard::command::{Command, Task};
use crate::types::definition::QueueProperties;
use crate::types::error::BrokerError;
use crate::types::group::Member;
use crate::types::ids::{ConsumerId, Token};
use crate::types::message::{Delivery, SentLease};
use crate::types::request::{Fetch, Lease, Outcome, Reply, Request, Settle};

type ReplyReceiver = oneshot::Receiver<Result<Reply, BrokerError>>;

pub(super) fn call(rig: &mut Rig, request: Request) -> ReplyReceiver {
    call_as(rig, None, Task::Request(Authorized::unchecked(request)))
}

pub(super) fn call_as(rig: &mut Rig, caller: Option<Box<Principal>>, task: Task) -> ReplyReceiver {
    let (reply, answer) = oneshot::channel();
    let task = Box::new(task);
    rig.shard.handle(Command::Call { vhost: name("/"), task, caller, permit: None, reply }, rig.now);
    rig.pass();
    answer
}

fn fetch() -> Fetch {
    Fetch {
        consumer: ConsumerId(0),
        queue: name("orders"),
        max: 1,
        wait_ms: 300_000,
        auto_ack: false,
        lease_ms: None,
        tokens: true,
    }
}

fn pull(rig: &mut Rig) -> ReplyReceiver {
    call(rig, Request::FetchGroup(fetch(), Member::of(name("g"))))
}

fn expect_fetched(answer: &mut ReplyReceiver) -> Vec<Delivery> {
    match answer.try_recv() {
        Ok(Ok(Reply::Fetched { messages, .. })) => messages,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Reports that a caller has gone away. `unread` has the tokens of deliveries that it never received.
fn cancel_call(rig: &mut Rig, unread: Vec<Token>) {
    rig.shard.handle(Command::CallCancelled { unread }, rig.now);
    rig.pass();
}

fn member_count(rig: &mut Rig, peer: &mut Peer) -> usize {
    info(rig, peer, "g").members.len()
}

#[test]
fn cancelled_pull_leaves_the_group() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    let cancelled = pull(&mut rig);
    let mut waiting = pull(&mut rig);
    assert_eq!(member_count(&mut rig, &mut peer), 2);
    drop(cancelled);
    cancel_call(&mut rig, Vec::new());
    assert_eq!(member_count(&mut rig, &mut peer), 1);
    publish(&mut rig, &mut peer, &["a"]);
    assert_eq!(
        expect_fetched(&mut waiting).iter().map(|d| (text(d), d.attempt)).collect::<Vec<_>>(),
        [("a".into(), 1)]
    );
}

#[test]
fn unread_reply_does_not_count_as_an_attempt() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    let mut unread = pull(&mut rig);
    rig.call(&mut peer, event("a")).expect("publish failed");
    let delivered = expect_fetched(&mut unread);
    cancel_call(&mut rig, delivered.iter().filter_map(|delivery| delivery.token).collect());
    let redelivered = expect_fetched(&mut pull(&mut rig));
    assert_eq!(redelivered.iter().map(|d| (text(d), d.attempt)).collect::<Vec<_>>(), [("a".into(), 1)]);
    assert_eq!(info(&mut rig, &mut peer, "g").unacked, 1);
}

#[test]
fn pull_that_is_cancelled_while_its_reply_waits_for_durability_returns_the_message() {
    let mut rig = Rig::on(Store::shared_files(), Now { wall_ms: 1_000_000, mono_ms: 10 });
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("orders", QueueProperties::default())).expect("declaration failed");
    let mut cancelled = call(&mut rig, Request::Fetch(fetch()));
    rig.send(&mut peer, vec![Request::Publish(message("orders", "a"))]);
    rig.pass();
    assert!(cancelled.try_recv().is_err(), "the message is not durable yet");
    drop(cancelled);
    cancel_call(&mut rig, Vec::new());
    let mut next = call(&mut rig, Request::Fetch(fetch()));
    rig.run_until_idle();
    let redelivered = expect_fetched(&mut next);
    assert_eq!(redelivered.iter().map(|d| (text(d), d.attempt)).collect::<Vec<_>>(), [("a".into(), 1)]);
}

/// Fetches a message from `orders` with the default lease of 30 s.
fn fetch_one(rig: &mut Rig) -> Delivery {
    let mut answer = call(rig, Request::Fetch(fetch()));
    rig.run_until_idle();
    expect_fetched(&mut answer).remove(0)
}

#[test]
fn uncounted_lease_expires_without_an_attempt_unless_its_client_extends_it() {
    for (is_extended, attempt) in [(false, 1), (true, 2)] {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        rig.call(&mut peer, queue("orders", QueueProperties::default())).expect("declaration failed");
        rig.put(&mut peer, message("orders", "a"));
        let token = fetch_one(&mut rig).token.expect("missing token");
        rig.shard.handle(Command::MarkUncounted(vec![SentLease::Message(token)]), rig.now);
        if is_extended {
            let outcome = Outcome::Extend { lease_ms: 1000 };
            let settle = Settle::new(Lease::Token(token), outcome).with_reply();
            let mut answer = call(&mut rig, Request::Settle(settle));
            rig.run_until_idle();
            assert!(matches!(answer.try_recv(), Ok(Ok(Reply::Settled { count: 1 }))));
        }
        rig.wait(30_001);
        rig.run_until_idle();
        assert_eq!(fetch_one(&mut rig).attempt, attempt);
    }
}

#[test]
fn ack_reply_waits_for_durability() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, group("g"));
    let mut pulled = pull(&mut rig);
    publish(&mut rig, &mut peer, &["a"]);
    let token = expect_fetched(&mut pulled)[0].token.expect("missing token");
    let settle = Settle::new(Lease::Token(token), Outcome::Ack).with_reply();
    let mut answer = call(&mut rig, Request::Settle(settle));
    assert!(answer.try_recv().is_err(), "the ack is not durable yet");
    rig.run_until_idle();
    assert!(matches!(answer.try_recv(), Ok(Ok(Reply::Settled { count: 1 }))));
}
