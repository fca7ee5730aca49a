//! What bunqueue changed from 2.9.6 to 2.9.22. The expected values come from its changelog and source.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::wait_until;

use crate::bunqueue::limits::{push, started};
use crate::bunqueue::replay::now_ms;

fn id(id: &str) -> (&'static str, Value) {
    ("id", id.into())
}

fn queue() -> (&'static str, Value) {
    ("queue", "q".into())
}

fn job(client: &mut Bunqueue, job_id: &str) -> Value {
    client.ok("GetJob", [id(job_id)]).get("job").clone()
}

fn state(client: &mut Bunqueue, job_id: &str) -> String {
    client.ok("GetState", [id(job_id)]).get("state").text().to_owned()
}

fn complete_next(client: &mut Bunqueue, result: Value) {
    let job_id = client.ok("PULL", [queue()]).get("job").get("id").clone();
    client.ok("ACK", [("id", job_id), ("result", result)]);
}

fn capped_backoff() -> Value {
    map([("type", "exponential".into()), ("delay", 60_000.into()), ("maxDelay", 500.into())])
}

/// Fails an attempt, and checks that the job is due again after 500 ms.
#[track_caller]
fn assert_capped_retry(client: &mut Bunqueue, job_id: &str, token: Value) {
    client.ok("FAIL", [id(job_id), ("token", token)]);
    let job = job(client, job_id);
    let failed_ms = job.get("timeline").list().last().expect("a step").get("timestamp").number();
    assert_eq!(job.get("runAt").number() - failed_ms, 500.0);
    assert_eq!(*job.get("backoffConfig"), capped_backoff());
}

/// Waits for the next job, and returns its id and token.
fn lock_next(client: &mut Bunqueue) -> (String, Value) {
    let reply = client.ok("PULL", [queue(), ("owner", "w".into()), ("timeout", 20_000.into())]);
    (reply.get("job").get("id").text().to_owned(), reply.get("token").clone())
}

#[test]
fn max_delay_caps_the_backoff_after_an_update_and_a_crash() {
    let (gateway, mut client) = started();
    push(&mut client, "a", [("backoff", capped_backoff())]);
    let (_, token) = lock_next(&mut client);
    assert_capped_retry(&mut client, "a", token);
    client.ok("Update", [id("a"), ("data", 2.into())]);
    let (_, token) = lock_next(&mut client);
    // The recovered attempt fails without its frame having been read.
    let gateway = gateway.kill_and_restart();
    assert_capped_retry(&mut Bunqueue::connect(&gateway.address("bunqueue")), "a", token);
}

#[test]
fn max_delay_applies_to_flows_schedules_and_repetitions() {
    let (_gateway, mut client) = started();
    let backoff = || ("backoff", capped_backoff());
    let fail_next = |client: &mut Bunqueue| {
        let (job_id, token) = lock_next(client);
        assert_capped_retry(client, &job_id, token);
        client.ok("Cancel", [id(&job_id)]);
    };
    let flow = vec![map([id("f"), queue(), ("input", map([("data", map([])), backoff()]))])];
    client.ok("PUSHF", [("jobs", flow.into())]);
    fail_next(&mut client);

    let every = ("repeatEvery", 3_600_000.into());
    let at_once = ("immediately", true.into());
    client.ok("Cron", [("name", "c".into()), queue(), every, at_once, ("jobOptions", map([backoff()]))]);
    fail_next(&mut client);

    client.ok("PUSH", [queue(), backoff(), ("repeat", map([("every", "1".into())]))]);
    complete_next(&mut client, Value::Absent);
    fail_next(&mut client);
}

#[test]
fn wait_gets_the_result_of_a_job_that_was_removed_on_completion() {
    let (_gateway, mut client) = started();
    for result in [map([("n", 1.into())]), Value::Nil, false.into(), 0.into(), Value::Absent] {
        push(&mut client, "a", [("removeOnComplete", true.into())]);
        complete_next(&mut client, result.clone());
        let reply = client.ok("WaitJob", [id("a")]);
        assert_eq!((reply.get("completed"), reply.get("result")), (&true.into(), &result));
        assert_eq!(*client.ok("GetResult", [id("a")]).get("result"), Value::Absent);
    }
}

#[test]
fn result_of_a_removed_job_is_dropped_with_its_id_or_queue() {
    let (_gateway, mut client) = started();
    let removals: [fn(&mut Bunqueue); 3] = [
        |client| assert_eq!(client.fails("Cancel", [id("a")]), "Job not found or cannot be cancelled"),
        |client| drop(client.ok("Obliterate", [queue()])),
        |client| {
            push(client, "a", []);
            assert_eq!(
                *client.ok("WaitJob", [id("a"), ("timeout", 0.into())]).get("completed"),
                false.into()
            );
            client.ok("Drain", [queue()]);
        },
    ];
    for remove in removals {
        push(&mut client, "a", [("removeOnComplete", true.into())]);
        complete_next(&mut client, 1.into());
        remove(&mut client);
        assert_eq!(client.fails("WaitJob", [id("a")]), "Job not found");
    }
}

#[test]
fn cancel_removes_a_completed_job_for_good() {
    let (gateway, mut client) = started();
    push(&mut client, "a", []);
    complete_next(&mut client, 1.into());
    client.ok("SubscribeEvents", [queue()]);
    client.ok("Cancel", [id("a")]);
    let event = client.event();
    assert_eq!([event.get("eventType").text(), event.get("prev").text()], ["removed", "completed"]);
    assert_eq!(client.fails("WaitJob", [id("a")]), "Job not found");
    push(&mut client, "b", [("dependsOn", vec!["a"].into())]);
    assert_eq!(state(&mut client, "b"), "waiting");
    let gateway = gateway.kill_and_restart();
    assert_eq!(state(&mut Bunqueue::connect(&gateway.address("bunqueue")), "a"), "unknown");
}

