//! Relays and `--move-messages` keep what a message needs, displace nothing, and report what they cannot move.

use harness::amqp_spec::{
    BASIC_CONSUME, BASIC_CONSUME_OK, BASIC_QOS, BASIC_QOS_OK, DURABLE, QUEUE_DECLARE_OK,
};
use harness::gateway::run;
use harness::peers::amqp::{Field, args};
use harness::peers::stomp::Stomp;
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{add, connect, contents, fill, numbered, publish, url, wait_for, wait_for_error};

const STOMP: &str = "[listeners.stomp]\naddr = '127.0.0.1:0'\n";

fn start_old() -> Gateway {
    Gateway::start_with(Options::default().config("[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"))
}

/// Prepares `framegate import rabbitmq --from`, which returns its exit code and output.
fn importer(gateway: &Gateway, old: &Gateway) -> impl Fn(&[&str]) -> (Option<i32>, String) + Sync + use<> {
    let from = format!("http://guest:guest@{}", old.address("amqp-http"));
    let to = gateway.address("http");
    let home = gateway.home().to_owned();
    move |flags: &[&str]| {
        let words = [&["import", "rabbitmq", "--from", &from, "--url", &to], flags];
        let (code, out, error) = run(&words.concat(), &[], &home);
        (code, out + &error)
    }
}

#[test]
fn a_moved_message_is_dead_lettered_by_its_original_key() {
    let gateway = Gateway::start();
    let old = start_old();
    let bind = |exchange, queue| {
        json!({
            "vhost": "/", "source": exchange, "destination": queue, "destination_type": "queue",
            "routing_key": "order.created",
        })
    };
    let definitions = json!({
        "queues": [
            {"vhost": "/", "name": "orders"},
            {"vhost": "/", "name": "wait", "arguments": {"x-dead-letter-exchange": "amq.direct"}},
        ],
        "bindings": [bind("amq.direct", "orders"), bind("amq.topic", "wait")],
    });
    old.admin().ok("POST /definitions", &definitions);
    publish(connect(&old, "/"), "amq.topic", "order.created", &numbered(20));
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains(r#"queue "wait" in vhost "/": RabbitMQ hides BCC keys"#), "{output}");

    let mut client = connect(&gateway, "/");
    for _ in 0..20 {
        let (delivery, _) = client.get("wait").expect("a moved message");
        assert_eq!([delivery.text_at(9), delivery.text_at(19)], ["amq.topic", "order.created"]);
        // `basic.reject` without requeueing.
        client.send(1, 60, 90, args().longlong(delivery.longlong_at(0)).octet(0));
    }
    gateway.admin().wait_for_ready("orders", 20);
}

#[test]
fn a_full_drop_head_queue_stops_a_move_and_the_next_run_takes_the_relay_over() {
    let gateway = Gateway::start();
    let old = start_old();
    let arguments = json!({"x-queue-type": "quorum", "x-delivery-limit": 0});
    old.admin()
        .post("/definitions", json!({"queues": [{"vhost": "/", "name": "a", "arguments": arguments}]}));
    fill(connect(&old, "/"), "z", &numbered(1));
    let import = importer(&gateway, &old);
    let messages = numbered(10);
    assert_eq!(import(&[]).0, Some(0));
    gateway.admin().put("/policies/full", json!({"pattern": "^a$", "definition": {"max-length": 4}}));
    publish(connect(&gateway, "/"), "", "a", &messages[..3]);
    publish(connect(&old, "/"), "", "a", &messages[3..]);
    let broker_url = url(&old);
    let route = json!({
        "name": "import:a", "from": "queue:a", "from_url": format!("{broker_url}/%2F"), "to": "queue:a",
        "until_empty": true, "to_predeclared": true, "prefetch": 1,
    });
    gateway.admin().ok("POST /routes", &route);
    let route = wait_until("the relay to be blocked", || {
        Some(gateway.admin().get("/routes/import:a")).filter(|route| route["state"] == "blocked")
    });
    assert_eq!(route["forwarded"], 1);

    std::thread::scope(|scope| {
        let command = scope.spawn(|| import(&["--move-messages", "--broker-url", &broker_url]));
        // The command reaches `z` after `a`.
        gateway.admin().wait_for_ready("z", 1);
        gateway.admin().delete("/policies/full");
        let (code, output) = command.join().expect("the command's thread");
        assert_eq!(code, Some(0), "{output}");
    });
    let arrived = contents(connect(&gateway, "/"), "a");
    assert!(arrived.iter().map(|message| &message.body).eq(messages.iter().map(|message| &message.body)));
}

#[test]
fn a_queue_whose_messages_do_not_all_arrive_is_not_reported_as_drained() {
    let gateway = Gateway::start();
    let old = start_old();
    fill(connect(&old, "/"), "q", &numbered(3));
    let mut holder = connect(&old, "/");
    assert!(holder.get("q").is_some());
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains("failed: messages are left") && output.contains("with 1 message left"),
        "{output}"
    );
    gateway.admin().wait_for_ready("q", 2);
}

