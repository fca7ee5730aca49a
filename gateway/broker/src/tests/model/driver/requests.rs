//! Builds names and requests from the random numbers in a `ModelCommand`.
//!
//! A number selects among alternatives by its remainder. Dividing it first gives further choices that are
//! independent of each other. The moduli set only how often each alternative occurs.

use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};

use super::super::consumer::LeasedDelivery;
use super::super::{Model, job_queue};
use super::commands::{Binding, DeliveryOptions, Message, SettleMode, Settlement};
use crate::tests::scenarios::rig::name;
use crate::types::definition::{
    Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HeaderValue, Overflow,
    QueueProperties, QueueSpec, TopicSpec,
};
use crate::types::event::AMQ_EVENT;
use crate::types::ids::{ConnectionId, ConsumerId, PoolId, Seq, Token};
use crate::types::message::Dedup;
use crate::types::name::Name;
use crate::types::request::{Answer, Consume, Fetch, Lease, Outcome, Publish, PublishKind, Request, Settle};

/// The test queues. `queue_spec` derives their properties from their names.
pub(super) const QUEUES: [&str; 27] = [
    "plain",
    "a",
    "dead",
    "gated",
    "volatile",
    "auto",
    "mine",
    "ttl",
    "made",
    "ranked",
    "brief",
    "limited",
    "short",
    "heavy",
    "strict",
    "letters",
    "single",
    "fleeting",
    "d.brief",
    "d.limited",
    "d.short",
    "d.letters",
    "ping",
    "pong",
    "work",
    "tasks",
    "events",
];
/// The queues of runs with routes. Numbers from `ROUTED_QUEUE_BASE` on select them, and a repeated name is
/// selected more often.
pub(super) const ROUTED_QUEUES: [&str; 19] = [
    "in", "in", "out", "out", "quorum", "quorum", "quorum", "busy", "busy", "retry", "strict", "volatile",
    "ranked", "ping", "pong", "d.in", "d.out", "d.quorum", "d.busy",
];
pub(super) const ROUTED_QUEUE_BASE: u64 = 1 << 20;
/// The values of `Message::target` that publish to a topic, and to a queue by its name.
pub(super) const TO_TOPIC: u64 = 0;
pub(super) const TO_QUEUE: u64 = 13;
/// The index of `amq.topic` in `EXCHANGES`.
pub(super) const TOPIC_EXCHANGE: u64 = 7;
/// Patterns of broker events.
const EVENT_PATTERNS: [&str; 6] = ["#", "queue.*", "message.*", "binding.created", "*.deleted", "broker.#"];
const EXCHANGES: [&str; 12] = [
    "",
    "direct",
    "fanout",
    "topic",
    "headers",
    "passing",
    "inner",
    "amq.topic",
    "amq.direct",
    "shared",
    "by size",
    "later",
];
/// Binding keys for consistent-hash exchanges. The last is deliberately invalid.
const WEIGHTS: [&str; 4] = ["1", "3", "20", "x"];
const KEYS: [&str; 6] = ["k", "k.l", "*.l", "#", "k.#", "t.a"];
const TOPICS: [&str; 4] = ["t.a", "t.b", "short", "small"];

pub(super) fn pick<'a>(choices: &[&'a str], number: u64) -> &'a str {
    choices[(number % choices.len() as u64) as usize]
}

pub(super) fn queue_name(number: u64) -> Name {
    name(pick(if number < ROUTED_QUEUE_BASE { &QUEUES } else { &ROUTED_QUEUES }, number))
}

/// The queue length above which publishes are diverted, to keep the model small.
const MESSAGES_MAX: usize = 40;

