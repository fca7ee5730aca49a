//! The topic permissions of `amq.topic` apply on every protocol.

use harness::bunqueue::Bunqueue;
use harness::receiver::Receiver;
use harness::wait_until;

use super::*;

/// Starts a server on which the administrator `ann` may use every name, but only these keys.
fn start(keys: &str) -> Server {
    let ann = format!(
        "tags = ['administrator']\n{ALL}\ntopic_permissions = [{{ write = '{keys}', read = '{keys}' }}]"
    );
    Server::start("", &[("ann", &ann)])
}

fn is_refused(summary: &str) -> bool {
    summary.contains("ACCESS_REFUSED")
}

#[test]
fn every_http_route_refuses_a_forbidden_topic() {
    let server = start(r"news\..*");
    let receiver = Receiver::start();
    server.0.admin().token("root").post("/queues", json!({"name": "q"}));
    for (topic, is_allowed) in [("pay.x", false), ("news.x", true)] {
        assert_eq!(server.0.http().token("root").publish_json(topic, &json!(topic)).status, 202);
        let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "subject": topic});
        let webhook = json!({"config": {"topic": topic}, "sink": receiver.url()});
        let dead_letters =
            json!({"config": {"topic": "news.quiet"}, "sink": receiver.url(), "deadLetterTopic": topic});
        let rabbitmq =
            json!({"routing_key": topic, "payload": "", "payload_encoding": "string", "properties": {}});
        for (listener, route, body) in [
            ("http", "POST /v1/topics/$/events", json!(1)),
            ("http", "POST /v1/queues/$/events", json!(1)),
            ("http", "POST /v1/exchanges/amq.topic/events?key=$", json!(1)),
            ("http", "GET /v1/sse?topic=$", Value::Null),
            ("http", "GET /v1/topics/$/events?group=g", Value::Null),
            ("http", "GET /v1/topics/$/history", Value::Null),
            ("http", "GET /v1/topics/$/presence", Value::Null),
            ("http", "POST /v1/subscriptions", webhook),
            ("http", "POST /v1/subscriptions", dead_letters),
            ("http", "GET /admin/v1/topics/$/messages", Value::Null),
            ("http", "POST /admin/v1/queues/$/publish", json!({"data": "x"})),
            ("http", "POST /admin/v1/routes", json!({"from": format!("topic:{topic}"), "to": "queue:in"})),
            ("http", "POST /admin/v1/routes", json!({"from": "queue:q", "to": format!("topic:{topic}")})),
            ("amqp-http", "POST /api/exchanges/%2F/amq.topic/publish", rabbitmq.clone()),
            ("amqp-http", "POST /api/exchanges/%2F/amq.default/publish", rabbitmq),
            ("eventmesh-http", "POST /events/publish?topic=$", event),
            (
                "eventmesh-http",
                "POST /events/subscribe",
                json!({"clientId": "c", "topic": topic, "mode": "BROADCAST"}),
            ),
        ] {
            let route = route.replace('$', topic);
            let stream = server.0.http_on(listener).token("ann").open(&route, &body);
            if is_allowed {
                assert!(stream.status < 300, "{route}: {}", stream.finish().expect("a response").text());
            } else {
                assert!(stream.status >= 400, "{route}: {}", stream.status);
                let text = stream.finish().expect("a response").text();
                assert!(text.contains("'pay.x'") && text.contains("refused"), "{route}: {text}");
            }
        }
    }
    assert_eq!(server.0.admin().token("root").get("/topics/pay.x")["events"], 1);
}

#[test]
fn a_wildcard_subscription_skips_forbidden_topics_in_replay_and_live() {
    let server = start(r"news\..*");
    let publish = |topics: [&str; 2]| {
        assert_eq!(
            topics.map(|topic| server.0.http().token("root").publish_json(topic, &json!(topic)).status),
            [202; 2]
        );
    };
    publish(["pay.old", "news.old"]);
    let mut events = server.events("ann", "topic=%23&from=earliest");
    assert_eq!(next_data(&mut events), "news.old");
    publish(["pay.new", "news.new"]);
    assert_eq!(next_data(&mut events), "news.new");
}

