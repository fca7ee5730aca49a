//! Who may create a queue or topic by using it.

use harness::receiver::Receiver;

use super::*;

const READER: (&str, &str) = ("reader", "permissions = [{ configure = '', write = '', read = '.*' }]");

#[test]
fn creating_a_queue_over_stomp_needs_configure() {
    let server =
        Server::start("", &[("writer", "permissions = [{ configure = '', write = '.*', read = '.*' }]")]);
    let error = |command| server.stomp_error("writer", command, &[("destination", "/queue/new")]);
    for command in ["SEND", "SUBSCRIBE"] {
        assert!(error(command).is_some_and(|error| error.contains("no configure permission")), "{command}");
    }
    assert_eq!(server.0.admin().token("root").open("GET /queues/new", &Value::Null).status, 404);
    server.0.admin().token("root").post("/queues", json!({"name": "new"}));
    assert_eq!(error("SEND"), None);
    assert_eq!(server.0.admin().token("root").get("/queues/new")["ready"], 1);
}

#[test]
fn a_reader_cannot_use_up_the_topics() {
    let server = Server::start("[limits]\ntopics_max = 4\n", &[READER]);
    let receiver = Receiver::start();
    let mut streams: Vec<_> = (0..6).map(|n| server.events("reader", &format!("topic=t{n}"))).collect();
    let webhook = |topic| {
        server
            .0
            .http()
            .token("reader")
            .open("POST /v1/subscriptions", &json!({"config": {"topic": topic}, "sink": receiver.url()}))
            .status
    };
    assert_eq!(["t0", "t9"].map(webhook), [201, 403]);
    let mesh = json!({"url": receiver.url(), "consumerGroup": "g", "topics": ["t9"]});
    let refusal =
        server.0.http_on("eventmesh-http").token("reader").send("POST /eventmesh/subscribe", &mesh).text();
    assert!(refusal.contains("no configure permission"), "{refusal}");
    assert_eq!(server.0.admin().token("root").get("/topics")["total"], 2);

    assert_eq!(
        ["other", "t5"].map(|topic| server.0.http().token("root").publish_json(topic, &json!(topic)).status),
        [202; 2]
    );
    assert_eq!(next_data(&mut streams[5]), "t5");
}

#[test]
fn a_reader_cannot_use_up_the_queues() {
    for (config, vhost_max) in [("[limits]\nqueues_max = 4\n", Value::Null), ("", json!(4))] {
        let server = Server::start(config, &[READER]);
        server.0.admin().token("root").put("/limits", json!({"queues_max": vhost_max}));
        let pull =
            |n| server.0.http_on("bunqueue-http").token("reader").fetch(&format!("/queues/q{n}/jobs")).json();
        assert_eq!([0, 1, 2, 0].map(|n| pull(n)["ok"] == true), [true, true, false, true]);
        let reply_queue = args().short(0).text("amq.rabbitmq.reply-to").text("").octet(2).table(&[]);
        let outcome = server.amqp("reader", |client| client.send_method(1, BASIC_CONSUME, reply_queue));
        assert!(outcome.contains("ACCESS_REFUSED"), "{outcome}");
        for name in ["a", "b"] {
            server.0.admin().token("root").post("/queues", json!({"name": name}));
        }
    }
}

#[test]
fn an_eventmesh_reader_subscribes_only_to_an_existing_group() {
    let server = Server::start("", &[READER]);
    let subscribe = |user, mode: &str| {
        let body = json!({"clientId": "c", "topic": "t", "mode": mode});
        server.0.http_on("eventmesh-http").token(user).send("POST /events/subscribe", &body).status
    };
    assert_eq!(subscribe("reader", "LOAD_BALANCE"), 403);
    assert_eq!(subscribe("root", "LOAD_BALANCE"), 200);
    assert_eq!(subscribe("reader", "LOAD_BALANCE"), 200);
    assert_eq!(subscribe("reader", "BROADCAST"), 403);
}

