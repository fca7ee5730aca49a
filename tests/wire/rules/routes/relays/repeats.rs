//! `framegate import rabbitmq --from` while framegate is in use. A framegate serves RabbitMQ's management API.

use harness::amqp_spec::{EXCLUSIVE, QUEUE_BIND, QUEUE_BIND_OK, QUEUE_DECLARE_OK};
use harness::gateway::run;
use harness::peers::amqp::args;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{
    add, admin, connect, contents, fill, get, numbered, publish, url, wait_for, wait_for_error,
    wait_for_ready,
};

fn old_server() -> Gateway {
    Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"))
}

fn import(old: &Gateway, gateway: &Gateway, flags: &[&str]) -> (Option<i32>, String, String) {
    let (from, to) = (format!("http://guest:guest@{}", old.address("amqp-http")), gateway.address("http"));
    run(&[&["import", "rabbitmq", "--from", &from, "--url", &to], flags].concat(), &[], gateway.home())
}

fn limit(server: &Gateway, kind: &str, max: u64) {
    admin(server, &format!("PUT /{kind}/p"), json!({"pattern": "", "definition": {"max-length": max}}));
}

/// Starts a move, and makes a change once a full target has blocked it.
fn interrupt_move(old: &Gateway, gateway: &Gateway, change: impl FnOnce()) -> (Option<i32>, String, String) {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| import(old, gateway, &["--move-messages"]));
        wait_until("a blocked move", || {
            (get(gateway, "/routes")["routes"][0]["state"] == "blocked").then_some(())
        });
        change();
        command.join().expect("the command")
    })
}

#[test]
fn existing_policies_are_kept_with_a_warning_if_they_differ() {
    for kind in ["policies", "operator-policies"] {
        let (old, gateway) = (old_server(), Gateway::start());
        fill(connect(&gateway, "/"), "q", &numbered(5));
        limit(&old, kind, 2);
        limit(&gateway, kind, 5);
        for flags in [&["--dry-run"][..], &["--vhost", "/", "--move-messages"], &[]] {
            let (code, _, error) = import(&old, &gateway, flags);
            assert_eq!(code, Some(0), "{kind}: {error}");
            assert!(error.contains("policy 'p' in vhost '/': kept as it is"), "{kind}: {error}");
        }
        assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(5));
        limit(&old, kind, 5);
        let (code, _, error) = import(&old, &gateway, &[]);
        assert!(code == Some(0) && !error.contains("kept as it is"), "{kind}: {error}");
    }
}

#[test]
fn a_new_policy_is_refused_while_the_vhost_has_messages() {
    let old = old_server();
    limit(&old, "policies", 2);
    for holder in ["nothing", "queue", "stream", "backlog"] {
        let gateway = Gateway::start();
        let stream = json!({"vhost": "/", "name": "stream", "arguments": {"x-queue-type": "stream"}});
        let full = json!({"vhost": "/", "name": "full", "arguments": {"x-max-length": 0, "x-overflow": "reject-publish"}});
        admin(
            &gateway,
            "POST /definitions",
            json!({"queues": [stream, full, {"vhost": "/", "name": "queue"}]}),
        );
        add(&gateway, json!({"from": "exchange:amq.fanout", "to": "queue:full"}));
        match holder {
            "nothing" => {}
            "backlog" => publish(connect(&gateway, "/"), "amq.fanout", "", &numbered(5)),
            _ => publish(connect(&gateway, "/"), "", holder, &numbered(5)),
        }
        let is_refused = holder != "nothing";
        for flags in [&["--dry-run"][..], &["--vhost", "/"], &[]] {
            let (code, _, error) = import(&old, &gateway, flags);
            assert_eq!(code, Some(is_refused.into()), "{holder}: {error}");
            assert_eq!(error.contains("policy 'p' in vhost '/': a new policy"), is_refused, "{error}");
        }
        let policies = get(&gateway, "/definitions")["policies"].take();
        assert_eq!(policies == json!([]), is_refused, "{holder}: {policies}");
    }
}