#[test]
fn stomp_refuses_forbidden_keys_and_patterns() {
    let server = start(r"shop\..*");
    for (command, ack, allowed, refused) in [
        ("SEND", "auto", "/topic/shop.x", "/topic/pay.x"),
        ("SUBSCRIBE", "auto", "/topic/shop.x", "/topic/pay.x"),
        ("SUBSCRIBE", "auto", "/topic/shop.#", "/topic/#"),
        ("SUBSCRIBE", "client", "/topic/shop.#", "/topic/#"),
    ] {
        let error =
            |destination| server.stomp_error("ann", command, &[("destination", destination), ("ack", ack)]);
        assert_eq!(error(allowed), None);
        assert!(error(refused).is_some_and(|error| error.contains("refused")), "{command} {refused}");
    }
}

#[test]
fn a_stream_is_no_way_around_a_topic_permission() {
    let server = start(r"news\..*");
    for (stream, refused) in [("payroll", true), ("news.x", false)] {
        assert!(!is_refused(&server.amqp("ann", |client| client.send_declare(1, stream, DURABLE, &STREAM))));
        let dead_letters =
            [("x-dead-letter-exchange", Field::Text("")), ("x-dead-letter-routing-key", Field::Text(stream))];
        let consume = args().short(0).text(stream).text("").octet(0).table(&[]);
        let bind = args().short(0).text(stream).text("amq.fanout").text("").octet(0).table(&[]);
        let outcomes = [
            server.amqp("ann", |client| client.send_method(1, BASIC_CONSUME, consume)),
            server.amqp("ann", |client| client.send_method(1, QUEUE_BIND, bind)),
            server.amqp("ann", |client| client.publish(1, "", stream, 0, NO_PROPERTIES, b"")),
            server.amqp("ann", |client| client.send_declare(1, "", 0, &dead_letters)),
        ];
        assert_eq!(outcomes.each_ref().map(|outcome| is_refused(outcome)), [refused; 4], "{outcomes:?}");
        let consumed = server.messagex("ann").call("CONSUME", json!({"queueName": stream}));
        assert_eq!(consumed.is_err(), refused);
        let destination = format!("/queue/{stream}");
        assert_eq!(server.stomp_error("ann", "SEND", &[("destination", &destination)]).is_some(), refused);
    }
    assert_eq!(server.0.admin().token("root").get("/topics/payroll")["events"], 0);
    // Queues are not restricted, even if a topic has their name.
    assert_eq!(server.0.http().token("root").publish_json("orders", &json!("orders")).status, 202);
    send(&mut server.stomp("ann"), "/queue/orders", "a");
    assert!(!is_refused(&server.amqp("ann", |client| client.publish(
        1,
        "",
        "orders",
        0,
        NO_PROPERTIES,
        b""
    ))));
    assert_eq!(server.0.admin().token("root").get("/queues/orders")["ready"], 2);
}

#[test]
fn a_binding_into_amq_topic_does_not_lift_the_restriction() {
    let server = start(r"news\..*");
    let bind = args().short(0).text("amq.topic").text("amq.fanout").text("").octet(0).table(&[]);
    assert!(!is_refused(&server.amqp("root", |client| client.send_method(1, EXCHANGE_BIND, bind))));
    let publish =
        |key| server.amqp("ann", |client| client.publish(1, "amq.fanout", key, 0, NO_PROPERTIES, b""));
    assert_eq!(["pay.x", "news.x"].map(|key| is_refused(&publish(key))), [true, false]);
}

