//! Routes between topics and queues, reply addresses, and the commands that use them.

use std::ops::Range;

use harness::gateway::run;
use harness::http::{self};
use harness::peers::amqp::{Amqp, Field, args};
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// The flags of the AMQP properties `correlation-id` and `reply-to`.
const CORRELATION_ID: u16 = 0x0400;
const REPLY_TO: u16 = 0x0200;

/// Returns options with one configured route for each pair of source and target.
fn config(routes: &[(&str, &str)]) -> Options {
    routes.iter().fold(Options::default(), |options, (from, to)| {
        options.config(&format!("[[routes]]\nfrom = {from:?}\nto = {to:?}\n"))
    })
}

fn names(gateway: &Gateway, list: &str) -> Vec<Value> {
    gateway.admin().fetch(&format!("/{list}")).json()[list]
        .as_array()
        .expect("an array")
        .iter()
        .map(|item| item["name"].clone())
        .collect()
}

/// Waits until the oldest route has all the members of `expected`.
fn wait_for_route(gateway: &Gateway, expected: &Value) {
    wait_until(&format!("a route with {expected}"), || {
        let route = gateway.admin().fetch("/routes").json()["routes"][0].take();
        expected.as_object().expect("an object").iter().all(|(key, value)| route[key] == *value).then_some(())
    });
}

fn event(n: u64) -> Value {
    json!({"specversion": "1.0", "id": n.to_string(), "source": "/test", "type": "number", "n": n, "data": n})
}

fn events(numbers: Range<u64>) -> Value {
    numbers.map(event).collect()
}

/// Waits until a queue has `count` ready messages, and returns them without consuming any.
fn messages(gateway: &Gateway, queue: &str, count: usize) -> Vec<Value> {
    wait_until(&format!("{count} messages in {queue}"), || {
        (gateway.admin().fetch(&format!("/queues/{queue}")).json()["ready"] == count).then_some(())
    });
    let mut messages: Vec<Value> = Vec::new();
    wait_until("the last page", || {
        let after = messages.last().map(|last| format!("&after={}", last["seq"])).unwrap_or_default();
        let mut page = gateway.admin().fetch(&format!("/queues/{queue}/messages?max=1000{after}")).json();
        messages.append(page["messages"].as_array_mut().expect("an array"));
        (messages.len() >= count).then_some(())
    });
    messages
}

/// Waits until a queue has `count` ready messages, and parses their bodies as numbers.
fn numbers(gateway: &Gateway, queue: &str, count: usize) -> Vec<u64> {
    messages(gateway, queue, count)
        .iter()
        .map(|m| m["data"].as_str().expect("a string").parse().expect("a number"))
        .collect()
}

fn cli(gateway: &Gateway, line: &str) -> (Option<i32>, String, String) {
    run(&line.split(' ').collect::<Vec<_>>(), &[("FRAMEGATE_URL", &gateway.address("http"))], gateway.home())
}

/// Starts the route `r` from the topic `t` to the queue `small`, which has room for 2 of the 5 events.
fn blocked_route() -> Gateway {
    let gateway = Gateway::start();
    gateway.admin().expect(
        201,
        "POST /queues",
        &json!({"name": "small", "length_max": 2, "overflow": "reject-publish"}),
    );
    gateway.admin().expect(
        201,
        "POST /routes",
        &json!({"name": "r", "from": "topic:t", "to": "queue:small"}),
    );
    gateway.http().publish("t", &events(0..5));
    wait_for_route(
        &gateway,
        &json!({"state": "blocked", "error": "queue 'small' is full", "forwarded": 2, "pending": 3}),
    );
    gateway
}