/// Builds a queue declaration. `mismatch` alters a property to provoke a conflict.
pub(super) fn queue_spec(number: u64, mismatch: bool) -> QueueSpec {
    let queue = queue_name(number);
    let text = queue.as_str();
    if matches!(text, "work" | "tasks") {
        return QueueSpec { auto_delete: mismatch, ..job_queue(&name(text)) };
    }
    let dead_letter_to = |key: &str| QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name(key)),
        ..QueueProperties::default()
    };
    let properties = match text {
        "a" => dead_letter_to("dead"),
        // Forms a dead-letter cycle with `a`.
        "dead" => dead_letter_to("a"),
        "gated" => QueueProperties { deliver_durable: true, ..QueueProperties::default() },
        // Dead-letters through a fanout exchange with the original key.
        "ttl" => QueueProperties { dead_letter_exchange: Some(name("fanout")), ..QueueProperties::default() },
        "ranked" => QueueProperties { max_priority: Some(3), ..QueueProperties::default() },
        "brief" => {
            QueueProperties { message_ttl_ms: Some(600), is_job_queue: true, ..dead_letter_to("d.brief") }
        }
        "limited" => QueueProperties { delivery_limit: Some(1), ..dead_letter_to("d.limited") },
        "short" => QueueProperties { length_max: Some(3), ..dead_letter_to("d.short") },
        // A message that expires in both queues is dropped as a cycle.
        "ping" => QueueProperties { message_ttl_ms: Some(250), ..dead_letter_to("pong") },
        "pong" => {
            QueueProperties { message_ttl_ms: Some(300), delivery_limit: Some(2), ..dead_letter_to("ping") }
        }
        "heavy" => QueueProperties { bytes_max: Some(60), ..QueueProperties::default() },
        "strict" => QueueProperties {
            length_max: Some(2),
            overflow: Overflow::RejectPublish,
            ..QueueProperties::default()
        },
        "letters" => QueueProperties {
            length_max: Some(2),
            overflow: Overflow::RejectPublishDeadLetter,
            ..dead_letter_to("d.letters")
        },
        "single" => QueueProperties { single_active: true, ..QueueProperties::default() },
        // Keep the event queue short.
        "events" => QueueProperties { message_ttl_ms: Some(200), ..QueueProperties::default() },
        "fleeting" => QueueProperties { expires_ms: Some(1500), ..QueueProperties::default() },
        "out" => QueueProperties { length_max: Some(4), ..QueueProperties::default() },
        "quorum" => QueueProperties { deliver_durable: false, ..QueueProperties::always_durable() },
        "busy" => QueueProperties { length_max: Some(1), ..dead_letter_to("d.busy") },
        "retry" => QueueProperties { message_ttl_ms: Some(300), ..dead_letter_to("busy") },
        _ => QueueProperties::default(),
    };
    QueueSpec {
        name: name(text),
        durable: text != "volatile",
        exclusive: text == "mine",
        auto_delete: (text == "auto") != mismatch,
        properties,
        ..QueueSpec::default()
    }
}

/// Builds an exchange declaration. `mismatch` alters a property to provoke a conflict.
pub(super) fn exchange_spec(number: u64, mismatch: bool) -> ExchangeSpec {
    let text = pick(&EXCHANGES, number);
    let kind = match text {
        "fanout" | "passing" => ExchangeKind::Fanout,
        "topic" | "amq.topic" => ExchangeKind::Topic,
        "headers" => ExchangeKind::Headers,
        "shared" => ExchangeKind::ConsistentHash(HashOn::Key),
        "by size" => ExchangeKind::ConsistentHash(HashOn::Header(name("size"))),
        "later" => ExchangeKind::Delayed(Box::new(ExchangeKind::Topic)),
        _ => ExchangeKind::Direct,
    };
    ExchangeSpec {
        name: name(text),
        kind,
        durable: (text != "passing") != mismatch,
        auto_delete: matches!(text, "passing" | "topic"),
        internal: text == "inner",
        alternate: (text == "direct").then(|| name("fanout")),
    }
}

/// Builds a topic declaration. `mismatch` alters the retention to provoke a conflict.
pub(super) fn topic_spec(number: u64, mismatch: bool) -> TopicSpec {
    let text = pick(&TOPICS, number);
    TopicSpec {
        name: name(text),
        age_ms_max: (text == "short").then_some(if mismatch { 9 } else { 3000 }),
        bytes_max: (text == "small").then_some(if mismatch { 9 } else { 400 }),
    }
}