#[test]
fn a_queue_is_not_moved_while_its_dead_letters_could_be_lost_further_on() {
    let (old, gateway) = (old_server(), Gateway::start());
    let queue = |name: &str, arguments: Value| json!({"vhost": "/", "name": name, "arguments": arguments});
    let via = |name, exchange: &str| queue(name, json!({"x-dead-letter-exchange": exchange}));
    let to = |name, key: &str| {
        queue(name, json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": key}))
    };
    let exchange = |name: &str, kind: &str, arguments: Value| json!({"vhost": "/", "name": name, "type": kind, "arguments": arguments});
    let bind = |source: &str, queue: &str| json!({"vhost": "/", "source": source, "destination": queue, "destination_type": "queue"});
    let definitions = json!({
        "exchanges": [
            exchange("first", "direct", json!({"alternate-exchange": "amq.fanout"})),
            exchange("retyped", "fanout", json!({})),
        ],
        "queues": [
            queue("short", json!({})), queue("good", json!({})),
            to("direct", "short"), to("chained", "direct"), to("skipped", "mqtt-will-d"), to("safe", "good"),
            to("streamed", "log"), queue("log", json!({"x-queue-type": "stream"})), to("limited", "good"),
            via("tapped", "amq.topic"), via("shadowed", "amq.headers"),
            via("alternate", "first"), via("typed", "retyped"), via("bound", "amq.direct"),
        ],
        "bindings": [bind("amq.fanout", "short"), bind("amq.direct", "good")],
    });
    admin(&old, "POST /definitions", definitions);
    let mut client = connect(&old, "/");
    client.declare("mqtt-will-d");
    client.send_declare(1, "tap", EXCLUSIVE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text("tap").text("amq.topic").text("#").octet(0).table(&[]),
    );
    client.expect_method(QUEUE_BIND_OK);
    let others = json!({
        "queues": [queue("short", json!({"x-message-ttl": 1})), queue("log", json!({}))],
        "policies": [{"vhost": "/", "name": "p", "pattern": "limited|headers", "definition": {"max-length": 9}}],
        "exchanges": [exchange("retyped", "direct", json!({}))],
    });
    admin(&gateway, "POST /definitions", others);
    publish(connect(&old, "/"), "", "chained", &numbered(2));
    // The refusal must also stop the relay of an earlier run, which here waits for a missing source.
    let earlier = json!({
        "name": "import:direct", "from": "queue:none", "from_url": url(&old), "to": "queue:good", "until_empty": true,
    });
    admin(&gateway, "POST /routes", earlier);
    for flags in [&["--dry-run"][..], &["--vhost", "/"], &[]] {
        let (_, out, error) = import(&old, &gateway, &[&["--move-messages", "--json"], flags].concat());
        let report: Value = serde_json::from_str(&out).expect(&error);
        for (queue, result) in [
            ("direct", "depend on queue \"short\""),
            ("chained", "depend on queue \"short\""),
            ("alternate", "depend on queue \"short\""),
            ("skipped", "depend on queue \"mqtt-will-d\""),
            ("typed", "depend on exchange \"retyped\""),
            ("streamed", "depend on queue \"log\""),
            ("limited", "depend on queue \"limited\""),
            ("tapped", "depend on queue \"tap\""),
            ("shadowed", "depend on exchange \"amq.headers\""),
            ("safe", "drained"),
            ("bound", "drained"),
        ] {
            let row = report["queues"].as_array().into_iter().flatten().find(|row| row["queue"] == queue);
            let actual = row.and_then(|row| row["result"].as_str());
            assert!(actual.is_some_and(|actual| actual.contains(result)), "{queue} {flags:?}: {actual:?}");
        }
    }
    assert_eq!(contents(connect(&old, "/"), "chained"), numbered(2));
    assert_eq!(get(&gateway, "/routes")["routes"], json!([]));
}

#[test]
fn dead_letter_check_finds_stale_bindings_lenient_policies_and_differences_beyond_the_warnings() {
    let (old, gateway) = (old_server(), Gateway::start());
    let queue = |name: &str, arguments: Value| json!({"vhost": "/", "name": name, "arguments": arguments});
    let dead_lettering = |name, exchange: &str| queue(name, json!({"x-dead-letter-exchange": exchange}));
    let mut queues = vec![
        dead_lettering("stale", "amq.fanout"),
        dead_lettering("lenient", "amq.direct"),
        dead_lettering("safe", "amq.direct"),
        dead_lettering("unlisted", "amq.direct"),
    ];
    let policy = json!({
        "vhost": "/", "name": "p", "pattern": "lenient", "definition": {"max-length": 2, "delivery-limit": 5},
    });
    // Policies are checked first, so the warnings about their ignored keys displace those about queues.
    let ignored =
        json!({"ha-mode": "all", "ha-sync-mode": "automatic", "queue-mode": "lazy", "queue-version": 2});
    let mut policies =
        Vec::from_iter((0..400).map(
            |n| json!({"vhost": "/", "name": format!("n{n}"), "pattern": "none", "definition": ignored}),
        ));
    policies.push(policy.clone());
    admin(&old, "POST /definitions", json!({"queues": queues, "policies": policies}));
    queues[3]["arguments"]["x-max-length"] = json!(1);
    let binding =
        json!({"vhost": "/", "source": "amq.fanout", "destination": "safe", "destination_type": "queue"});
    admin(&gateway, "POST /definitions", json!({"queues": queues, "bindings": [binding]}));
    admin(&gateway, "PUT /policies/p", json!({"pattern": "lenient", "definition": policy["definition"]}));
    let (_, out, error) = import(&old, &gateway, &["--move-messages", "--json"]);
    assert!(!error.contains("queue 'unlisted'"), "{error}");
    let report: Value = serde_json::from_str(&out).expect(&error);
    for row in report["queues"].as_array().expect("rows") {
        let result = row["result"].as_str().unwrap_or_default();
        assert_eq!(result.contains("its dead letters depend on"), row["queue"] != "safe", "{row}");
    }
    assert_eq!(report["queues"].as_array().map(Vec::len), Some(4));
}

#[test]
fn policies_that_tie_are_refused_by_a_move_and_named_by_an_import() {
    let policy = |name: &str, pattern: &str, apply_to: &str, priority: i64, definition: Value| json!({"vhost": "/", "name": name, "pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition});
    let length = |max: u64| json!({"max-length": max});
    let alternate = json!({"alternate-exchange": "amq.fanout"});
    let retry = json!({"x-dead-letter-exchange": "x"});
    let binding = json!({"vhost": "/", "source": "x", "destination": "q", "destination_type": "queue"});
    for (others, tied) in [
        (vec![policy("b", "^q$", "queues", 0, length(9))], Some("queue 'q'")),
        (vec![policy("b", "^x$", "exchanges", 0, alternate)], Some("exchange 'x'")),
        (vec![policy("b", "^q$", "queues", 1, length(9))], None),
        (vec![policy("b", "^q$", "queues", 0, length(5))], None),
        (vec![policy("b", "^q$", "quorum_queues", 0, length(9))], None),
        (vec![policy("b", "^x$", "exchanges", 0, length(9))], None),
        (vec![policy("b", "^q$", "all", 0, length(9)), policy("c", "^q$", "all", 1, length(7))], None),
    ] {
        let (old, gateway) = (old_server(), Gateway::start());
        let definitions = json!({
            "policies": ([vec![policy("a", "", "all", 0, length(5))], others].concat()),
            "exchanges": [{"vhost": "/", "name": "x", "type": "fanout"}],
            "queues": [{"vhost": "/", "name": "q"}, {"vhost": "/", "name": "retry", "arguments": retry}],
            "bindings": [binding],
        });
        let warnings = admin(&old, "POST /definitions", definitions.clone())["warnings"].to_string();
        let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
        let Some(object) = tied else {
            assert!(code == Some(0) && !warnings.contains("both match"), "{warnings} {out} {error}");
            continue;
        };
        let message = format!("{object} in vhost '/': the policies 'a' and 'b' both match with priority 0");
        assert!(warnings.contains(&message), "{warnings}");
        assert!(code == Some(1) && error.contains(&message), "{error}");
        assert_eq!(get(&gateway, "/definitions")["policies"], json!([]));

        admin(&gateway, "POST /definitions", definitions);
        let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
        assert!(
            code == Some(1) && error.contains(&message) && out.contains("policies that tie"),
            "{out} {error}"
        );
    }
}

#[test]
fn a_policy_that_differs_stops_only_the_dead_letters_that_it_applies_to() {
    let old = old_server();
    let queue = json!({"vhost": "/", "name": "q", "arguments": {"x-dead-letter-exchange": "amq.fanout"}});
    admin(&old, "POST /definitions", json!({"queues": [queue]}));
    for (apply_to, is_refused) in
        [("topics", false), ("quorum_queues", false), ("queues", true), ("exchanges", true)]
    {
        let gateway = Gateway::start();
        let policy = json!({"pattern": "", "apply-to": apply_to, "definition": {"max-length": 9}});
        admin(&gateway, "PUT /policies/cap", policy);
        let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
        assert!(error.contains("policy 'cap' in vhost '/': only framegate has it"), "{error}");
        let is_named = out.contains("matches the policy \"cap\" that differs");
        assert_eq!((code, is_named), (Some(is_refused.into()), is_refused), "{apply_to}: {out} {error}");
    }
}

#[test]
fn a_queue_is_not_moved_into_one_with_a_lower_delivery_limit() {
    let (old, gateway) = (old_server(), Gateway::start());
    let queue = |name: &str, limit: Option<i64>| {
        let mut queue = json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "quorum"}});
        if let Some(limit) = limit {
            queue["arguments"]["x-delivery-limit"] = limit.into();
        }
        queue
    };
    let sources =
        [queue("lower", None), queue("unlimited", Some(-1)), queue("default", None), queue("ruled", None)];
    admin(&old, "POST /definitions", json!({"queues": sources}));
    let targets = [queue("lower", Some(19)), queue("unlimited", Some(20)), queue("default", Some(20))];
    admin(&gateway, "POST /definitions", json!({"queues": targets}));
    admin(&gateway, "PUT /policies/p", json!({"pattern": "ruled", "definition": {"delivery-limit": 3}}));
    let (_, out, error) = import(&old, &gateway, &["--move-messages", "--json"]);
    let report: Value = serde_json::from_str(&out).expect(&error);
    for row in report["queues"].as_array().expect("rows") {
        let result = row["result"].as_str().unwrap_or_default();
        assert_eq!(result.contains("delivery-limit"), row["queue"] != "default", "{row}");
    }
    assert_eq!(report["queues"].as_array().map(Vec::len), Some(4));
}

