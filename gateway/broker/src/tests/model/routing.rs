//! Models routing as a linear scan of the bindings.

use std::collections::BTreeMap;

use framegate_frame::Frame;

use super::consistent_hash::select_binding;
use crate::types::definition::{Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue};
use crate::types::event::AMQ_EVENT;
use crate::types::name::Name;

/// Predeclared exchanges that the driver uses.
const PREDECLARED: [(&str, ExchangeKind); 7] = [
    ("", ExchangeKind::Direct),
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    ("amq.topic", ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    (AMQ_EVENT, ExchangeKind::Topic),
];

#[derive(Debug, Clone, Default)]
pub(crate) struct Routing {
    pub(crate) exchanges: BTreeMap<Name, ExchangeSpec>,
    /// All bindings, in creation order.
    pub(crate) bindings: Vec<BindingSpec>,
}

/// The result of traversing the exchanges. Routing keys are resolved to queues and topics by the caller.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// Queues reached through bindings.
    pub(super) queues: Vec<Name>,
    /// Whether the message reached the default exchange.
    pub(super) default_exchange: bool,
    /// Whether the message reached `amq.topic`.
    pub(super) topic_exchange: bool,
    /// Topics in traversal order. `None` stands for those named by the routing keys.
    pub(super) topic_targets: Vec<Option<Name>>,
    /// Delayed exchanges that hold the message.
    pub(super) delayed_exchanges: Vec<Name>,
}

pub(super) fn is_predeclared(name: &Name) -> bool {
    name.is_empty() || name.starts_with("amq.")
}

impl Routing {
    pub(super) fn new() -> Self {
        let spec = |(name, kind): (&'static str, ExchangeKind)| {
            let name = Name::from_static(name);
            let durable = true;
            let auto_delete = false;
            let internal = name == AMQ_EVENT;
            ExchangeSpec { name, kind, durable, auto_delete, internal, alternate: None }
        };
        let exchanges = PREDECLARED.map(spec).map(|s| (s.name.clone(), s)).into_iter().collect();
        Self { exchanges, bindings: Vec::new() }
    }

    /// Traverses the exchanges. If `delayed` is set, the message stops at a delayed exchange.
    ///
    /// The default exchange and `amq.topic` also route without bindings. `has_target(true)` must return
    /// whether the former has such a target, and `has_target(false)` whether the latter has. A target
    /// suppresses the alternate exchange.
    pub(super) fn route(
        &self,
        exchange: &Name,
        keys: &[Name],
        frame: &Frame,
        delayed: bool,
        has_target: impl Fn(bool) -> bool,
    ) -> Routes {
        let mut routes = Routes::default();
        let mut worklist = vec![exchange.clone()];
        let mut index = 0;
        while let Some(name) = worklist.get(index).cloned() {
            index += 1;
            let Some(spec) = self.exchanges.get(&name) else { continue };
            if delayed && matches!(spec.kind, ExchangeKind::Delayed(_)) {
                routes.delayed_exchanges.push(name);
                continue;
            }
            let mut matched = false;
            if name.is_empty() {
                routes.default_exchange = true;
                routes.topic_targets.push(None);
                matched = has_target(true);
            } else if name == crate::AMQ_TOPIC {
                routes.topic_exchange = true;
                routes.topic_targets.push(None);
                matched = has_target(false);
            }
            let mut next = Vec::new();
            for binding in self.matching_bindings(spec, keys, frame) {
                matched = true;
                match &binding.target {
                    BindTarget::Queue(queue) => routes.queues.push(queue.clone()),
                    BindTarget::Exchange(exchange) => next.push(exchange.clone()),
                    BindTarget::Topic(topic) => routes.topic_targets.push(Some(topic.clone())),
                }
            }
            if !matched {
                next.extend(spec.alternate.clone());
            }
            for name in next {
                if !worklist.contains(&name) {
                    worklist.push(name);
                }
            }
        }
        routes
    }

    /// Returns the bindings of an exchange that match a message.
    fn matching_bindings(&self, spec: &ExchangeSpec, keys: &[Name], frame: &Frame) -> Vec<&BindingSpec> {
        let mut bindings: Vec<&BindingSpec> =
            self.bindings.iter().filter(|b| b.exchange == spec.name).collect();
        match spec.kind.routes_as() {
            ExchangeKind::ConsistentHash(on) => select_binding(on, &bindings, keys, frame)
                .map(|index| bindings.swap_remove(index))
                .into_iter()
                .collect(),
            kind => {
                bindings.retain(|b| binding_matches(kind, b, keys, frame));
                bindings
            }
        }
    }

