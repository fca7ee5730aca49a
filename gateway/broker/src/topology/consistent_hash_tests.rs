//! Key distribution and stability in consistent-hash exchanges.

use super::{RoutingInput, Targets, TopologyEditor};
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HashProperty, HeaderValue,
};
use crate::types::ids::QueueId;
use crate::types::name::Name;

const VHOST: &str = "/";
const KEYS: usize = 20_000;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn binding(queue: u32, weight: &str) -> BindingSpec {
    let target = BindTarget::Queue(name(&format!("q{queue}")));
    BindingSpec { exchange: name("x"), target, key: name(weight), arguments: Vec::new() }
}

fn exchange(kind: ExchangeKind) -> TopologyEditor {
    let mut editor = TopologyEditor::new(&[name(VHOST)]);
    let durable = true;
    let auto_delete = false;
    let internal = false;
    let alternate = None;
    editor.declare_exchange(
        VHOST,
        ExchangeSpec { name: name("x"), kind, durable, auto_delete, internal, alternate },
    );
    for id in 0..20 {
        editor.add_queue(VHOST, name(&format!("q{id}")), QueueId(id));
    }
    editor
}

fn by_key(bindings: &[(u32, &str)]) -> TopologyEditor {
    let mut editor = exchange(ExchangeKind::ConsistentHash(HashOn::Key));
    for (queue, weight) in bindings {
        assert!(editor.bind(VHOST, &binding(*queue, weight)));
    }
    editor
}

