//! Describes what a routed publish would meet in the shard, and changes nothing.

use std::ops::Bound;

use framegate_frame::Frame;

use super::{Shard, overflow, problems, publish, route};
use crate::AMQ_TOPIC;
use crate::limits::{EXPLANATION_NAMES_MAX, EXPLANATION_STEPS_MAX};
use crate::shard::command::RoutedPublish;
use crate::topology::{RoutingInput, Visit};
use crate::types::backlog::is_backlog;
use crate::types::definition::{BindTarget, BindingSpec, ExchangeKind};
use crate::types::error::Kind;
use crate::types::explanation::StepOutcome::{Passes, Receives, Stops};
use crate::types::explanation::{DryRun, Step, StepKind};
use crate::types::headers;
use crate::types::ids::{QueueId, TopicId};
use crate::types::internal::{QueueRole, is_private};
use crate::types::message::Envelope;
use crate::types::name::Name;

pub(super) fn of_publish(shard: &Shard, vhost: &Name, routed: &RoutedPublish) -> DryRun {
    let RoutedPublish { publish, targets, creation, .. } = routed;
    let envelope = publish::build_envelope(publish, shard.ctx.now.wall_ms);
    let frame = &publish.frame;
    let key = envelope.key();
    let mut targets = targets.clone();
    let mut dry_run = DryRun::default();
    trace_path(shard, vhost, &envelope, frame, &mut dry_run);

    let mut add = |step| dry_run.destinations.push((Some(step), None));
    if creation.is_topic() && shard.topology.current().topic(vhost, key).is_none() {
        add(Step::new(StepKind::Topic, key, Receives, "is created by the publish"));
    }
    if creation.is_queue() && targets.is_empty() {
        add(Step::new(StepKind::Queue, key, Receives, "is created by the first message"));
    }
    for target in &targets.external[..] {
        let detail = "is routed further when it is read back from the engine";
        add(Step::new(StepKind::Engine, &target.topic, Receives, detail));
    }
    for &topic in &targets.topics {
        describe_topic(shard, topic, &envelope, frame).into_iter().for_each(&mut add);
    }
    if !targets.watches.is_empty() {
        let detail = counted(shard.topology.subscribers(vhost, key).into(), "live subscription");
        add(Step::new(StepKind::Subscribers, key, Receives, detail));
    }
    let sessions = targets.sessions.iter().take(EXPLANATION_STEPS_MAX + 1);
    sessions.filter_map(|id| describe_session(shard, vhost, *id, &envelope)).for_each(&mut add);

    targets.queues.extend(route::missed_backlogs(shard, &envelope, &targets));
    let mut queues: Vec<_> =
        targets.queues.iter().filter_map(|id| describe_queue(shard, *id, frame)).collect();
    let is_full = |step: &Option<Step>| step.as_ref().is_some_and(|step| step.outcome == Stops);
    dry_run.is_refused = queues.iter().any(|(step, _)| is_full(step));
    if dry_run.is_refused && creation.is_topic() {
        // An event is refused as a whole.
        dry_run.destinations.clear();
        queues.retain(|(step, _)| is_full(step));
    }
    dry_run.destinations.extend(queues);
    DryRun { envelope, ..dry_run }
}

/// Lists the names of the queues or exchanges, one of which a publisher may have meant.
pub(super) fn of_names(shard: &Shard, vhost: &Name, kind: Kind) -> DryRun {
    let candidates = if kind == Kind::Exchange {
        shard.topology.exchanges(vhost).into_iter().map(|spec| spec.name.clone()).collect()
    } else {
        let queues =
            shard.log.queues().filter(|queue| queue.vhost == *vhost && queue.role == QueueRole::Client);
        queues.map(|queue| queue.spec.name.clone()).take(EXPLANATION_NAMES_MAX).collect()
    };
    DryRun { candidates, ..DryRun::default() }
}

/// Adds the exchanges and bindings that a message passes, and the keys that would take it elsewhere.
fn trace_path(shard: &Shard, vhost: &Name, envelope: &Envelope, frame: &Frame, dry_run: &mut DryRun) {
    if envelope.exchange.is_empty() {
        dry_run.candidates = of_names(shard, vhost, Kind::Queue).candidates;
        return;
    }
    let input = RoutingInput {
        keys: &envelope.keys,
        headers: &|visit| shard.ctx.shared.headers.read_on_shard(frame, visit),
        property: &|property| headers::property(frame, property),
        delayed: false,
        from_engine: false,
    };
    let topology = &shard.topology;
    for Visit { exchange, bindings, has_match, alternate } in
        topology.current().visits(vhost, &envelope.exchange, &input)
    {
        let Some(kind) = topology.current().exchange(vhost, &exchange).map(|spec| &spec.kind) else {
            continue;
        };
        let name = kind.as_str();
        let (outcome, detail) = match alternate {
            _ if has_match => (Passes, format!("{name} exchange")),
            Some(other) => {
                (Passes, format!("no binding matches, so the alternate exchange '{other}' is next"))
            }
            None if *kind == ExchangeKind::Headers => (Stops, "no binding matches the headers".to_owned()),
            None => {
                (Stops, format!("no binding of this {name} exchange matches the key '{}'", envelope.key()))
            }
        };
        // To the publisher of an event, `amq.topic` is no step of its own.
        if exchange != AMQ_TOPIC || envelope.exchange != AMQ_TOPIC {
            dry_run.path.push(Step::new(StepKind::Exchange, &exchange, outcome, detail));
        }
        let matching =
            bindings.iter().filter_map(|order| topology.bindings_from(vhost, &exchange, *order).next());
        dry_run.path.extend(matching.filter_map(describe_binding).take(EXPLANATION_STEPS_MAX + 1));
        if !matches!(kind, ExchangeKind::Fanout | ExchangeKind::Headers | ExchangeKind::ConsistentHash(_)) {
            let keys = topology.bindings_from(vhost, &exchange, 0).map(|binding| binding.key.clone());
            dry_run
                .candidates
                .extend(keys.take(EXPLANATION_NAMES_MAX.saturating_sub(dry_run.candidates.len())));
        }
        if exchange == AMQ_TOPIC {
            dry_run.candidates.extend(subscribed_names(shard, vhost));
        }
    }
}

