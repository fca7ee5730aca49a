//! Exchange redeclaration, auto-deletion, internal exchanges and alternate exchanges.

use super::rig::{Peer, Rig, frame, name, pull, queue, text};
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HashProperty, QueueProperties, QueueSpec,
};
use crate::types::error::{BrokerError, Kind};
use crate::types::request::{Answer, Define, Effect, Publish, Query, Reply, Request};

fn spec(exchange: &str, kind: ExchangeKind) -> ExchangeSpec {
    let durable = true;
    let auto_delete = false;
    let internal = false;
    let alternate = None;
    ExchangeSpec { name: name(exchange), kind, durable, auto_delete, internal, alternate }
}

fn declare(rig: &mut Rig, peer: &mut Peer, spec: ExchangeSpec) -> Result<Reply, BrokerError> {
    rig.call(peer, Request::Define(Define::Exchange(spec)))
}

fn binding(exchange: &str, target: BindTarget, key: &str) -> BindingSpec {
    BindingSpec { exchange: name(exchange), target, key: name(key), arguments: Vec::new() }
}

fn bind(rig: &mut Rig, peer: &mut Peer, binding: BindingSpec) {
    rig.call(peer, Request::Define(Define::Bind(binding))).expect("bind failed");
}

fn to_queue(target: &str) -> BindTarget {
    BindTarget::Queue(name(target))
}

fn to_exchange(target: &str) -> BindTarget {
    BindTarget::Exchange(name(target))
}

fn exchange_names(rig: &mut Rig, peer: &mut Peer) -> Vec<String> {
    match rig.call(peer, Request::Query(Query::Exchanges)) {
        Ok(Reply::Exchanges(all)) => {
            let declared = all.into_iter().filter(|e| !e.name.is_empty() && !e.name.starts_with("amq."));
            declared.map(|e| e.name.to_string()).collect()
        }
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn redeclaration_reports_the_first_differing_property() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let hash = |header: &str| ExchangeKind::ConsistentHash(HashOn::Header(name(header)));
    let original = ExchangeSpec { alternate: Some(name("alt")), ..spec("x", hash("h")) };
    declare(&mut rig, &mut peer, original.clone()).expect("declare failed");
    let Ok(Reply::Exchange(redeclared)) = declare(&mut rig, &mut peer, original.clone()) else {
        panic!("expected a declare reply")
    };
    assert_eq!((redeclared.kind.clone(), redeclared.alternate.as_deref()), (hash("h"), Some("alt")));
    let arguments: Vec<_> = redeclared.arguments().iter().map(|(n, v)| format!("{n}={v:?}")).collect();
    assert_eq!(arguments, ["hash-header=Text(\"h\")", "alternate-exchange=Text(\"alt\")"]);
    let all_wrong = ExchangeSpec {
        kind: ExchangeKind::Topic,
        durable: false,
        auto_delete: true,
        internal: true,
        alternate: None,
        ..original.clone()
    };
    let cases = [
        (all_wrong.clone(), ("type", "x-consistent-hash", "topic")),
        (ExchangeSpec { kind: hash("g"), ..all_wrong.clone() }, ("hash-header", "h", "g")),
        (
            ExchangeSpec {
                kind: ExchangeKind::ConsistentHash(HashOn::Property(HashProperty::MessageId)),
                ..original.clone()
            },
            ("hash-header", "h", "none"),
        ),
        (ExchangeSpec { kind: hash("h"), ..all_wrong }, ("durable", "true", "false")),
        (ExchangeSpec { auto_delete: true, ..original.clone() }, ("auto_delete", "false", "true")),
        (ExchangeSpec { internal: true, ..original.clone() }, ("internal", "false", "true")),
        (ExchangeSpec { alternate: None, ..original.clone() }, ("alternate-exchange", "alt", "none")),
        (ExchangeSpec { alternate: Some(name("b")), ..original }, ("alternate-exchange", "alt", "b")),
    ];
    for (given, (property, existing, requested)) in cases {
        match declare(&mut rig, &mut peer, given.clone()) {
            Err(BrokerError::Inequivalent { kind: Kind::Exchange, name, argument, current, given }) => {
                assert_eq!((&*name, &*argument, &*current, &*given), ("x", property, existing, requested));
            }
            other => panic!("{given:?}: {other:?}"),
        }
    }
    let delayed = |inner| ExchangeKind::Delayed(Box::new(inner));
    declare(&mut rig, &mut peer, spec("d", delayed(ExchangeKind::Direct))).expect("declare failed");
    let refused =
        declare(&mut rig, &mut peer, spec("d", delayed(ExchangeKind::Topic))).expect_err("expected an error");
    assert_eq!(refused.to_string(), "exchange 'd' exists with x-delayed-type 'direct', not 'topic'");
    let refused =
        declare(&mut rig, &mut peer, spec("d", ExchangeKind::Direct)).expect_err("expected an error");
    assert_eq!(refused.to_string(), "exchange 'd' exists with type 'x-delayed-message', not 'direct'");
    declare(&mut rig, &mut peer, spec("amq.topic", ExchangeKind::Topic)).expect("equivalent declaration");
}

#[test]
fn exchange_arguments_survive_a_restart() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let hash = ExchangeKind::ConsistentHash(HashOn::Property(HashProperty::CorrelationId));
    let kinds = [hash.clone(), ExchangeKind::Delayed(Box::new(hash))];
    for (i, kind) in kinds.iter().enumerate() {
        declare(&mut rig, &mut peer, spec(&format!("x{i}"), kind.clone())).expect("declare failed");
    }
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    for (i, kind) in kinds.iter().enumerate() {
        declare(&mut rig, &mut peer, spec(&format!("x{i}"), kind.clone())).expect("equivalent declaration");
    }
    rig.assert_log_matches_state();
}