    pub(super) fn is_bound(&self, binding: &BindingSpec) -> bool {
        self.bindings.iter().any(|b| is_same_binding(b, binding))
    }

    /// Removes the selected bindings and, recursively, auto-delete exchanges that become unused.
    pub(super) fn unbind(&mut self, should_remove: impl Fn(&BindingSpec) -> bool) {
        let sources: Vec<Name> =
            self.bindings.iter().filter(|b| should_remove(b)).map(|b| b.exchange.clone()).collect();
        self.bindings.retain(|b| !should_remove(b));
        for exchange in sources {
            let is_used = self.bindings.iter().any(|b| b.exchange == exchange);
            if !is_used && self.exchanges.get(&exchange).is_some_and(|e| e.auto_delete) {
                self.delete(&exchange);
            }
        }
    }

    /// Removes an exchange with all bindings from and to it.
    pub(super) fn delete(&mut self, name: &Name) {
        self.exchanges.remove(name);
        let target = BindTarget::Exchange(name.clone());
        self.bindings.retain(|b| b.exchange != *name);
        self.unbind(|b| b.target == target);
    }

    /// Drops everything that is not durable. `is_stored` reports whether a queue survives.
    pub(super) fn restart(&mut self, is_stored: impl Fn(&Name) -> bool) {
        self.exchanges.retain(|_, e| e.durable);
        let exchanges = &self.exchanges;
        self.bindings.retain(|b| {
            let exists = match &b.target {
                BindTarget::Queue(queue) => is_stored(queue),
                BindTarget::Exchange(exchange) => exchanges.contains_key(exchange),
                // Topics are always durable, and deleting one removes its bindings.
                BindTarget::Topic(_) => true,
            };
            exists && exchanges.contains_key(&b.exchange)
        });
    }
}

/// Compares two bindings, ignoring argument order.
pub(crate) fn is_same_binding(a: &BindingSpec, b: &BindingSpec) -> bool {
    let is_subset = |a: &Arguments, b: &Arguments| a.iter().all(|x| b.contains(x));
    a.exchange == b.exchange
        && a.target == b.target
        && a.key == b.key
        && is_subset(&a.arguments, &b.arguments)
        && is_subset(&b.arguments, &a.arguments)
}

fn binding_matches(kind: &ExchangeKind, binding: &BindingSpec, keys: &[Name], frame: &Frame) -> bool {
    match kind {
        ExchangeKind::Direct => keys.contains(&binding.key),
        ExchangeKind::Fanout => true,
        ExchangeKind::Topic => keys.iter().any(|key| matches(&binding.key, key)),
        ExchangeKind::Headers => headers_match(&binding.arguments, frame),
        _ => false,
    }
}

/// Matches a topic pattern against a key.
pub(super) fn matches(pattern: &str, key: &str) -> bool {
    fn words_match(pattern: &[&str], key: &[&str]) -> bool {
        match pattern.split_first() {
            None => key.is_empty(),
            Some((&"#", rest)) => (0..=key.len()).any(|n| words_match(rest, &key[n..])),
            Some((&"*", rest)) => !key.is_empty() && words_match(rest, &key[1..]),
            Some((word, rest)) => key.first() == Some(word) && words_match(rest, &key[1..]),
        }
    }
    let split = |text: &'_ str| text.split('.').map(str::to_owned).collect::<Vec<_>>();
    let pattern = split(pattern);
    let key = split(key);
    let pattern: Vec<&str> = pattern.iter().map(String::as_str).collect();
    let key: Vec<&str> = key.iter().map(String::as_str).collect();
    words_match(&pattern, &key)
}

/// Matches binding arguments against a frame's string headers.
fn headers_match(arguments: &Arguments, frame: &Frame) -> bool {
    let mode = arguments.iter().find(|(name, _)| name.as_str() == "x-match");
    let mode = match mode.map(|(_, value)| value) {
        Some(HeaderValue::Text(word)) => word.to_string(),
        _ => "all".to_owned(),
    };
    let with_x = mode.ends_with("-with-x");
    let is_criterion = |name: &str| name != "x-match" && (with_x || !name.starts_with("x-"));
    let is_match = |(name, required): &(Name, HeaderValue<'_>)| {
        let header = frame.attrs().find(|(n, _)| *n == name.as_str()).map(|(_, value)| value.to_owned());
        match (header, required) {
            (Some(_), HeaderValue::Null) => true,
            (Some(value), HeaderValue::Text(text)) => value == *text,
            _ => false,
        }
    };
    let mut criteria = arguments.iter().filter(|(name, _)| is_criterion(name));
    if mode.starts_with("any") { criteria.any(is_match) } else { criteria.all(is_match) }
}