fn header(text: &'static str) -> HeaderValue<'static> {
    HeaderValue::Text(text.into())
}

/// Builds the arguments of a headers binding, in either order. The `x-match` value `some` is invalid.
fn arguments(number: u64) -> Arguments {
    let mut arguments = match number % 6 {
        0 => vec![],
        1 => vec![(name("colour"), header("red")), (name("size"), header("big"))],
        2 => vec![
            (name("x-match"), header("any")),
            (name("colour"), header("red")),
            (name("size"), header("big")),
        ],
        3 => vec![(name("x-match"), header("all")), (name("size"), HeaderValue::Null)],
        4 => vec![(name("x-match"), header("any-with-x")), (name("size"), header("small"))],
        _ => vec![(name("x-match"), header("some"))],
    };
    if (number / 6).is_multiple_of(2) {
        arguments.reverse();
    }
    arguments
}

/// Builds a binding. One in 13 subscribes the queue `events` to broker events.
pub(super) fn binding(params: &Binding) -> BindingSpec {
    if params.arguments.is_multiple_of(13) {
        let exchange = name(AMQ_EVENT);
        let target = BindTarget::Queue(name("events"));
        return BindingSpec {
            exchange,
            target,
            key: name(pick(&EVENT_PATTERNS, params.key)),
            arguments: vec![],
        };
    }
    let exchange = name(pick(&EXCHANGES, params.exchange));
    let target = match params.to_queue {
        // Avoid queues that need a dead letter's body before they can accept it.
        true => BindTarget::Queue(match queue_name(params.target) {
            queue if matches!(queue.as_str(), "heavy" | "letters") => name("plain"),
            // Avoid dead-letter targets, where the order of simultaneous arrivals is unspecified.
            queue if queue.starts_with("d.") || matches!(queue.as_str(), "ping" | "pong") => name("plain"),
            // Avoid queues where a high-priority dead letter could race with an expiring head.
            queue if matches!(queue.as_str(), "brief" | "work" | "tasks" | "events") => name("plain"),
            // Streams are bound as if they were queues.
            _ if params.key % 16 == 3 => name(pick(&TOPICS, params.target)),
            queue => queue,
        }),
        false => BindTarget::Exchange(name(pick(&EXCHANGES, params.target))),
    };
    let arguments = if exchange.as_str() == "headers" { arguments(params.arguments) } else { vec![] };
    let keys: &[&str] = if matches!(exchange.as_str(), "shared" | "by size") { &WEIGHTS } else { &KEYS };
    BindingSpec { exchange, target, key: name(pick(keys, params.key)), arguments }
}

/// Returns whether routing a dead letter to this target requires its body.
pub(super) fn needs_frame(target: &BindTarget) -> bool {
    match target {
        BindTarget::Exchange(name) => matches!(name.as_str(), "amq.topic" | "headers" | "by size"),
        BindTarget::Queue(name) | BindTarget::Topic(name) => {
            TOPICS.contains(&name.as_str()) && !QUEUES.contains(&name.as_str())
        }
    }
}

/// Selects the topic patterns of a subscription.
pub(super) fn patterns(number: u64) -> Vec<Name> {
    let texts: &[&str] = match number % 8 {
        0 => &["t.a"],
        1 => &["t.b"],
        2 => &["t.*"],
        3 => &["#"],
        4 => &["short"],
        5 => &["small"],
        6 => &["t.a", "t.b"],
        _ => &["k.#", "live"],
    };
    texts.iter().map(|t| name(t)).collect()
}

/// Builds a publish. `number` makes its body unique.
pub(super) fn publish(model: &Model, params: &Message, number: u64) -> Publish {
    let mut attributes = Vec::new();
    if params.key.is_multiple_of(2) {
        attributes.push(("colour", "red"));
    }
    match (params.key / 2) % 3 {
        0 => attributes.push(("size", "big")),
        1 => attributes.push(("size", "small")),
        _ => {}
    }
    attributes.extend(["a", "b", "c"].get((number % 4) as usize).map(|key| ("partitionkey", *key)));
    let mut text = format!("m{number}");
    text.extend(std::iter::repeat_n('.', params.size as usize));
    let frame = Frame::build(FrameKind::Event, attributes, text.as_bytes(), &FrameLimits::GATEWAY)
        .expect("invalid frame");
    let mut publish = match params.target % 24 {
        0..=2 => {
            let key = if params.key.is_multiple_of(8) { "live" } else { pick(&TOPICS, params.key) };
            let kind =
                if key != "live" && params.key % 16 > 2 { PublishKind::Topic } else { PublishKind::Routed };
            Publish { kind, ..Publish::new(name("amq.topic"), name(key), frame) }
        }
        3..=10 => {
            let exchange = if params.target.is_multiple_of(97) {
                "missing"
            } else {
                pick(&EXCHANGES[1..], params.target / 24)
            };
            Publish::new(name(exchange), name(pick(&KEYS, params.key)), frame)
        }
        11 => Publish::new(name(""), name(pick(&TOPICS, params.key)), frame),
        12 => Publish { kind: PublishKind::Queue, ..Publish::new(name(""), name("made"), frame) },
        _ => Publish::new(name(""), queue_name(params.key), frame),
    };
    let has_long_queue = model.state.queues.values().any(|q| q.messages.len() > MESSAGES_MAX);
    if has_long_queue && publish.keys[0].as_str() != "volatile" {
        // A queue is long enough already, so make the message unroutable.
        publish.exchange = name("");
        publish.keys = smallvec::smallvec![name("nowhere")];
        publish.kind = PublishKind::Routed;
    }
    publish.persistent = !params.flags.is_multiple_of(3);
    publish.mandatory = (params.flags / 3).is_multiple_of(3);
    publish.answer = [Answer::None, Answer::Cumulative, Answer::Cumulative, Answer::Reply]
        [((params.flags / 9) % 4) as usize];
    publish.priority = (params.flags / 36).is_multiple_of(5).then_some((params.flags / 180 % 10) as i32);
    publish.publisher = (params.flags / 1800).is_multiple_of(9).then(|| name("user"));
    publish.ttl_ms = params.ttl_ms;
    publish.delay_ms = params.delay_ms;
    if publish.exchange.as_str() == "later" && params.flags.is_multiple_of(2) {
        publish.delay_ms = 1 + params.flags % 900;
    }
    publish.dedup = params.dedup.map(|(key, content)| Dedup { key: [key as u8; 16], content });
    publish
}

/// Builds a consumer. A `pool` of 2 or more means no pool, and a `priority` of 0 selects the high priority.
pub(super) fn consume(
    consumer: u64,
    queue: u64,
    prefetch: Option<u64>,
    pool: u64,
    options: &DeliveryOptions,
    priority: u64,
) -> Consume {
    Consume {
        consumer: ConsumerId(consumer as u32),
        queue: queue_name(queue),
        prefetch: prefetch.map(|p| p as u32),
        pool: (pool < 2).then_some(PoolId(pool as u32)),
        exclusive: options.exclusive,
        auto_ack: options.auto_ack,
        lease_ms: options.lease_ms,
        tokens: options.tokens,
        priority: if priority == 0 { 5 } else { 0 },
    }
}

/// Builds a pull. Its consumer id may coincide with a push consumer's.
pub(super) fn fetch(holder: u64, queue: u64, max: u64, wait_ms: u64, options: &DeliveryOptions) -> Fetch {
    Fetch {
        consumer: ConsumerId(holder as u32 + 3),
        queue: queue_name(queue),
        max: max as u32,
        wait_ms,
        auto_ack: options.auto_ack,
        lease_ms: options.lease_ms,
        tokens: options.tokens,
    }
}

/// Builds a settlement, if anything is leased.
pub(super) fn settle(model: &Model, id: ConnectionId, params: &Settlement) -> Option<Request> {
    let ids = model.connections.keys();
    let tokens: Vec<_> = ids.flat_map(|id| model.leases_of(*id)).filter_map(|held| held.token).collect();
    settle_request(&model.leases_of(id), &tokens, params)
}

/// Drops settlements that repeat a position requeued earlier in the batch. A limited queue may redeliver the
/// message between the two, which would make the position ambiguous.
pub(super) fn drop_ambiguous_settlements(
    model: &Model,
    id: ConnectionId,
    mut requests: Vec<Request>,
) -> Vec<Request> {
    let mut requeued: Vec<(ConsumerId, Seq)> = Vec::new();
    requests.retain(|request| {
        let Request::Settle(settle) = request else { return true };
        let Lease::Positions(consumer, seqs) = &settle.lease else { return true };
        if seqs.iter().any(|seq| requeued.contains(&(*consumer, *seq))) {
            return false;
        }
        let is_requeue = matches!(settle.outcome, Outcome::Requeue { .. } | Outcome::Undeliverable);
        if is_requeue && model.is_limited_for(id, *consumer) {
            requeued.extend(seqs.iter().map(|seq| (*consumer, *seq)));
        }
        true
    });
    requests
}

/// Builds a settlement from the given leases or tokens.
pub(super) fn settle_request(
    held: &[LeasedDelivery],
    tokens: &[Token],
    params: &Settlement,
) -> Option<Request> {
    let answer = !params.pick.is_multiple_of(3);
    if params.mode == SettleMode::ByToken {
        let token = *tokens.get((params.pick % (tokens.len() as u64).max(1)) as usize)?;
        let lease = Lease::Token(token);
        return Some(Request::Settle(Settle { answer, ..Settle::new(lease, params.outcome) }));
    }
    let LeasedDelivery { consumer, .. } = held.get((params.pick % (held.len() as u64).max(1)) as usize)?;
    let mut seqs: Vec<Seq> =
        held.iter().filter(|held| held.consumer == *consumer).map(|held| held.seq).collect();
    let first = (params.pick / 7) as usize % seqs.len();
    seqs.rotate_left(first);
    seqs.truncate(params.count as usize);
    match params.mode {
        SettleMode::UnknownPosition => seqs.push(Seq(seqs[0].0 + 1_000_000_000)),
        SettleMode::RepeatedPosition => seqs.push(seqs[0]),
        _ => {}
    }
    let lease = Lease::Positions(*consumer, seqs);
    Some(Request::Settle(Settle { answer, ..Settle::new(lease, params.outcome) }))
}
