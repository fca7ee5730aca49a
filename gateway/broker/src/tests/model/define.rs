//! Models declarations, deletions, purges and bindings.

use std::rc::Rc;

use super::broker_events::field;
use super::consistent_hash::weight;
use super::routing::{is_predeclared, is_same_binding};
use super::{ExpectedReply, Gate, Model};
use crate::types::definition::{BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue, QueueSpec};
use crate::types::event::EventKind;
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::Define;

impl Model {
    /// Applies a topology change and returns its reply, with the durability that the reply must wait for.
    pub(super) fn define(&mut self, id: ConnectionId, define: &Define) -> (Gate, ExpectedReply) {
        let logged = Gate::Logged(self.pass());
        let unlogged = Gate::Unlogged(self.pass());
        if let Define::Purge(name) | Define::DeleteQueue { name, .. } = define
            && let Ok(queue) = self.accessible_queue(id, name)
            && !(matches!(define, Define::DeleteQueue { if_unused: true, .. })
                && self.consumer_count(queue) > 0)
        {
            self.expire_before_removal(name);
        }
        match define {
            Define::Exchange(spec) => self.declare_exchange(spec),
            Define::ExchangePassive(name) => match self.state.routing.exchanges.contains_key(name) {
                true => (Gate::Immediate, ExpectedReply::Exchange),
                false => (Gate::Immediate, ExpectedReply::Error("not found")),
            },
            Define::DeleteExchange { name, if_unused } => self.delete_exchange(name, *if_unused),
            Define::Queue(spec) => self.declare_queue(id, spec),
            Define::QueuePassive(name) => match self.accessible_queue(id, name) {
                Ok(queue) => {
                    let reply = ExpectedReply::Queue(queue.ready(), self.consumer_count(queue));
                    self.touch(name);
                    (Gate::Immediate, reply)
                }
                Err(error) => (Gate::Immediate, ExpectedReply::Error(error)),
            },
            Define::DeleteQueue { name, if_unused, if_empty } => match self.accessible_queue(id, name) {
                Ok(queue) if *if_unused && self.consumer_count(queue) > 0 => {
                    (unlogged, ExpectedReply::Error("in use"))
                }
                Ok(queue) if *if_empty && !self.is_empty(queue) => {
                    (unlogged, ExpectedReply::Error("not empty"))
                }
                Ok(queue) => {
                    let messages = queue.ready();
                    let stored = queue.is_stored();
                    self.drop_queue(name, RemovalReason::QueueDeleted);
                    self.remove_idle_consumers();
                    (if stored { logged } else { unlogged }, ExpectedReply::Removed(messages))
                }
                Err(error) => (unlogged, ExpectedReply::Error(error)),
            },
            Define::Purge(name) => match self.accessible_queue(id, name) {
                Ok(queue) => {
                    let ready = queue.ready();
                    let is_ready = |m: &super::Message| m.status == super::MessageStatus::Ready;
                    let purged: Vec<u64> =
                        queue.messages.iter().filter(|m| is_ready(m)).map(|m| m.uid).collect();
                    let fields = [field("queue", name.as_str()), field("count", ready)];
                    self.expect_event(EventKind::QueuePurged, name, &fields);
                    self.remove_jobs_of(&purged);
                    self.count_removed(RemovalReason::Purged, purged.len());
                    if let Some(queue) = self.queue_mut(name) {
                        queue.messages.retain(|m| !is_ready(m));
                    }
                    (unlogged, ExpectedReply::Removed(ready))
                }
                Err(error) => (unlogged, ExpectedReply::Error(error)),
            },
            Define::Bind(binding) => self.bind(id, binding),
            Define::Unbind(binding) => self.unbind(id, binding),
            Define::Topic(spec) => match self.state.topics.get(&spec.name).map(|t| t.spec.clone()) {
                Some(current)
                    if spec.age_ms_max.is_some_and(|v| current.age_ms_max != Some(v))
                        || spec.bytes_max.is_some_and(|v| current.bytes_max != Some(v)) =>
                {
                    (Gate::Immediate, ExpectedReply::Error("inequivalent"))
                }
                Some(_) if self.state.topics[&spec.name].declared => (Gate::Immediate, ExpectedReply::Topic),
                current => {
                    if current.is_none() {
                        self.create_topic(spec.clone());
                    }
                    Rc::make_mut(self.state.topics.get_mut(&spec.name).expect("not found")).declared = true;
                    (logged, ExpectedReply::Topic)
                }
            },
            Define::Group(spec) => self.declare_group(spec),
            Define::DeleteGroup { topic, group } => self.delete_group(topic, group),
            Define::SeekGroup { topic, group, to } => self.seek_group(topic, group, *to),
            Define::GroupRetry { .. } | Define::GroupFilter { .. } => panic!("the driver changes no group"),
            Define::ReplayGroup { .. } | Define::RetryNow { .. } | Define::Resend { .. } => {
                panic!("the driver has no webhook")
            }
            Define::DeleteTopic(name) if self.state.topics.contains_key(name) => {
                self.drop_groups_of(name);
                self.drop_topic(name);
                (logged, ExpectedReply::Done)
            }
            Define::DeleteTopic(_) => (Gate::Immediate, ExpectedReply::Error("not found")),
        }
    }