/// Returns the queue selected for each test key.
fn assignments(editor: &TopologyEditor) -> Vec<u32> {
    let assign = |i| {
        let mut out = Targets::default();
        let key = [name(&format!("customer-{i}"))];
        editor
            .current()
            .route(VHOST, "x", &key, &|_: &mut dyn FnMut(&str, HeaderValue<'_>)| {}, &mut out)
            .unwrap();
        assert_eq!(out.queues.len(), 1, "each message goes to one queue");
        out.queues[0].0
    };
    (0..KEYS).map(assign).collect()
}

fn share(assignments: &[u32], queue: u32) -> f64 {
    assignments.iter().filter(|q| **q == queue).count() as f64 / assignments.len() as f64
}

#[test]
fn keys_spread_by_weight() {
    let assignments = assignments(&by_key(&[(0, "1"), (1, "1"), (2, "2"), (3, "4")]));
    for (queue, expected) in [(0, 0.125), (1, 0.125), (2, 0.25), (3, 0.5)] {
        let share = share(&assignments, queue);
        // Allow five standard deviations.
        let bound = 5.0 * (expected * (1.0 - expected) / KEYS as f64).sqrt();
        assert!((share - expected).abs() < bound, "queue {queue} has share {share}, expected {expected}");
    }
}

#[test]
fn binding_order_does_not_affect_assignment() {
    let forward = [(0, "1"), (1, "3"), (2, "1"), (3, "3"), (4, "10")];
    let mut reversed = forward;
    reversed.reverse();
    assert_eq!(assignments(&by_key(&forward)), assignments(&by_key(&reversed)));
}

#[test]
fn only_the_keys_of_a_removed_queue_move() {
    let all: Vec<(u32, &str)> = (0..10).map(|queue| (queue, "1")).collect();
    let mut editor = by_key(&all);
    let before = assignments(&editor);
    editor.unbind(VHOST, &binding(4, "1"));
    let after = assignments(&editor);
    let moved = before.iter().zip(&after).filter(|(a, b)| a != b).count();
    assert_eq!(moved, before.iter().filter(|q| **q == 4).count());
    assert!(before.iter().zip(&after).all(|(a, b)| a == b || *a == 4), "other queues keep their keys");
    editor.bind(VHOST, &binding(4, "1"));
    assert_eq!(assignments(&editor), before, "rebinding restores the assignment");
}

#[test]
fn raising_a_weight_moves_keys_only_to_that_queue() {
    let light = assignments(&by_key(&[(0, "1"), (1, "1"), (2, "1")]));
    let heavy = assignments(&by_key(&[(0, "1"), (1, "1"), (2, "5")]));
    assert!(light.iter().zip(&heavy).all(|(a, b)| a == b || *b == 2));
    assert!(share(&heavy, 2) > 0.65);
}

#[test]
fn assignment_is_stable_across_processes() {
    let assignments = assignments(&by_key(&[(0, "1"), (1, "1"), (2, "1"), (3, "2")]));
    assert_eq!(assignments[..12], EXPECTED, "an upgrade must not reassign keys");
}

/// The expected queues of the first keys.
const EXPECTED: [u32; 12] = [0, 0, 3, 3, 3, 3, 3, 1, 2, 3, 1, 3];

#[test]
fn a_header_or_a_property_can_be_hashed() {
    let route = |editor: &TopologyEditor, key: &str, header: i64, id: &str| {
        let headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
            visit("other", HeaderValue::Int(1));
            visit("customer", HeaderValue::Int(header));
        };
        let property = |property| (property == HashProperty::MessageId).then(|| id.to_owned());
        let keys = [name(key)];
        let input = RoutingInput {
            keys: &keys,
            headers: &headers,
            property: &property,
            delayed: false,
            from_engine: false,
        };
        let mut out = Targets::default();
        editor.current().route_message(VHOST, "x", &input, &mut out).unwrap();
        out.queues[0].0
    };
    let all = |on| {
        let mut editor = exchange(ExchangeKind::ConsistentHash(on));
        (0..10).for_each(|queue| assert!(editor.bind(VHOST, &binding(queue, "1"))));
        editor
    };
    let different = |assignments: Vec<u32>| assignments.iter().any(|q| *q != assignments[0]);
    let header = all(HashOn::Header(name("customer")));
    assert!(!different((0..50).map(|i| route(&header, &i.to_string(), 7, &i.to_string())).collect()));
    assert!(different((0..50).map(|i| route(&header, "k", i, "id")).collect()));
    let property = all(HashOn::Property(HashProperty::MessageId));
    assert!(!different((0..50).map(|i| route(&property, &i.to_string(), i, "id")).collect()));
    assert!(different((0..50).map(|i| route(&property, "k", 7, &i.to_string())).collect()));
    let missing = all(HashOn::Property(HashProperty::Timestamp));
    assert!(!different((0..50).map(|i| route(&missing, &i.to_string(), i, &i.to_string())).collect()));
}

#[test]
fn a_binding_key_must_be_a_weight() {
    let editor = by_key(&[]);
    for key in ["", "0", "-1", "1.5", "abc", "1000001", "#"] {
        let refused = editor.check_bind(&name(VHOST), &binding(1, key)).unwrap_err().to_string();
        let expected =
            format!("binding key '{key}' is not a valid weight: expected an integer from 1 to 1000000");
        assert_eq!(refused, expected);
    }
    assert_eq!(editor.check_bind(&name(VHOST), &binding(1, "1000000")), Ok(true));
    let mut out = Targets::default();
    let no_headers = |_: &mut dyn FnMut(&str, HeaderValue<'_>)| {};
    editor.current().route(VHOST, "x", &[name("k")], &no_headers, &mut out).unwrap();
    assert!(out.is_empty(), "without bindings it is unroutable");
}

#[test]
fn delayed_exchange_holds_only_delayed_messages() {
    let mut editor = exchange(ExchangeKind::Delayed(Box::new(ExchangeKind::Topic)));
    editor.bind(VHOST, &binding(3, "a.*"));
    let to_x = BindingSpec {
        exchange: name("amq.fanout"),
        target: BindTarget::Exchange(name("x")),
        key: name(""),
        arguments: Vec::new(),
    };
    editor.bind(VHOST, &to_x);
    let route = |exchange: &str, delayed| {
        let keys = [name("a.b")];
        let input =
            RoutingInput { keys: &keys, headers: &|_| {}, property: &|_| None, delayed, from_engine: false };
        let mut out = Targets::default();
        editor.current().route_message(VHOST, exchange, &input, &mut out).unwrap();
        (out.queues.to_vec(), out.delayed_exchanges.to_vec())
    };
    for exchange in ["x", "amq.fanout"] {
        assert_eq!(route(exchange, false), (vec![QueueId(3)], vec![]));
        assert_eq!(route(exchange, true), (vec![], vec![name("x")]));
    }
}
