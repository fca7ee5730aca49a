//! All protocols read queue arguments by one table.

use framegate_broker::{ArgumentKind, QueueArgument};
use harness::messagex::MessageX;
use harness::wait_until;
use serde_json::{Value, json};

use super::{PROTOCOLS, over_amqp, over_messagex, queue, start};

/// Returns a valid and an invalid value of an argument, and a second valid one that means something else.
fn values(argument: &QueueArgument) -> (Value, Option<Value>, Option<Value>) {
    match argument.kind() {
        ArgumentKind::Integer { min, max } => {
            // As `x-expires`, it must outlast the test.
            let valid = max.min(3_600_000);
            (json!(valid), Some(json!(min - 1)), Some(json!(valid - 1)))
        }
        ArgumentKind::Name => (json!("a"), Some(json!("a".repeat(256))), Some(json!("b"))),
        ArgumentKind::Flag => (json!(true), Some(json!(1)), Some(json!(false))),
        // Only MessageX reads `x-deliver`.
        ArgumentKind::Choice([only]) => (json!(only), None, None),
        ArgumentKind::Choice([first, second, ..]) => {
            let is_compared = argument.name() != "x-dead-letter-strategy";
            (json!(second), Some(json!("other")), is_compared.then(|| json!(first)))
        }
        ArgumentKind::Age => (json!("24h"), Some(json!("1w")), Some(json!("2D"))),
        _ => (json!("hint"), None, None),
    }
}

#[test]
fn every_argument_can_be_redeclared_over_every_protocol_in_both_orders() {
    let gateway = start();
    for argument in QueueArgument::all() {
        let (valid, invalid, different) = values(argument);
        let types: &[&str] = match argument.name() {
            "x-max-age" => &["stream"],
            "x-max-length-bytes" | "x-queue-mode" => &["classic", "quorum", "stream"],
            "x-max-priority" | "x-queue-type" => &["classic"],
            _ => &["classic", "quorum"],
        };
        for (kind, (first, declare)) in
            types.iter().flat_map(|kind| PROTOCOLS.map(|protocol| (*kind, protocol)))
        {
            let with = |value: &Value| {
                let mut arguments = json!({"x-queue-type": kind});
                if argument.name() == "x-dead-letter-routing-key" {
                    arguments["x-dead-letter-exchange"] = json!("dlx");
                }
                arguments[argument.name()] = value.clone();
                arguments
            };
            let name = format!("{first}.{kind}.{}", argument.name());
            if let Some(invalid) = &invalid {
                let error = declare(&gateway, &name, &with(invalid)).expect_err(&name);
                assert!(error.contains(&format!("{}'", argument.name())), "{name}: {error}");
            }
            // MessageX refuses what the protocols of RabbitMQ ignore.
            let has_no_effect = argument.kind() == ArgumentKind::Hint
                || (kind == "classic" && argument.name() == "x-dead-letter-strategy");
            let is_refused = |protocol| has_no_effect && protocol == "messagex";
            if is_refused(first) {
                let error = declare(&gateway, &name, &with(&valid)).expect_err(&name);
                assert!(error.contains("has no effect"), "{name}: {error}");
                continue;
            }
            assert_eq!(declare(&gateway, &name, &with(&valid)), Ok(()), "{name}");
            // RabbitMQ's rules ignore the delivery limit of a classic queue.
            let is_ignored = |protocol| {
                kind == "classic" && argument.name() == "x-delivery-limit" && protocol != "messagex"
            };
            for (second, redeclare) in PROTOCOLS.into_iter().filter(|(second, _)| !is_refused(second)) {
                assert_eq!(redeclare(&gateway, &name, &with(&valid)), Ok(()), "{name} over {second}");
                if let Some(different) = &different {
                    let result = redeclare(&gateway, &name, &with(different));
                    assert_eq!(
                        result.is_ok(),
                        is_ignored(first) && is_ignored(second),
                        "{name} over {second}"
                    );
                }
            }
            assert_eq!(queue(&gateway, &name)["arguments"], with(&valid), "{name}");
        }
    }
}