    fn declare_exchange(&mut self, spec: &ExchangeSpec) -> (Gate, ExpectedReply) {
        match self.state.routing.exchanges.get(&spec.name) {
            Some(current) if current == spec => (Gate::Immediate, ExpectedReply::Exchange),
            Some(_) => (Gate::Immediate, ExpectedReply::Error("inequivalent")),
            None if is_predeclared(&spec.name) => (Gate::Immediate, ExpectedReply::Error("reserved")),
            None => {
                let routing = Rc::make_mut(&mut self.state.routing);
                routing.exchanges.insert(spec.name.clone(), spec.clone());
                let fields = [field("exchange", spec.name.as_str()), field("durable", spec.durable)];
                self.expect_event(EventKind::ExchangeCreated, &spec.name, &fields);
                let pass = self.pass();
                (
                    if spec.durable { Gate::Logged(pass) } else { Gate::Unlogged(pass) },
                    ExpectedReply::Exchange,
                )
            }
        }
    }

    fn delete_exchange(&mut self, name: &Name, if_unused: bool) -> (Gate, ExpectedReply) {
        let pass = self.pass();
        let routing = &self.state.routing;
        let Some(spec) = routing.exchanges.get(name) else {
            let error = if is_predeclared(name) { "reserved" } else { "not found" };
            return (Gate::Immediate, ExpectedReply::Error(error));
        };
        if is_predeclared(name) {
            return (Gate::Immediate, ExpectedReply::Error("reserved"));
        }
        if if_unused && routing.bindings.iter().any(|b| b.exchange == *name) {
            return (Gate::Immediate, ExpectedReply::Error("in use"));
        }
        let gate = if spec.durable { Gate::Logged(pass) } else { Gate::Unlogged(pass) };
        let before = Rc::clone(routing);
        Rc::make_mut(&mut self.state.routing).delete(name);
        self.expect_removal_events(&before);
        (gate, ExpectedReply::Done)
    }

    fn declare_queue(&mut self, id: ConnectionId, spec: &QueueSpec) -> (Gate, ExpectedReply) {
        if self.state.queues.contains_key(&spec.name) {
            return match self.accessible_queue(id, &spec.name) {
                Err(error) => (Gate::Immediate, ExpectedReply::Error(error)),
                Ok(queue) if !queue.matches(spec) => (Gate::Immediate, ExpectedReply::Error("inequivalent")),
                Ok(queue) => {
                    let reply = ExpectedReply::Queue(queue.ready(), self.consumer_count(queue));
                    self.touch(&spec.name);
                    (Gate::Immediate, reply)
                }
            };
        }
        if self.state.topics.get(&spec.name).is_some_and(|topic| topic.declared) {
            return (Gate::Immediate, ExpectedReply::Error("inequivalent"));
        }
        let stored = spec.durable && !spec.exclusive;
        self.create_queue(spec.clone(), id);
        let pass = self.pass();
        (if stored { Gate::Logged(pass) } else { Gate::Unlogged(pass) }, ExpectedReply::Queue(0, 0))
    }