#[test]
fn topic_route_creates_its_target_and_copies_matching_events() {
    let gateway = Gateway::start_with(config(&[("topic:orders.#", "queue:q")]).config("filter = 'n > 1'"));
    assert_eq!(names(&gateway, "queues"), ["q"]);
    assert_eq!(gateway.admin().fetch("/bindings").json()["bindings"], json!([]));
    assert_eq!(gateway.admin().send("DELETE /queues/framegate.route-backlog.1", &Value::Null).status, 403);
    gateway.http().publish("other", &events(8..9));
    gateway.http().publish("orders.eu", &events(0..5));

    assert_eq!(numbers(&gateway, "q", 3), [2, 3, 4]);
    let first = &messages(&gateway, "q", 3)[0];
    assert_eq!((&first["exchange"], &first["keys"]), (&json!("amq.topic"), &json!(["orders.eu"])));
    assert_eq!(gateway.admin().fetch("/topics/orders.eu").json()["events"], 5);
    wait_for_route(
        &gateway,
        &json!({"name": "topic:orders.#->queue:q", "origin": "config", "forwarded": 3, "skipped": 2, "pending": 0}),
    );
}

#[test]
fn stream_publish_is_forwarded_with_its_properties() {
    let gateway = Gateway::start_with(config(&[("topic:stream", "queue:q")]));
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    // 0x3800 selects the properties `headers`, `delivery-mode` and `priority`.
    let properties = args().short(0x3800).table(&[("x-tiny", Field::Tiny(-5))]).octet(2).octet(7).0;
    amqp.publish(1, "", "stream", 0, &properties, b"body");
    assert_eq!(messages(&gateway, "q", 1)[0]["priority"], 7);
    let (_, content) = amqp.get("q").unwrap();
    assert_eq!((content.properties, content.body), (properties, b"body".to_vec()));
}

#[test]
fn unmatched_queue_messages_stay_for_other_routes_and_consumers() {
    let gateway = Gateway::start();
    gateway.admin().expect(
        201,
        "POST /queues",
        &json!({"name": "in", "delivery_limit": 0, "dead_letter_exchange": "amq.fanout"}),
    );
    gateway.admin().expect(
        201,
        "POST /bindings",
        &json!({"exchange": "amq.topic", "queue": "in", "key": "t"}),
    );
    for (to, filter) in [("queue:a", "n % 3 = 0"), ("queue:b", "n % 3 = 1")] {
        gateway.admin().expect(201, "POST /routes", &json!({"from": "queue:in", "to": to, "filter": filter}));
    }
    gateway.http().publish("t", &events(0..300));
    for (first, queue) in (0..).zip(["a", "b", "in"]) {
        assert_eq!(numbers(&gateway, queue, 100), Vec::from_iter((first..300).step_by(3)), "{queue}");
    }
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.consume("in", "tag", 0);
    let (_, redelivered, _) = amqp.delivery();
    assert!(!redelivered);
}

#[test]
fn job_is_forwarded_when_due_and_completes() {
    let gateway = Gateway::start_with(config(&[("jobs:tasks", "topic:t")]));
    let mut events = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let push = |id: &str, delay: u64| {
        let body = json!({"jobId": id, "data": {"job": id}, "delay": delay}).to_string();
        let response =
            gateway.http_on("bunqueue-http").send_bytes("POST /queues/tasks/jobs", body.as_bytes());
        assert_eq!(response.json()["ok"], true);
    };
    push("late", 3_600_000);
    push("now", 0);
    assert_eq!(events.next_event().json()["data"], json!({"job": "now"}));
    assert_eq!(gateway.admin().fetch("/jobs/now").json()["state"], "completed");
    assert_eq!(gateway.admin().fetch("/jobs/late").json()["state"], "delayed");
    assert_eq!(gateway.admin().send("POST /jobs/late/promote", &Value::Null).status, 200);
    assert_eq!(events.next_event().json()["data"], json!({"job": "late"}));
}

#[test]
fn longest_job_queue_name_works_in_routes_and_the_admin_api() {
    let name = "q".repeat(256);
    let gateway = Gateway::start_with(config(&[("topic:t", &format!("jobs:{name}"))]));
    gateway.http().publish("t", &events(0..1));
    assert_eq!(numbers(&gateway, &name, 1), [0]);
    assert_eq!(gateway.admin().send(&format!("DELETE /queues/{name}"), &Value::Null).status, 200);
}