fn declare(server: &Gateway, name: &str, mut queue: Value) {
    queue["vhost"] = json!("/");
    queue["name"] = json!(name);
    server.admin().post("/definitions", json!({"queues": [queue]}));
}

#[test]
fn a_move_that_skips_messages_names_their_queues_and_fails() {
    let gateway = Gateway::start();
    let old = start_old();
    declare(&old, "log", json!({"arguments": {"x-queue-type": "stream"}}));
    fill(connect(&gateway, "/"), "log", &numbered(1));
    declare(&old, "temporary", json!({"auto_delete": true}));
    publish(connect(&old, "/"), "", "log", &numbered(2));
    publish(connect(&old, "/"), "", "temporary", &numbered(3));
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(1), "{output}");
    let words = Vec::from_iter(output.split_whitespace()).join(" ");
    for text in ["log 2 0 2 - failed", "temporary 3 0 3 - skipped", "2 queues, with 5 messages left"] {
        assert!(words.contains(text), "{output}");
    }
}

#[test]
fn queues_with_risks_are_moved_and_each_risk_is_one_line() {
    let gateway = Gateway::start();
    let old = start_old();
    let delay = json!({"x-message-ttl": 600_000, "x-dead-letter-exchange": "amq.direct"});
    for queue in ["delay.1", "delay.2", "delay.empty"] {
        declare(&old, queue, json!({"arguments": delay}));
    }
    declare(&old, "idle", json!({"arguments": {"x-expires": 600_000}}));
    for queue in ["mail", "routed", "differs"] {
        declare(&old, queue, json!({}));
    }
    old.admin().put("/policies/ttl", json!({"pattern": "mail", "definition": {"message-ttl": 86_400_000}}));
    declare(&gateway, "differs", json!({"arguments": {"x-max-length": 1}}));
    add(&gateway, json!({"from": "queue:routed", "to": "queue:elsewhere"}));
    declare(&old, "log", json!({"arguments": {"x-queue-type": "stream"}}));
    gateway.admin().post("/topics", json!({"name": "log"}));
    for queue in ["delay.1", "delay.2", "idle", "log", "mail", "routed"] {
        publish(connect(&old, "/"), "", queue, &numbered(2));
    }
    for flags in [&["--move-messages", "--dry-run"][..], &["--move-messages"]] {
        let (code, output) = importer(&gateway, &old)(flags);
        assert_eq!(code, Some(0), "{output}");
        for (risk, queues) in [
            ("delayed messages arrive late", &["delay.1", "delay.2"][..]),
            ("BCC", &["delay.1", "delay.2"]),
            ("dead letters may reach", &["delay.1", "delay.2"]),
            ("older than the policy", &["mail"]),
            ("an unused queue expires", &["idle"]),
            ("retention in framegate", &["log"]),
            ("a route takes", &["routed"]),
        ] {
            let lines = Vec::from_iter(output.lines().filter(|line| line.contains(risk)));
            assert_eq!(lines.len(), 1, "{risk}: {output}");
            // Each queue's quoted name is followed by that of its vhost.
            assert_eq!(Vec::from_iter(lines[0].split('"').skip(1).step_by(4)), queues, "{output}");
        }
    }
    for queue in ["delay.1", "delay.2", "idle", "mail", "elsewhere"] {
        gateway.admin().wait_for_ready(queue, 2);
    }
}

