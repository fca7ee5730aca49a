//! Users of one vhost cannot access each other's jobs, schedules or workers through shared names.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::{Gateway, Options};

use super::{complete, state};

/// Users `a` and `b` have all rights on their own prefix; `producer` may only write to the queues of `a`.
fn start() -> (Gateway, [Bunqueue; 3]) {
    start_with(("producer", "a[.].*", ""))
}

/// Like `start`, with another third user: its name, its `write` pattern and its other two patterns.
fn start_with(third: (&str, &str, &str)) -> (Gateway, [Bunqueue; 3]) {
    let users = [("a", "a[.].*", "a[.].*"), ("b", "b[.].*", "b[.].*"), third];
    let config = users.map(|(name, write, rest)| {
        format!(
            "[[auth.tokens]]\nname = '{name}'\ntoken = 'token-of-the-user-{name}'\n\
             permissions = [{{ vhost = '/', configure = '{rest}', write = '{write}', read = '{rest}' }}]\n"
        )
    });
    let gateway = Gateway::start_with(Options::default().config(&config.concat()));
    let clients = users.map(|(name, ..)| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        client.ok("Auth", [("token", format!("token-of-the-user-{name}").into())]);
        client
    });
    (gateway, clients)
}

#[track_caller]
fn assert_forbidden(error: &str) {
    assert!(error.contains("refused for user 'b'"), "{error}");
}

#[test]
fn a_push_cannot_replace_or_link_to_another_users_job() {
    let (_gateway, [mut user_a, mut user_b, mut producer]) = start();
    complete(&mut user_a, "a.q", "done", "secret".into());
    user_a.ok("PUSH", [("queue", "a.q".into()), ("jobId", "open".into())]);
    for id in ["done", "open"] {
        let queue = || ("queue", Value::from("b.q"));
        for link in [
            ("jobId", id.into()),
            ("parentId", id.into()),
            ("dependsOn", vec![id].into()),
            ("childrenIds", vec![id].into()),
        ] {
            assert_forbidden(&user_b.fails("PUSH", [queue(), link]));
        }
        assert_forbidden(
            &user_b.fails("PUSHB", [queue(), ("jobs", vec![map([("customId", id.into())])].into())]),
        );
        let flow = vec![map([("id", id.into()), queue(), ("input", map([("data", map([]))]))])];
        assert_forbidden(&user_b.fails("PUSHF", [("jobs", flow.into())]));
    }
    assert_eq!(["done", "open"].map(|id| state(&mut user_a, id)), ["completed", "waiting"]);
    producer.ok("PUSH", [("queue", "a.q".into()), ("dependsOn", vec!["open"].into())]);
}

#[test]
fn result_of_another_users_removed_job_stays_hidden() {
    let (_gateway, [mut user_a, mut user_b, mut producer]) = start();
    let id = || [("id", Value::from("gone"))];
    user_a.ok("PUSH", [("queue", "a.q".into()), ("jobId", "gone".into()), ("removeOnComplete", true.into())]);
    user_a.ok("PULL", [("queue", "a.q".into())]);
    user_a.ok("ACK", [("id", "gone".into()), ("result", "secret".into())]);
    for command in ["WaitJob", "Cancel"] {
        let error = user_b.fails(command, id());
        assert_forbidden(&error);
        assert!(!error.contains("a.q"), "{error}");
    }
    assert!(producer.fails("WaitJob", id()).contains("refused"));
    assert_eq!(user_a.ok("WaitJob", id()).get("result").text(), "secret");
}

#[test]
fn refused_subscription_keeps_the_previous_event_filter() {
    let (_gateway, [_, mut user_b, _]) = start();
    let subscription = |queue: &str, kind: &str| [("queue", queue.into()), ("eventTypes", vec![kind].into())];
    user_b.ok("SubscribeEvents", subscription("b.q", "completed"));
    assert_forbidden(&user_b.fails("SubscribeEvents", subscription("a.q", "pushed")));
    complete(&mut user_b, "b.q", "done", 1.into());
    assert_eq!(user_b.event().get("eventType").text(), "completed");
}

