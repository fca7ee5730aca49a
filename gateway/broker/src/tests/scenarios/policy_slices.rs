//! Policy patterns are evaluated a few per pass, and still apply to every message.

use serde_json::json;
use tokio::sync::oneshot;

use super::jobs::new_job;
use super::rig::{Peer, Rig, info, message, name, queue};
use crate::access::Principal;
use crate::handle::route_request;
use crate::shard::command::{Command, VhostChange};
use crate::shared::ObjectKind;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::policy::{Policy, PolicyChange, PolicyKind};
use crate::types::request::{Define, JobRequest, NewJob, Publish, PublishKind, Reply, Request};

type Answer = oneshot::Receiver<Result<Reply, BrokerError>>;

const BACKTRACKING: &str = r"^(\w+[.-]?)+(?<!tmp)\.dlq$";
/// A pass has three slices, and each evaluates one backtracking pattern.
const EVALUATIONS_PER_PASS_MAX: u64 = 3;

fn submit(
    rig: &mut Rig,
    command: impl FnOnce(oneshot::Sender<Result<Reply, BrokerError>>) -> Command,
) -> Answer {
    let (reply, answer) = oneshot::channel();
    rig.shard.handle(command(reply), rig.now);
    answer
}

fn change(rig: &mut Rig, change: PolicyChange) -> Answer {
    submit(rig, |reply| Command::Policy { vhost: name("/"), change, reply })
}

/// Submits a policy that limits queues to one message.
fn put(rig: &mut Rig, policy: &str, pattern: &str, priority: i64) -> Answer {
    let definition = json!({ "max-length": 1 });
    let body =
        json!({ "pattern": pattern, "apply-to": "queues", "priority": priority, "definition": definition });
    change(rig, PolicyChange::Put(Policy::from_json(PolicyKind::Regular, policy, &body).expect("a policy")))
}

fn call_in_other_vhost(rig: &mut Rig, request: Request) -> Answer {
    let vhost = name("other");
    let task = Box::new(route_request(rig.shared(), &Principal::unrestricted(name("test")), &vhost, request));
    submit(rig, |reply| Command::Call { vhost, task, caller: None, permit: None, reply })
}

/// Returns a shard with the queues `q0.dlq`, `q1.retry` and so on, and the queue `q` in another vhost.
fn setup(queues: usize) -> (Rig, Peer) {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    submit(&mut rig, |reply| Command::ChangeVhost { vhost: name("other"), change: VhostChange::Add, reply });
    call_in_other_vhost(&mut rig, queue("q", QueueProperties::default()));
    rig.send(&mut peer, (0..queues).map(|i| queue(&queue_name(i), QueueProperties::default())).collect());
    rig.run_until_idle();
    (rig, peer)
}

fn queue_name(i: usize) -> String {
    format!("q{i}.{}", if i.is_multiple_of(2) { "dlq" } else { "retry" })
}

fn policy_of(rig: &Rig, queue: &str) -> Option<String> {
    let selection = rig.shared().policies.selection(&name("/"), ObjectKind::Queue, &name(queue))?;
    selection.describe().policy.map(|policy| policy.to_string())
}

#[track_caller]
fn assert_even_queues_have(rig: &Rig, queues: usize, policy: &str) {
    for i in 0..queues {
        assert_eq!(
            policy_of(rig, &queue_name(i)).as_deref(),
            i.is_multiple_of(2).then_some(policy),
            "queue {i}"
        );
    }
}

/// Runs `start` and a pass, makes it durable, and checks how many patterns that took.
#[track_caller]
fn bounded_pass<T>(rig: &mut Rig, start: impl FnOnce(&mut Rig) -> T) -> T {
    let before = rig.shard.patterns_evaluated();
    let result = start(rig);
    rig.pass();
    rig.store.release(usize::MAX);
    let evaluated = rig.shard.patterns_evaluated() - before;
    assert!(evaluated <= EVALUATIONS_PER_PASS_MAX, "{evaluated} patterns in one pass");
    result
}