#[test]
fn a_queue_that_a_lost_connection_would_harm_is_moved_one_message_at_a_time() {
    let limit_key = "x-delivery-limit";
    for (argument, value, prefetch) in [
        (limit_key, 0, Some(1)),
        (limit_key, 4, Some(1)),
        (limit_key, 5, None),
        ("x-expires", 600_000, Some(1)),
    ] {
        let (old, gateway) = (old_server(), Gateway::start());
        let arguments = json!({"x-queue-type": "quorum", argument: value});
        admin(
            &old,
            "POST /definitions",
            json!({"queues": [{"vhost": "/", "name": "q", "arguments": arguments}]}),
        );
        publish(connect(&old, "/"), "", "q", &numbered(5));
        limit(&gateway, "policies", 1);
        let (code, out, error) = interrupt_move(&old, &gateway, || {
            if prefetch.is_some() {
                wait_until("one held message", || (get(&old, "/queues/q")["unacked"] == 1).then_some(()));
            }
            assert_eq!(get(&gateway, "/routes")["routes"][0]["prefetch"].as_u64(), prefetch);
            admin(&gateway, "DELETE /policies/p", Value::Null);
        });
        assert_eq!(code, Some(0), "{out} {error}");
        assert_eq!(error.contains(&format!("its delivery limit of {value}")), value < 5, "{error}");
        assert_eq!(contents(connect(&gateway, "/"), "q").len(), 5);
    }
}