#[test]
fn a_dry_run_and_a_move_both_skip_a_vhost_without_a_permission() {
    let gateway = Gateway::start();
    let old = start_old();
    old.admin().put("/vhosts/shop", json!({}));
    old.admin().post("/queues?vhost=shop", json!({"name": "q"}));
    old.admin().post("/queues/q/publish?vhost=shop", json!({"data": "x"}));
    let definitions = json!({
        "users": [{"name": "guest", "password": "guest", "tags": "administrator"}],
        "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
    });
    old.admin().ok("POST /definitions", &definitions);
    for flags in [&["--move-messages", "--dry-run"][..], &["--move-messages"]] {
        let (code, output) = importer(&gateway, &old)(flags);
        assert!(code == Some(1) && output.contains("has no permission on this vhost"), "{output}");
    }
}

#[test]
fn a_move_gives_up_on_a_queue_whose_active_consumer_is_another() {
    let gateway = Gateway::start();
    let old = start_old();
    declare(&old, "q", json!({"arguments": {"x-single-active-consumer": true}}));
    let mut active = connect(&old, "/");
    active.send_method(1, BASIC_QOS, args().short(0).short(0).short(1).octet(0));
    active.expect_method(BASIC_QOS_OK);
    active.send_method(1, BASIC_CONSUME, args().short(0).text("q").text("c").octet(0).table(&[]));
    active.expect_method(BASIC_CONSUME_OK);
    publish(connect(&old, "/"), "", "q", &numbered(3));
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains("another consumer is the active one") && output.contains("3 messages left"),
        "{output}"
    );

    drop(active);
    gateway.admin().wait_for_ready("q", 3);
}

#[test]
fn a_relay_fills_a_quorum_queue_to_one_message_over_its_limit_as_rabbitmq_does() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let arguments = json!({"x-queue-type": "quorum", "x-max-length": 2, "x-overflow": "reject-publish"});
    declare(&gateway, "q", json!({"arguments": arguments}));
    fill(connect(&remote, "/"), "q", &numbered(5));
    add(&gateway, json!({"from": "queue:q", "from_url": url(&remote), "to": "queue:q"}));
    wait_for_error(&gateway, "target: the broker refused a message");
    assert_eq!(gateway.admin().get("/queues/q")["ready"], 3);
}

#[test]
fn the_death_counts_of_a_moved_message_go_on() {
    let gateway = Gateway::start();
    let old = start_old();
    declare(&old, "q", json!({"arguments": {"x-dead-letter-exchange": ""}}));
    publish(connect(&old, "/"), "", "q", &numbered(1));
    let reject = |server: &Gateway| {
        let mut client = connect(server, "/");
        let (delivery, content) = wait_until("the message", || client.get("q"));
        client.send(1, 60, 90, args().longlong(delivery.longlong_at(0)).octet(0));
        let (_, rejected) = wait_until("the dead letter", || client.get("q"));
        (content.properties, rejected.properties)
    };
    reject(&old);
    let (_, before) = reject(&old);
    old.admin().wait_for_ready("q", 1);
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(0), "{output}");

    let (moved, after) = reject(&gateway);
    assert_eq!(moved, before);
    let count = args().text("count").octet(b'l').longlong(3).0;
    assert!(after.windows(count.len()).any(|bytes| bytes == count), "{after:?}");
}