    /// Resolves a queue target to a topic if only a topic has that name.
    fn resolve_target(&self, binding: &BindingSpec) -> BindingSpec {
        let mut binding = binding.clone();
        if let BindTarget::Queue(name) = &binding.target
            && !self.state.queues.contains_key(name)
            && self.state.topics.contains_key(name)
        {
            binding.target = BindTarget::Topic(name.clone());
        }
        binding
    }

    fn bind(&mut self, id: ConnectionId, binding: &BindingSpec) -> (Gate, ExpectedReply) {
        let refused = |error| (Gate::Immediate, ExpectedReply::Error(error));
        let binding = &self.resolve_target(binding);
        if let BindTarget::Queue(name) = &binding.target
            && let Err(error) = self.accessible_queue(id, name)
        {
            return refused(error);
        }
        let routing = &self.state.routing;
        if binding.exchange.is_empty() || binding.target == BindTarget::Exchange(Name::default()) {
            return refused("reserved");
        }
        if let BindTarget::Exchange(name) = &binding.target
            && !routing.exchanges.contains_key(name)
        {
            return refused("not found");
        }
        let Some(exchange) = routing.exchanges.get(&binding.exchange) else { return refused("not found") };
        let mode = binding.arguments.iter().find(|(name, _)| name.as_str() == "x-match");
        let modes = ["all", "any", "all-with-x", "any-with-x"];
        let is_valid =
            |value: &HeaderValue<'_>| matches!(value, HeaderValue::Text(w) if modes.contains(&&**w));
        if let ExchangeKind::ConsistentHash(_) = exchange.kind
            && weight(&binding.key).is_none()
        {
            return refused("other");
        }
        if exchange.kind == ExchangeKind::Headers && mode.is_some_and(|(_, value)| !is_valid(value)) {
            return refused("other");
        }
        if routing.is_bound(binding) {
            return (Gate::Immediate, ExpectedReply::Done);
        }
        let gate = self.binding_gate(binding);
        if let BindTarget::Topic(_) = &binding.target {
            self.record_coverage("topic bound");
        }
        Rc::make_mut(&mut self.state.routing).bindings.push(binding.clone());
        self.expect_binding_event(EventKind::BindingCreated, binding);
        (gate, ExpectedReply::Done)
    }

    fn unbind(&mut self, id: ConnectionId, binding: &BindingSpec) -> (Gate, ExpectedReply) {
        let binding = &self.resolve_target(binding);
        let routing = &self.state.routing;
        let exists = match &binding.target {
            BindTarget::Queue(name) => self.state.queues.contains_key(name),
            BindTarget::Exchange(name) => routing.exchanges.contains_key(name),
            BindTarget::Topic(name) => self.state.topics.contains_key(name),
        };
        if !exists || !routing.exchanges.contains_key(&binding.exchange) {
            return (Gate::Immediate, ExpectedReply::Error("not found"));
        }
        if let BindTarget::Queue(name) = &binding.target
            && let Err(error) = self.accessible_queue(id, name)
        {
            return (Gate::Immediate, ExpectedReply::Error(error));
        }
        if !routing.is_bound(binding) {
            return (Gate::Immediate, ExpectedReply::Done);
        }
        let gate = self.binding_gate(binding);
        let before = Rc::clone(routing);
        Rc::make_mut(&mut self.state.routing).unbind(|b| is_same_binding(b, binding));
        self.expect_removal_events(&before);
        (gate, ExpectedReply::Done)
    }

    /// Returns the durability that the reply to a binding change must wait for. A binding is logged only if
    /// both ends are durable.
    fn binding_gate(&self, binding: &BindingSpec) -> Gate {
        let durable = |name: &Name| self.state.routing.exchanges.get(name).is_some_and(|e| e.durable);
        let is_target_durable = match &binding.target {
            BindTarget::Queue(name) => self.state.queues.get(name).is_some_and(|q| q.is_stored()),
            BindTarget::Exchange(name) => durable(name),
            BindTarget::Topic(_) => true,
        };
        let pass = self.pass();
        if is_target_durable && durable(&binding.exchange) {
            Gate::Logged(pass)
        } else {
            Gate::Unlogged(pass)
        }
    }
}