#[test]
fn a_running_move_stops_when_its_target_becomes_unfit() {
    let (old, gateway) = (old_server(), Gateway::start());
    fill(connect(&old, "/"), "q", &numbered(5));
    limit(&gateway, "policies", 0);
    let (code, out, error) = interrupt_move(&old, &gateway, || {
        let definition = json!({"max-length": 0, "message-ttl": 1});
        admin(&gateway, "PUT /policies/p", json!({"pattern": "", "definition": definition}));
    });
    assert!(code == Some(1) && out.contains("a shorter message-ttl"), "{out} {error}");
    assert_eq!(get(&gateway, "/routes")["routes"], json!([]));
    wait_for_ready(&old, "q", 5);
}

#[test]
fn a_move_names_the_delayed_exchanges() {
    let (old, gateway) = (old_server(), Gateway::start());
    let arguments = json!({"x-delayed-type": "direct"});
    let exchange =
        json!({"vhost": "/", "name": "later", "type": "x-delayed-message", "arguments": arguments});
    admin(&old, "POST /definitions", json!({"exchanges": [exchange]}));
    for (flags, warns) in [(&[][..], false), (&["--move-messages"], true)] {
        let (code, _, error) = import(&old, &gateway, flags);
        assert_eq!((code, error.contains("cannot be moved yet")), (Some(0), warns), "{error}");
    }
}

