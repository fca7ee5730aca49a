//! Commands that explain a publish, find one message and handle it.

use harness::peers::mqtt::{self, CORRELATION_DATA, RESPONSE_TOPIC};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::{Cli, column};

#[test]
fn explain_prints_the_steps_and_fails_if_the_message_would_be_lost() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare exchange shop --kind topic");
    cli.ok("declare queue paid");
    cli.ok("bind shop paid order.paid");
    cli.prints("explain --exchange shop order.paid {}", "queue paid receives has 0 consumers");
    let (code, output, error) = cli.run("explain --exchange shop orders.paid {}");
    assert!(code == Some(1) && error.contains("would be dropped (unroutable)"), "{error}");
    assert!(output.contains("Did you mean \"order.paid\"?"), "{output}");
    assert_eq!(cli.json("explain news")["outcome"], "stored");
    cli.prints("problems", "0 problems");
}

#[test]
fn a_name_that_the_client_would_write_differently_gets_a_hint() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("declare queue paid");
    let dots = "a device's topic has dots in place of slashes here: commands.plug9";
    for (command, hint, is_expected) in [
        ("problems commands/plug9", dots, true),
        ("explain commands/plug9 on", dots, true),
        ("explain commands/plug9 on --client-id app", dots, true),
        ("explain commands.plug9 on", "slashes", false),
        ("explain --queue paid {} --as anonymous", "--exchange amq.default", true),
        ("explain --queue paid {}", "--exchange amq.default", false),
        ("explain news --as plug7", "jwt:plug7", true),
    ] {
        let (_, _, error) = cli.run(command);
        assert_eq!(error.contains(hint), is_expected, "{command}: {error}");
    }
}

#[test]
fn one_dead_letter_is_found_and_sent_back_or_deleted() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.fails("declare queue mistaken --dead-letter-exchange dead", 1, "--dead-letter-queue");
    cli.ok("declare queue orders --dead-letter-queue dead");
    cli.fails("declare queue orders", 1, "use a policy");
    for body in ["cup", "pot", "jug"] {
        cli.ok(&format!("pub --queue orders {body}"));
    }
    gateway.admin().post("/queues/orders/get", json!({"count": 3, "outcome": "reject"}));
    let number = |text| cli.json(&format!("peek dead --search {text}"))["messages"][0]["seq"].clone();
    cli.ok(&format!("move dead --message {}", number("pot")));
    cli.ok(&format!("delete message dead {}", number("cup")));
    assert_eq!(column(&cli.json("peek orders")["messages"], "data"), ["pot"]);
    cli.prints("peek orders", "routing key orders");
    assert_eq!(column(&cli.json("peek dead")["messages"], "data"), ["jug"]);
    cli.fails("delete message dead 99", 1, "has no message 99");
    cli.prints("queues show dead", "discarded 1 deleted");
    cli.ok("move dead --origin orders");
    assert_eq!(column(&cli.json("peek orders")["messages"], "data"), ["pot", "jug"]);
}

#[test]
fn events_are_deleted_from_a_topic() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    for text in ["cup", "pot", "jug"] {
        gateway.http().publish_json("room", &json!(text));
    }
    cli.prints("delete event room 1", "deleted 1 event");
    assert_eq!(column(&gateway.http().get("/v1/topics/room/history"), "data"), ["cup", "jug"]);
    cli.fails("delete event room 1", 1, "no event at offset 1");
    cli.prints("delete history room --notify", "deleted 2 events");
    let history = gateway.http().get("/v1/topics/room/history");
    assert_eq!(column(&history, "type"), ["framegate.history.removed"]);
    gateway.http().publish_json("room.1", &json!("cup"));
    cli.prints("delete topics room.#", "deleted 2 topics with 2 events");
    cli.fails("delete topics room.#", 1, "no topic matches");
}

#[test]
fn jobs_are_found_by_their_data() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok(r#"jobs add mail {"to":"ann"} --name first"#);
    cli.ok(r#"jobs add mail {"to":"bob"} --name second"#);
    assert_eq!(column(&cli.json("jobs list mail --search BOB")["jobs"], "type"), ["second"]);
}

#[test]
fn sub_stops_at_the_end_of_the_history_and_starts_some_time_ago() {
    let gateway = Gateway::start();
    let cli = Cli::new(&gateway);
    cli.ok("pub news 1");
    cli.ok("pub news 2");
    for from in ["earliest", "5m"] {
        assert_eq!(cli.ok(&format!("sub news --from {from} --no-follow")).lines().count(), 2, "{from}");
    }
    cli.fails("sub --queue news --no-follow", 2, "cannot be used with");
}

#[test]
fn a_webhook_is_added_tested_enabled_resent_and_deleted() {
    let config = "[protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.1']\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let cli = Cli::new(&gateway);
    let receiver = Receiver::with(|_| Reaction::status(204));
    let added = cli.json(&format!("webhooks add news {} --max-inflight 2", receiver.url()));
    assert_eq!(added["maxInflight"], 2);
    let id = added["id"].as_str().expect("an id");
    cli.prints("webhooks", id);
    assert!(cli.ok(&format!("webhooks test {id}")).contains("204"));
    gateway.http().ok(&format!("POST /v1/subscriptions/{id}/pause"), &Value::Null);
    cli.prints("explain news", &format!("webhook {id} stops is paused, so the event waits"));
    assert_eq!(cli.json("explain news")["outcome"], "stored");
    cli.ok(&format!("webhooks enable {id}"));
    assert_eq!(cli.json("explain news")["outcome"], "delivered");
    for (types, is_filtered) in [(json!(["order.paid"]), true), (json!([]), false)] {
        gateway.http().ok(&format!("PATCH /v1/subscriptions/{id}"), &json!({"types": types}));
        assert_eq!(cli.ok("explain news").contains("skips the event unless"), is_filtered);
    }

    let retry = json!({"retry": {"maxAttempts": 1}});
    gateway.http().ok(&format!("PATCH /v1/subscriptions/{id}"), &retry);
    receiver.react(|_| Reaction::status(401));
    gateway.http().publish_json("news", &json!(1));
    for (command, output) in [("resend", "resending 1 dead letter"), ("discard", "removed 1 dead letter")] {
        wait_until("a dead letter", || {
            cli.ok(&format!("webhooks dead-letters {id}")).contains("delivery_limit").then_some(())
        });
        cli.prints(&format!("webhooks {command} {id}"), output);
    }
    cli.prints(&format!("webhooks dead-letters {id} --from latest"), "0 dead letters, 0 evicted");
    cli.ok(&format!("webhooks delete {id}"));
    assert_eq!(cli.json("webhooks")["total"], 0);
}

#[test]
fn request_prints_the_reply() {
    let gateway = Gateway::start_with(Options::default().config("listeners.mqtt.addr = '127.0.0.1:0'"));
    let cli = Cli::new(&gateway);
    let mut service = mqtt::v5("").open(&gateway);
    service.subscribe("prices", 1);
    std::thread::scope(|scope| {
        let request = scope.spawn(|| cli.ok("request prices cup"));
        let received = service.take();
        let reply = mqtt::message(received.text(RESPONSE_TOPIC).expect("a response topic"), "12.50");
        let correlation = received.text(CORRELATION_DATA).expect("correlation data");
        service.publish(&reply.with_text(CORRELATION_DATA, correlation));
        let event: Value = serde_json::from_str(&request.join().expect("a reply")).expect("an event");
        assert_eq!(event["data"], 12.5);
    });
}
