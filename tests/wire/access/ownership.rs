//! Access control for webhook deliveries, event streams and indirect routes.

use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use super::fixture::{Fixture, all_access, jwt, scopes_of};

const JOBS_LISTENER: &str = "bunqueue-http";

fn push(fixture: &Fixture, user: &str, queue: &str) {
    fixture
        .gateway
        .http_on(JOBS_LISTENER)
        .token(user)
        .post(&format!("/queues/{queue}/jobs"), json!({"data": 1}));
}

fn wait_for_webhooks(fixture: &Fixture, count: usize) {
    wait_until("the webhooks to be active", || {
        let metrics = fixture
            .gateway
            .http_on(JOBS_LISTENER)
            .token("root")
            .open("GET /prometheus", &Value::Null)
            .finish()
            .ok()?
            .text();
        metrics.contains(&format!("\nbunqueue_webhooks_enabled {count}\n")).then_some(())
    });
}

/// The events of a stream as text, up to the first that contains `last`.
fn read_until(stream: &mut Sse, last: &str) -> String {
    let mut text = String::new();
    while !text.contains(last) {
        let event = stream.next_event();
        text += &format!("{} {}\n", event.name, event.data);
    }
    text
}

#[test]
fn a_job_webhook_receives_only_its_owners_queues_also_after_a_restart() {
    let mut fixture = Fixture::empty();
    fixture
        .gateway
        .http_on(JOBS_LISTENER)
        .token("bob")
        .post("/webhooks", json!({"url": fixture.receiver.url(), "events": ["job.pushed"]}));
    fixture.gateway = fixture.gateway.kill_and_restart();
    wait_for_webhooks(&fixture, 1);
    for _ in 0..3 {
        push(&fixture, "alice", "alice.jobs");
        push(&fixture, "bob", "bob.jobs");
        assert_eq!(fixture.receiver.post().json()["queue"], "bob.jobs");
    }
    let webhook_count = |user| {
        fixture.gateway.http_on(JOBS_LISTENER).token(user).get("/webhooks")["data"]["stats"]["total"].take()
    };
    assert_eq!(["alice", "bob", "root"].map(webhook_count), [0, 1, 1]);
}

#[test]
fn a_narrower_token_of_its_owner_hides_no_events_from_a_job_webhook() {
    let tokens = [("before", "bob.*"), ("wide", ".*"), ("after", "bob.*")].map(|(secret, read)| {
        format!("[[auth.tokens]]\nname = 'app'\ntoken = '{secret}'\npermissions = [{{ read = '{read}', write = '.*' }}]\n")
    });
    let mut fixture = Fixture::with(Gateway::start_with(Fixture::options(None).config(&tokens.concat())));
    let webhook = json!({"url": fixture.receiver.url(), "events": ["job.pushed"]});
    fixture.gateway.http_on(JOBS_LISTENER).token("wide").ok("POST /webhooks", &webhook);
    fixture.gateway = fixture.gateway.kill_and_restart();
    wait_for_webhooks(&fixture, 1);
    push(&fixture, "alice", "alice.jobs");
    assert_eq!(fixture.receiver.post().json()["queue"], "alice.jobs");
}

