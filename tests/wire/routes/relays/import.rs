//! Imported shovels, and `framegate import rabbitmq --from`. A framegate serves RabbitMQ's management API.

use std::sync::atomic::{AtomicBool, Ordering};

use harness::amqp_spec::{AUTO_DELETE, DURABLE, EXCLUSIVE, QUEUE_DECLARE_OK};
use harness::gateway::run;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::{connect, contents, fill, numbered, publish, url};

#[test]
fn shovels_become_routes_and_the_others_are_reported() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    fill(connect(&remote, "/"), "far", &numbered(3));
    let shovel = |name, value| json!({"component": "shovel", "vhost": "shop", "name": name, "value": value});
    let definitions = json!({
        "vhosts": [{"name": "shop"}],
        "parameters": [
            shovel("in", json!({
                "src-uri": [url(&remote)], "src-queue": "far", "src-prefetch-count": 2, "ack-mode": "on-confirm",
                "dest-uri": "amqp:///shop", "dest-queue": "near", "dest-add-forward-headers": true,
            })),
            shovel("on", json!({
                "src-uri": "amqp:///shop", "src-queue": "near",
                "dest-uri": "amqp://", "dest-exchange": "", "dest-exchange-key": "end",
            })),
            shovel("counted", json!({
                "src-uri": url(&remote), "src-queue": "a", "src-delete-after": 5,
                "dest-uri": "amqp://", "dest-queue": "b",
            })),
        ],
    });
    let warnings = json!([
        "shovel 'in' in vhost 'shop': dest-add-forward-headers is not enforced",
        "shovel 'counted' in vhost 'shop': skipped: a route cannot stop after a number of messages",
    ]);
    for path in ["POST /definitions?dry_run=true", "POST /definitions", "POST /definitions"] {
        assert_eq!(gateway.admin().ok(path, &definitions)["warnings"], warnings);
    }
    let routes = gateway.admin().get("/routes?vhost=shop")["routes"].take();
    assert_eq!(routes.as_array().map(Vec::len), Some(2));
    assert_eq!((&routes[0]["prefetch"], &routes[1]["to_vhost"]), (&json!(2), &json!("/")));
    connect(&gateway, "/").declare("end");
    gateway.admin().wait_for_ready("end", 3);
}

#[test]
fn shovel_gives_messages_the_name_of_its_queue_as_their_key() {
    for source in ["amqp://", "amqp:///shop"] {
        let gateway = Gateway::start();
        let shovel = json!({"src-uri": source, "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
        let expires = json!({"x-message-ttl": 0, "x-dead-letter-exchange": "amq.direct"});
        let definitions = json!({
            "vhosts": [{"name": "shop"}],
            "queues": [{"vhost": "/", "name": "b", "arguments": expires}, {"vhost": "/", "name": "dead"}],
            "bindings": [{
                "vhost": "/", "source": "amq.direct", "routing_key": "b",
                "destination": "dead", "destination_type": "queue",
            }],
            "parameters": [{"component": "shovel", "vhost": "/", "name": "s", "value": shovel}],
        });
        assert_eq!(gateway.admin().ok("POST /definitions", &definitions)["warnings"], json!([]));
        fill(connect(&gateway, if source == "amqp://" { "/" } else { "shop" }), "a", &numbered(3));
        gateway.admin().wait_for_ready("dead", 3);
    }
}

#[test]
fn import_from_a_server_moves_every_queue_and_can_be_repeated() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let grant =
        |vhost| json!({"user": "guest", "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"});
    let definitions = json!({
        "vhosts": [{"name": "a/b"}],
        "users": [{"name": "guest", "password": "guest", "tags": "administrator"}],
        "permissions": [grant("/"), grant("a/b")],
        "queues": [{"vhost": "/", "name": "log", "arguments": {"x-queue-type": "stream"}}],
    });
    old.admin().ok("POST /definitions", &definitions);
    publish(connect(&old, "/"), "", "log", &numbered(20));
    fill(connect(&old, "/"), "orders", &numbered(30));
    fill(connect(&old, "a/b"), "q 1", &numbered(2));
    let from = format!("http://guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let import = |flags: &[&str]| {
        let args =
            [&["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--json"], flags];
        let (code, out, error) =
            run(&args.concat(), &[("FRAMEGATE_REMOTE_PASSWORD", "guest")], gateway.home());
        assert_eq!(code, Some(0), "{out} {error}");
        let report: Value = serde_json::from_str(&out).expect("a report");
        let rows = report["queues"].as_array().into_iter().flatten();
        let mut rows = Vec::from_iter(rows.map(|row| {
            ["queue", "found", "moved", "left", "messages", "result"]
                .map(|key| row[key].to_string())
                .join(" ")
                .replace('"', "")
        }));
        rows.sort();
        rows
    };
    assert_eq!(
        import(&["--dry-run"]),
        [
            "log 20 0 20 null would be copied",
            "orders 30 0 30 null would be drained",
            "q 1 2 0 2 null would be drained"
        ]
    );
    assert_eq!(gateway.admin().get("/queues")["queues"], json!([]));
    assert_eq!(import(&[]), ["log 20 20 0 20 copied", "orders 30 30 0 30 drained", "q 1 2 2 0 2 drained"]);
    fill(connect(&old, "a/b"), "q 1", &numbered(1));
    publish(connect(&old, "/"), "", "log", &numbered(2));
    publish(connect(&gateway, "/"), "", "log", &numbered(1));
    assert_eq!(import(&[]), ["log 22 2 0 23 copied", "orders 0 0 0 30 drained", "q 1 1 1 0 3 drained"]);
    assert_eq!(contents(connect(&gateway, "/"), "orders"), numbered(30));
    assert_eq!(contents(connect(&old, "/"), "orders"), []);
}

#[test]
fn messages_are_not_moved_into_a_queue_that_would_lose_them() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let targets =
        [("transient", 0), ("auto-delete", DURABLE | AUTO_DELETE), ("exclusive", DURABLE | EXCLUSIVE)];
    let mut client = connect(&gateway, "/");
    for (queue, flags) in targets {
        fill(connect(&old, "/"), queue, &numbered(2));
        client.send_declare(1, queue, flags, &[]);
        client.expect_method(QUEUE_DECLARE_OK);
    }
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--vhost", "/", "--move-messages"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    for (queue, _) in targets {
        assert!(out.contains(&format!("queue of this name is {queue}")), "{out}");
        assert_eq!(contents(connect(&old, "/"), queue), numbered(2));
    }
}

