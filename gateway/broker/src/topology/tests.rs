//! Routing tests that use the editor and its snapshots.
//!
//! A *watch* is a set of topic patterns with live subscriptions.

use std::collections::BTreeSet;

use proptest::prelude::*;
use smallvec::SmallVec;

use super::headers::HeaderSource;
use super::pattern::tests::{OBSERVED, naive_text, text};
use super::snapshot::PREDECLARED;
use super::{Targets, Topology, TopologyEditor, is_predeclared};
use crate::types::definition::{Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue};
use crate::types::error::BrokerError;
use crate::types::ids::{QueueId, TopicId, WatchId};
use crate::types::name::Name;

const VHOST: &str = "/";

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn exchange(text: &str, kind: ExchangeKind) -> ExchangeSpec {
    ExchangeSpec {
        name: name(text),
        kind,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    }
}

fn to_queue(exchange: &str, queue: &str, key: &str) -> BindingSpec {
    let target = BindTarget::Queue(name(queue));
    BindingSpec { exchange: name(exchange), target, key: name(key), arguments: Vec::new() }
}

fn to_exchange(exchange: &str, target: &str, key: &str) -> BindingSpec {
    BindingSpec { target: BindTarget::Exchange(name(target)), ..to_queue(exchange, "", key) }
}

/// Creates a topology with queues `q0` to `q9`, whose ids are 0 to 9.
fn editor() -> TopologyEditor {
    let mut editor = TopologyEditor::new(&[name(VHOST), name("other")]);
    for id in 0..10 {
        editor.add_queue(VHOST, name(&format!("q{id}")), QueueId(id));
    }
    editor
}