#[test]
fn a_webhook_is_suspended_when_its_owner_loses_the_topic() {
    let server = Server::start("", &[]);
    let receiver = Receiver::start();
    server.0.admin().token("root").put("/users/bob", json!({"password": "bob"}));
    server
        .0
        .admin()
        .token("root")
        .put("/users/bob/permissions", json!({"configure": ".*", "write": ".*", "read": ".*"}));
    for topic in ["pay.x", "news.x"] {
        let headers = [("Authorization", "Basic Ym9iOmJvYg=="), ("Content-Type", "application/json")];
        let body = json!({"config": {"topic": topic}, "sink": receiver.url()}).to_string();
        let response =
            server.0.http().headers(&headers).send_bytes("POST /v1/subscriptions", body.as_bytes());
        assert_eq!(response.status, 201, "{}", response.text());
    }
    server
        .0
        .admin()
        .token("root")
        .put("/users/bob/topic-permissions/amq.topic", json!({"write": "", "read": "^news.*"}));
    wait_until("the webhook to be suspended", || server.0.log().contains("suspend").then_some(()));
    assert_eq!(
        ["pay.x", "news.x"].map(|topic| server
            .0
            .http()
            .token("root")
            .publish_json(topic, &json!(topic))
            .status),
        [202; 2]
    );
    assert!(receiver.post().json().to_string().contains("news.x"));
    assert_eq!(
        receiver.requests().iter().filter(|request| request.body.windows(5).any(|w| w == b"pay.x")).count(),
        0
    );
}

#[test]
fn variables_are_expanded_for_configured_and_stored_users() {
    let server = start(r"{username}\..*");
    assert_eq!(
        ["ann.a", "bob.a"].map(|topic| server
            .0
            .http()
            .token("ann")
            .publish_json(topic, &json!(topic))
            .status),
        [202, 403]
    );

    server.0.admin().token("root").put("/users/a.n", json!({"password": "a.n"}));
    server
        .0
        .admin()
        .token("root")
        .put("/users/a.n/permissions", json!({"configure": ".*", "write": ".*", "read": ".*"}));
    let is_allowed = |key| {
        !is_refused(&server.amqp("a.n", |client| client.publish(1, "amq.topic", key, 0, NO_PROPERTIES, b"")))
    };
    for (pattern, allowed, refused) in
        [(r"^{vhost}{username}\..*", "/a/n.x", "/a.n.x"), (r"^(?!{username}\.).*", "ann.x", "a/n.x")]
    {
        server
            .0
            .admin()
            .token("root")
            .put("/users/a.n/topic-permissions/amq.topic", json!({"write": pattern, "read": ""}));
        assert_eq!([allowed, refused].map(is_allowed), [true, false], "{pattern}");
    }
}

#[test]
fn rights_on_amq_topic_are_enough_for_stomp_topics() {
    let names = r"amq\.topic|stomp-subscription-.*";
    let ann = format!(
        "permissions = [{{ configure = 'stomp-subscription-.*', write = '{names}', read = '{names}' }}]"
    );
    let server = Server::start("", &[("ann", &ann)]);
    for pattern in ["/topic/a", "/topic/#"] {
        let mut client = server.stomp("ann");
        subscribe(&mut client, pattern);
        send(&mut server.stomp("ann"), "/topic/a", "hello");
        assert_eq!(receive(&mut client), "hello");
    }
    assert_eq!(server.0.http().token("ann").publish_json("a", &json!("a")).status, 403);
}

