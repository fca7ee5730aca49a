//! A child job that its queue drops counts as failed, so its parent does not wait for ever.

use harness::bunqueue::{Bunqueue, Value, map};
use harness::wait_until;
use serde_json::json;

use crate::access::fixture::Fixture;

/// Pushes the job `id` with one child, which has these options.
fn push_flow(client: &mut Bunqueue, id: &str, options: [(&'static str, Value); 2]) {
    let child_id = Value::from(format!("{id}-child").as_str());
    let ids = Value::from(vec![child_id.clone()]);
    let data = map([("__parentId", id.into()), ("__parentQueue", "parents".into())]);
    let [first, second] = options;
    let child = map([("data", data), ("parentId", id.into()), first, second]);
    let data = map([("__childrenIds", ids.clone())]);
    let parent = map([("data", data), ("dependsOn", ids.clone()), ("childrenIds", ids)]);
    let jobs = vec![
        map([("id", child_id), ("queue", "children".into()), ("input", child)]),
        map([("id", id.into()), ("queue", "parents".into()), ("input", parent)]),
    ];
    client.ok("PUSHF", [("jobs", jobs.into())]);
}

#[test]
fn a_dropped_child_counts_as_failed() {
    for (ttl_ms, definition) in [
        (1, json!({"max-length": 100})),
        (1, json!({"dead-letter-exchange": "amq.fanout"})),
        (3_600_000, json!({"max-length": 0})),
    ] {
        let fixture = Fixture::empty();
        let policy = json!({"pattern": "^children$", "definition": definition});
        fixture.gateway.admin().token("root").ok("PUT /policies/p", &policy);
        let mut client = Bunqueue::connect(&fixture.gateway.address("bunqueue"));
        client.ok("Auth", [("token", "root".into())]);
        for (option, expected) in [
            // This is not a failure policy, so the default applies.
            ("removeOnComplete", "failed"),
            ("failParentOnFailure", "failed"),
            ("continueParentOnFailure", "waiting"),
            ("ignoreDependencyOnFailure", "waiting"),
            ("removeDependencyOnFailure", "waiting"),
        ] {
            push_flow(&mut client, option, [("ttl", ttl_ms.into()), (option, true.into())]);
            let state = wait_until("the parent to stop waiting", || {
                let state = client.ok("GetState", [("id", option.into())]).get("state").clone();
                (state != Value::from("waiting-children")).then_some(state)
            });
            assert_eq!(state, Value::from(expected), "{option} with {definition}");
        }
    }
}

#[test]
fn a_job_fails_when_its_dependency_expires() {
    let gateway = harness::Gateway::start();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let job = [("queue", "first".into()), ("data", 1.into()), ("ttl", 1.into()), ("delay", 60_000.into())];
    let first = client.ok("PUSH", job).get("id").clone();
    let job = [("queue", "second".into()), ("data", 2.into()), ("dependsOn", vec![first.clone()].into())];
    let second = client.ok("PUSH", job).get("id").clone();
    client.ok("Promote", [("id", first)]);
    wait_until("the dependent job to fail", || {
        (*client.ok("GetState", [("id", second.clone())]).get("state") == Value::from("failed")).then_some(())
    });
}