#[test]
fn full_target_receives_everything_in_order_once_it_has_room() {
    let gateway = blocked_route();
    gateway.admin().expect(201, "POST /routes", &json!({"from": "queue:small", "to": "queue:out"}));
    assert_eq!(numbers(&gateway, "out", 5), [0, 1, 2, 3, 4]);
    wait_for_route(&gateway, &json!({"state": "running", "error": null, "forwarded": 5}));
}

#[test]
fn deleted_endpoints_are_created_again() {
    let gateway = Gateway::start_with(config(&[("topic:t", "queue:a"), ("queue:a", "queue:b")]));
    assert_eq!(
        (
            gateway.admin().send("DELETE /topics/t", &Value::Null).status,
            gateway.admin().send("DELETE /queues/a", &Value::Null).status,
            gateway.admin().send("DELETE /queues/b", &Value::Null).status
        ),
        (200, 200, 200)
    );
    gateway.http().publish("t", &events(0..3));
    assert_eq!(numbers(&gateway, "b", 3), [0, 1, 2]);
}

#[test]
fn deleted_route_drains_its_backlog_across_a_restart() {
    let gateway = blocked_route();
    assert_eq!(gateway.admin().send("DELETE /routes/r", &Value::Null).status, 200);
    let gateway = gateway.kill_and_restart();
    gateway.http().publish("t", &events(5..6));
    wait_for_route(&gateway, &json!({"state": "draining", "pending": 3}));
    gateway.admin().expect(
        201,
        "POST /routes",
        &json!({"name": "out", "from": "queue:small", "to": "queue:out"}),
    );
    wait_until("the route to disappear", || (names(&gateway, "routes") == ["out"]).then_some(()));
    assert_eq!(numbers(&gateway, "out", 5), [0, 1, 2, 3, 4]);
}

#[test]
fn forced_deletion_discards_the_backlog_and_counts_it() {
    let gateway = blocked_route();
    assert_eq!(gateway.admin().send("DELETE /routes/r?force=true", &Value::Null).status, 200);
    assert_eq!(gateway.admin().send("DELETE /routes/r", &Value::Null).status, 404);
    assert_eq!(gateway.metric("framegate_messages_removed_total{reason=\"queue_deleted\"}") as u64, 3);
}

#[test]
fn restart_keeps_added_routes_and_follows_the_configuration() {
    let options =
        config(&[("topic:t", "queue:removed"), ("topic:t", "queue:old")]).config("name = 'changed'");
    let gateway = Gateway::start_with(options);
    gateway.admin().expect(
        201,
        "POST /routes",
        &json!({"name": "added", "from": "topic:t", "to": "queue:added"}),
    );
    assert_eq!(gateway.admin().send("DELETE /routes/changed", &Value::Null).status, 409);
    let gateway = gateway
        .kill_and_restart_with(config(&[("topic:t", "queue:new")]).config("name = 'changed'"))
        .restart();
    assert_eq!(names(&gateway, "routes"), ["added", "changed"]);
    gateway.http().publish("t", &events(0..1));
    for (queue, count) in [("added", 1), ("new", 1), ("old", 0), ("removed", 0)] {
        assert_eq!(messages(&gateway, queue, count).len(), count);
    }
}