#[test]
fn dead_letters_do_not_reach_a_forbidden_topic_that_is_created_later() {
    let server = start(r"news\..*");
    let arguments = [
        ("x-dead-letter-exchange", Field::Text("")),
        ("x-dead-letter-routing-key", Field::Text("payroll")),
        ("x-message-ttl", Field::Int(0)),
    ];
    let declare =
        |server: &Server| server.amqp("ann", |client| client.send_declare(1, "work", DURABLE, &arguments));
    assert_eq!(declare(&server), "50.11");
    let server = Server(server.0.restart());
    assert_eq!(declare(&server), "50.11");
    let dead_letter = || {
        server.amqp("ann", |client| client.publish(1, "", "work", 0, NO_PROPERTIES, b"x"));
        wait_until("the message to expire", || {
            (server.0.admin().token("root").get("/queues/work")["ready"] == 0).then_some(())
        });
    };

    assert_eq!(server.0.http().token("root").publish_json("payroll", &json!("payroll")).status, 202);
    dead_letter();
    assert_eq!(server.0.admin().token("root").get("/topics/payroll")["events"], 1);
    server.amqp("ann", |client| client.send_declare(1, "payroll", DURABLE, &[]));
    dead_letter();
    assert_eq!(server.0.admin().token("root").get("/queues/payroll")["ready"], 1);
}

/// Returns an event that looks like a reply, or like a request if it has `replyto`.
fn correlated(replyto: Option<&str>) -> Vec<(&str, &str)> {
    let mut headers = vec![("Authorization", "Bearer root"), ("ce-emcorrelationid", "c")];
    headers.extend([("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/"), ("ce-type", "t")]);
    headers.extend(replyto.map(|address| ("ce-replyto", address)));
    headers
}

#[test]
fn a_queue_takes_no_events_from_a_forbidden_topic_of_its_name() {
    let server = start(r"news\..*");
    for name in ["declared", "news.allowed"] {
        server.amqp("ann", |client| client.send_declare(1, name, DURABLE, &[]));
    }
    send(&mut server.stomp("ann"), "/queue/sent", "own");
    let server = Server(server.0.restart());
    assert_eq!(server.0.http().token("root").publish_json("transient", &json!("transient")).status, 202);
    server.amqp("ann", |client| client.send_declare(1, "transient", 0, &[]));
    for (name, ready, events) in
        [("declared", 0, 1), ("sent", 1, 1), ("transient", 0, 2), ("news.allowed", 1, 1)]
    {
        let path = format!("/v1/topics/{name}/events");
        assert_eq!(
            server.0.http().headers(&correlated(None)).send_bytes(&format!("POST {path}"), b"x").status,
            202
        );
        assert_eq!(server.0.admin().token("root").get(&format!("/queues/{name}"))["ready"], ready, "{name}");
        assert_eq!(
            server.0.admin().token("root").get(&format!("/topics/{name}"))["events"],
            events,
            "{name}"
        );
    }
}

#[test]
fn a_job_result_does_not_reach_a_forbidden_topic() {
    for (topic, events) in [("payroll", 1), ("news.results", 2)] {
        let server = start(r"news\..*");
        assert_eq!(server.0.http().token("root").publish_json(topic, &json!(topic)).status, 202);
        server.amqp("ann", |client| client.send_declare(1, "tasks", DURABLE, &[]));
        let address = server.0.address("http");
        let request = correlated(Some(topic));
        assert_eq!(
            http::Client::new(&address)
                .headers(&request)
                .send_bytes("POST /v1/queues/tasks/events", b"x")
                .status,
            202
        );
        let mut worker = Bunqueue::connect(&server.0.address("bunqueue"));
        worker.ok("Auth", [("token", "ann".into())]);
        let id = worker.ok("PULL", [("queue", "tasks".into())]).get("job").get("id").clone();
        worker.ok("ACK", [("id", id), ("result", "done".into())]);
        assert_eq!(
            server.0.admin().token("root").get(&format!("/topics/{topic}"))["events"],
            events,
            "{topic}"
        );
    }
}

