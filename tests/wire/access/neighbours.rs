//! A right on a name does not reach what another user, or a wider login of the same user, has set up there.

use harness::peers::mqtt;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::fixture::{Fixture, all_access, jwt, scopes_of};

fn id<'a>(fixture: &'a Fixture, placeholder: &str) -> &'a str {
    &fixture.ids.iter().find(|(name, _)| *name == placeholder).expect(placeholder).1
}

#[test]
fn a_reader_cannot_join_the_private_group_of_a_subscription() {
    let fixture = Fixture::populated();
    let reader = jwt("ann", "read:topic:alice.#", 3600.0);
    let webhook = format!("webhook-{}", id(&fixture, "$subscription"));
    for (topic, group) in
        [("alice.quiet", webhook.as_str()), ("alice.topic", "eventmesh.client.alice.client")]
    {
        for route in [format!("GET /v1/sse?topic={topic}"), format!("GET /v1/topics/{topic}/events?wait=0")] {
            assert_eq!(
                fixture
                    .gateway
                    .http()
                    .token(&reader)
                    .open(&format!("{route}&group={group}&ack=auto"), &Value::Null)
                    .status,
                403,
                "{route} {group}"
            );
        }
        let items = json!([{"topic": topic, "mode": "CLUSTERING", "type": "ASYNC"}]);
        let hook = json!({"url": fixture.receiver.url(), "consumerGroup": group, "topic": items});
        let response = fixture
            .gateway
            .http_on("eventmesh-http")
            .token(&reader)
            .send("POST /eventmesh/subscribe/local", &hook);
        assert!(response.text().contains("configure"), "{}", response.text());
    }
    for user in ["alice", &reader] {
        assert_eq!(
            fixture
                .gateway
                .http()
                .token(user)
                .open("GET /v1/sse?topic=alice.topic&group=webhook-senders&ack=auto", &Value::Null)
                .status,
            200
        );
    }
}

#[test]
fn a_public_topic_does_not_open_its_groups() {
    let options = Fixture::options(None).config("[auth]\nanonymous_read = ['shared']\n");
    let fixture = Fixture::with(Gateway::start_with(options));
    let [visitor, worker] = ["read:topic:other", "read:topic:shared"].map(|scope| jwt("ann", scope, 3600.0));
    let joined = ["alice", &worker, &visitor].map(|user| {
        fixture
            .gateway
            .http()
            .token(user)
            .open("GET /v1/sse?topic=shared&group=g&ack=auto", &Value::Null)
            .status
    });
    assert_eq!(joined, [200, 200, 403]);
    assert_eq!(
        fixture.gateway.http().token(&visitor).open("GET /v1/sse?topic=shared", &Value::Null).status,
        200
    );

    let device = |id, token: &str| mqtt::v5(id).with_login("", token).open(&fixture.gateway);
    let mut member = device("member", "alice");
    let mut visitor = device("visitor", &visitor);
    member.subscribe("$share/g/#", 1);
    visitor.subscribe("$share/g/#", 1);
    let mut publisher = device("publisher", "alice");
    for _ in 0..4 {
        publisher.publish(&mqtt::message("shared", "x"));
        assert_eq!(member.take().topic, "shared");
    }
    // Each refusal by the visitor's connection would take an entry of the index.
    assert!(fixture.gateway.metric("framegate_mqtt_skipped_forbidden_total") < 1.0);
}

#[test]
fn a_narrower_token_cannot_use_the_tasks_and_webhooks_of_its_user() {
    let wide = jwt("ann", &scopes_of("alice"), 3600.0);
    let narrow = jwt("ann", "read:topic:other", 3600.0);
    let fixture = Fixture::populated_by(&wide);
    let task = id(&fixture, "$task");
    let webhook = id(&fixture, "$subscription");
    let reads = ["", "/wait?timeoutMs=1", "/stream"].map(|rest| format!("GET /a2a/tasks/{task}{rest}"));
    let changes = ["test", "pause", "enable", "replay?from=latest"]
        .map(|action| format!("POST /v1/subscriptions/{webhook}/{action}"));
    for route in reads.iter().chain(&changes) {
        assert_eq!(fixture.gateway.http().token(&narrow).open(route, &Value::Null).status, 403, "{route}");
    }
    assert_eq!(
        [&reads[0], &changes[1]].map(|route| fixture
            .gateway
            .http()
            .token(&wide)
            .open(route, &Value::Null)
            .status),
        [200, 200]
    );
}