#[test]
fn messages_are_not_moved_into_a_queue_that_expires_them_sooner() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let queue = |name: &str, key: &str| json!({"vhost": "/", "name": name, "arguments": {key: 600_000}});
    let equal = queue("equal", "x-message-ttl");
    old.admin().post("/definitions", json!({"queues": [equal]}));
    publish(connect(&old, "/"), "", "equal", &numbered(2));
    let keys = ["x-message-ttl", "x-expires"];
    for key in keys {
        fill(connect(&old, "/"), key, &numbered(2));
        gateway.admin().post("/definitions", json!({"queues": [queue(key, key)]}));
    }
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--vhost", "/", "--move-messages"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    for key in keys {
        assert!(out.contains(&format!("declared with a shorter {key}")), "{out}");
        assert_eq!(contents(connect(&old, "/"), key), numbered(2));
    }
    gateway.admin().wait_for_ready("equal", 2);
}

#[test]
fn messages_are_not_moved_under_a_shorter_policy_or_without_their_dead_letter_exchange() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let limit = |server: &Gateway, queue: &str, key: &str| {
        let policy = json!({"pattern": format!("^{queue}$"), "definition": {key: 600_000}});
        server.admin().ok(&format!("PUT /policies/{queue}"), &policy);
    };
    for key in ["message-ttl", "expires"] {
        fill(connect(&old, "/"), key, &numbered(2));
        limit(&gateway, key, key);
    }
    fill(connect(&old, "/"), "equal", &numbered(2));
    limit(&old, "equal", "expires");
    let retry = json!({"vhost": "/", "name": "retry", "arguments": {"x-dead-letter-exchange": ""}});
    old.admin().post("/definitions", json!({"queues": [retry]}));
    publish(connect(&old, "/"), "", "retry", &numbered(2));
    gateway.admin().post("/queues", json!({"name": "retry"}));
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--vhost", "/", "--move-messages"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    for (queue, flaw) in [
        ("message-ttl", "a shorter message-ttl of 600000 ms"),
        ("expires", "a shorter expires of 600000 ms"),
        ("retry", "dead-letters to no exchange instead of exchange"),
    ] {
        assert!(out.contains(flaw), "{out}");
        assert_eq!(contents(connect(&old, "/"), queue), numbered(2));
    }
    gateway.admin().wait_for_ready("equal", 2);
}