#[test]
fn a_moved_message_may_return_to_a_queue_in_which_it_expired() {
    let gateway = Gateway::start();
    let old = start_old();
    let to = |queue| json!({"arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}});
    declare(&old, "retry", to("work"));
    declare(&old, "work", to("retry"));
    old.admin().put("/policies/p", json!({"pattern": "^work$", "definition": {"message-ttl": 0}}));
    publish(connect(&old, "/"), "", "work", &numbered(1));
    old.admin().wait_for_ready("retry", 1);
    old.admin().delete("/policies/p");
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(0), "{output}");

    gateway.admin().put("/policies/p", json!({"pattern": "^retry$", "definition": {"max-length": 1}}));
    publish(connect(&gateway, "/"), "", "retry", &numbered(1));
    gateway.admin().wait_for_ready("work", 1);
}

#[test]
fn an_import_names_the_exchanges_that_hash_differently() {
    let gateway = Gateway::start();
    let old = start_old();
    let exchange = json!({"vhost": "/", "name": "x", "type": "x-consistent-hash"});
    old.admin().post("/definitions", json!({"exchanges": [exchange]}));
    let (_, output) = importer(&gateway, &old)(&["--dry-run"]);
    assert!(output.contains(r#"exchange "x" in vhost "/": keys map to other queues"#), "{output}");
}

#[test]
fn an_import_warns_of_queues_that_expire_and_of_streams() {
    let queue = |arguments: Value| json!({"queues": [{"vhost": "/", "name": "n", "arguments": arguments}]});
    let policy = json!({"vhost": "/", "name": "n", "pattern": "", "definition": {"expires": 600_000}});
    let cap = json!({"vhost": "/", "name": "n", "component": "operator_policy", "value": policy});
    for (definitions, warning) in [
        (queue(json!({"x-expires": 600_000})), r#"queue "n" in vhost "/": unused queues expire"#),
        (json!({"policies": [policy]}), r#"policy "n" in vhost "/": unused queues expire"#),
        (json!({"parameters": [cap]}), r#"operator policy "n" in vhost "/": unused queues expire"#),
        (queue(json!({"x-queue-type": "stream"})), r#"queue "n" in vhost "/": streams are topics here"#),
    ] {
        let gateway = Gateway::start();
        let old = start_old();
        old.admin().ok("POST /definitions", &definitions);
        let (_, output) = importer(&gateway, &old)(&[]);
        assert!(output.contains(warning) && output.matches("warning").count() == 1, "{output}");
    }
}

#[test]
fn a_relay_keeps_a_ttl_that_is_not_an_attribute() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    connect(&gateway, "/").declare("q");
    gateway.admin().post("/queues/q/publish", json!({"data": "x", "ttl_ms": 600_000}));
    add(&gateway, json!({"from": "queue:q", "to": "queue:q", "to_url": url(&remote)}));
    wait_for(&gateway, "forwarded", 1);
    assert_eq!(contents(connect(&remote, "/"), "q")[0].text(0x0100).as_deref(), Some("600000"));
}

#[test]
fn an_import_of_one_vhost_creates_it_except_in_a_dry_run() {
    let gateway = Gateway::start();
    let old = start_old();
    old.admin().put("/vhosts/shop", json!({}));
    fill(connect(&old, "shop"), "q", &numbered(2));
    let import = importer(&gateway, &old);
    let (code, output) = import(&["--vhost", "shop", "--move-messages", "--dry-run"]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(gateway.admin().call("GET /vhosts/shop", &Value::Null).0, 404);
    let (code, output) = import(&["--vhost", "shop", "--move-messages"]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(contents(connect(&gateway, "shop"), "q"), numbered(2));
}

#[test]
fn a_stream_is_refused_as_a_source() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let mut client = connect(&remote, "/");
    client.send_declare(1, "log", DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    add(&gateway, json!({"from": "queue:log", "from_url": url(&remote), "to": "queue:q"}));
    wait_for_error(&gateway, "source: 'log' is a stream");

    // A copy reads its target, which must not consume the messages of a queue.
    fill(connect(&gateway, "/"), "q", &numbered(2));
    let copy = json!({
        "from": "queue:log", "from_url": url(&remote), "to": "queue:q", "until_empty": true, "to_predeclared": true,
    });
    add(&gateway, copy);
    wait_for_error(&gateway, "target: 'q' is a queue");
    assert_eq!(contents(connect(&gateway, "/"), "q"), numbered(2));
}

#[test]
fn values_that_a_target_would_refuse_arrive_as_other_headers() {
    let config = format!("{TWO_SHARDS}\n{STOMP}");
    let gateway = Gateway::start_with(Options::default().config(&config));
    let remote = Gateway::start();
    let cases = [("CC", "x"), ("BCC", "y"), ("reply-to", "amq.rabbitmq.reply-to")];
    let mut sender = Stomp::connect(&gateway);
    for (member, value, server, vhost) in
        [("to_url", url(&remote), &remote, "/"), ("to_vhost", "billing".to_owned(), &gateway, "billing")]
    {
        let mut route = json!({"from": "queue:q", "to": "queue:q"});
        route[member] = value.into();
        add(&gateway, route);
        for header in cases {
            sender.call("SEND", &[("destination", "/queue/q"), header], b"odd");
        }
        wait_for(&gateway, "forwarded", 3);
        let arrived = contents(connect(server, vhost), "q");
        assert_eq!(arrived.len(), cases.len());
        for (message, (name, value)) in arrived.iter().zip(cases) {
            let name = format!("x-original-{}", name.to_lowercase());
            let entry = args().text(&name).octet(b'S').long_text(value.as_bytes()).0;
            assert!(message.properties.windows(entry.len()).any(|bytes| bytes == entry), "{name}");
        }
    }
}

#[test]
fn a_move_fails_if_its_address_leads_to_the_target() {
    let gateway = Gateway::start();
    let old = start_old();
    for queue in ["empty", "used"] {
        fill(connect(&old, "/"), queue, &numbered(3));
    }
    fill(connect(&gateway, "/"), "used", &numbered(2));
    let (code, output) = importer(&gateway, &old)(&["--move-messages", "--broker-url", &url(&gateway)]);
    assert_eq!(code, Some(1), "{output}");
    assert_eq!(
        output.matches("failed: the broker's address leads to framegate itself").count(),
        2,
        "{output}"
    );
    assert_eq!(gateway.admin().get("/routes")["routes"], json!([]));
}

#[test]
fn a_topic_that_was_created_on_first_use_does_not_replace_an_imported_queue() {
    let gateway = Gateway::start_with(Options::default().config(STOMP));
    Stomp::connect(&gateway).call("SEND", &[("destination", "/topic/orders")], b"event");
    gateway.admin().get("/topics/orders");
    let definitions = json!({
        "queues": [{"vhost": "/", "name": "orders", "arguments": {"x-max-priority": 5}}],
        "bindings": [{
            "vhost": "/", "source": "amq.direct", "destination": "orders", "destination_type": "queue",
            "routing_key": "new",
        }],
    });
    assert_eq!(gateway.admin().ok("POST /definitions", &definitions)["warnings"], json!([]));
    publish(connect(&gateway, "/"), "amq.direct", "new", &numbered(1));
    let queue = gateway.admin().get("/queues/orders");
    assert_eq!((&queue["ready"], &queue["max_priority"]), (&json!(1), &json!(5)));
}

#[test]
fn a_deleted_relay_leaves_a_queue_that_has_delayed_messages_or_a_consumer() {
    for is_delayed in [true, false] {
        let gateway = Gateway::start();
        let remote = Gateway::start();
        add(&gateway, json!({"from": "topic:orders", "from_url": url(&remote), "to": "queue:here"}));
        let queue = wait_until("the relay's consumer", || {
            let queue = remote.admin().get("/queues")["queues"][0].clone();
            queue["name"].as_str().filter(|_| queue["consumers"] == 1).map(str::to_owned)
        });
        let mut client = harness::messagex::MessageX::connect(&remote.address("messagex"));
        if is_delayed {
            client.ok("PUBLISH", json!({"routingKey": queue, "body": 1, "delay": 3_600_000}));
        } else {
            client.ok("CONSUME", json!({"queueName": queue}));
        }
        gateway.admin().delete("/routes/r");
        assert_eq!(remote.admin().get("/queues")["queues"][0]["name"], queue, "delayed: {is_delayed}");
    }
}

#[test]
fn an_import_leaves_the_queue_of_a_relay_in_its_source() {
    let gateway = Gateway::start();
    let old = start_old();
    let queue = format!("framegate.route.{:032x}", 1);
    fill(connect(&old, "/"), &queue, &numbered(3));
    old.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": queue, "key": "#"}));
    let (_, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert!(output.contains("it belongs to a route"), "{output}");
    assert_eq!(gateway.admin().get("/queues")["queues"], json!([]));
    assert_eq!(old.admin().get(&format!("/queues/{queue}"))["ready"], 3);
}

#[test]
fn an_import_moves_a_queue_that_only_has_the_prefix_of_a_relay() {
    let gateway = Gateway::start();
    let old = start_old();
    fill(connect(&old, "/"), "framegate.route.mine", &numbered(3));
    let (code, output) = importer(&gateway, &old)(&["--move-messages"]);
    assert_eq!(code, Some(0), "{output}");
    assert_eq!(gateway.admin().get("/queues/framegate.route.mine")["ready"], 3);
}