#[test]
fn a_queue_keeps_the_defaults_of_its_first_declaration() {
    let gateway = start();
    let quorum = json!({"x-queue-type": "quorum"});
    assert_eq!(over_amqp(&gateway, "amqp", &quorum), Ok(()));
    assert_eq!(over_messagex(&gateway, "messagex", &quorum), Ok(()));
    let retrying = |strategy| json!({"x-queue-type": "quorum", "x-overflow": "reject-publish", "x-dead-letter-strategy": strategy});
    assert_eq!(over_messagex(&gateway, "retrying", &retrying("at-most-once")), Ok(()));

    let gateway = gateway.kill_and_restart();
    assert_eq!(over_messagex(&gateway, "amqp", &quorum), Ok(()));
    assert_eq!(over_amqp(&gateway, "messagex", &quorum), Ok(()));
    assert_eq!(over_amqp(&gateway, "retrying", &retrying("at-least-once")), Ok(()));
    assert_eq!(queue(&gateway, "retrying")["arguments"], retrying("at-least-once"));
    let limit = |name| {
        gateway.admin().password("guest", "guest").get(&format!("/queues/{name}"))["delivery_limit"].clone()
    };
    assert_eq!(["amqp", "messagex", "retrying"].map(limit), [Value::Null, json!(20), json!(20)]);

    let limited = |limit: i32| json!({"x-queue-type": "quorum", "x-delivery-limit": limit});
    assert_eq!(over_messagex(&gateway, "messagex", &limited(20)), Ok(()), "release 0.1.1 accepts this");
    let error = over_amqp(&gateway, "messagex", &limited(-1)).expect_err("another limit");
    assert!(error.contains("received the value '-1' of type 'signedint' but current is none"), "{error}");
}

#[test]
fn a_redeclared_argument_that_cannot_take_effect_is_logged_once() {
    let gateway = start();
    let arguments = json!({"x-delivery-limit": 3});
    for declare in [over_amqp, over_amqp, over_messagex, over_messagex] {
        assert_eq!(declare(&gateway, "q", &arguments), Ok(()));
    }
    assert_eq!(gateway.admin().password("guest", "guest").get("/queues/q")["delivery_limit"], Value::Null);
    let warning = "keeps the behaviour of its first declaration";
    let log = wait_until("the warning", || Some(gateway.log()).filter(|log| log.contains(warning)));
    assert_eq!(log.matches(warning).count(), 1);
}

#[test]
fn the_default_type_of_a_vhost_does_not_fail_a_redeclaration() {
    let gateway = start();
    let plain = json!({});
    assert_eq!(over_amqp(&gateway, "earlier", &plain), Ok(()));
    gateway.rabbitmq().put("/vhosts/%2F", json!({"default_queue_type": "quorum"}));
    assert_eq!(over_amqp(&gateway, "later", &plain), Ok(()));
    for (name, kind) in [("earlier", "classic"), ("later", "quorum")] {
        for (protocol, declare) in PROTOCOLS {
            assert_eq!(declare(&gateway, name, &plain), Ok(()), "{name} over {protocol}");
        }
        assert_eq!(queue(&gateway, name)["type"], kind);
    }
    assert!(over_amqp(&gateway, "later", &json!({"x-queue-type": "classic"})).is_err());
}

#[test]
fn messagex_has_its_own_name_for_every_argument() {
    let gateway = start();
    let arguments = json!({
        "queueType": "quorum", "overflow": "reject-publish", "deliveryLimit": -1, "consumerTimeout": 5000,
        "deadLetterStrategy": "at-least-once",
    });
    assert_eq!(over_messagex(&gateway, "q", &arguments), Ok(()));
    let shown = MessageX::connect(&gateway.address("messagex")).ok("QUEUE_GET", json!({"name": "q"}));
    for (name, value) in arguments.as_object().expect("an object") {
        assert_eq!(&shown["arguments"][name], value, "{name}");
    }
    assert_eq!(
        gateway.admin().password("guest", "guest").get("/queues/q")["arguments"],
        json!({"x-queue-type": "quorum", "x-consumer-timeout": "5000", "x-dead-letter-strategy": "at-least-once"})
    );
}