#[test]
fn dashboard_events_are_isolated_per_user() {
    let fixture = Fixture::populated();
    push(&fixture, "bob", "bob.jobs");
    // Bob subscribes first: opening the first stream triggers the `stats:snapshot` event asserted below.
    let [mut bob, mut alice, mut root] = ["bob", "alice", "root"].map(|user| fixture.dashboard_events(user));
    let send = |route, body| fixture.gateway.http_on(JOBS_LISTENER).token("alice").ok(route, &body);
    send(
        "POST /webhooks",
        json!({"url": format!("{}?alice", fixture.receiver.url()), "events": ["job.pushed"]}),
    );
    send("POST /workers", json!({"name": "alice.second", "queues": ["alice.jobs"]}));
    send("DELETE /workers/alice.worker", json!({}));
    send("DELETE /crons/alice.cron", json!({}));
    send("PUT /jobs/alice.job/priority", json!({"priority": 2}));
    wait_for_webhooks(&fixture, 2);
    push(&fixture, "alice", "alice.jobs");
    for stream in [&mut alice, &mut root] {
        let events = read_until(stream, "webhook:fired");
        for name in [
            "webhook:added",
            "worker:connected",
            "worker:disconnected",
            "cron:deleted",
            "job:priority-changed",
        ] {
            assert!(events.contains(name), "no {name} in {events}");
        }
    }
    push(&fixture, "bob", "bob.last");
    let events = read_until(&mut bob, "bob.last");
    assert!(events.contains(r#""queues":{"bob.jobs":{"waiting":1"#), "{events}");
    assert!(!events.contains("alice") && !events.contains("webhook:"), "{events}");
}

#[test]
fn an_eventmesh_worker_belongs_to_the_user_who_registered_it() {
    let fixture = Fixture::empty();
    let status = |user, action: &str| {
        fixture
            .gateway
            .http_on("eventmesh-http")
            .token(user)
            .open(&format!("POST /agent/{action}"), &json!({"agentId": "shared"}))
            .status
    };
    assert_eq!(status("alice", "register"), 200);
    assert_eq!(
        ["register", "ready", "heartbeat", "unregister"].map(|action| status("bob", action)),
        [403; 4]
    );
    assert_eq!(status("alice", "ready"), 200);
    let session = fixture
        .gateway
        .http_on("eventmesh-http")
        .token("bob")
        .post("/session/open", json!({"clientId": "bob"}));
    assert_eq!(session["agentId"], "shared");
    assert_eq!([status("root", "unregister"), status("bob", "register")], [200; 2]);
}

#[test]
fn a_dead_letter_is_not_routed_to_an_internal_queue() {
    let fixture = Fixture::populated();
    let mut client = fixture.messagex("root");
    client.ok("QUEUE_DECLARE", json!({"name": "q", "arguments": {"x-dead-letter-exchange": ""}}));
    client.ok("QUEUE_BIND", json!({"queueName": "q", "exchangeName": "amq.fanout"}));
    client.declare("control");
    client.declare("events");
    client.ok("QUEUE_BIND", json!({"queueName": "events", "exchangeName": "amq.framegate.event", "routingKey": "message.delivered"}));
    // A dead letter for a reserved name must not be delivered anywhere.
    for key in ["framegate.webhooks", "control"] {
        client.ok("PUBLISH", json!({"exchangeName": "amq.fanout", "routingKey": key, "body": 1}));
        let message = client.ok("GET", json!({"queueName": "q"}))["message"].take();
        client.ok("REJECT", json!({"deliveryTag": message["deliveryTag"]}));
    }
    wait_until("the control dead letter", || client.get("control"));
    let delivered: Vec<_> =
        std::iter::from_fn(|| client.get("events")).map(|event| event["body"]["queue"].clone()).collect();
    assert_eq!(delivered, ["q", "q", "control"]);
}

#[test]
fn the_a2a_reply_queue_is_write_only() {
    let fixture = Fixture::populated();
    let mut agent = fixture.messagex("root");
    let queue = "framegate.reply.a2a";
    for (command, field) in
        [("GET", "queueName"), ("CONSUME", "queueName"), ("QUEUE_PURGE", "name"), ("QUEUE_DELETE", "name")]
    {
        assert_eq!(agent.fails(command, json!({field: queue})), "FORBIDDEN", "{command}");
    }
    let request = agent.get("a2a/agents/shared/requests").expect("a request");
    agent.declare(queue);
    let properties = json!({"correlationId": request["properties"]["correlationId"]});
    agent.ok("PUBLISH", json!({"queueName": queue, "body": "done", "properties": properties}));
    wait_until("the task to complete", || {
        (fixture.gateway.http().token("alice").get("/a2a/tasks")["tasks"][0]["state"] == "COMPLETED")
            .then_some(())
    });
}

#[test]
fn oversized_webhook_fields_are_refused() {
    let fixture = Fixture::empty();
    let error = |secret: usize, events: usize| {
        let body = json!({"url": fixture.receiver.url(), "secret": "s".repeat(secret), "events": vec!["job.pushed"; events]});
        fixture.gateway.http_on(JOBS_LISTENER).token("bob").send("POST /webhooks", &body).json()["error"]
            .take()
    };
    assert_eq!(error(4096, 100), Value::Null);
    assert_eq!(error(4097, 1), "Webhook secret too long: 4097 bytes (max 4096)");
    assert_eq!(error(1, 101), "Too many webhook events: 101 (max 100)");
}

#[test]
fn refusal_of_a_request_by_id_does_not_name_another_users_queue() {
    let fixture = Fixture::populated();
    for route in [
        "GET /jobs/alice.job",
        "DELETE /jobs/alice.job",
        "DELETE /crons/alice.cron",
        "DELETE /workers/alice.worker",
    ] {
        let text = fixture.gateway.http_on(JOBS_LISTENER).token("bob").send(route, &Value::Null).text();
        assert!(text.contains("refused for user 'bob'") && !text.contains("alice.jobs"), "{route}: {text}");
    }
}

#[test]
fn deliveries_of_a_removed_user_are_suspended() {
    let mut fixture = Fixture::empty();
    let url = fixture.receiver.url();
    let alice = |route: &str, body| fixture.gateway.http().token("alice").ok(route, &body);
    alice("PUT /a2a/agents/alice/card", json!({"url": url}));
    alice("PUT /a2a/agents/shared/card", json!({}));
    let task = alice("POST /a2a/tasks", json!({"targetAgent": "shared", "message": "hi"}));
    let id = task["taskId"].as_str().expect("a task ID");
    alice(&format!("POST /a2a/agents/shared/tasks/{id}/pushNotificationConfigs"), json!({"url": url}));
    let webhook = json!({"url": url, "consumerGroup": "g", "topics": ["alice.topic"]});
    fixture.gateway.http_on("eventmesh-http").token("alice").ok("POST /eventmesh/subscribe", &webhook);
    let unsubscribe = |fixture: &Fixture, user| {
        fixture.gateway.http_on("eventmesh-http").token(user).ok("POST /eventmesh/unsubscribe", &webhook)
                ["removed"]
                .take()
    };
    assert_eq!(unsubscribe(&fixture, "root"), 0, "only the owner can remove an active webhook");

    fixture.gateway = fixture.gateway.kill_and_restart_with(Fixture::options(Some("alice")));
    wait_until("the forwarder and the notifier to be suspended", || {
        (fixture.gateway.log().matches("suspending A2A delivery").count() == 2).then_some(())
    });
    fixture.gateway.http().token("root").post("/a2a/tasks", json!({"targetAgent": "alice", "message": "hi"}));
    assert!(fixture.messagex("root").get("a2a/agents/alice/requests").is_some());
    assert_eq!(["bob", "root"].map(|user| unsubscribe(&fixture, user)), [0, 1]);
}

#[test]
fn a_token_that_cannot_list_job_webhooks_gets_no_events_about_them() {
    let fixture = Fixture::empty();
    let wide = jwt("ann", &scopes_of("alice"), 3600.0);
    let narrow = jwt("ann", "read:queue:alice.*", 3600.0);
    let streams = [&wide, &narrow].map(|token| fixture.dashboard_events(token));
    let webhook = json!({"url": fixture.receiver.url(), "events": ["job.failed"], "queue": "alice.jobs"});
    fixture.gateway.http_on(JOBS_LISTENER).token(&wide).ok("POST /webhooks", &webhook);
    push(&fixture, &wide, "alice.last");
    let sees = streams.map(|mut stream| read_until(&mut stream, "job:pushed").contains("webhook:added"));
    assert_eq!(sees, [true, false]);
}

#[test]
fn an_agent_replies_within_the_scopes_of_the_token_that_registered_it() {
    let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"message": {"messageId": "m", "parts": []}}});
    let headers = "Content-Type: application/json\r\n";
    let agent =
        Receiver::with_all(move |_| Reaction::Respond(200, headers.to_owned(), body.to_string().into()));
    let mut fixture = Fixture::empty();
    let narrow = jwt("ann", &format!("{}write:queue:own", all_access("queue", "a2a/agents/g/*")), 3600.0);
    fixture.gateway.http().token(&narrow).put("/a2a/agents/g/card", json!({"url": agent.url()}));
    fixture.gateway = fixture.gateway.kill_and_restart();

    let wide = jwt("ann", &all_access("vhost", "/"), 3600.0);
    let requests = "a2a%2Fagents%2Fg%2Frequests";
    for name in ["own", "other"] {
        fixture.gateway.admin().token("root").post("/queues", json!({"name": name}));
        let event =
            json!({"specversion": "1.0", "id": name, "source": "/", "type": "t", "replyto": name, "data": 1});
        let login = format!("Bearer {wide}");
        let headers = [("Authorization", login.as_str()), ("Content-Type", "application/cloudevents+json")];
        let address = fixture.gateway.address("http");
        let path = format!("/v1/queues/{requests}/events");
        assert_eq!(
            http::Client::new(&address)
                .headers(&headers)
                .send_text(&format!("POST {path}"), &event.to_string())
                .status,
            202
        );
    }
    let queue = |name: &str| fixture.gateway.admin().token("root").get(&format!("/queues/{name}"));
    wait_until("both requests to be answered", || {
        Some(queue(requests)).filter(|queue| queue["ready"] == 0 && queue["unacked"] == 0)
    });
    assert_eq!(["own", "other"].map(|name| queue(name)["ready"].take()), [1, 0]);
}
