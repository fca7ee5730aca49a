//! `framegate import rabbitmq --from` while framegate is in use. A framegate serves RabbitMQ's management API.

use harness::gateway::run;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{add, connect, contents, fill, numbered, publish, url, wait_for, wait_for_error};

fn old_server() -> Gateway {
    Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"))
}

fn import(old: &Gateway, gateway: &Gateway, flags: &[&str]) -> (Option<i32>, String, String) {
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    run(&[&["import", "rabbitmq", "--from", &from, "--url", &to], flags].concat(), &[], gateway.home())
}

fn limit(server: &Gateway, kind: &str, max: u64) {
    server.admin().put(&format!("/{kind}/p"), json!({"pattern": "", "definition": {"max-length": max}}));
}

/// Starts a move, and makes a change once a full target has blocked it.
fn interrupt_move(old: &Gateway, gateway: &Gateway, change: impl FnOnce()) -> (Option<i32>, String, String) {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| import(old, gateway, &["--move-messages"]));
        wait_until("a blocked move", || {
            (gateway.admin().get("/routes")["routes"][0]["state"] == "blocked").then_some(())
        });
        change();
        command.join().expect("the command")
    })
}

#[test]
fn a_user_without_a_password_is_told_where_to_put_it() {
    let args = ["import", "rabbitmq", "--from", "http://admin@127.0.0.1:0"];
    let (code, _, error) = run(&args, &[], &std::env::temp_dir());
    assert!(code == Some(2) && error.contains("FRAMEGATE_REMOTE_PASSWORD"), "{error}");
}

#[test]
fn a_url_from_the_browser_is_accepted_and_the_amqp_port_gets_a_hint() {
    let old = old_server();
    let gateway = Gateway::start();
    for (listener, expected) in [("amqp-http", 0), ("amqp", 1)] {
        let from = format!("http://guest:guest@{}/#/queues", old.address(listener));
        let to = gateway.address("http");
        let (code, _, error) =
            run(&["import", "rabbitmq", "--from", &from, "--url", &to], &[], gateway.home());
        assert_eq!((code, error.contains("HOST:15672")), (Some(expected), expected == 1), "{error}");
    }
}

#[test]
fn a_user_that_was_deleted_in_the_old_server_is_reported() {
    let old = old_server();
    let gateway = Gateway::start_with(Options::default().config("auth.allow_anonymous = true"));
    gateway.admin().put("/users/bill", json!({"password": "secret"}));
    let (code, _, error) = import(&old, &gateway, &[]);
    assert!(code == Some(0) && error.contains(r#"user "bill": not in RabbitMQ"#), "{error}");
}

#[test]
fn a_move_waits_for_free_connections() {
    let old = old_server();
    let gateway = Gateway::start();
    for queue in ["a", "b", "c", "d"] {
        fill(connect(&old, "/"), queue, &numbered(2));
    }
    connect(&old, "/").declare("empty");
    for server in [&old, &gateway] {
        server.admin().put("/limits", json!({"connections_max": 1}));
    }
    let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
    assert!(code == Some(0) && out.contains("1 empty queue not shown"), "{out} {error}");
    for queue in ["a", "b", "c", "d"] {
        gateway.admin().wait_for_ready(queue, 2);
    }
}

#[test]
fn existing_policies_are_kept_with_a_warning_if_they_differ() {
    for kind in ["policies", "operator-policies"] {
        let old = old_server();
        let gateway = Gateway::start();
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
        gateway
            .admin()
            .post("/definitions", json!({"queues": [stream, full, {"vhost": "/", "name": "queue"}]}));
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
        let policies = gateway.admin().get("/definitions")["policies"].take();
        assert_eq!(policies == json!([]), is_refused, "{holder}: {policies}");
    }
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
        let old = old_server();
        let gateway = Gateway::start();
        let definitions = json!({
            "policies": ([vec![policy("a", "", "all", 0, length(5))], others].concat()),
            "exchanges": [{"vhost": "/", "name": "x", "type": "fanout"}],
            "queues": [{"vhost": "/", "name": "q"}, {"vhost": "/", "name": "retry", "arguments": retry}],
            "bindings": [binding],
        });
        let warnings = old.admin().ok("POST /definitions", &definitions)["warnings"].to_string();
        let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
        let Some(object) = tied else {
            assert!(code == Some(0) && !warnings.contains("both match"), "{warnings} {out} {error}");
            continue;
        };
        let message = format!("{object} in vhost '/': the policies 'a' and 'b' both match with priority 0");
        assert!(warnings.contains(&message), "{warnings}");
        assert!(code == Some(1) && error.contains(&message), "{error}");
        assert_eq!(gateway.admin().get("/definitions")["policies"], json!([]));

        gateway.admin().ok("POST /definitions", &definitions);
        let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
        assert!(code == Some(0) && error.contains(&message), "{out} {error}");
    }
}

#[test]
fn a_policy_that_only_framegate_has_is_named() {
    let old = old_server();
    let gateway = Gateway::start();
    connect(&old, "/").declare("q");
    limit(&gateway, "policies", 9);
    let (code, _, error) = import(&old, &gateway, &["--move-messages"]);
    assert!(code == Some(0) && error.contains("policy 'p' in vhost '/': only framegate has it"), "{error}");
}

#[test]
fn a_queue_is_not_moved_into_one_with_a_lower_delivery_limit() {
    let old = old_server();
    let gateway = Gateway::start();
    let queue = |name: &str, limit: Option<i64>| {
        let mut queue = json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "quorum"}});
        if let Some(limit) = limit {
            queue["arguments"]["x-delivery-limit"] = limit.into();
        }
        queue
    };
    let sources =
        [queue("lower", None), queue("unlimited", Some(-1)), queue("default", None), queue("ruled", None)];
    old.admin().post("/definitions", json!({"queues": sources}));
    let targets = [queue("lower", Some(19)), queue("unlimited", Some(20)), queue("default", Some(20))];
    gateway.admin().post("/definitions", json!({"queues": targets}));
    gateway.admin().put("/policies/p", json!({"pattern": "ruled", "definition": {"delivery-limit": 3}}));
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
        let old = old_server();
        let gateway = Gateway::start();
        let arguments = json!({"x-queue-type": "quorum", argument: value});
        old.admin()
            .post("/definitions", json!({"queues": [{"vhost": "/", "name": "q", "arguments": arguments}]}));
        publish(connect(&old, "/"), "", "q", &numbered(5));
        limit(&gateway, "policies", 1);
        let (code, out, error) = interrupt_move(&old, &gateway, || {
            if prefetch.is_some() {
                wait_until("one held message", || {
                    (old.admin().get("/queues/q")["unacked"] == 1).then_some(())
                });
            }
            assert_eq!(gateway.admin().get("/routes")["routes"][0]["prefetch"].as_u64(), prefetch);
            gateway.admin().delete("/policies/p");
        });
        assert_eq!(code, Some(0), "{out} {error}");
        assert_eq!(error.contains("the low delivery limit"), value < 5, "{error}");
        assert_eq!(contents(connect(&gateway, "/"), "q").len(), 5);
    }
}