/// Checks that a publish in the other vhost is confirmed while the matching is still going on.
#[track_caller]
fn assert_other_vhost_is_served(rig: &mut Rig) {
    let mut confirm = bounded_pass(rig, |rig| call_in_other_vhost(rig, Request::Publish(message("q", "m"))));
    bounded_pass(rig, |_| ());
    assert!(matches!(confirm.try_recv(), Ok(Ok(Reply::Published(published))) if published.queues == 1));
    assert!(rig.shard.has_more());
}

fn finish_in_bounded_passes(rig: &mut Rig) {
    while rig.shard.has_more() {
        bounded_pass(rig, |_| ());
    }
    rig.run_until_idle();
}

fn restart(rig: Rig) -> Rig {
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    Rig::on(store, now)
}

fn stored_outcomes(rig: &Rig) -> usize {
    rig.shard.logged().kv.iter().filter(|value| value.key.namespace == "framegate.policy.matches").count()
}

#[test]
fn a_change_is_applied_in_slices_and_answered_after_the_last() {
    let (mut rig, mut peer) = setup(100);
    let mut answer = bounded_pass(&mut rig, |rig| put(rig, "p", BACKTRACKING, 0));
    assert_other_vhost_is_served(&mut rig);
    // The vhost itself is served too, and a queue that is declared meanwhile gets the new policy.
    bounded_pass(&mut rig, |rig| rig.send(&mut peer, vec![queue("late.dlq", QueueProperties::default())]));
    assert_eq!((policy_of(&rig, "late.dlq").as_deref(), policy_of(&rig, "q98.dlq")), (Some("p"), None));
    while answer.try_recv().is_err() {
        bounded_pass(&mut rig, |_| ());
    }
    assert_even_queues_have(&rig, 100, "p");
    assert_eq!(rig.shard.patterns_evaluated(), 101);
}

#[test]
fn overlapping_changes_apply_in_order() {
    let (mut rig, _peer) = setup(20);
    let mut answers = [
        put(&mut rig, "a", BACKTRACKING, 0),
        put(&mut rig, "b", r"(?<=\.)dlq", 5),
        put(&mut rig, "c", "dlq$", 3),
        change(&mut rig, PolicyChange::Delete(PolicyKind::Regular, name("b"))),
        put(&mut rig, "a", r"dlq(?!x)", 1),
    ];
    rig.run_until_idle();
    let replaced =
        answers.each_mut().map(|answer| matches!(answer.try_recv().unwrap().unwrap(), Reply::Removed { .. }));
    assert_eq!(replaced, [false, false, false, true, true]);
    assert_even_queues_have(&rig, 20, "c");
    assert_even_queues_have(&restart(rig), 20, "c");
}

#[test]
fn creations_wait_for_their_policy_while_other_vhosts_go_on() {
    let names = || (0..20).map(queue_name);
    let creating =
        |queue: &str| Request::Publish(Publish { kind: PublishKind::Queue, ..message(queue, "m") });
    let declarations =
        names().flat_map(|name| [queue(&name, QueueProperties::default()), creating(&name), creating(&name)]);
    let twice = || names().chain(names());
    let jobs = twice().map(|queue| NewJob { queue: name(&queue), id: None, ..new_job("job") });
    let batches = [
        declarations.collect(),
        twice().map(|queue| creating(&queue)).collect(),
        vec![Request::Atomic(twice().map(|queue| creating(&queue)).collect())],
        vec![Request::Job(Box::new(JobRequest::Push(jobs.collect())))],
    ];
    for requests in batches {
        let has_jobs = matches!(requests[0], Request::Job(_));
        let (mut rig, mut peer) = setup(0);
        for i in 0..4 {
            put(&mut rig, &format!("p{i}"), &format!(r"\.dlq(?!{i})"), i);
        }
        rig.run_until_idle();
        bounded_pass(&mut rig, |rig| rig.send(&mut peer, requests));
        // Closing the connection must not overtake its requests.
        rig.drop_connection(peer.id);
        assert_other_vhost_is_served(&mut rig);
        finish_in_bounded_passes(&mut rig);
        assert_even_queues_have(&rig, 20, "p3");
        let mut peer = rig.connect();
        assert_eq!(info(&mut rig, &mut peer, "q19.retry").ready, 2);
        assert!(has_jobs || info(&mut rig, &mut peer, "q18.dlq").ready == 1);
    }
}