#[test]
fn kill_neither_loses_nor_duplicates_nor_reorders() {
    const ROUNDS: u64 = 4;
    const BATCH: u64 = 500;
    let chain = ["topic:in", "queue:a", "jobs:b", "topic:c", "topic:d", "queue:out"];
    let routes: Vec<_> = chain.windows(2).map(|pair| (pair[0], pair[1])).collect();
    let mut gateway = Gateway::start_with(config(&routes));
    for round in 0..ROUNDS {
        gateway.http().publish("in", &events(round * BATCH..(round + 1) * BATCH));
        // Each round interrupts the chain at a later route.
        wait_until("forwarding to begin", || {
            (gateway.admin().fetch("/routes").json()["routes"][round as usize]["forwarded"] != 0)
                .then_some(())
        });
        gateway = gateway.kill_and_restart();
    }
    // A duplicate would arrive before this event.
    let total = ROUNDS * BATCH + 1;
    gateway.http().publish("in", &events(total - 1..total));
    assert_eq!(numbers(&gateway, "out", total as usize), Vec::from_iter(0..total));
}

#[test]
fn cycle_is_refused_with_its_path() {
    let gateway = Gateway::start_with(config(&[("topic:a.*", "queue:q"), ("queue:q", "topic:b")]));
    gateway.admin().expect(
        201,
        "POST /bindings",
        &json!({"exchange": "amq.topic", "to_exchange": "amq.fanout", "key": "c.#"}),
    );
    gateway.admin().expect(201, "POST /bindings", &json!({"exchange": "amq.fanout", "queue": "q"}));
    for (from, to, path) in [
        ("queue:x", "jobs:x", "queue:x -> jobs:x -> queue:x"),
        ("topic:#", "topic:x", "topic:# -> topic:x -> topic:#"),
        ("topic:b", "topic:a.1", "topic:b -> topic:a.1 -> topic:a.* -> queue:q -> topic:b"),
        ("topic:b", "topic:c.1", "topic:b -> topic:c.1 -> queue:q -> topic:b"),
    ] {
        let problem = gateway.admin().send("POST /routes", &json!({"from": from, "to": to})).json();
        assert_eq!((&problem["status"], &problem["code"]), (&json!(409), &json!("cycle")));
        assert_eq!(problem["detail"], format!("the route forms a cycle: {path}"));
    }
    assert_eq!(names(&gateway, "topics"), ["b"]);
    gateway.admin().expect(201, "POST /routes", &json!({"from": "topic:b", "to": "topic:a.1.2"}));
}

#[test]
fn later_binding_blocks_the_cycle_but_not_a_restart() {
    let gateway = Gateway::start_with(config(&[("queue:q", "topic:t")]));
    let binding = json!({"exchange": "amq.topic", "queue": "q", "key": "#"});
    gateway.admin().expect(201, "POST /bindings", &binding);
    gateway.http().publish("other", &events(0..2));
    let gateway = gateway.restart();
    wait_for_route(
        &gateway,
        &json!({"error": "the route forms a cycle: queue:q -> topic:t -> queue:q", "pending": 2}),
    );
    assert_eq!(gateway.admin().send("DELETE /bindings", &binding).status, 200);
    wait_for_route(&gateway, &json!({"state": "running", "forwarded": 2, "pending": 0}));
    assert_eq!(gateway.admin().fetch("/topics/t").json()["events"], 2);
}

#[test]
fn dead_letter_loop_ends_with_the_message_in_the_source() {
    let gateway = Gateway::start();
    gateway.admin().expect(
        201,
        "POST /queues",
        &json!({"name": "b", "message_ttl_ms": 1, "dead_letter_exchange": "", "dead_letter_key": "a"}),
    );
    gateway.admin().expect(201, "POST /routes", &json!({"from": "queue:a", "to": "queue:b"}));
    gateway.admin().expect(201, "POST /routes", &json!({"from": "topic:t", "to": "queue:a"}));
    gateway.http().publish("t", &events(7..8));
    // A route stops forwarding a message once it has expired 16 times in one queue.
    wait_for_route(&gateway, &json!({"forwarded": 16, "skipped": 1}));
    assert_eq!(numbers(&gateway, "a", 1), [7]);
}