#[test]
fn the_queue_limit_spares_obliterated_queues_that_a_definition_names() {
    let server = Server::start("[limits]\nqueues_max = 8\n", &[]);
    let succeeds = |route: &str, body: Value| {
        server.0.http_on("bunqueue-http").token("root").send(route, &body).json()["ok"] == true
    };
    let push = |queue: &str| succeeds(&format!("POST /queues/{queue}/jobs"), json!({"data": 1}));
    let schedule = json!({"name": "s", "queue": "scheduled", "data": 1, "repeatEvery": 3_600_000});
    let definitions = [
        ("scheduled", "bunqueue-http", "POST /crons", schedule),
        ("routed", "http", "POST /admin/v1/routes", json!({"from": "topic:t", "to": "jobs:routed"})),
        (
            "imported",
            "amqp-http",
            "POST /api/definitions",
            json!({"queues": [{"vhost": "/", "name": "imported"}]}),
        ),
    ];
    for queue in definitions.iter().map(|row| row.0).chain(["unused"]) {
        assert!(push(queue));
        assert!(succeeds(&format!("POST /queues/{queue}/obliterate"), json!({})));
    }
    for (_, listener, route, body) in &definitions {
        let response = server.0.http_on(listener).token("root").send(route, body);
        assert!(response.status < 300, "{route}: {}", response.text());
    }

    assert!((0..=8).any(|n| !push(&format!("new{n}"))), "the limit is reached");
    let status = |queue: &str| {
        server.0.admin().token("root").open(&format!("GET /queues/{queue}"), &Value::Null).status
    };
    for (queue, ..) in definitions {
        assert_eq!(status(queue), 200, "{queue}");
    }
    assert_eq!(status("unused"), 404);
}

#[test]
fn the_queue_limit_reclaims_only_undeclared_queues_that_the_user_may_delete() {
    let tenant = ("tenant", "permissions = [{ configure = '^t-.*', write = '^t-.*', read = '^t-.*' }]");
    let server = Server::start("[limits]\nqueues_max = 8\n", &[tenant]);
    let post = |user: &str, queue: &str, action: &str| {
        let route = format!("POST /queues/{queue}/{action}");
        let body = if action == "jobs" { json!({"data": 1}) } else { json!({}) };
        server.0.http_on("bunqueue-http").token(user).send(&route, &body).json()["ok"] == true
    };
    let queues = ["foreign", "t-declared", "t-unused"];
    for queue in queues {
        assert!(post("root", queue, "jobs") && post("root", queue, "obliterate"));
    }
    let durable = args().short(0).text("t-declared").octet(2).table(&[]);
    server.amqp("root", |client| client.send_method(1, QUEUE_DECLARE, durable));

    assert!((0..=8).any(|n| !post("tenant", &format!("t-{n}"), "jobs")), "the limit is reached");
    let status = |queue: &str| {
        server.0.admin().token("root").open(&format!("GET /queues/{queue}"), &Value::Null).status
    };
    assert_eq!(queues.map(status), [200, 200, 404]);

    assert_eq!(server.0.admin().token("root").open("POST /queues", &json!({"name": "new"})).status, 201);
    assert_eq!(queues.map(status), [404, 200, 404]);
}

#[test]
fn a_reader_is_refused_by_topic_before_its_body_is_parsed() {
    let server = Server::start("", &[READER]);
    for (listener, route) in [
        ("http", "POST /v1/events?topic=orders"),
        ("eventmesh-http", "POST /events/publish?topic=orders"),
        ("eventmesh-http", "POST /events/request?topic=orders"),
    ] {
        let response = server.0.http_on(listener).token("reader").send(route, &json!(0));
        assert!(response.status == 403 && response.text().contains("orders"), "{route}: {}", response.text());
    }
    // Parsing would give 400, because the event names no topic.
    assert_eq!(server.0.http().token("reader").open("POST /v1/events", &json!(0)).status, 403);
}

#[test]
fn a_forbidden_eventmesh_publish_leaves_the_rate_limit_alone() {
    let server = Server::start("[protocols.eventmesh.rate_limits]\nt = 0\n", &[READER]);
    let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t"});
    for route in ["POST /events/publish?topic=t", "POST /events/request?topic=t"] {
        let status = |user| server.0.http_on("eventmesh-http").token(user).send(route, &event).status;
        assert_eq!(["reader", "root"].map(status), [403, 429], "{route}");
    }
}