/// Returns a token of `jwt:ann` that may manage job webhooks, but has no right on alice's objects.
fn narrow_token() -> String {
    jwt("ann", &["queue", "topic"].map(|kind| all_access(kind, "framegate/webhooks/jobs")).concat(), 3600.0)
}

#[test]
fn a_narrower_token_neither_lists_nor_deletes_the_objects_of_its_user() {
    let wide = jwt("ann", &scopes_of("alice"), 3600.0);
    let narrow = narrow_token();
    let fixture = Fixture::populated_by(&wide);
    let [subscription, webhook, session] =
        ["$subscription", "$webhook", "$session"].map(|name| id(&fixture, name));
    let get = format!("GET /v1/subscriptions/{subscription}");
    let mut failures = Vec::new();
    for (listener, route, expected) in [
        ("http", "GET /v1/subscriptions", subscription),
        ("http", get.as_str(), "classified"),
        ("http", "GET /a2a/tasks", "alice.context"),
        ("http", "GET /a2a/tasks", r#""total":1"#),
        ("bunqueue-http", "GET /webhooks", webhook),
        ("bunqueue-http", "GET /workers", "alice.worker"),
    ] {
        let sees = [&narrow, &wide].map(|user| {
            fixture.gateway.http_on(listener).token(user).send(route, &Value::Null).text().contains(expected)
        });
        if sees != [false, true] {
            failures.push(format!("{route} {expected}: {sees:?}"));
        }
    }
    let hook = json!({"url": fixture.receiver.url(), "consumerGroup": "g"});
    for (listener, route, body) in [
        ("http", format!("DELETE /v1/subscriptions/{subscription}"), json!({})),
        ("bunqueue-http", format!("DELETE /webhooks/{webhook}"), json!({})),
        ("bunqueue-http", "DELETE /workers/alice.worker".to_owned(), json!({})),
        ("eventmesh-http", "POST /eventmesh/unsubscribe".to_owned(), hook),
        ("eventmesh-http", "POST /events/unsubscribe".to_owned(), json!({"clientId": "client"})),
        ("eventmesh-http", format!("POST /session/close/{session}"), json!({})),
    ] {
        let deletes = [&narrow, &wide].map(|user| {
            let response = fixture.gateway.http_on(listener).token(user).send(&route, &body);
            let reply: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            response.status < 300
                && reply["ok"] != false
                && reply["removed"] != false
                && reply["removed"] != 0
        });
        if deletes != [false, true] {
            failures.push(format!("{route}: {deletes:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_token_for_another_client_id_cannot_open_or_close_a_session_of_its_user() {
    let fixture = Fixture::populated_by(&jwt("ann", &scopes_of("alice"), 3600.0));
    let route = format!("POST /session/close/{}", id(&fixture, "$session"));
    let statuses = ["other", "alice"].map(|client| {
        let scopes =
            format!("write:topic:eventmesh.agents/agent.* read:topic:eventmesh.clients/client.{client}");
        let token = jwt("ann", &scopes, 3600.0);
        let body = json!({"clientId": "alice"});
        ["POST /session/open", &route]
            .map(|route| fixture.gateway.http_on("eventmesh-http").token(&token).open(route, &body).status)
    });
    assert_eq!(statuses, [[403; 2], [200; 2]]);
}

#[test]
fn the_task_list_merges_the_agents_that_the_token_may_call() {
    let fixture = Fixture::empty();
    let wide = jwt("ann", "write:queue:a2a/*", 3600.0);
    for agent in ["a", "b", "c"] {
        fixture.gateway.http().token("root").put(&format!("/a2a/agents/{agent}/card"), json!({}));
    }
    for agent in ["a", "b", "c", "a", "b", "c"] {
        fixture
            .gateway
            .http()
            .token(&wide)
            .post("/a2a/tasks", json!({"targetAgent": agent, "message": "hi"}));
    }
    let list =
        |user: &str, query: &str| fixture.gateway.http().token(user).get(&format!("/a2a/tasks?{query}"));
    let mut expected = list(&wide, "limit=9")["tasks"].as_array().expect("tasks").clone();
    assert!(expected.iter().rev().map(|task| task["createdAt"].as_u64()).is_sorted());
    expected.retain(|task| task["targetAgent"] != "b");
    let page = list(
        &jwt("ann", "write:queue:a2a/agents/a/* write:queue:a2a/agents/c/*", 3600.0),
        "offset=1&limit=2",
    );
    assert_eq!((&page["tasks"], &page["total"]), (&json!(expected[1..3]), &json!(4)));
}

#[test]
fn a_narrower_token_does_not_poll_the_events_that_a_wider_one_has_fetched() {
    let fixture = Fixture::empty();
    let wide = jwt("ann", &all_access("topic", "*"), 3600.0);
    for topic in ["a", "b"] {
        let subscription = json!({"clientId": "c", "topic": topic, "mode": "BROADCAST"});
        fixture.gateway.http_on("eventmesh-http").token(&wide).ok("POST /events/subscribe", &subscription);
        fixture.gateway.http().token(&wide).post(&format!("/v1/topics/{topic}/events"), json!("classified"));
    }
    let poll = |user: &str| {
        let route = "GET /events/poll?clientId=c&max=1&timeoutMs=20000";
        fixture
            .gateway
            .http_on("eventmesh-http")
            .token(user)
            .send(route, &Value::Null)
            .text()
            .contains("classified")
    };
    // The first poll fetches from both topics, and returns one event.
    assert!(poll(&wide));
    wait_until("both fetches", || {
        let metrics = fixture.gateway.http_on("eventmesh-admin").token("root").get("/admin/metrics");
        (metrics["pendingDeliveries"] == 2).then_some(())
    });
    assert_eq!([poll(&narrow_token()), poll(&wide)], [false, true]);
}

#[test]
fn a_narrower_token_does_not_receive_the_job_events_of_its_user() {
    let wide = jwt("ann", &scopes_of("alice"), 3600.0);
    let narrow = jwt("ann", &scopes_of("bob"), 3600.0);
    let fixture = Fixture::populated_by(&wide);
    let mut events = fixture.dashboard_events(&narrow);
    fixture.gateway.http_on("bunqueue-http").token(&wide).ok("DELETE /crons/alice.cron", &json!({}));
    let cron = json!({"name": "bob.cron", "queue": "bob.jobs", "data": 1, "repeatEvery": 86_400_000});
    fixture.gateway.http_on("bunqueue-http").token(&narrow).ok("POST /crons", &cron);
    fixture.gateway.http_on("bunqueue-http").token(&narrow).ok("DELETE /crons/bob.cron", &json!({}));
    let deleted = std::iter::repeat_with(|| events.next_event()).find(|event| event.name == "cron:deleted");
    assert!(deleted.is_some_and(|event| event.data.contains("bob.cron")));
}

#[test]
fn an_agent_that_the_gateway_calls_needs_read_permission() {
    let fixture = Fixture::empty();
    let url = fixture.receiver.url();
    let hook = format!("?hook={}", url.replace('?', "%3F").replace('=', "%3D"));
    let register = |scopes: &str| {
        [(hook.as_str(), json!({})), ("", json!({"url": url})), ("?via=queue", json!({"url": url}))].map(
            |(query, card)| {
                let route = format!("PUT /a2a/agents/a/card{query}");
                fixture.gateway.http().token(&jwt("ann", scopes, 3600.0)).open(&route, &card).status
            },
        )
    };
    assert_eq!(register("configure:queue:a2a/*"), [403, 403, 200]);
    assert_eq!(register("configure:queue:a2a/* read:queue:a2a/*"), [200; 3]);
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
        fixture.gateway.http().headers(&headers).open("POST /v1/topics/alice.topic/events", &json!(1)).status,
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
        let response = fixture.gateway.http_on("bunqueue-http").token("bob").send(route, &json!({}));
        assert!(response.text().contains("exclusive"), "{route}: {}", response.text());
    }
    assert_eq!(owner.ok("QUEUE_GET", json!({"name": "shared"}))["messageCount"], 1);
}

#[test]
fn a_public_topic_does_not_allow_an_eventmesh_subscription() {
    let fixture = Fixture::populated_with("alice", "[auth]\nanonymous_read = ['alice.*']\n");
    let token = jwt("ann", "configure:topic:* write:topic:*", 3600.0);
    let body = json!({"clientId": "c", "topic": "alice.news", "mode": "BROADCAST"});
    assert_eq!(
        fixture.gateway.http_on("eventmesh-http").token(&token).open("POST /events/subscribe", &body).status,
        403
    );
}

#[test]
fn dotted_names_do_not_share_a_private_group() {
    let fixture = Fixture::empty();
    let statuses = [("ann", "lee.app"), ("ann.lee", "app"), ("ann.lee", "other"), ("ann", "lee.app")].map(
        |(user, client)| {
            let body = json!({"clientId": client, "topic": "t", "mode": "BROADCAST"});
            let token = jwt(user, &all_access("topic", "*"), 3600.0);
            fixture
                .gateway
                .http_on("eventmesh-http")
                .token(&token)
                .open("POST /events/subscribe", &body)
                .status
        },
    );
    assert_eq!(statuses, [200, 409, 200, 200]);

    let reader = jwt("ann", "read:topic:t", 3600.0);
    let group = "eventmesh.client.jwt:ann.lee.other";
    assert_eq!(
        fixture
            .gateway
            .http()
            .token(&reader)
            .open(&format!("GET /v1/sse?topic=t&group={group}&ack=auto"), &Value::Null)
            .status,
        403
    );
    let shared = json!({"clientId": "c", "topic": "t", "mode": "LOAD_BALANCE", "group": group});
    assert_eq!(
        fixture
            .gateway
            .http_on("eventmesh-http")
            .token(&reader)
            .open("POST /events/subscribe", &shared)
            .status,
        403
    );
    fixture.gateway.http().token("root").post("/v1/topics/t/events", json!(1));
    let own = fixture
        .gateway
        .http_on("eventmesh-http")
        .token(&reader)
        .get("/events/poll?clientId=lee.app&timeoutMs=20000");
    assert!(own[0]["deliveryId"].is_string(), "{own}");
}

#[test]
fn an_alternate_exchange_needs_read_on_its_source() {
    let fixture = Fixture::empty();
    let scopes = "configure:exchange:orders write:exchange:mine";
    let exchange = json!({"name": "orders", "type": "direct", "arguments": {"alternateExchange": "mine"}});
    let mut client = fixture.messagex(&jwt("ann", scopes, 3600.0));
    assert_eq!(client.fails("EXCHANGE_DECLARE", exchange.clone()), "FORBIDDEN");
    let reader = jwt("ann", &format!("{scopes} read:exchange:orders"), 3600.0);
    fixture.messagex(&reader).ok("EXCHANGE_DECLARE", exchange);
}

#[test]
fn a_publisher_cannot_cancel_a_plain_message_as_a_job() {
    let fixture = Fixture::empty();
    fixture.messagex("alice").ok("QUEUE_DECLARE", json!({"name": "alice.inbox", "durable": true}));
    fixture.gateway.http().token("alice").post("/v1/queues/alice.inbox/events", json!({}));
    let list =
        || fixture.gateway.http_on("bunqueue-http").token("alice").get("/queues/alice.inbox/jobs/list");
    let cancel = format!("DELETE /jobs/{}", list()["jobs"][0]["id"].as_str().expect("an id"));

    let publisher = jwt("ann", "write:queue:alice.inbox", 3600.0);
    let refusal =
        fixture.gateway.http_on("bunqueue-http").token(&publisher).send(&cancel, &Value::Null).text();
    assert!(refusal.contains("no read permission"), "{refusal}");
    fixture.gateway.http_on("bunqueue-http").token("alice").ok(&cancel, &Value::Null);
    assert_eq!(list()["jobs"], json!([]));
}