#[test]
fn cancel_names_the_state_that_prevents_it() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    client.ok("PULL", [queue()]);
    assert_eq!(
        client.fails("Cancel", [id("a")]),
        "Job cannot be cancelled: not in queue (current state: active)"
    );
    client.ok("Discard", [id("a")]);
    assert_eq!(
        client.fails("Cancel", [id("a")]),
        "Job cannot be cancelled: not in queue (current state: failed)"
    );
}

#[test]
fn subscription_receives_only_its_event_types() {
    let (_gateway, mut client) = started();
    let run = |client: &mut Bunqueue| {
        push(client, "a", []);
        complete_next(client, 1.into());
    };
    client.ok("SubscribeEvents", [queue(), ("eventTypes", vec!["completed", "future"].into())]);
    run(&mut client);
    client.ok("SubscribeEvents", [queue(), ("eventTypes", Value::Nil)]);
    run(&mut client);
    let types = [(); 4].map(|()| client.event().get("eventType").text().to_owned());
    assert_eq!(types, ["completed", "pushed", "pulled", "completed"]);
    let invalid: [Value; 6] = [
        "completed".into(),
        Value::List(Vec::new()),
        vec![""].into(),
        vec![1].into(),
        vec!["x".repeat(65)].into(),
        vec!["x"; 33].into(),
    ];
    for types in invalid {
        let error = client.fails("SubscribeEvents", [queue(), ("eventTypes", types)]);
        assert_eq!(error, "eventTypes must be an array of 1 to 32 event type names");
    }
}

#[test]
fn job_with_a_negative_delay_runs_before_later_jobs() {
    let (gateway, mut client) = started();
    push(&mut client, "now", []);
    push(&mut client, "late", [("delay", (-3_600_000).into())]);
    push(&mut client, "later", [("delay", "-7200000".into())]);
    push(&mut client, "ancient", [("delay", (-1e300).into())]);
    let late = job(&mut client, "late");
    assert_eq!(late.get("state").text(), "waiting");
    assert_eq!(late.get("runAt").number() - late.get("createdAt").number(), -3_600_000.0);
    let gateway = gateway.kill_and_restart();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    assert_eq!([(); 4].map(|()| lock_next(&mut client).0), ["ancient", "later", "late", "now"]);
}

#[test]
fn longest_durations_neither_overflow_nor_end_early() {
    let (gateway, mut client) = started();
    let forever = |name| (name, Value::from(1e300));
    push(&mut client, "delayed", [forever("delay")]);
    push(&mut client, "active", [forever("timeout"), forever("ttl"), forever("stallTimeout")]);
    client.ok("PULL", [queue(), ("owner", "w".into()), forever("lockTtl")]);
    client.ok("PUSH", [queue(), ("repeat", map([forever("every")]))]);
    complete_next(&mut client, Value::Absent);
    let gateway = gateway.kill_and_restart();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    assert_eq!(["delayed", "active"].map(|job_id| state(&mut client, job_id)), ["delayed", "active"]);
    assert_eq!(client.ok("GetJobCounts", [queue()]).get("counts").get("delayed").number(), 2.0);
    assert!(job(&mut client, "delayed").get("runAt").number() - now_ms() > 4.3e15);
}

#[test]
fn retry_of_a_completed_job_starts_without_progress() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    client.ok("PULL", [queue()]);
    client.ok("Progress", [id("a"), ("progress", 80.into()), ("message", "almost".into())]);
    client.ok("ACK", [id("a")]);
    client.ok("RetryCompleted", [queue()]);
    let job = job(&mut client, "a");
    assert_eq!((job.get("progress"), job.get("progressMessage")), (&0.into(), &Value::Nil));
}

#[test]
fn update_may_exceed_the_size_limit_of_a_push() {
    let (_gateway, mut client) = started();
    push(&mut client, "a", []);
    let data = |mib: usize| ("data", Value::from("x".repeat(mib << 20)));
    client.ok("Update", [id("a"), data(11)]);
    assert_eq!(job(&mut client, "a").get("data").text().len(), 11 << 20);
    assert_eq!(
        client.fails("Update", [id("a"), data(16)]),
        "job data too large: 16777221 bytes, maximum is 16777216"
    );
}

#[test]
fn expired_lock_of_a_last_attempt_fails_the_whole_branch_of_a_flow() {
    let (_gateway, mut client) = started();
    let child_of = |parent: &str| {
        let data = map([("__parentId", parent.into()), ("__parentQueue", "q".into())]);
        [
            ("parentId", parent.into()),
            ("data", data),
            ("failParentOnFailure", true.into()),
            ("maxAttempts", 1.into()),
        ]
    };
    push(&mut client, "root", []);
    push(&mut client, "middle", child_of("root"));
    push(&mut client, "leaf", child_of("middle"));
    client.ok("PULL", [queue(), ("owner", "w".into()), ("lockTtl", 1.into())]);
    wait_until("the root fails", || (state(&mut client, "root") == "failed").then_some(()));
    let reason = "Child job middle failed: Child job leaf failed: Lock expired at max attempts (1)";
    assert_eq!(job(&mut client, "root").get("failedReason").text(), reason);
}