/// Returns the patterns of sessions, and the names of topics, which a subscriber creates.
fn subscribed_names<'a>(shard: &'a Shard, vhost: &'a Name) -> impl Iterator<Item = Name> {
    let sessions = shard.sessions.in_vhost(vhost).filter_map(|(_, queue)| shard.sessions.get(queue));
    let patterns = sessions.take(EXPLANATION_NAMES_MAX).flat_map(|session| session.subscriptions());
    let patterns = patterns.filter_map(|subscription| Name::new(&subscription.pattern).ok());
    let topics =
        shard.log.logged().topics_by_name(vhost, Bound::Unbounded).map(|topic| topic.spec.name.clone());
    patterns.take(EXPLANATION_NAMES_MAX).chain(topics.take(EXPLANATION_NAMES_MAX))
}

/// The bindings of routes and webhooks are no steps, because their owners are.
fn describe_binding(binding: &BindingSpec) -> Option<Step> {
    let (noun, target) = match &binding.target {
        BindTarget::Queue(name) => ("queue", name),
        BindTarget::Topic(name) => ("topic", name),
        BindTarget::Exchange(name) => ("exchange", name),
    };
    let detail = format!("from '{}' to the {noun} '{target}'", binding.exchange);
    (!is_private(target) && !is_backlog(target))
        .then(|| Step::new(StepKind::Binding, &binding.key, Passes, detail))
}

/// Describes a topic and its consumer groups.
fn describe_topic(shard: &Shard, id: TopicId, envelope: &Envelope, frame: &Frame) -> Vec<Step> {
    let state = shard.log.logged();
    let Some(name) = state.topic(id).map(|topic| &topic.spec.name) else { return Vec::new() };
    let mut steps = Vec::new();
    if !is_backlog(name) {
        steps.push(Step::new(StepKind::Topic, name, Receives, "keeps the event for later readers"));
    }
    for &id in shard.groups.of_topic(id) {
        let (Some(stored), Some(group)) = (state.group(id), shard.groups.get(id)) else { continue };
        let (outcome, detail) = if group.is_filtered_out(envelope, frame) {
            (Stops, "its filters do not match".to_owned())
        } else {
            (Receives, format!("is behind by {}", counted(shard.log.message_count(id), "event")))
        };
        steps.push(Step::new(StepKind::Group, &stored.spec.name, outcome, detail));
    }
    steps
}

fn describe_session(shard: &Shard, vhost: &Name, id: QueueId, envelope: &Envelope) -> Option<Step> {
    let (_, name) = problems::locate(shard.log.queue(id)?);
    let is_connected = match shard.sessions.get(id) {
        Some(session) => session.connection.is_some(),
        None => shard.consumers.active_count(id) > 0,
    };
    let may_receive = shard.topology.current().has_session_receiver(vhost, &envelope.keys, &[id]);
    let (outcome, detail) = match (may_receive, is_connected) {
        (true, true) => (Receives, "is connected"),
        (true, false) if envelope.persistent => (Receives, "is offline, so the message waits"),
        (false, true) => (Stops, "its user may not read the topic"),
        (_, false) => (Stops, "is offline, and does not keep this message"),
    };
    Some(Step::new(StepKind::Session, &name, outcome, detail))
}

fn describe_queue(shard: &Shard, id: QueueId, frame: &Frame) -> Option<(Option<Step>, Option<Name>)> {
    let state = shard.log.queue(id)?;
    let name = &state.spec.name;
    if is_private(name) {
        return Some((None, Some(name.clone())));
    }
    let is_full = shard.queues.exceeds_limit(id, 1, overflow::data_bytes(frame).into(), &shard.log);
    if is_full && overflow::rejects_when_full(shard, id) {
        return Some((
            Some(Step::new(StepKind::Queue, name, Stops, "is full, and refuses the message")),
            None,
        ));
    }
    let properties = state.properties();
    let fate = if properties.dead_letter_exchange.is_some() { "dead-letters" } else { "discards" };
    let consumers = counted(shard.consumers.active_count(id).into(), "consumer");
    let mut detail =
        format!("has {consumers} and {}", counted(shard.queues.ready_count(id, &shard.log), "ready message"));
    if is_full {
        detail += &format!("; is full, and {fate} its oldest message");
    }
    if let Some(ttl_ms) = properties.message_ttl_ms {
        detail += &format!("; {fate} the message after {ttl_ms} ms");
    }
    Some((Some(Step::new(StepKind::Queue, name, Receives, detail)), Some(name.clone())))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
