//! A queue and a topic of one name do not take each other's messages.

use super::*;

#[test]
fn a_stomp_message_for_a_missing_queue_does_not_go_to_the_topic() {
    let server = Server::start("", &[]);
    let mut sender = server.stomp("root");
    for (name, transaction) in [("plain", &[][..]), ("atomic", &[("transaction", "t")])] {
        let queue = format!("/queue/{name}");
        let topic = format!("/topic/{name}");
        let mut subscriber = server.stomp("root");
        let mut consumer = server.stomp("root");
        send(&mut sender, &topic, "first");
        subscribe(&mut subscriber, &topic);
        sender.call("BEGIN", &[("transaction", "t")], b"");
        sender.call("SEND", &[&[("destination", queue.as_str())], transaction].concat(), b"for the queue");
        sender.call("COMMIT", &[("transaction", "t")], b"");
        send(&mut sender, &topic, "for the topic");
        assert_eq!(receive(&mut subscriber), "for the topic");
        subscribe(&mut consumer, &queue);
        assert_eq!(receive(&mut consumer), "for the queue");
        assert_eq!(server.0.admin().token("root").get(&format!("/topics/{name}"))["events"], 2);
    }
}

#[test]
fn nothing_creates_a_queue_that_hides_a_stream() {
    let mut server = Server::start("", &[]);
    server.amqp("root", |client| client.send_declare(1, "audit", DURABLE, &STREAM));
    server.0 = server.0.kill_and_restart();
    let http = |listener, route, body| server.0.http_on(listener).token("root").send(route, &body).text();
    let route = |from, to| http("http", "POST /admin/v1/routes", json!({"from": from, "to": to}));
    for error in [
        route("topic:a", "queue:audit"),
        route("topic:a", "jobs:audit"),
        route("queue:audit", "topic:a"),
        http("http", "POST /admin/v1/queues", json!({"name": "audit"})),
        http("amqp-http", "PUT /api/queues/%2F/audit", json!({"durable": true})),
        http("bunqueue-http", "POST /queues/audit/jobs", json!({"data": 1})),
        http("bunqueue-http", "GET /queues/audit/jobs", Value::Null),
        server.amqp("root", |client| client.send_declare(1, "audit", DURABLE, &[])),
        server.stomp_error("root", "SUBSCRIBE", &[("destination", "/queue/audit")]).unwrap_or_default(),
    ] {
        assert!(error.contains("x-queue-type") && error.contains("stream"), "{error}");
    }
    assert_eq!(
        server.messagex("root").fails("QUEUE_DECLARE", json!({"name": "audit"})),
        "PRECONDITION_FAILED"
    );

    server.amqp("root", |client| client.publish(1, "", "audit", 0, NO_PROPERTIES, b""));
    send(&mut server.stomp("root"), "/queue/audit", "a");
    assert_eq!(server.0.admin().token("root").get("/topics/audit")["events"], 2);
    assert_eq!(server.0.admin().token("root").open("GET /queues/audit", &Value::Null).status, 404);
}

#[test]
fn a_stream_cannot_take_the_name_of_a_queue() {
    let server = Server::start("", &[]);
    server.amqp("root", |client| client.send_declare(1, "audit", DURABLE, &[]));
    let stream = json!({"durable": true, "arguments": {"x-queue-type": "stream", "x-max-age": "60m"}});
    for _ in 0..2 {
        for error in [
            server.amqp("root", |client| client.send_declare(1, "audit", DURABLE, &STREAM)),
            server.0.http_on("amqp-http").token("root").send("PUT /api/queues/%2F/audit", &stream).text(),
        ] {
            assert!(error.contains("x-queue-type") && error.contains("classic"), "{error}");
        }
        // A topic that is created on first use does not become a stream either.
        send(&mut server.stomp("root"), "/topic/audit", "a");
    }
}

#[test]
fn the_default_exchange_and_http_fall_back_to_a_topic() {
    let server = Server::start("", &[]);
    assert_eq!(server.0.http().token("root").publish_json("orders", &json!("orders")).status, 202);
    server.amqp("root", |client| client.publish(1, "", "orders", 0, NO_PROPERTIES, b""));
    assert_eq!(server.0.http().token("root").open("POST /v1/queues/orders/events", &json!(1)).status, 202);
    assert_eq!(server.0.admin().token("root").get("/topics/orders")["events"], 3);
}

#[test]
fn a_full_queue_is_named_only_to_a_publisher_who_may_see_it() {
    let server = Server::start("", &[("ann", r"permissions = [{ write = 'news|amq\.topic' }]")]);
    let arguments = [("x-max-length", Field::Int(0)), ("x-overflow", Field::Text("reject-publish"))];
    server.amqp("root", |client| client.send_declare(1, "secret", DURABLE, &arguments));
    server
        .0
        .admin()
        .token("root")
        .post("/bindings", json!({"exchange": "amq.topic", "queue": "secret", "key": "news"}));
    for (user, expected) in [("ann", "queue '<hidden>' is full"), ("root", "queue 'secret' is full")] {
        for error in [
            server.0.http().token(user).send("POST /v1/topics/news/events", &json!(1)).text(),
            server.stomp_error(user, "SEND", &[("destination", "/topic/news")]).expect("a refusal"),
        ] {
            assert!(error.contains(expected), "{user}: {error}");
        }
    }
}