#[test]
fn a_running_move_stops_when_its_target_becomes_unfit() {
    let old = old_server();
    let gateway = Gateway::start();
    fill(connect(&old, "/"), "q", &numbered(5));
    limit(&gateway, "policies", 0);
    let (code, out, error) = interrupt_move(&old, &gateway, || {
        let definition = json!({"max-length": 0, "message-ttl": 1});
        gateway.admin().put("/policies/p", json!({"pattern": "", "definition": definition}));
    });
    assert!(code == Some(1) && out.contains("a shorter message-ttl"), "{out} {error}");
    assert_eq!(gateway.admin().get("/routes")["routes"], json!([]));
    old.admin().wait_for_ready("q", 5);
}

#[test]
fn a_move_names_the_delayed_exchanges() {
    let old = old_server();
    let gateway = Gateway::start();
    let arguments = json!({"x-delayed-type": "direct"});
    let exchange =
        json!({"vhost": "/", "name": "later", "type": "x-delayed-message", "arguments": arguments});
    old.admin().post("/definitions", json!({"exchanges": [exchange]}));
    for (flags, warns) in [(&[][..], false), (&["--move-messages"], true)] {
        let (code, _, error) = import(&old, &gateway, flags);
        assert_eq!((code, error.contains("cannot be moved yet")), (Some(0), warns), "{error}");
    }
}

#[test]
fn a_move_fails_if_its_target_is_deleted_and_a_repeat_restores_the_definition() {
    let old = old_server();
    let gateway = Gateway::start();
    let queue = json!({"vhost": "/", "name": "q", "arguments": {"x-max-priority": 3}});
    old.admin().post("/definitions", json!({"queues": [queue]}));
    publish(connect(&old, "/"), "", "q", &numbered(5));
    limit(&gateway, "policies", 0);
    let (code, out, error) = interrupt_move(&old, &gateway, || drop(gateway.admin().delete("/queues/q")));
    assert!(code == Some(1) && out.contains("failed: framegate's queue was deleted"), "{out} {error}");
    assert_eq!(gateway.admin().get("/queues")["queues"], json!([]));
    assert_eq!(gateway.admin().get("/routes")["routes"], json!([]));

    gateway.admin().delete("/policies/p");
    old.admin().wait_for_ready("q", 5);
    let (code, out, error) = import(&old, &gateway, &["--move-messages"]);
    assert_eq!(code, Some(0), "{out} {error}");
    assert_eq!(gateway.admin().get("/queues/q")["declared_arguments"]["x-max-priority"], 3);
    assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(5));
}

#[test]
fn a_relay_waits_for_a_predeclared_queue_also_after_a_restart() {
    let remote = Gateway::start();
    let gateway = Gateway::start();
    fill(connect(&remote, "/"), "q", &numbered(3));
    add(
        &gateway,
        json!({"from": "queue:q", "from_url": url(&remote), "to": "queue:q", "to_predeclared": true}),
    );
    wait_for_error(&gateway, "NOT_FOUND");
    let gateway = gateway.kill_and_restart();
    wait_for_error(&gateway, "NOT_FOUND");
    assert_eq!(gateway.admin().get("/queues")["queues"], json!([]));
    connect(&gateway, "/").declare("q");
    wait_for(&gateway, "forwarded", 3);
}
