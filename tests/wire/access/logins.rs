//! Revocation, limits, token renewal, scopes and password round trips.

use std::thread;

use harness::amqp_spec::*;
use harness::bunqueue::Bunqueue;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use crate::access::clients::Client;
use crate::access::fixture::{Fixture, all_access, jwt};

fn all_permissions(vhost: &str) -> Value {
    json!([{"vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}])
}

fn status(fixture: &Fixture) -> String {
    let url = fixture.gateway.address("http");
    let env = [("FRAMEGATE_URL", url.as_str()), ("FRAMEGATE_TOKEN", "root")];
    let (code, output, errors) = harness::gateway::run(&["status"], &env, fixture.gateway.home());
    assert_eq!(code, Some(0), "{errors}");
    output
}

/// Sends a request as ann, calls `change` while it waits, replies, and returns the response.
fn call_during(fixture: &Fixture, vhost: &str, change: impl FnOnce()) -> http::Response {
    fixture
        .gateway
        .admin()
        .token("root")
        .put("/users/ann", json!({"password": "secret", "permissions": all_permissions("*")}));
    let mut responder = MessageX::connect(&fixture.gateway.address("messagex"));
    responder.ok("AUTH", json!({"token": "root", "vhost": vhost}));
    responder.declare("q");
    let address = fixture.gateway.address("http");
    let path = format!("/v1/queues/q/request?vhost={vhost}");
    let headers = [("Authorization", "Basic YW5uOnNlY3JldA=="), ("Content-Type", "application/json")];
    let call = thread::spawn(move || {
        http::Client::new(&address).headers(&headers).send_bytes(&format!("POST {path}"), b"1")
    });
    let poll = format!("GET /v1/queues/q/events?wait=20&vhost={vhost}");
    let polled = fixture.gateway.http().token("root").ok(&poll, &Value::Null);
    change();
    let request = &polled[0];
    let reply = json!({
        "specversion": "1.0", "id": "r", "source": "/", "type": "t", "data": "classified",
        "emcorrelationid": request["emcorrelationid"],
    });
    let path =
        format!("/v1/topics/{}/events?vhost={vhost}", request["replyto"].as_str().expect("an address"));
    let headers = [("Authorization", "Bearer root"), ("Content-Type", "application/cloudevents+json")];
    // The reply is refused if its caller is gone.
    drop(fixture.gateway.http().headers(&headers).send_text(&format!("POST {path}"), &reply.to_string()));
    call.join().expect("a response")
}

#[test]
fn revoked_caller_gets_no_reply() {
    let fixture = Fixture::empty();
    let narrow = json!({"configure": "", "write": "", "read": ""});
    let reply = call_during(&fixture, "/", || {
        drop(fixture.gateway.admin().token("root").put("/users/other", json!({})));
    });
    assert!(reply.status == 200 && reply.text().contains("classified"), "{}", reply.text());
    for (vhost, route, body, reason) in [
        ("/", "DELETE /users/ann", Value::Null, "the user or token was deleted"),
        ("/", "PUT /users/ann", json!({"password": "new"}), "the credentials were changed"),
        ("other", "PUT /users/ann/permissions?vhost=other", narrow, "the permissions were changed"),
    ] {
        let reply =
            call_during(&fixture, vhost, || drop(fixture.gateway.admin().token("root").ok(route, &body)));
        assert_eq!((reply.status, reply.json()["detail"].as_str()), (401, Some(reason)), "{route}");
    }
}

#[test]
fn request_that_ends_its_own_login_gets_its_result() {
    let fixture = Fixture::empty();
    let created = fixture
        .gateway
        .admin()
        .token("root")
        .post("/tokens", json!({"name": "t", "tags": ["administrator"]}));
    let token = created["token"].as_str().expect("a token");
    fixture.gateway.admin().token(token).delete("/tokens/t");
    assert_eq!(fixture.gateway.admin().token(token).open("GET /whoami", &Value::Null).status, 401);
}

#[test]
fn vhost_connection_limit_refuses_every_protocol_and_is_reported() {
    let fixture = Fixture::empty();
    let mut first = fixture.messagex("root");
    first.declare("q");
    fixture.gateway.admin().token("root").put("/limits", json!({"connections_max": 1}));
    let client = Client::new(&fixture, "root");
    let attempts = [
        ("amqp", "BasicQos"),
        ("amqp10", "Open"),
        ("mqtt", "CONNECT"),
        ("stomp", "CONNECT"),
        ("messagex", "AUTH"),
        ("bunqueue", "Ping"),
        ("eventmesh", "HELLO_REQUEST"),
        ("cloudevents-ws", "ping"),
        ("http", "GET /v1/sse?topic=t"),
        ("http", "GET /v1/queues/q/events?wait=1"),
        ("bunqueue-http", "GET /events"),
        ("bunqueue-http", "GET /queues/q/jobs?timeout=1000"),
        ("eventmesh-http", "GET /events/poll?clientId=c&timeoutMs=1000"),
    ];
    for (transport, name) in attempts {
        let refusal = client.send(transport, name, json!({})).expect_err(name);
        let texts =
            ["at most 1 connections per vhost", "vhost '/' refused: connection limit (1)", "with 4429"];
        assert!(texts.iter().any(|text| refusal.contains(text)), "[{transport}] {name}: {refusal}");
    }
    // An AMQP client of another vhost first logs in to the listener's, where it takes no place.
    Amqp::login_as(&fixture.gateway.address("amqp"), "other", b"\0root\0root")
        .expect_method(CONNECTION_OPEN_OK);

    let status = status(&fixture);
    let count = attempts.len();
    assert!(status.contains(&format!(" {count} (connections per vhost)")), "{status}");
    let metrics = fixture.gateway.http().fetch("/metrics").text();
    assert!(metrics.contains(&format!("limit_refusals_total{{limit=\"connections per vhost\"}} {count}\n")));
    assert!(fixture.gateway.log().contains("a limit refused a client limit=\"connections per vhost\" max=1"));
    drop(first);
    wait_until("a free connection", || client.send("stomp", "CONNECT", json!({})).ok());
}

#[test]
fn anonymous_client_is_told_of_the_connection_limit() {
    let gateway = Gateway::start();
    let limit = |max: u32| {
        let headers = [("Content-Type", "application/json")];
        let body = json!({"connections_max": max});
        let body = body.to_string();
        assert_eq!(gateway.admin().headers(&headers).send_bytes("PUT /limits", body.as_bytes()).status, 200);
    };
    limit(0);
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(messagex.fails("QUEUE_LIST", json!({})), "RATE_LIMITED");
    let mut bunqueue = Bunqueue::connect(&gateway.address("bunqueue"));
    assert_eq!(bunqueue.fails("ListQueues", []), "limit reached: at most 0 connections per vhost");
    limit(2);
    messagex.ok("QUEUE_LIST", json!({}));
    bunqueue.ok("ListQueues", []);
}

#[test]
fn queue_limit_refuses_every_protocol_and_is_reported() {
    let fixture = Fixture::empty();
    fixture.gateway.admin().token("root").put("/limits", json!({"queues_max": 0}));
    let attempts = [
        ("amqp", "QueueDeclare", json!({"queue": "q"})),
        ("amqp10", "DeclareQueue", json!({"queue": "q"})),
        ("stomp", "SEND", json!({"destination": "/queue/q"})),
        ("stomp", "SUBSCRIBE", json!({"id": "1", "destination": "/queue/q"})),
        ("messagex", "QUEUE_DECLARE", json!({"name": "q"})),
        ("bunqueue", "PUSH", json!({"queue": "q", "data": 1})),
        ("bunqueue-http", "POST /queues/q/jobs", json!({"data": 1})),
        ("http", "POST /admin/v1/queues", json!({"name": "q"})),
    ];
    let count = attempts.len();
    for (transport, name, fields) in attempts {
        let refusal = Client::new(&fixture, "root").send(transport, name, fields).expect_err(name);
        assert!(refusal.contains("max-queues"), "[{transport}] {name}: {refusal}");
    }
    let status = status(&fixture);
    assert!(status.contains(&format!(" {count} (queues in this vhost")), "{status}");
}

#[test]
fn renewal_accepts_exactly_the_tokens_that_lose_no_right() {
    let fixture = Fixture::empty();
    for (before, after, is_accepted) in [
        ("read:queue:a", "read:queue:a read:queue:b", true),
        ("read:queue:a read:queue:b", "read:queue:b read:queue:a read:queue:b", true),
        ("read:queue:a.x read:queue:a.y*", "read:queue:a.*", true),
        ("read:queue:a*b*c", "read:queue:a*c write:topic:t tag:monitoring", true),
        ("read:topic:a read:topic:a.*", "read:topic:a.#", true),
        ("read:topic:a.#", "read:topic:a.* read:topic:a", false),
        ("read:topic:a.b-* read:topic:a.c", "read:topic:a.*", true),
        ("read:topic:a.*.c", "read:topic:a.*", false),
        ("read:queue:a", "read:queue:a@*", true),
        ("read:vhost:/", "read:queue:* read:topic:# read:exchange:**", true),
        ("read:queue:a read:queue:b", "read:queue:a read:queue:c", false),
        ("read:queue:a*", "read:queue:a read:queue:a%2A read:queue:a%00 read:queue:a?", false),
        ("read:topic:a.#", "read:topic:a.*", false),
        ("read:queue:a", "read:topic:a write:queue:a", false),
        ("read:queue:a tag:monitoring", "read:vhost:/", false),
    ] {
        let token = jwt("ann", before, 3600.0);
        let secret = json!({"secret": jwt("ann", after, 3600.0)});
        let outcome = Client::new(&fixture, &token).send("amqp", "ConnectionUpdateSecret", secret);
        assert_eq!(outcome.is_ok(), is_accepted, "{before} to {after}: {outcome:?}");
    }
    let mut client = Amqp::login_as(
        &fixture.gateway.address("amqp"),
        "/",
        format!("\0\0{}", jwt("ann", "read:queue:a", 3600.0)).as_bytes(),
    );
    client.expect_method(CONNECTION_OPEN_OK);
    let wider = jwt("ann", &format!("{}read:queue:a", all_access("queue", "b")), 3600.0);
    client.send(0, CONNECTION_CLASS, 70, args().long_text(wider.as_bytes()).text(""));
    client.expect(CONNECTION_CLASS, 71);
    client.open(1);
    client.declare("b");
}

#[test]
fn hash_in_a_scope_matches_any_number_of_words() {
    let fixture = Fixture::empty();
    for (name, covered, others) in [
        ("a.#", &["a", "a.b", "a.b.c"][..], &["ab", "b.a"][..]),
        ("#.z", &["z", "a.b.z"], &["az", "z.a"]),
        ("a.#.z", &["a.z", "a.b.c.z"], &["az", "a.bz"]),
        ("#", &["a", "a.b"], &[]),
        ("a.*", &["a.b"], &["a", "a.b.c"]),
        ("a.%23", &[], &["a", "a.b"]),
        ("a#", &[], &["a", "ab"]),
    ] {
        let token = jwt("ann", &format!("write:topic:{name}"), 3600.0);
        for (topics, status) in [(covered, 202), (others, 403)] {
            for topic in topics {
                let response = fixture
                    .gateway
                    .http()
                    .token(&token)
                    .open(&format!("POST /v1/topics/{topic}/events"), &json!(1));
                assert_eq!(response.status, status, "{name} on {topic}");
            }
        }
    }
    let token = jwt("ann", "read:topic:#.a.#.b.#.c.#.d.#", 3600.0);
    assert_eq!(fixture.gateway.admin().token(&token).open("GET /whoami", &Value::Null).status, 401);
    assert!(fixture.gateway.log().contains("has more than 4 # wildcards"));
}

#[test]
fn topic_scope_allows_only_the_keys_of_its_topics() {
    let fixture = Fixture::empty();
    fixture.messagex("root").declare("q");
    let scopes = "write:queue:q read:topic:a.* read:topic:b.# read:topic:c.%2A write:topic:a.b";
    let mut client = fixture.messagex(&jwt("ann", scopes, 3600.0));
    let mut is_allowed = |command, exchange: &str, key: &str| {
        let mut fields = json!({"exchangeName": exchange, "routingKey": key});
        if command == "PUBLISH" {
            fields["body"] = json!(1);
        } else {
            fields["queueName"] = json!("q");
        }
        client.call(command, fields).map_err(|failure| assert_eq!(failure.code, "FORBIDDEN", "{key}")).is_ok()
    };
    let bindings = ["a.b", "a.*", "a.*.#", "b.#", "b.*.#", "a.#", "*.b", "#", "c.*"];
    let allowed = bindings.map(|key| is_allowed("QUEUE_BIND", "amq.topic", key));
    assert_eq!(allowed, [true, true, false, true, true, false, false, false, false]);
    assert_eq!(["a.b", "a.c"].map(|key| is_allowed("PUBLISH", "amq.topic", key)), [true, false]);
    assert!(!is_allowed("PUBLISH", "amq.direct", "a.b") && !is_allowed("QUEUE_BIND", "amq.direct", "a.b"));
}

#[test]
fn user_that_is_read_and_written_back_keeps_its_password() {
    let fixture = Fixture::empty();
    let api = |route: &str, body| {
        fixture.gateway.http_on("amqp-http").token("root").ok(&route.replacen(' ', " /api/", 1), &body)
    };
    let can_log_in = || {
        let basic = [("Authorization", "Basic YW5uOnNlY3JldA==")];
        fixture.gateway.admin().headers(&basic).fetch("/whoami").status == 200
    };
    api("PUT users/ann", json!({"password": "secret", "tags": ""}));
    let user = api("GET users/ann", Value::Null);
    let known = json!({
        "name": "ann", "password_hash": user["password_hash"], "hashing_algorithm": user["hashing_algorithm"],
        "tags": "monitoring",
    });
    for (route, body) in
        [("PUT users/ann", user), ("POST definitions", json!({"users": [known]})), ("PUT users/ann", known)]
    {
        api(route, body);
        assert!(can_log_in(), "{route}");
    }
    assert_eq!(api("GET users/ann", Value::Null)["tags"], json!(["monitoring"]));

    let export = api("GET definitions", Value::Null);
    api("DELETE users/ann", Value::Null);
    api("POST definitions", export);
    assert!(can_log_in());
    api("PUT users/ann", json!({"password_hash": "", "tags": ""}));
    assert!(!can_log_in(), "an empty hash without an algorithm removes the password");
}