#[test]
fn invalid_configuration_names_the_route_and_value() {
    let dir = tempfile::tempdir().unwrap();
    let valid = || config(&[("queue:a", "queue:b")]);
    for (options, expected) in [
        (
            config(&[("orders", "queue:q")]),
            "'orders' must be topic:NAME, queue:NAME, jobs:NAME or exchange:NAME",
        ),
        (config(&[("topic:a*", "queue:q")]), "'topic:a*' has a wildcard that is not a whole word"),
        (config(&[("queue:q", "topic:a.*")]), "invalid target \"topic:a.*\""),
        (config(&[("queue:framegate.reply.a2a", "queue:q")]), "no read permission"),
        (config(&[("queue:a", "queue:b"), ("queue:b", "queue:a")]), "cycle: queue:b -> queue:a -> queue:b"),
        (config(&[("queue:a", "queue:b"); 2]), "already exists"),
        (valid().config("filter = 'type ='"), "invalid filter \"type =\""),
        (valid().config("filter = 'NOPE(1)'"), "unknown function"),
        (valid().config("vhost = 'x'"), "invalid vhost \"x\""),
        (valid().config("vhost = 'x'"), "add it to vhosts, even if it was created at run time"),
        (valid().config("filtre = 'x'"), "unknown field `filtre`"),
    ] {
        std::fs::write(dir.path().join("routes.toml"), options.config).unwrap();
        let (code, _, error) = run(&["--check", "--config", "routes.toml"], &[], dir.path());
        assert_eq!(code, Some(2), "{expected}");
        assert!(error.contains("routes.toml: routes[") && error.contains(expected), "{error}");
    }
}

#[test]
fn routes_and_replies_need_permissions() {
    let gateway = Gateway::start_with(config(&[("topic:private", "queue:private.replies")]).config(
        r#"name = "private"
        [[auth.tokens]]
        name = "app"
        token = "secret"
        tags = ["administrator"]
        permissions = [{ vhost = "/", configure = "(in|out)", write = "(out|old)", read = "(in|old)" }]"#,
    ));
    let status = |method, path: &str, body: Value| {
        let headers = [("Authorization", "Bearer secret"), ("Content-Type", "application/cloudevents+json")];
        gateway.http().headers(&headers).send_text(&format!("{method} {path}"), &body.to_string()).status
    };
    for (from, to, expected) in [
        ("topic:out", "queue:out", 403),
        ("topic:in", "queue:in", 403),
        ("topic:in", "queue:old", 403),
        ("topic:in.#", "queue:out", 403),
        ("topic:in", "queue:out", 201),
    ] {
        assert_eq!(
            status("POST", "/admin/v1/routes", json!({"from": from, "to": to})),
            expected,
            "{from} {to}"
        );
    }
    assert_eq!(status("DELETE", "/admin/v1/routes/private", Value::Null), 403);
    for address in ["private.replies", "amq.gen-1"] {
        assert_eq!(status("POST", &format!("/v1/topics/{address}/events"), reply(1)), 403);
    }
}

/// Returns an event with a correlation id, which marks it as a reply.
fn reply(n: u64) -> Value {
    let mut reply = event(n);
    reply["emcorrelationid"] = json!("call");
    reply
}

#[test]
fn topic_publish_reaches_every_kind_of_reply_queue() {
    let gateway = Gateway::start_with(config(&[("queue:requests", "topic:service")]));
    let mut requests = Sse::open(&gateway.address("http"), "topic=service", &[]);
    let mut caller = Amqp::connect(&gateway.address("amqp"));
    // Declare a named and an exclusive (flag 4) queue. 50.11 is `queue.declare-ok`.
    caller.send_declare(1, "named", 0, &[]);
    caller.expect(50, 11);
    caller.send_declare(1, "", 4, &[]);
    let exclusive = caller.expect(50, 11).text_at(0);
    for (n, queue) in (0..).zip(["named", &exclusive, "amq.rabbitmq.reply-to"]) {
        caller.consume(queue, queue, 2);
        let properties = args().short(CORRELATION_ID | REPLY_TO).text("call").text(queue).0;
        caller.publish(1, "", "requests", 0, &properties, b"request");
        let request = requests.next_event().json();
        gateway.http().publish(request["replyto"].as_str().unwrap(), &reply(n));
        let (_, _, content) = caller.delivery();
        assert_eq!(content.text(CORRELATION_ID).as_deref(), Some("call"));
        assert_eq!(content.body, n.to_string().as_bytes());
    }
    for gone in ["amq.gen-1", "amq.rabbitmq.reply-to.1", "mx.gen-1", "eventmesh.reply.1", "framegate.reply.1"]
    {
        assert_eq!(http::publish(&gateway.address("http"), gone, &reply(9)).status, 404, "{gone}");
    }
    assert_eq!(names(&gateway, "topics"), ["service"]);
}