#[test]
fn a_move_fails_if_its_target_is_deleted_and_a_repeat_restores_the_definition() {
    let (old, gateway) = (old_server(), Gateway::start());
    let queue = json!({"vhost": "/", "name": "q", "arguments": {"x-max-priority": 3}});
    admin(&old, "POST /definitions", json!({"queues": [queue]}));
    publish(connect(&old, "/"), "", "q", &numbered(5));
    limit(&gateway, "policies", 0);
    let (code, out, error) =
        interrupt_move(&old, &gateway, || drop(admin(&gateway, "DELETE /queues/q", Value::Null)));
    assert!(code == Some(1) && out.contains("failed: framegate's queue was deleted"), "{out} {error}");
    assert_eq!(get(&gateway, "/queues")["queues"], json!([]));
    assert_eq!(get(&gateway, "/routes")["routes"], json!([]));

    admin(&gateway, "DELETE /policies/p", Value::Null);
    wait_for_ready(&old, "q", 5);
    let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
    assert_eq!(code, Some(0), "{out} {error}");
    assert_eq!(get(&gateway, "/queues/q")["declared_arguments"]["x-max-priority"], 3);
    assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(5));
}

#[test]
fn a_relay_waits_for_a_predeclared_queue_also_after_a_restart() {
    let (remote, gateway) = (Gateway::start(), Gateway::start());
    fill(connect(&remote, "/"), "q", &numbered(3));
    add(
        &gateway,
        json!({"from": "queue:q", "from_url": url(&remote), "to": "queue:q", "to_predeclared": true}),
    );
    wait_for_error(&gateway, "NOT_FOUND");
    let gateway = gateway.kill_and_restart();
    wait_for_error(&gateway, "NOT_FOUND");
    assert_eq!(get(&gateway, "/queues")["queues"], json!([]));
    connect(&gateway, "/").declare("q");
    wait_for(&gateway, "forwarded", 3);
}