#[test]
fn server_named_queues_are_declared_one_per_slice() {
    let (mut rig, mut peer) = setup(0);
    put(&mut rig, "p", "^(?!tmp)", 0);
    rig.run_until_idle();
    let requests = vec![Request::Define(Define::Queue(QueueSpec::default())); 20];
    bounded_pass(&mut rig, |rig| rig.send(&mut peer, requests));
    assert_other_vhost_is_served(&mut rig);
    finish_in_bounded_passes(&mut rig);
    assert_eq!((rig.shard.patterns_evaluated(), stored_outcomes(&rig)), (20, 0));
}

#[test]
fn a_restart_evaluates_no_backtracking_pattern() {
    let (mut rig, mut peer) = setup(30);
    put(&mut rig, "p", BACKTRACKING, 0);
    rig.run_until_idle();
    rig.call(&mut peer, queue(&queue_name(30), QueueProperties::default())).expect("a queue");
    let mut rig = restart(rig);
    assert_eq!(rig.shard.patterns_evaluated(), 0);
    assert_even_queues_have(&rig, 31, "p");

    let mut peer = rig.connect();
    let delete = Define::DeleteQueue { name: name("q0.dlq"), if_unused: false, if_empty: false };
    rig.call(&mut peer, Request::Define(delete)).expect("a deletion");
    assert_eq!(stored_outcomes(&rig), 30);
    change(&mut rig, PolicyChange::Delete(PolicyKind::Regular, name("p")));
    rig.run_until_idle();
    assert_eq!((stored_outcomes(&rig), policy_of(&rig, "q2.dlq")), (0, None));
    rig.assert_log_matches_state();
}

#[test]
fn a_restart_completes_an_interrupted_change() {
    let (mut rig, _peer) = setup(30);
    bounded_pass(&mut rig, |rig| put(rig, "p", BACKTRACKING, 0));
    assert_eq!(policy_of(&rig, "q28.dlq"), None);
    let rig = restart(rig);
    assert_even_queues_have(&rig, 30, "p");
    assert_eq!(restart(rig).shard.patterns_evaluated(), 0);
}

#[test]
fn deleting_the_vhost_fails_its_unfinished_changes() {
    let (mut rig, _peer) = setup(30);
    let answers = [put(&mut rig, "a", BACKTRACKING, 0), put(&mut rig, "b", "dlq", 0)];
    rig.pass();
    submit(&mut rig, |reply| Command::ChangeVhost { vhost: name("/"), change: VhostChange::Remove, reply });
    rig.run_until_idle();
    for mut answer in answers {
        assert!(matches!(answer.try_recv(), Ok(Err(BrokerError::NotFound { .. }))));
    }
    assert_eq!(stored_outcomes(&rig), 0);
}

#[test]
fn a_new_policy_evaluates_only_its_own_pattern() {
    let (mut rig, _peer) = setup(10);
    for priority in 0..100 {
        put(&mut rig, &format!("p{priority:03}"), "dlq$", priority);
        rig.run_until_idle();
    }
    assert_even_queues_have(&rig, 10, "p099");
    assert_eq!(rig.shard.patterns_evaluated(), 100 * 10);
}

/// The texts are a fixture. If they change, the old ones need a migration.
#[test]
fn exemption_of_a_relays_queue_is_stored_in_format_1() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let declaration = queue("framegate.route.0123456789abcdef0123456789abcdef", QueueProperties::default());
    rig.call(&mut peer, declaration).expect("declare failed");

    let state = rig.shard.logged();
    let keys: Vec<_> = state.kv.iter().map(|value| (&*value.key.namespace, &*value.key.key)).collect();
    let mark = "framegate.policy-exempt/framegate.route.0123456789abcdef0123456789abcdef";
    assert_eq!(keys, [("framegate.restrictions", mark)]);
    assert!(state.queues().all(|queue| queue.spec.properties.arguments.is_empty()));
}