#[test]
fn messages_are_not_moved_into_a_queue_that_dead_letters_at_most_once() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let declare = |server: &Gateway, name: &str, strategy: &str| {
        let arguments = json!({
            "x-queue-type": "quorum",
            "x-overflow": "reject-publish",
            "x-dead-letter-exchange": "amq.fanout",
            "x-dead-letter-strategy": strategy,
        });
        let queue = json!({"vhost": "/", "name": name, "arguments": arguments});
        server.admin().post("/definitions", json!({"queues": [queue]}));
    };
    declare(&old, "equal", "at-least-once");
    declare(&old, "weaker", "at-least-once");
    declare(&gateway, "weaker", "at-most-once");
    // The imported policy raises this queue's default delivery limit.
    declare(&old, "raised", "at-least-once");
    declare(&gateway, "raised", "at-least-once");
    old.admin().put("/policies/raised", json!({"pattern": "raised", "definition": {"delivery-limit": 50}}));
    for flags in [&["--dry-run"][..], &[]] {
        assert_eq!(refused_queues(&old, &gateway, flags), ["weaker"], "{flags:?}");
    }
}

#[test]
fn messages_are_not_moved_into_a_queue_that_dead_letters_elsewhere() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let refused = ["other-exchange", "no-key", "other-policy"];
    for queue in refused.into_iter().chain(["equal"]) {
        fill(connect(&old, "/"), queue, &numbered(2));
    }
    let definition = json!({"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "work"});
    old.admin().put("/policies/retry", json!({"pattern": ".", "definition": definition}));
    for (name, definition) in [
        ("no-key", json!({"dead-letter-exchange": "amq.direct"})),
        ("other-policy", json!({"max-length": 100})),
    ] {
        let policy = json!({"pattern": name, "priority": 1, "definition": definition});
        gateway.admin().ok(&format!("PUT /policies/{name}"), &policy);
    }
    let queue =
        json!({"vhost": "/", "name": "other-exchange", "arguments": {"x-dead-letter-exchange": "gone"}});
    gateway.admin().post("/definitions", json!({"queues": [queue]}));
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--vhost", "/", "--move-messages"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    assert_eq!(out.matches("queue dead-letters to").count(), refused.len(), "{out}");
    for queue in refused {
        assert_eq!(contents(connect(&old, "/"), queue), numbered(2));
    }
    gateway.admin().wait_for_ready("equal", 2);
}

#[test]
fn policies_are_compared_although_the_list_of_queues_omits_them() {
    let gateway = Gateway::start();
    let expected = [
        ("equal", "would be drained"),
        ("longer", "a shorter message-ttl"),
        ("none", "a shorter message-ttl"),
        ("unreadable", "a shorter message-ttl"),
    ];
    let queues = expected.map(|(name, _)| json!({"vhost": "/", "name": name, "messages": 1}));
    for (name, _) in expected {
        gateway.admin().post("/queues", json!({"name": name}));
    }
    gateway.admin().put("/policies/ttl", json!({"pattern": ".", "definition": {"message-ttl": 1000}}));
    // RabbitMQ 4.2 answers like this for classic queues.
    let rabbit = Receiver::with(move |request| {
        let body = match request.path.split('?').next().unwrap_or_default() {
            "/api/definitions" => json!({"queues": []}),
            "/api/queues" => json!(queues),
            "/api/queues/%2F/equal" => json!({"effective_policy_definition": {"message-ttl": 1000}}),
            "/api/queues/%2F/longer" => json!({"effective_policy_definition": {"message-ttl": 1001}}),
            "/api/queues/%2F/none" => json!({"effective_policy_definition": []}),
            _ => return Reaction::status(500),
        };
        Reaction::Respond(200, String::new(), body.to_string().into_bytes())
    });
    let from = format!("http://guest:guest@{}", rabbit.address());
    let to = gateway.address("http");
    let args =
        ["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--dry-run", "--json"];
    let unused = format!("amqp://guest:guest@{}", rabbit.address());
    let (code, out, error) = run(&[&args[..], &["--broker-url", &unused]].concat(), &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    let report: Value = serde_json::from_str(&out).expect("a report");
    for (queue, result) in expected {
        let row = report["queues"].as_array().into_iter().flatten().find(|row| row["queue"] == queue);
        assert!(row.is_some_and(|row| row["result"].to_string().contains(result)), "{queue}: {out}");
    }
}

#[test]
fn messages_that_are_neither_moved_nor_left_are_reported() {
    let source = Gateway::start();
    let gateway = Gateway::start();
    fill(connect(&source, "/"), "q", &numbered(2));
    let is_first = AtomicBool::new(true);
    let rabbit = Receiver::with(move |request| {
        let body = if request.path.starts_with("/api/queues?") {
            json!([{"vhost": "/", "name": "q", "messages": if is_first.swap(false, Ordering::Relaxed) { 5 } else { 0 }}])
        } else {
            json!({"queues": [{"vhost": "/", "name": "q"}]})
        };
        Reaction::Respond(200, String::new(), body.to_string().into_bytes())
    });
    let from = format!("http://guest:guest@{}", rabbit.address());
    let to = gateway.address("http");
    let broker = url(&source);
    let args =
        ["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--broker-url", &broker];
    let (_, _, error) = run(&args, &[], gateway.home());
    assert!(error.contains("3 messages may have been consumed, expired or dropped"), "{error}");
}

#[test]
fn a_quorum_queue_keeps_the_default_delivery_limit_of_rabbitmq_4() {
    let gateway = Gateway::start();
    for (name, version, flags, limit) in [
        ("server", "4.2.5", &[][..], json!(20)),
        ("vhost", "4.2.5", &["--vhost", "/"][..], json!(20)),
        ("three", "3.13.7", &[][..], Value::Null),
    ] {
        let queue = json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "quorum"}});
        let file = json!({"rabbit_version": version, "queues": [queue]});
        let rabbit =
            Receiver::with(move |_| Reaction::Respond(200, String::new(), file.to_string().into_bytes()));
        let from = format!("http://guest:guest@{}", rabbit.address());
        let to = gateway.address("http");
        let args = ["import", "rabbitmq", "--from", &from, "--url", &to];
        let (code, out, error) = run(&[&args[..], flags].concat(), &[], gateway.home());
        assert_eq!(code, Some(0), "{out} {error}");
        assert_eq!(gateway.admin().get(&format!("/queues/{name}"))["delivery_limit"], limit, "{name}");
    }
}

