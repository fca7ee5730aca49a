//! Benchmark support for `examples/routes.rs`. Requires the `measure` feature.

use std::hint::black_box;
use std::time::Instant;

use super::{Targets, TopologyEditor};
use crate::types::definition::{BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue};
use crate::types::ids::QueueId;
use crate::types::name::Name;

/// The results for one exchange type and table size.
#[derive(Debug)]
pub struct Row {
    /// Kind of the exchange.
    pub kind: &'static str,
    /// The number of bindings.
    pub bindings: u32,
    /// The time to route a message that matches one queue.
    pub hit_ns: f64,
    /// The time to route a message that matches nothing.
    pub miss_ns: f64,
    /// The lookups and comparisons made for a miss.
    pub miss_comparisons: u64,
    /// The time to unbind, rebind and publish a snapshot while the previous one is in use.
    pub change_ns: f64,
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_default()
}

/// Measures one exchange type.
#[must_use]
pub fn row(kind: ExchangeKind, bindings: u32, rounds: u32) -> Row {
    let vhost = name("/");
    let mut editor = TopologyEditor::new(std::slice::from_ref(&vhost));
    let kind_name = kind.as_str();
    let is_topic = kind == ExchangeKind::Topic;
    let durable = true;
    let auto_delete = false;
    let internal = false;
    let alternate = None;
    editor.declare_exchange(
        "/",
        ExchangeSpec { name: name("x"), kind, durable, auto_delete, internal, alternate },
    );
    let spec = |i: u32| BindingSpec {
        exchange: name("x"),
        target: BindTarget::Queue(name(&format!("queue-{i}"))),
        key: name(&format!("orders.{i}.{}", if is_topic { "*" } else { "paid" })),
        arguments: vec![(name("number"), HeaderValue::Int(i.into()))],
    };
    for i in 0..bindings {
        editor.add_queue("/", name(&format!("queue-{i}")), QueueId(i));
        editor.bind("/", &spec(i));
    }
    let topology = editor.publish().unwrap_or_default();
    let mut out = Targets::default();
    let mut time = |key: Name, number: i64, expected: usize| {
        let keys = [key];
        let start = Instant::now();
        for _ in 0..rounds {
            out.clear();
            let headers =
                |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| visit("number", HeaderValue::Int(number));
            let routed = topology.route("/", "x", black_box(&keys), &headers, &mut out);
            assert!(routed.is_ok() && out.queues.len() == expected, "{kind_name} {out:?}");
        }
        (start.elapsed().as_nanos() as f64 / f64::from(rounds), u64::from(out.comparisons))
    };
    let (hit_ns, _) = time(name("orders.7.paid"), 7, 1);
    let (miss_ns, miss_comparisons) = time(name("orders.none.paid"), -1, 0);
    let changes = rounds.min(2000);
    let mut snapshot = editor.publish();
    let start = Instant::now();
    for i in 0..changes {
        let binding = spec(i % bindings);
        editor.unbind("/", &binding);
        editor.bind("/", &binding);
        snapshot = editor.publish();
    }
    drop(snapshot);
    let change_ns = start.elapsed().as_nanos() as f64 / f64::from(changes);
    Row { kind: kind_name, bindings, hit_ns, miss_ns, miss_comparisons, change_ns }
}
