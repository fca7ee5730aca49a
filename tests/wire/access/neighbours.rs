//! A right on a name does not reach what another user, or a wider login of the same user, has set up there.

use harness::Gateway;
use harness::peers::mqtt;
use serde_json::{Value, json};

use super::fixture::{Fixture, all_access, jwt, scopes_of};

fn status(fixture: &Fixture, user: &str, route: &str) -> u16 {
    fixture.open(user, "http", route, &Value::Null).status
}

fn id<'a>(fixture: &'a Fixture, placeholder: &str) -> &'a str {
    &fixture.ids.iter().find(|(name, _)| *name == placeholder).expect(placeholder).1
}

#[test]
fn a_reader_cannot_join_the_private_group_of_a_subscription() {
    let (fixture, reader) = (Fixture::populated(), jwt("ann", "read:topic:alice.#", 3600.0));
    let webhook = format!("webhook-{}", id(&fixture, "$subscription"));
    for (topic, group) in
        [("alice.quiet", webhook.as_str()), ("alice.topic", "eventmesh.client.alice.client")]
    {
        for route in [format!("GET /v1/sse?topic={topic}"), format!("GET /v1/topics/{topic}/events?wait=0")] {
            assert_eq!(status(&fixture, &reader, &format!("{route}&group={group}")), 403, "{route} {group}");
        }
        let items = json!([{"topic": topic, "mode": "CLUSTERING", "type": "ASYNC"}]);
        let hook = json!({"url": fixture.receiver.url(), "consumerGroup": group, "topic": items});
        let response = fixture
            .open(&reader, "eventmesh-http", "POST /eventmesh/subscribe/local", &hook)
            .finish()
            .expect("a response");
        assert!(response.text().contains("configure"), "{}", response.text());
    }
    for user in ["alice", &reader] {
        assert_eq!(status(&fixture, user, "GET /v1/sse?topic=alice.topic&group=webhook-senders"), 200);
    }
}

#[test]
fn a_public_topic_does_not_open_its_groups() {
    let options = Fixture::options(None).config("[auth]\nanonymous_read = ['shared']\n");
    let fixture = Fixture::with(Gateway::start_with(options));
    let [visitor, worker] = ["read:topic:other", "read:topic:shared"].map(|scope| jwt("ann", scope, 3600.0));
    let joined =
        ["alice", &worker, &visitor].map(|user| status(&fixture, user, "GET /v1/sse?topic=shared&group=g"));
    assert_eq!(joined, [200, 200, 403]);
    assert_eq!(status(&fixture, &visitor, "GET /v1/sse?topic=shared"), 200);

    let device = |id, token: &str| mqtt::v5(id).with_login("", token).open(&fixture.gateway);
    let (mut member, mut visitor) = (device("member", "alice"), device("visitor", &visitor));
    member.subscribe("$share/g/#", 1);
    visitor.subscribe("$share/g/#", 1);
    let mut publisher = device("publisher", "alice");
    for _ in 0..4 {
        publisher.publish(&mqtt::message("shared", "x"));
        assert_eq!(member.take().topic, "shared");
    }
}

#[test]
fn a_narrower_token_cannot_use_the_tasks_and_webhooks_of_its_user() {
    let (wide, narrow) = (jwt("ann", &scopes_of("alice"), 3600.0), jwt("ann", "read:topic:other", 3600.0));
    let fixture = Fixture::populated_by(&wide);
    let (task, webhook) = (id(&fixture, "$task"), id(&fixture, "$subscription"));
    let reads = ["", "/wait?timeoutMs=1", "/stream"].map(|rest| format!("GET /a2a/tasks/{task}{rest}"));
    let changes = ["test", "pause", "enable", "replay?from=latest"]
        .map(|action| format!("POST /v1/subscriptions/{webhook}/{action}"));
    for route in reads.iter().chain(&changes) {
        assert_eq!(status(&fixture, &narrow, route), 403, "{route}");
    }
    assert_eq!([&reads[0], &changes[1]].map(|route| status(&fixture, &wide, route)), [200, 200]);
}

#[test]
fn a_queue_scope_does_not_reveal_the_topic_of_the_same_name() {
    let fixture = Fixture::empty();
    let mut client = fixture.messagex(&jwt("ann", &all_access("queue", "*"), 3600.0));
    client.declare("alice.topic");
    let headers = [
        ("Authorization", "Bearer alice"),
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "/t"),
        ("ce-type", "t"),
        ("ce-emcorrelationid", "c"),
    ];
    assert_eq!(
        fixture.open_with(&headers, "http", "POST /v1/topics/alice.topic/events", &json!(1)).status,
        202
    );
    assert_eq!(client.ok("QUEUE_GET", json!({"name": "alice.topic"}))["messageCount"], 0);

    client.ok("QUEUE_DECLARE", json!({"name": "alice.device", "exclusive": true}));
    let mut device = mqtt::v5("d").with_login("", "alice").open(&fixture.gateway);
    device.publish(&mqtt::message("alice/device", "x").with_text(mqtt::CORRELATION_DATA, "c"));
    assert_eq!(client.ok("QUEUE_GET", json!({"name": "alice.device"}))["messageCount"], 0);
}

#[test]
fn job_commands_do_not_empty_an_exclusive_queue() {
    let fixture = Fixture::empty();
    let mut owner = fixture.messagex("root");
    owner.ok("QUEUE_DECLARE", json!({"name": "shared", "exclusive": true}));
    owner.publish("shared", &json!(1));
    for route in ["POST /queues/shared/drain", "POST /queues/shared/obliterate"] {
        let response = fixture.open("bob", "bunqueue-http", route, &json!({})).finish().expect(route);
        assert!(response.text().contains("exclusive"), "{route}: {}", response.text());
    }
    assert_eq!(owner.ok("QUEUE_GET", json!({"name": "shared"}))["messageCount"], 1);
}

#[test]
fn dotted_names_do_not_share_a_private_group() {
    let fixture = Fixture::empty();
    let statuses = [("ann", "lee.app"), ("ann.lee", "app"), ("ann.lee", "other"), ("ann", "lee.app")].map(
        |(user, client)| {
            let body = json!({"clientId": client, "topic": "t", "mode": "BROADCAST"});
            let token = jwt(user, &all_access("topic", "*"), 3600.0);
            fixture.open(&token, "eventmesh-http", "POST /events/subscribe", &body).status
        },
    );
    assert_eq!(statuses, [200, 409, 200, 200]);

    let (reader, group) = (jwt("ann", "read:topic:t", 3600.0), "eventmesh.client.jwt:ann.lee.other");
    assert_eq!(status(&fixture, &reader, &format!("GET /v1/sse?topic=t&group={group}")), 403);
    let shared = json!({"clientId": "c", "topic": "t", "mode": "LOAD_BALANCE", "group": group});
    assert_eq!(fixture.open(&reader, "eventmesh-http", "POST /events/subscribe", &shared).status, 403);
    fixture.ok("root", "http", "POST /v1/topics/t/events", json!(1));
    let own = fixture.ok(
        &reader,
        "eventmesh-http",
        "GET /events/poll?clientId=lee.app&timeoutMs=20000",
        Value::Null,
    );
    assert!(own[0]["deliveryId"].is_string(), "{own}");
}