fn no_headers(_: &mut dyn FnMut(&str, HeaderValue<'_>)) {}

fn route_all(topology: &Topology, exchange: &str, keys: &[&str], headers: &HeaderSource<'_>) -> Targets {
    let keys: Vec<Name> = keys.iter().map(|key| name(key)).collect();
    let mut out = Targets::default();
    topology.route(VHOST, exchange, &keys, headers, &mut out).unwrap();
    out
}

fn queues(topology: &Topology, exchange: &str, key: &str) -> Vec<u32> {
    route_all(topology, exchange, &[key], &no_headers).queues.iter().map(|id| id.0).collect()
}

#[test]
fn every_vhost_has_the_predeclared_exchanges() {
    let mut editor = editor();
    let topology = editor.publish().unwrap();
    assert!(editor.publish().is_none());
    for (exchange, _, internal) in PREDECLARED {
        let spec = topology.exchange("other", exchange).unwrap();
        assert!(spec.durable && !spec.auto_delete && is_predeclared(exchange));
        assert_eq!(spec.internal, internal);
    }
    assert!(!is_predeclared("amq.other") && topology.has_vhost("other") && !topology.has_vhost("none"));
    assert_eq!(editor.exchanges(VHOST).len(), PREDECLARED.len());
}

#[test]
fn error_names_the_missing_exchange_or_vhost() {
    let topology = editor().publish().unwrap();
    let error = topology.route(VHOST, "x", &[name("k")], &no_headers, &mut Targets::default()).unwrap_err();
    assert_eq!(error.to_string(), "exchange 'x' does not exist in vhost '/'");
    let error = topology.route("v", "x", &[name("k")], &no_headers, &mut Targets::default()).unwrap_err();
    assert_eq!(error.to_string(), "vhost 'v' does not exist");
}

#[test]
fn default_exchange_finds_the_queue_then_the_topic() {
    let mut editor = editor();
    editor.add_topic(VHOST, name("q1"), TopicId(1));
    editor.add_topic(VHOST, name("news"), TopicId(2));
    let (watch, _) = editor.add_watch(&name(VHOST), &[name("*")]);
    let topology = editor.publish().unwrap();
    let to = |key| route_all(&topology, "", &[key], &no_headers);
    assert_eq!((to("q1").queues.as_slice(), to("q1").topics.is_empty()), (&[QueueId(1)][..], true));
    assert!(to("q1").watches.is_empty());
    let news = to("news");
    assert_eq!((news.topics.as_slice(), news.watches.as_slice()), (&[TopicId(2)][..], &[watch][..]));
    assert!(to("none").is_empty() && to("").is_empty());
    assert!(queues(&topology, "", "q1.").is_empty());
}

#[test]
fn direct_and_fanout_targets_are_unique_and_in_binding_order() {
    let mut editor = editor();
    for (queue, key) in [("q3", "a"), ("q1", "a"), ("q2", "b"), ("q1", "b"), ("q1", "")] {
        assert!(editor.bind(VHOST, &to_queue("amq.direct", queue, key)));
        assert!(!editor.bind(VHOST, &to_queue("amq.direct", queue, key)), "binding is idempotent");
        assert!(editor.bind(VHOST, &to_queue("amq.fanout", queue, key)));
    }
    let topology = editor.publish().unwrap();
    assert_eq!(queues(&topology, "amq.direct", "a"), [3, 1]);
    assert_eq!(queues(&topology, "amq.direct", ""), [1]);
    assert_eq!(route_all(&topology, "amq.direct", &["b", "a"], &no_headers).queues.len(), 3);
    assert_eq!(queues(&topology, "amq.fanout", "whatever"), [3, 1, 2]);
    assert_eq!(editor.unbind(VHOST, &to_queue("amq.direct", "q3", "a")).bindings.len(), 1);
    assert!(editor.unbind(VHOST, &to_queue("amq.direct", "q3", "a")).bindings.is_empty());
    assert_eq!(queues(&topology, "amq.direct", "a"), [3, 1], "a snapshot never changes");
    assert_eq!(queues(&editor.publish().unwrap(), "amq.direct", "a"), [1]);
}

#[test]
fn topic_patterns_match_as_observed_on_rabbitmq() {
    for (key, matching, others) in OBSERVED {
        for (pattern, matches) in matching.iter().map(|p| (p, true)).chain(others.iter().map(|p| (p, false)))
        {
            let mut editor = editor();
            editor.bind(VHOST, &to_queue("amq.topic", "q1", pattern));
            let actual = queues(editor.current(), "amq.topic", key);
            assert_eq!(actual.len(), usize::from(matches), "{pattern:?} {key:?}");
        }
    }
}

#[test]
fn overlapping_patterns_of_one_queue_give_one_copy() {
    let mut editor = editor();
    for pattern in ["#", "a.#", "#.#", "*.b", "a.b", "#.b", "a.*"] {
        editor.bind(VHOST, &to_queue("amq.topic", "q5", pattern));
    }
    editor.bind(VHOST, &to_queue("amq.topic", "q4", "a.b"));
    assert_eq!(queues(editor.current(), "amq.topic", "a.b"), [5, 4]);
    assert_eq!(queues(editor.current(), "amq.topic", "a..b"), [5]);
    for pattern in ["#", "#.#", "a.#", "#.b"] {
        editor.unbind(VHOST, &to_queue("amq.topic", "q5", pattern));
    }
    assert!(queues(editor.current(), "amq.topic", "a..b").is_empty());
    assert_eq!(queues(editor.current(), "amq.topic", "a.b"), [5, 4]);
}

#[test]
fn pathological_patterns_have_bounded_cost() {
    let mut editor = editor();
    let dots = ".".repeat(255);
    let words = ["a"; 128].join(".");
    for pattern in [["#.a"; 64].join("."), ["*"; 128].join("."), ["#.*"; 64].join("."), dots.clone()] {
        editor.bind(VHOST, &to_queue("amq.topic", "q1", &pattern));
    }
    assert_eq!(queues(editor.current(), "amq.topic", &dots), [1]);
    assert_eq!(queues(editor.current(), "amq.topic", &words), [1]);
    let targets = route_all(editor.current(), "amq.topic", &[&words], &no_headers);
    assert!(targets.comparisons < 128 * 300, "{} comparisons", targets.comparisons);
}

#[test]
fn cost_of_a_miss_is_independent_of_the_binding_count() {
    let fill = |count: u32, kind: ExchangeKind, reversed: bool| {
        let mut editor = TopologyEditor::new(&[name(VHOST)]);
        editor.declare_exchange(VHOST, exchange("x", kind));
        for i in 0..count {
            editor.add_queue(VHOST, name(&format!("q{i}")), QueueId(i));
            let mut binding = to_queue("x", &format!("q{i}"), &format!("orders.{i}.*"));
            binding.arguments = vec![
                (name("kind"), HeaderValue::Text("order".into())),
                (name("number"), HeaderValue::Int(i.into())),
            ];
            if reversed {
                binding.arguments.reverse();
            }
            editor.bind(VHOST, &binding);
        }
        editor.publish().unwrap()
    };
    let headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
        visit("kind", HeaderValue::Text("order".into()));
        visit("number", HeaderValue::Int(-1));
    };
    let headers_kind = || ExchangeKind::Headers;
    for (kind, reversed) in [
        (ExchangeKind::Direct, false),
        (ExchangeKind::Topic, false),
        (headers_kind(), false),
        (headers_kind(), true),
    ] {
        let comparisons = |count| {
            let targets =
                route_all(&fill(count, kind.clone(), reversed), "x", &["orders.none.paid"], &headers);
            assert!(targets.is_empty());
            targets.comparisons
        };
        assert_eq!(comparisons(10), comparisons(10_000), "{kind:?}");
        assert!(comparisons(10) <= 6);
    }
}

#[test]
fn exchange_bindings_are_followed_and_cycles_terminate() {
    let mut editor = editor();
    for x in ["a", "b", "c"] {
        editor.declare_exchange(VHOST, exchange(x, ExchangeKind::Fanout));
    }
    for (from, to) in [("a", "b"), ("b", "c"), ("c", "a"), ("a", "a"), ("c", "amq.direct")] {
        assert!(editor.bind(VHOST, &to_exchange(from, to, "")));
    }
    editor.bind(VHOST, &to_queue("b", "q1", ""));
    editor.bind(VHOST, &to_queue("c", "q1", ""));
    editor.bind(VHOST, &to_queue("amq.direct", "q2", "k"));
    assert_eq!(queues(editor.current(), "a", "k"), [1, 2]);
    assert_eq!(queues(editor.current(), "c", "other"), [1]);
}

#[test]
fn a_chain_of_a_thousand_exchanges_is_followed() {
    let mut editor = editor();
    for i in 0..1000 {
        editor.declare_exchange(VHOST, exchange(&format!("x{i}"), ExchangeKind::Fanout));
    }
    for i in 1..1000 {
        editor.bind(VHOST, &to_exchange(&format!("x{}", i - 1), &format!("x{i}"), ""));
    }
    editor.bind(VHOST, &to_queue("x999", "q7", ""));
    assert_eq!(queues(editor.current(), "x0", ""), [7]);
}

#[test]
fn alternate_exchange_receives_unroutable_messages() {
    let mut editor = editor();
    let with = |source: &str, alternate: &str| ExchangeSpec {
        alternate: Some(name(alternate)),
        ..exchange(source, ExchangeKind::Direct)
    };
    editor.declare_exchange(VHOST, with("a", "b"));
    editor.declare_exchange(VHOST, with("b", "a"));
    editor.declare_exchange(VHOST, with("c", "missing"));
    editor.declare_exchange(VHOST, with("d", ""));
    editor.declare_exchange(VHOST, with("e", "amq.topic"));
    editor.add_topic(VHOST, name("t"), TopicId(3));
    editor.bind(VHOST, &to_queue("a", "q1", "k"));
    editor.bind(VHOST, &to_queue("b", "q2", "k"));
    editor.bind(VHOST, &to_queue("b", "q2", "other"));
    let topology = editor.publish().unwrap();
    assert_eq!(queues(&topology, "a", "k"), [1]);
    assert_eq!(queues(&topology, "a", "other"), [2]);
    assert!(queues(&topology, "a", "none").is_empty(), "a cycle of alternates ends");
    assert!(queues(&topology, "c", "k").is_empty());
    assert_eq!(queues(&topology, "d", "q3"), [3]);
    assert_eq!(route_all(&topology, "e", &["t"], &no_headers).topics.as_slice(), [TopicId(3)]);
}

#[test]
fn amq_topic_routes_to_the_named_topic_and_matching_watches() {
    let mut editor = editor();
    editor.add_topic(VHOST, name("orders.eu"), TopicId(4));
    editor.bind(VHOST, &to_queue("amq.topic", "q1", "orders.*"));
    editor.declare_exchange(VHOST, exchange("x", ExchangeKind::Topic));
    let (all, new) = editor.add_watch(&name(VHOST), &[name("orders.#"), name("orders.eu"), name("orders.#")]);
    let (again, second) = editor.add_watch(&name(VHOST), &[name("orders.eu"), name("orders.#")]);
    assert!(new && !second && all == again, "identical patterns share one watch");
    let (exact, _) = editor.add_watch(&name(VHOST), &[name("orders.eu")]);
    let (other_vhost, _) = editor.add_watch(&name("other"), &[name("#")]);
    assert!(other_vhost != all && other_vhost != exact);
    let topology = editor.publish().unwrap();
    let eu = route_all(&topology, "amq.topic", &["orders.eu"], &no_headers);
    assert_eq!(
        (eu.queues.as_slice(), eu.topics.as_slice(), eu.watches.as_slice()),
        (&[QueueId(1)][..], &[TopicId(4)][..], &[all, exact][..])
    );
    let us = route_all(&topology, "amq.topic", &["orders.us"], &no_headers);
    assert_eq!((us.topics.is_empty(), us.watches.as_slice()), (true, &[all][..]));
    assert!(route_all(&topology, "x", &["orders.eu"], &no_headers).is_empty());
    let mut watches = SmallVec::new();
    topology.watches(VHOST, "orders.eu", &mut watches);
    assert_eq!(watches.as_slice(), [all, exact]);
    assert_eq!((editor.subscribers(VHOST, "orders.eu"), editor.subscribers(VHOST, "orders.us")), (3, 2));
    assert_eq!(editor.counts(VHOST).watches, 2);
    assert!(!editor.remove_watch(all) && editor.remove_watch(all) && !editor.remove_watch(all));
    assert!(editor.watch(all).is_none() && editor.watch(exact).is_some());
    let topology = editor.publish().unwrap();
    assert_eq!(route_all(&topology, "amq.topic", &["orders.eu"], &no_headers).watches.as_slice(), [exact]);
    editor.remove_topic(VHOST, &name("orders.eu"));
    assert!(route_all(editor.current(), "amq.topic", &["orders.eu"], &no_headers).topics.is_empty());
}

#[test]
fn a_topic_route_stays_on_the_stack() {
    let mut editor = editor();
    editor.bind(VHOST, &to_queue("amq.topic", "q1", "orders.*.paid"));
    editor.bind(VHOST, &to_queue("amq.topic", "q2", "orders.#"));
    editor.add_watch(&name(VHOST), &[name("#")]);
    let targets = route_all(editor.current(), "amq.topic", &["orders.eu.paid"], &no_headers);
    assert_eq!(targets.queues.len() + targets.watches.len(), 3);
    assert!(!targets.queues.spilled() && !targets.watches.spilled());
}

#[test]
fn removing_a_queue_removes_its_bindings_and_reports_unused_exchanges() {
    let mut editor = editor();
    for (x, kind) in [("a", ExchangeKind::Direct), ("b", ExchangeKind::Topic), ("c", ExchangeKind::Fanout)] {
        editor.declare_exchange(VHOST, ExchangeSpec { auto_delete: true, ..exchange(x, kind) });
        editor.bind(VHOST, &to_queue(x, "q1", "k"));
    }
    editor.bind(VHOST, &to_queue("b", "q2", "k"));
    editor.bind(VHOST, &to_exchange("amq.direct", "a", "k"));
    assert_eq!(editor.bindings(VHOST, None, Some(&name("q1"))).len(), 3);
    assert_eq!(editor.bindings(VHOST, Some("b"), Some(&name("q1"))).len(), 1);
    assert_eq!((editor.bindings(VHOST, Some("b"), None).len(), editor.counts(VHOST).bindings), (2, 5));
    let removed = editor.remove_queue(VHOST, &name("q1"));
    assert_eq!(removed.bindings.iter().map(|b| b.exchange.as_str()).collect::<Vec<_>>(), ["a", "b", "c"]);
    assert_eq!(removed.unused, [name("a"), name("c")]);
    assert!(!editor.is_used(VHOST, "a") && editor.is_used(VHOST, "b"));
    assert_eq!(queues(editor.current(), "b", "k"), [2]);
    assert!(queues(editor.current(), "", "q1").is_empty());
    let removed = editor.delete_exchange(VHOST, &name("a"));
    assert_eq!(removed.bindings, [to_exchange("amq.direct", "a", "k")]);
    assert!(editor.current().exchange(VHOST, "a").is_none() && editor.counts(VHOST).bindings == 1);
    assert_eq!(editor.delete_exchange(VHOST, &name("a")), super::Removed::default());
}

#[test]
fn check_bind_validates_source_target_and_arguments() {
    let mut editor = editor();
    let vhost = name(VHOST);
    let check = |editor: &TopologyEditor, binding: &BindingSpec| editor.check_bind(&vhost, binding);
    assert_eq!(check(&editor, &to_queue("amq.direct", "q1", "k")), Ok(true));
    editor.bind(VHOST, &to_queue("amq.direct", "q1", "k"));
    assert_eq!(check(&editor, &to_queue("amq.direct", "q1", "k")), Ok(false));
    assert!(matches!(check(&editor, &to_queue("", "q1", "k")), Err(BrokerError::Reserved { .. })));
    assert!(matches!(check(&editor, &to_exchange("amq.direct", "", "k")), Err(BrokerError::Reserved { .. })));
    for missing in
        [to_queue("x", "q1", "k"), to_queue("amq.direct", "x", "k"), to_exchange("amq.direct", "x", "k")]
    {
        assert!(matches!(check(&editor, &missing), Err(BrokerError::NotFound { .. })), "{missing:?}");
        assert!(!editor.bind(VHOST, &missing));
    }
    let mut invalid = to_queue("amq.headers", "q1", "");
    invalid.arguments = vec![(name("x-match"), HeaderValue::Text("zzz".into()))];
    let refused = check(&editor, &invalid).unwrap_err().to_string();
    assert_eq!(refused, "x-match 'zzz' must be one of all, any, all-with-x, any-with-x");
    invalid.exchange = name("amq.direct");
    assert_eq!(check(&editor, &invalid), Ok(true), "only headers exchanges read arguments");
}

#[test]
fn binding_identity_ignores_argument_order() {
    let mut editor = editor();
    let with = |arguments: Arguments| BindingSpec { arguments, ..to_queue("amq.headers", "q1", "") };
    let a = (name("a"), HeaderValue::Int(1));
    let b = (name("b"), HeaderValue::Float(1.0));
    assert!(editor.bind(VHOST, &with(vec![a.clone(), b.clone()])));
    assert!(!editor.bind(VHOST, &with(vec![b.clone(), a.clone()])));
    assert!(editor.bind(VHOST, &with(vec![a.clone()])));
    assert!(editor.bind(VHOST, &with(vec![(name("a"), HeaderValue::Float(1.0))])));
    assert_eq!(editor.counts(VHOST).bindings, 3);
    assert_eq!(editor.unbind(VHOST, &with(vec![b, a])).bindings.len(), 1);
}

/// A reference implementation of header matching.
fn naive_headers(arguments: &Arguments, headers: &[(String, HeaderValue<'static>)]) -> bool {
    let mode = match arguments.iter().find(|(name, _)| name == "x-match") {
        Some((_, HeaderValue::Text(mode))) => mode.to_string(),
        _ => "all".to_owned(),
    };
    let mut seen = BTreeSet::new();
    let mut results = arguments
        .iter()
        .filter(|(name, _)| seen.insert(name.clone()))
        .filter(|(name, _)| name != "x-match" && (mode.ends_with("-with-x") || !name.starts_with("x-")))
        .map(|(name, required)| match headers.iter().find(|(header, _)| *name == header.as_str()) {
            None => false,
            Some((_, value)) => *required == HeaderValue::Null || required == value,
        });
    if mode.starts_with("all") { results.all(|matched| matched) } else { results.any(|matched| matched) }
}

fn value() -> impl Strategy<Value = HeaderValue<'static>> {
    proptest::sample::select(vec![
        HeaderValue::Null,
        HeaderValue::Bool(true),
        HeaderValue::Int(0),
        HeaderValue::Int(1),
        HeaderValue::Float(0.0),
        HeaderValue::Float(-0.0),
        HeaderValue::Float(1.0),
        HeaderValue::Time(1),
        HeaderValue::Text("1".into()),
        HeaderValue::Bytes(b"1"[..].into()),
    ])
}

fn arguments() -> impl Strategy<Value = Arguments> {
    let names = proptest::sample::select(vec!["a", "b", "c", "x-a"]);
    let mode = proptest::sample::select(vec!["", "all", "any", "all-with-x", "any-with-x"]);
    (mode, proptest::collection::vec((names, value()), 0..4)).prop_map(|(mode, rest)| {
        let rest = rest.into_iter().map(|(key, value)| (name(key), value));
        let mode = Some((name("x-match"), HeaderValue::Text(mode.into()))).filter(|_| !mode.is_empty());
        rest.chain(mode).collect()
    })
}

proptest! {
    #[test]
    fn topic_routes_agree_with_the_definition(
        bindings in proptest::collection::vec((text(true), 0_u32..10, any::<bool>()), 0..12),
        keys in proptest::collection::vec(text(false), 1..6),
    ) {
        let mut editor = editor();
        for (pattern, queue, _) in &bindings {
            editor.bind(VHOST, &to_queue("amq.topic", &format!("q{queue}"), pattern));
        }
        let is_unbound = |pattern: &str, queue: u32| {
            bindings.iter().any(|(p, q, remove)| *remove && p == pattern && *q == queue)
        };
        for (pattern, queue, _) in bindings.iter().filter(|(_, _, remove)| *remove) {
            editor.unbind(VHOST, &to_queue("amq.topic", &format!("q{queue}"), pattern));
        }
        let topology = editor.publish().unwrap();
        for key in keys {
            let mut expected: Vec<u32> = Vec::new();
            for (pattern, queue, _) in &bindings {
                if naive_text(pattern, &key) && !is_unbound(pattern, *queue) && !expected.contains(queue) {
                    expected.push(*queue);
                }
            }
            prop_assert_eq!(queues(&topology, "amq.topic", &key), expected, "{}", key);
        }
    }

    #[test]
    fn headers_routes_agree_with_the_definition(
        bindings in proptest::collection::vec((arguments(), 0_u32..10, any::<bool>()), 0..10),
        headers in proptest::collection::vec((proptest::sample::select(vec!["a", "b", "c", "d", "x-a", "x-match"]), value()), 0..6),
    ) {
        let mut editor = editor();
        let spec = |queue: u32, arguments: &Arguments| {
            BindingSpec { arguments: arguments.clone(), ..to_queue("amq.match", &format!("q{queue}"), "") }
        };
        for (arguments, queue, _) in &bindings {
            editor.bind(VHOST, &spec(*queue, arguments));
        }
        let mut remaining = editor.bindings(VHOST, Some("amq.match"), None);
        for (arguments, queue, _) in bindings.iter().filter(|(_, _, remove)| *remove) {
            let removed = editor.unbind(VHOST, &spec(*queue, arguments)).bindings;
            remaining.retain(|info| !removed.iter().any(|r| r.target == info.target && r.arguments == info.arguments));
        }
        let headers: Vec<(String, HeaderValue<'static>)> = headers.into_iter().map(|(n, v)| (n.to_owned(), v)).collect();
        let visit = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
            headers.iter().for_each(|(name, value)| visit(name, value.clone()));
        };
        let actual = route_all(editor.current(), "amq.match", &[""], &visit);
        let mut expected: Vec<String> = Vec::new();
        for info in &remaining {
            let BindTarget::Queue(queue) = &info.target else { continue };
            if naive_headers(&info.arguments, &headers) && !expected.contains(&queue.to_string()) {
                expected.push(queue.to_string());
            }
        }
        let actual: Vec<String> = actual.queues.iter().map(|id| format!("q{}", id.0)).collect();
        prop_assert_eq!(actual, expected);
    }
}

#[test]
fn watch_ids_are_not_reused() {
    let mut editor = editor();
    let ids: BTreeSet<WatchId> = (0..100)
        .map(|i| {
            let (id, new) = editor.add_watch(&name(VHOST), &[name(&format!("t{}", i % 50))]);
            if i < 50 {
                assert!(new && editor.remove_watch(id));
            }
            id
        })
        .collect();
    assert_eq!(ids.len(), 100);
}