#[test]
fn dead_letters_under_a_policy_do_not_reach_a_forbidden_topic() {
    let server = start(r"news\..*");
    let policy = |definition: Value| json!({"pattern": "^work$", "definition": definition});
    // The user could delete this queue after setting the policy.
    server.amqp("ann", |client| client.send_declare(1, "pay.queue", DURABLE, &[]));
    for (definition, is_allowed) in [
        (json!({"dead-letter-exchange": "", "dead-letter-routing-key": "pay.queue"}), false),
        (json!({"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "pay.x"}), false),
        (json!({"dead-letter-exchange": "amq.topic"}), false),
        (json!({"dead-letter-exchange": "amq.topic", "dead-letter-routing-key": "pay.x"}), false),
        (json!({"dead-letter-exchange": "", "dead-letter-routing-key": "pay.x"}), false),
        (json!({"alternate-exchange": "amq.topic"}), false),
        (json!({"dead-letter-exchange": "amq.topic", "dead-letter-routing-key": "news.x"}), true),
    ] {
        let status = server.0.admin().token("ann").open("PUT /policies/p", &policy(definition)).status;
        assert_eq!(status, if is_allowed { 201 } else { 403 });
    }

    server.0.admin().token("root").put("/policies/p", policy(json!({"dead-letter-exchange": "amq.topic"})));
    server.amqp("ann", |client| client.send_declare(1, "work", DURABLE, &[]));
    let bind = |user: &str, exchange: &str| {
        let bind = args().short(0).text("work").text(exchange).text("news.x").octet(0).table(&[]);
        is_refused(&server.amqp(user, |client| client.send_method(1, QUEUE_BIND, bind)))
    };
    let refused = [bind("ann", "amq.fanout"), bind("ann", "amq.topic"), bind("root", "amq.fanout")];
    assert_eq!(refused, [true, false, false]);

    let server = Server(server.0.restart());
    let publish = |key: &str| {
        is_refused(&server.amqp("ann", |client| client.publish(1, "amq.fanout", key, 0, NO_PROPERTIES, b"")))
    };
    assert_eq!(["pay.x", "news.x"].map(publish), [true, false]);
    let arguments = [
        ("x-dead-letter-exchange", Field::Text("amq.fanout")),
        ("x-dead-letter-routing-key", Field::Text("pay.x")),
    ];
    assert!(is_refused(&server.amqp("ann", |client| client.send_declare(1, "first", DURABLE, &arguments))));
    server.0.admin().token("root").delete("/policies/p");
    assert!(!publish("pay.x"));
}

#[test]
fn a_restricted_policy_maker_cannot_suspend_the_forwarding_of_another_user() {
    let server = start(r"news\..*");
    let definition = json!({"dead-letter-exchange": "amq.topic", "dead-letter-routing-key": "news.x"});
    let shadow = json!({"pattern": "^work$", "priority": 9, "definition": definition});
    let put = || server.0.admin().token("ann").open("PUT /policies/shadow", &shadow).status;
    let delete = || server.0.admin().token("ann").open("DELETE /policies/shadow", &Value::Null).status;
    assert_eq!(put(), 201);
    server
        .0
        .admin()
        .token("root")
        .put("/policies/p", json!({"pattern": "", "definition": {"dead-letter-exchange": "amq.topic"}}));
    assert_eq!([put(), delete()], [403, 403]);
    server.0.admin().token("root").delete("/policies/p");
    assert_eq!(delete(), 200);

    let arguments = [("x-dead-letter-exchange", Field::Text("amq.topic"))];
    server.amqp("root", |client| client.send_declare(1, "work", DURABLE, &arguments));
    assert_eq!(put(), 403);
    server.0.admin().token("root").ok("PUT /policies/shadow", &shadow);
    assert_eq!([put(), delete()], [403, 403], "the queue would forward again without the policy's key");
}

#[test]
fn a_refused_stomp_subscription_names_its_topic() {
    let ann = "permissions = [{ read = '.*' }]\ntopic_permissions = [{ write = '', read = 'news' }]";
    let server = Server::start("", &[("ann", ann)]);
    let error =
        server.stomp_error("ann", "SUBSCRIBE", &[("destination", "/topic/pay.x")]).expect("a refusal");
    assert!(error.contains("'pay.x'"), "{error}");
}