#[test]
fn a_dry_run_predicts_refused_moves() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let quorum = |name: &str| json!({"vhost": "/", "name": name, "arguments": {"x-queue-type": "quorum"}});
    let [classic, short] = ["classic", "short"].map(|name| json!({"vhost": "/", "name": name}));
    let queues = [quorum("classic"), quorum("equal"), quorum("new"), short];
    old.admin().post("/definitions", json!({"queues": queues}));
    let short = json!({"vhost": "/", "name": "short", "arguments": {"x-message-ttl": 1}});
    gateway.admin().post("/definitions", json!({"queues": [classic, quorum("equal"), short]}));
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args =
        ["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--dry-run", "--json"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    let report: Value = serde_json::from_str(&out).expect("a report");
    for (queue, result) in [
        ("classic", "would fail: framegate's queue of this name is not a quorum queue"),
        ("equal", "would be drained"),
        ("new", "would be drained"),
        ("short", "would fail: framegate's queue of this name is declared with a shorter x-message-ttl"),
    ] {
        let row = report["queues"].as_array().into_iter().flatten().find(|row| row["queue"] == queue);
        assert!(row.is_some_and(|row| row["result"].to_string().contains(result)), "{queue}: {out}");
    }
}

#[test]
fn a_dry_run_applies_the_policies_of_both_servers_to_new_and_existing_queues() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    for queue in ["displaced", "existing", "kept", "shorter"] {
        fill(connect(&old, "/"), queue, &numbered(2));
    }
    let definition = json!({"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "work"});
    old.admin().put("/policies/dead", json!({"pattern": "displaced|existing", "definition": definition}));
    old.admin().put("/policies/kept", json!({"pattern": "kept", "definition": {"max-length": 9}}));
    for (name, key) in [("displaced", "max-length"), ("kept", "expires"), ("shorter", "expires")] {
        let policy = json!({"pattern": name, "priority": 1, "definition": {key: 600_000}});
        gateway.admin().ok(&format!("PUT /policies/{name}"), &policy);
    }
    for queue in ["existing", "kept"] {
        gateway.admin().post("/queues", json!({"name": queue}));
    }
    for flags in [&["--dry-run"][..], &["--dry-run", "--vhost", "/"], &[]] {
        assert_eq!(refused_queues(&old, &gateway, flags), ["displaced", "kept", "shorter"], "{flags:?}");
    }
}

/// Moves the messages of `old`, and returns the sorted names of the queues that were not or would not be drained.
fn refused_queues(old: &Gateway, gateway: &Gateway, flags: &[&str]) -> Vec<String> {
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--move-messages", "--json"];
    let (code, out, error) = run(&[&args[..], flags].concat(), &[], gateway.home());
    let report: Value = serde_json::from_str(&out).expect(&error);
    let rows = report["queues"].as_array().expect("rows").iter();
    let refused = rows.filter(|row| row["result"] != "drained" && row["result"] != "would be drained");
    let mut names = Vec::from_iter(refused.map(|row| row["queue"].as_str().unwrap_or_default().to_owned()));
    names.sort();
    assert_eq!(code, Some(i32::from(!names.is_empty())), "{error}");
    names
}

#[test]
fn an_import_enforces_only_the_result_of_its_policies() {
    let gateway = Gateway::start();
    for queue in ["exempt", "renamed", "rejecting", "trimmed"] {
        fill(connect(&gateway, "/"), queue, &numbered(10));
    }
    let policy = |name: &str, pattern: &str, priority: u8, definition: Value| json!({"vhost": "/", "name": name, "pattern": pattern, "priority": priority, "definition": definition});
    let large = |name, pattern| policy(name, pattern, 5, json!({"max-length": 100}));
    gateway.admin().post("/definitions", json!({"policies": [large("large", "^renamed$")]}));
    let operator = policy("o", "^rejecting$", 0, json!({"overflow": "reject-publish"}));
    let definitions = json!({
        "policies": [
            policy("all", "", 0, json!({"max-length": 2, "dead-letter-exchange": "dlx"})),
            large("large", "^(exempt|dead)$"),
            large("other", "^renamed$"),
        ],
        "parameters": [{"component": "operator_policy", "vhost": "/", "name": "o", "value": operator}],
        "exchanges": [{"vhost": "/", "name": "dlx", "type": "fanout"}],
        "queues": [{"vhost": "/", "name": "dead"}],
        "bindings": [{"vhost": "/", "source": "dlx", "destination": "dead", "destination_type": "queue"}],
    });
    gateway.admin().ok("POST /definitions", &definitions);
    gateway.admin().wait_for_ready("trimmed", 2);
    let ready = |gateway: &Gateway| {
        ["exempt", "renamed", "rejecting", "dead"]
            .map(|queue| gateway.admin().get(&format!("/queues/{queue}"))["ready"].take())
    };
    assert_eq!(ready(&gateway), [10, 10, 10, 8]);
    assert_eq!(ready(&gateway.kill_and_restart())[..3], [10, 10, 10]);
}

#[test]
fn an_import_skips_a_queue_with_a_reserved_name_and_its_bindings() {
    let gateway = Gateway::start();
    for name in ["framegate.route-backlog.y", "framegate.route-backlog.relay.y", "framegate.a2a"] {
        let definitions = json!({
            "queues": [{"vhost": "/", "name": name}, {"vhost": "/", "name": "plain"}],
            "exchanges": [{"vhost": "/", "name": name, "type": "fanout"}],
            "bindings": [{"vhost": "/", "source": name, "destination": name, "destination_type": "queue"}],
        });
        let warnings = gateway.admin().ok("POST /definitions", &definitions)["warnings"].take();
        assert_eq!(
            warnings[0],
            format!("queue '{name}' in vhost '/': skipped, because the name is reserved")
        );
        assert_eq!(warnings.as_array().map(Vec::len), Some(2), "{warnings}");
    }
    assert_eq!(gateway.admin().get("/queues")["queues"][0]["name"], "plain");
}

#[test]
fn queues_of_mqtt_sessions_stay_in_the_old_server() {
    let gateway = Gateway::start();
    let old = Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let queues = ["mqtt-subscription-devqos1", "mqtt-will-dev"];
    for queue in queues {
        fill(connect(&old, "/"), queue, &numbered(2));
    }
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let args = ["import", "rabbitmq", "--from", &from, "--url", &to, "--vhost", "/", "--move-messages"];
    let (code, out, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(1), "{out} {error}");
    assert_eq!(out.matches("skipped: it belongs to a session of another protocol").count(), 2, "{out}");
    assert_eq!(gateway.admin().get("/queues")["queues"], json!([]));
    for queue in queues {
        assert_eq!(contents(connect(&old, "/"), queue), numbered(2));
    }
}