#[test]
fn earlier_reference_to_another_users_job_id_grants_no_access() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    let id = |id: &str| [("id", Value::from(id))];
    user_b.ok("PUSH", [("queue", "b.q".into()), ("jobId", "done".into())]);
    let wait = user_b.send("WaitJob", map(id("done")));
    user_b.ok("Cancel", id("done"));
    user_b.ok(
        "PUSH",
        [
            ("queue", "b.q".into()),
            ("jobId", "p".into()),
            ("childrenIds", vec!["done", "open"].into()),
            ("parentId", "open".into()),
            ("failParentOnFailure", true.into()),
        ],
    );
    complete(&mut user_a, "a.q", "done", "secret".into());
    user_a.ok("PUSH", [("queue", "a.q".into()), ("jobId", "open".into())]);

    assert_forbidden(user_b.reply(&wait).get("error").text());
    assert_eq!(user_b.ok("GetChildrenValues", id("p")).get("data").get("values"), &map([]));
    user_b.ok("RemoveUnprocessedChildren", id("p"));
    assert_eq!(state(&mut user_a, "open"), "waiting");
    assert_forbidden(&user_b.fails("RemoveChildDependency", id("p")));
    user_b.ok("Discard", id("p"));
    assert_eq!(state(&mut user_a, "open"), "waiting");

    user_a.ok(
        "PUSH",
        [
            ("queue", "a.other".into()),
            ("jobId", "c".into()),
            ("parentId", "open".into()),
            ("failParentOnFailure", true.into()),
        ],
    );
    user_a.ok("Discard", id("c"));
    assert_eq!(state(&mut user_a, "open"), "failed");
}

#[test]
fn a_shared_worker_reaches_no_job_of_another_user_through_a_listed_id() {
    let (_gateway, [mut user_a, mut user_b, mut worker]) = start_with(("worker", ".*", ".*"));
    let job = |queue: &str, id: &str| [("queue", Value::from(queue)), ("jobId", id.into())];
    let ids = vec!["own-done", "own-open", "done", "open", "cancelled"];
    user_a.ok("PUSH", job("a.q", "cancelled"));
    user_a.ok("PUSH", [("queue", "a.p".into()), ("jobId", "p".into()), ("childrenIds", ids.into())]);
    user_a.ok("Cancel", [("id", "cancelled".into())]);
    complete(&mut user_a, "a.q", "own-done", "own".into());
    user_a.ok("PUSH", job("a.q", "own-open"));
    for id in ["done", "cancelled"] {
        complete(&mut user_b, "b.q", id, "secret".into());
    }
    user_b.ok("PUSH", job("b.q", "open"));

    let values = worker.ok("GetChildrenValues", [("id", "p".into())]);
    assert_eq!(values.get("data").get("values"), &map([("a.q:own-done", "own".into())]));
    worker.ok("RemoveUnprocessedChildren", [("id", "p".into())]);
    assert_eq!(["own-open", "open"].map(|id| state(&mut worker, id)), ["unknown", "waiting"]);
}

#[test]
fn removing_children_needs_write_on_their_queues() {
    let (_gateway, [_, mut user_b, mut worker]) = start_with(("worker", ".*", ".*"));
    worker.ok("PUSH", [("queue", "a.q".into()), ("jobId", "c".into())]);
    worker.ok("PUSH", [("queue", "b.q".into()), ("jobId", "p".into()), ("childrenIds", vec!["c"].into())]);
    assert_forbidden(&user_b.fails("RemoveUnprocessedChildren", [("id", "p".into())]));
}

#[test]
fn another_user_cannot_take_the_id_of_a_cancelled_dependency() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    let child = |queue: &str| [("queue", Value::from(queue)), ("jobId", "child".into())];
    user_a.ok("PUSH", child("a.q"));
    user_a.ok("PUSH", [("queue", "a.p".into()), ("jobId", "p".into()), ("dependsOn", vec!["child"].into())]);
    user_a.ok("Cancel", [("id", "child".into())]);
    assert_forbidden(&user_b.fails("PUSH", child("b.q")));
    complete(&mut user_a, "a.q", "child", 1.into());
    assert_eq!(state(&mut user_a, "p"), "waiting");
}

#[test]
fn removing_children_spares_a_job_that_reuses_the_id_of_a_finished_child() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    let job = |queue: &str, id: &str| [("queue", Value::from(queue)), ("jobId", id.into())];
    let ids = ["own", "other", "open"];
    for id in ids {
        user_a.ok("PUSH", [("queue", "a.q".into()), ("jobId", id.into()), ("removeOnComplete", true.into())]);
    }
    user_a.ok("PUSH", [("queue", "a.p".into()), ("jobId", "p".into()), ("childrenIds", ids.to_vec().into())]);
    for id in ["own", "other"] {
        user_a.ok("PULL", [("queue", "a.q".into())]);
        user_a.ok("ACK", [("id", id.into())]);
    }
    user_a.ok("PUSH", job("a.q", "own"));
    user_b.ok("PUSH", job("b.q", "other"));
    user_a.ok("RemoveUnprocessedChildren", [("id", "p".into())]);
    assert_eq!(["own", "open"].map(|id| state(&mut user_a, id)), ["waiting", "unknown"]);
    assert_eq!(state(&mut user_b, "other"), "waiting");
}

#[test]
fn a_job_called_pending_is_not_the_parent_of_unlinked_children() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    user_b.ok(
        "PUSH",
        [("queue", "b.q".into()), ("jobId", "pending".into()), ("childrenIds", vec!["c"].into())],
    );
    user_a.ok(
        "PUSH",
        [
            ("queue", "a.q".into()),
            ("jobId", "c".into()),
            ("parentId", "pending".into()),
            ("failParentOnFailure", true.into()),
        ],
    );
    user_a.ok("Discard", [("id", "c".into())]);
    assert_eq!(state(&mut user_b, "pending"), "waiting");
}

