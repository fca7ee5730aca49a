//! The bytes that one change copies, while publishers use the previous snapshot, hardly depend on the size of
//! the topology.

use super::TopologyEditor;
use crate::types::definition::{BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HeaderValue};
use crate::types::ids::QueueId;
use crate::types::name::Name;

fn name(text: impl ToString) -> Name {
    Name::new(&text.to_string()).unwrap()
}

fn exchange(name: Name, kind: ExchangeKind) -> ExchangeSpec {
    ExchangeSpec { name, kind, durable: true, auto_delete: false, internal: false, alternate: None }
}

/// Publishes a snapshot after each change, and compares the bytes allocated for 1,000 and 10,000 changes.
#[track_caller]
fn assert_linear(change: impl Fn(&mut TopologyEditor, u32)) {
    let [small, large] = [1000, 10_000].map(|count| {
        let mut editor = TopologyEditor::new(&[name("/")]);
        editor.declare_exchange("/", exchange(name("hash"), ExchangeKind::ConsistentHash(HashOn::Key)));
        let mut snapshot = editor.publish();
        let run = || {
            for i in 1..=count {
                change(&mut editor, i);
                assert!(snapshot.replace(editor.publish().expect("a change")).is_some());
            }
        };
        allocation_counter::measure(run).bytes_total
    });
    // The depth of the tables grows with the logarithm of their size. Copying them would give a factor of 100.
    assert!(large < 15 * small, "{small} bytes for 1x, {large} for 10x");
}

fn bind(editor: &mut TopologyEditor, exchange: &str, queue: u32, key: u32, header: u32) {
    editor.add_queue("/", name(queue), QueueId(queue));
    let exchange = name(exchange);
    let target = BindTarget::Queue(name(queue));
    let key = name(key);
    let arguments = vec![(name("header"), HeaderValue::Int(header.into()))];
    assert!(editor.bind("/", &BindingSpec { exchange, target, key, arguments }));
}

#[test]
fn bindings_with_distinct_keys_take_linear_work() {
    for exchange in ["amq.direct", "amq.topic", "amq.headers", "hash"] {
        assert_linear(|editor, i| bind(editor, exchange, 0, i, i));
    }
}

#[test]
fn bindings_with_one_key_take_linear_work() {
    for exchange in ["amq.direct", "amq.fanout", "amq.topic", "amq.headers", "hash"] {
        assert_linear(|editor, i| bind(editor, exchange, i, 1, 1));
    }
}

#[test]
fn exchanges_and_vhosts_take_linear_work() {
    assert_linear(|editor, i| assert!(editor.declare_exchange("/", exchange(name(i), ExchangeKind::Direct))));
    assert_linear(|editor, i| editor.add_vhost(&name(i)));
}