#[test]
fn http_request_passes_through_routes_and_is_answered_on_either_exchange() {
    let gateway = Gateway::start_with(config(&[("topic:service", "jobs:hop"), ("jobs:hop", "queue:q")]));
    let mut service = Amqp::connect(&gateway.address("amqp"));
    service.consume("q", "tag", 2);
    for exchange in ["", "amq.topic"] {
        let address = gateway.address("http");
        let call = std::thread::spawn(move || {
            http::Client::new(&address)
                .header("Content-Type", "application/json")
                .send_bytes("POST /v1/topics/service/request", b"1")
        });
        let (_, _, request) = service.delivery();
        let properties = args().short(CORRELATION_ID).text(&request.text(CORRELATION_ID).unwrap()).0;
        service.publish(1, exchange, &request.text(REPLY_TO).unwrap(), 0, &properties, br#"{"n":2}"#);
        assert_eq!(call.join().unwrap().json()["data"], json!({"n": 2}));
    }
}

#[test]
fn late_reply_does_not_disable_a_temporary_reply_queue() {
    let gateway = Gateway::start();
    gateway.http().publish("replies", &reply(1));
    gateway.admin().expect(201, "POST /queues", &json!({"name": "replies", "durable": false}));
    gateway.http().publish("replies", &reply(2));
    assert_eq!(numbers(&gateway, "replies", 1), [2]);
}

#[test]
fn replies_to_a_durable_queue_are_also_retained_and_keep_arriving() {
    let gateway = Gateway::start();
    let declare = |gateway: &Gateway| {
        let mut amqp = Amqp::connect(&gateway.address("amqp"));
        amqp.send_declare(1, "replies", 2, &[]);
        amqp.expect(50, 11);
        amqp
    };
    declare(&gateway);
    gateway.http().publish("replies", &reply(1));
    let gateway = gateway.kill_and_restart();
    let mut amqp = declare(&gateway);
    gateway.http().publish("replies", &reply(2));
    amqp.publish(1, "", "replies", 0, &args().short(0).0, b"3");
    assert_eq!(numbers(&gateway, "replies", 3), [1, 2, 3]);
    assert_eq!(gateway.admin().fetch("/topics/replies").json()["events"], 2);
}

#[test]
fn event_named_like_a_queue_is_not_taken_for_a_reply() {
    let gateway = Gateway::start_with(config(&[("topic:unused", "jobs:tasks")]));
    for name in ["uncorrelated", "request", "declared", "bound"] {
        gateway.admin().expect(201, "POST /queues", &json!({"name": name}));
    }
    gateway.admin().expect(201, "POST /topics", &json!({"name": "declared"}));
    gateway.admin().expect(
        201,
        "POST /bindings",
        &json!({"exchange": "amq.topic", "queue": "bound", "key": "bound"}),
    );
    let mut request = reply(1);
    request["replyto"] = json!("elsewhere");
    for (name, event, copies) in [
        ("uncorrelated", event(1), 0),
        ("request", request, 0),
        ("declared", reply(1), 0),
        ("tasks", reply(1), 0),
        ("bound", reply(1), 1),
    ] {
        gateway.http().publish(name, &event);
        assert_eq!(gateway.admin().fetch(&format!("/topics/{name}")).json()["events"], 1, "{name}");
        assert_eq!(gateway.admin().fetch(&format!("/queues/{name}")).json()["ready"], copies, "{name}");
    }
}

#[test]
fn cli_adds_lists_and_deletes_routes() {
    let gateway = Gateway::start_with(Options::default().config("vhosts = ['/', 'b']"));
    for _ in 0..2 {
        let added = cli(&gateway, "routes add topic:a.# jobs:q --vhost b");
        assert_eq!(added, (Some(0), "topic:a.#->jobs:q\n".to_owned(), String::new()));
    }
    assert!(cli(&gateway, "routes add topic:a.# jobs:q --vhost b --filter n=1").2.contains("already exists"));
    assert_eq!(cli(&gateway, "routes list --json").1, "{\"routes\":[],\"total\":0}\n");
    let table = cli(&gateway, "routes --vhost b").1;
    let rows: Vec<_> = table.lines().skip(1).flat_map(str::split_whitespace).collect();
    assert_eq!(rows, ["topic:a.#->jobs:q", "topic:a.#", "jobs:q", "running", "0", "0", "0"]);
    for code in [0, 1] {
        assert_eq!(cli(&gateway, "routes delete topic:a.#->jobs:q --vhost b").0, Some(code));
    }
}

#[test]
fn cli_publishes_to_queues_and_exchanges() {
    let gateway = Gateway::start();
    gateway.admin().expect(201, "POST /queues", &json!({"name": "q"}));
    gateway.admin().expect(
        201,
        "POST /bindings",
        &json!({"exchange": "amq.direct", "queue": "q", "key": "a&b"}),
    );
    for line in ["pub --queue q 1 --header x-request-id=é=1", "pub --exchange amq.direct a&b 2"] {
        let (code, _, error) = cli(&gateway, line);
        assert_eq!((code, error.as_str()), (Some(0), ""), "{line}");
    }
    assert_eq!(cli(&gateway, "pub --queue missing 3").0, Some(1));
    assert_eq!(cli(&gateway, "pub --queue q topic 3").0, Some(2));
    assert!(cli(&gateway, "pub q 3").2.contains("use --queue"));
    assert_eq!(numbers(&gateway, "q", 2), [1, 2]);
    assert_eq!(messages(&gateway, "q", 2)[0]["attributes"]["x-request-id"], "é=1");
}

#[test]
fn filter_sees_the_content_type_that_subscribers_see() {
    let filter = "filter = \"datacontenttype = 'application/json'\"\n";
    for (prefer_json, forwarded) in [(false, 0), (true, 1)] {
        let conversion = format!("[conversion]\nprefer_json = {prefer_json}\n");
        let gateway =
            Gateway::start_with(config(&[("topic:t", "queue:q")]).config(filter).config(&conversion));
        for body in ["{}", "text"] {
            let response = gateway.http().publish_bytes("t", body.as_bytes());
            assert_eq!(response.status, 202);
        }
        wait_for_route(&gateway, &json!({"forwarded": forwarded, "skipped": 2 - forwarded}));
    }
}

#[test]
fn a_routed_event_names_the_topic_that_it_came_from() {
    let gateway =
        Gateway::start_with(config(&[("topic:rooms.*", "topic:archive"), ("topic:rooms.*", "queue:q")]));
    let mut forged = event(1);
    forged["framegatefromtopic"] = "rooms.x".into();
    gateway.http().publish("rooms.a", &events(0..1));
    gateway.http().publish("rooms.b", &forged);
    let gateway = gateway.restart();
    for (query, attribute) in
        [("topic=archive&from=earliest", "framegatefromtopic"), ("queue=q&ack=auto", "framegatetopic")]
    {
        let mut stream = Sse::open(&gateway.address("http"), query, &[]);
        for topic in ["rooms.a", "rooms.b"] {
            assert_eq!(stream.next_event().json()[attribute], topic, "{query}");
        }
    }
}