#[test]
fn a_schedule_cannot_be_replaced_by_another_user() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    let cron =
        |queue: &str| [("name", "nightly".into()), ("queue", queue.into()), ("schedule", "@daily".into())];
    user_a.ok("Cron", cron("a.q"));
    assert_forbidden(&user_b.fails("Cron", cron("b.q")));
    assert_eq!(user_a.ok("CronGet", [("name", "nightly".into())]).get("cron").get("queue").text(), "a.q");
    user_a.ok("Cron", cron("a.other"));
}

#[test]
fn workers_are_hidden_from_and_protected_against_other_users() {
    let (_gateway, [mut user_a, mut user_b, _]) = start();
    let worker = |id: &str, queues: Vec<&str>| {
        [("workerId", id.into()), ("name", "n".into()), ("queues", queues.into())]
    };
    for (id, queues) in [("busy", vec!["a.q"]), ("idle", vec![])] {
        user_a.ok("RegisterWorker", worker(id, queues));
        assert_forbidden(&user_b.fails("RegisterWorker", worker(id, vec!["b.q"])));
        assert_forbidden(&user_b.fails("Heartbeat", [("id", id.into())]));
        assert_forbidden(&user_b.fails("UnregisterWorker", [("workerId", id.into())]));
    }
    assert_forbidden(&user_b.fails("RegisterWorker", worker("new", vec!["a.q"])));
    let worker_count =
        |client: &mut Bunqueue| client.ok("ListWorkers", []).get("data").get("workers").list().len();
    assert_eq!((worker_count(&mut user_a), worker_count(&mut user_b)), (2, 0));
    assert!(!format!("{:?}", user_b.ok("DashboardOverview", [])).contains("busy"));
}

#[test]
fn the_queue_of_finished_jobs_cannot_be_created_by_a_client() {
    let (_gateway, mut client) = crate::bunqueue::limits::started();
    for command in ["PUSH", "PULL", "Pause"] {
        let error = client.fails(command, [("queue", "amq.framegate.jobs".into())]);
        assert!(error.contains("amq.framegate.jobs"), "{error}");
    }
}

#[test]
fn a_writer_cannot_inherit_the_error_of_a_job_that_it_may_not_read() {
    let config = "[[auth.tokens]]\nname = 'b'\ntoken = 'token-of-the-user-b'\n\
                  permissions = [{ vhost = '/', configure = '.*', write = '.*', read = 'b[.].*' }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut user = Bunqueue::connect(&gateway.address("bunqueue"));
    user.ok("Auth", [("token", "token-of-the-user-b".into())]);
    let job = |queue: &str, id: &str| [("queue", Value::from(queue)), ("jobId", id.into())];
    let fails_parent = || ("failParentOnFailure", Value::from(true));
    let child = |queue: &str, id: &str, parent: &str| {
        [("queue", queue.into()), ("jobId", id.into()), ("parentId", parent.into()), fails_parent()]
    };
    user.ok("PUSH", job("b.q", "own"));
    user.ok("PUSH", job("a.q", "unread"));
    assert_forbidden(&user.fails("PUSH", child("a.q", "1", "own")));

    user.ok("PUSH", [("queue", "a.q".into()), ("jobId", "2".into()), fails_parent()]);
    assert_forbidden(&user.fails("UpdateParent", [("childId", "2".into()), ("parentId", "own".into())]));

    user.ok("PUSH", child("a.q", "3", "later"));
    for list in ["childrenIds", "dependsOn"] {
        let parent = [("queue", "b.q".into()), ("jobId", "later".into()), (list, vec!["3"].into())];
        assert_forbidden(&user.fails("PUSH", parent));
    }

    let step =
        |id: &str, queue: &str, input| map([("id", id.into()), ("queue", queue.into()), ("input", input)]);
    let flow = |queue: &str| {
        let data = map([("__parentId", "root".into()), ("__parentQueue", queue.into())]);
        let leaf = map([("data", data), ("parentId", "root".into()), fails_parent()]);
        let children = || Value::from(vec!["leaf"]);
        let data = map([("__childrenIds", children())]);
        let root = map([("data", data), ("childrenIds", children()), ("dependsOn", children())]);
        [("jobs", Value::from(vec![step("leaf", "a.q", leaf), step("root", queue, root)]))]
    };
    assert_forbidden(&user.fails("PUSHF", flow("b.q")));

    // These links reveal nothing.
    user.ok("PUSHF", flow("a.q"));
    user.ok("PUSH", child("a.q", "4", "unread"));
    user.ok("PUSH", child("b.q", "5", "own"));
    user.ok("PUSH", [("queue", "a.q".into()), ("parentId", "own".into())]);
}