#[test]
fn auto_delete_exchange_is_deleted_with_its_last_binding() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    for exchange in ["a", "b", "c"] {
        declare(
            &mut rig,
            &mut peer,
            ExchangeSpec { auto_delete: true, ..spec(exchange, ExchangeKind::Fanout) },
        )
        .expect("declare failed");
    }
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    bind(&mut rig, &mut peer, binding("amq.direct", to_exchange("a"), "k"));
    assert_eq!(
        exchange_names(&mut rig, &mut peer),
        ["a", "b", "c"],
        "inbound bindings do not trigger auto-deletion"
    );
    // With the chain a -> b -> q, deleting q deletes b and then a.
    bind(&mut rig, &mut peer, binding("a", to_exchange("b"), ""));
    bind(&mut rig, &mut peer, binding("b", to_queue("q"), ""));
    bind(&mut rig, &mut peer, binding("c", to_queue("q"), "1"));
    bind(&mut rig, &mut peer, binding("c", to_queue("q"), "2"));
    rig.call(&mut peer, Request::Define(Define::Unbind(binding("c", to_queue("q"), "1"))))
        .expect("unbind failed");
    assert_eq!(exchange_names(&mut rig, &mut peer), ["a", "b", "c"]);
    rig.call(&mut peer, Request::Define(Define::Unbind(binding("c", to_queue("q"), "2"))))
        .expect("unbind failed");
    assert_eq!(exchange_names(&mut rig, &mut peer), ["a", "b"]);
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
    assert!(exchange_names(&mut rig, &mut peer).is_empty());
    rig.assert_log_matches_state();
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    assert!(exchange_names(&mut rig, &mut peer).is_empty(), "the deletions are durable");
}

#[test]
fn auto_delete_exchange_is_deleted_with_its_exclusive_queue() {
    let mut rig = Rig::new();
    let mut owner = rig.connect();
    let mut other = rig.connect();
    let exclusive = QueueSpec { name: name("mine"), exclusive: true, ..QueueSpec::default() };
    rig.call(&mut owner, Request::Define(Define::Queue(exclusive))).expect("declare failed");
    declare(&mut rig, &mut owner, ExchangeSpec { auto_delete: true, ..spec("x", ExchangeKind::Topic) })
        .expect("declare failed");
    bind(&mut rig, &mut owner, binding("x", to_queue("mine"), "#"));
    rig.disconnect(owner);
    assert!(exchange_names(&mut rig, &mut other).is_empty());
    rig.assert_log_matches_state();
}

#[test]
fn internal_exchange_rejects_direct_publishes() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    declare(&mut rig, &mut peer, ExchangeSpec { internal: true, ..spec("inner", ExchangeKind::Fanout) })
        .expect("declare failed");
    rig.call(&mut peer, queue("all", QueueProperties::default())).expect("declare failed");
    let properties =
        QueueProperties { dead_letter_exchange: Some(name("inner")), ..QueueProperties::default() };
    rig.call(&mut peer, queue("short", properties)).expect("declare failed");
    bind(&mut rig, &mut peer, binding("inner", to_queue("all"), ""));
    bind(&mut rig, &mut peer, binding("amq.direct", to_exchange("inner"), "k"));
    let publish = |exchange: &str, body: &str| Publish {
        persistent: true,
        answer: Answer::Reply,
        ..Publish::new(name(exchange), name("k"), frame(body))
    };
    let refused =
        rig.call(&mut peer, Request::Publish(publish("inner", "direct"))).expect_err("expected an error");
    assert!(matches!(refused, BrokerError::Reserved { kind: Kind::Exchange, .. }), "{refused}");
    rig.call(&mut peer, Request::Publish(publish("amq.direct", "through"))).expect("publish failed");
    let expiring = Publish { ttl_ms: Some(1), ..Publish::new(name(""), name("short"), frame("dead")) };
    rig.put(&mut peer, expiring);
    rig.wait(1);
    rig.run_until_idle();
    let Ok(Reply::Fetched { messages, .. }) = rig.call(&mut peer, pull(9, "all", 9, 0, true)) else {
        panic!("expected a fetch reply")
    };
    assert_eq!(messages.iter().map(text).collect::<Vec<_>>(), ["through", "dead"]);
}

#[test]
fn unroutable_message_is_returned_after_the_last_alternate() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let with_alternate = |exchange: &str, alternate: &str| ExchangeSpec {
        alternate: Some(name(alternate)),
        ..spec(exchange, ExchangeKind::Direct)
    };
    for spec in [
        with_alternate("a", "b"),
        with_alternate("b", "c"),
        with_alternate("c", "a"),
        with_alternate("d", "nowhere"),
    ] {
        declare(&mut rig, &mut peer, spec).expect("declare failed");
    }
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    bind(&mut rig, &mut peer, binding("c", to_queue("q"), "k"));
    for (exchange, key, is_returned) in [("a", "k", false), ("a", "other", true), ("d", "k", true)] {
        let publish = Publish { mandatory: true, ..Publish::new(name(exchange), name(key), frame("m")) };
        rig.put(&mut peer, publish);
        let returned = peer.effects().iter().any(|e| matches!(e, Effect::Returned { .. }));
        assert_eq!(returned, is_returned, "{exchange} {key}");
    }
}
