//! Golden vectors, round trips and malformed input for the record encoding.

use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage::{BodyRef, Lsn, Pos};

use super::*;
use crate::tests::rng::TestRng;
use crate::types::definition::{BindTarget, ExchangeKind, HashOn, HeaderValue, Overflow, QueueProperties};
use crate::types::group::{Distribution, GroupCounts, GroupSpec, GroupStart, KeySource, Retry};
use crate::types::message::{Death, DeathReason, Dedup};

const NEXT: u64 = 7;

pub(super) struct FixedContext;

impl DecodeContext for FixedContext {
    fn queue(&self, _: QueueId) -> Option<(u64, Name)> {
        Some((NEXT, name("q")))
    }

    fn topic(&self, _: TopicId) -> Option<(u64, Name)> {
        Some((NEXT, name("q")))
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("name is too long")
}

fn frame() -> Frame {
    Frame::build(FrameKind::Event, [("subject", "s")], b"data", &Limits::GATEWAY).expect("frame")
}

fn plain() -> Envelope {
    Envelope {
        keys: smallvec::smallvec![name("q")],
        persistent: true,
        time_ms: 1_780_000_000_000,
        ..Envelope::default()
    }
}

fn full() -> Envelope {
    let death = Death {
        queue: name("old"),
        reason: DeathReason::Rejected,
        exchange: name("x"),
        keys: smallvec::smallvec![name("k")],
        count: 3,
        time_ms: 9,
        ttl_ms: Some(u64::MAX - 1),
    };
    Envelope {
        exchange: name("x"),
        keys: smallvec::smallvec![name("a.b"), name("c")],
        priority: Some(-5),
        deliver_at_ms: 1000,
        expires_at_ms: u64::MAX,
        ttl_ms: Some(u64::MAX - 1),
        time_ms: 1,
        dedup: Some(Dedup { key: [3; 16], content: 4 }),
        publisher: Some(name("guest")),
        attempts: 2,
        deaths: vec![death],
        ..plain()
    }
}

fn in_memory() -> Body {
    Body::Memory { len: frame().as_bytes().len() as u32 }
}

fn samples() -> Vec<(&'static str, Record)> {
    let vhost = name("/");
    let at = |block| Body::At(BodyRef { block: Pos(block), offset: 40, len: 30 });
    let queue = QueueId(3);
    let topic = TopicId(4);
    let seq = Seq(NEXT);
    let offset = Offset(NEXT);
    let mut seqs = SeqSet::one(Seq(5));
    assert!(seqs.push_run(8, 300));
    let spec = QueueSpec {
        name: name("q"),
        durable: true,
        auto_delete: true,
        properties: QueueProperties {
            deliver_durable: true,
            dead_letter_exchange: Some(name("dlx")),
            dead_letter_key: Some(name("dead")),
            arguments: vec![(name("x-max-length"), "5".to_owned())],
            ..QueueProperties::default()
        },
        ..QueueSpec::default()
    };
    let limited = QueueSpec {
        properties: QueueProperties {
            max_priority: Some(9),
            message_ttl_ms: Some(0),
            expires_ms: Some(300),
            length_max: Some(u64::MAX),
            bytes_max: Some(1),
            overflow: Overflow::RejectPublishDeadLetter,
            single_active: true,
            delivery_limit: Some(20),
            ..QueueProperties::default()
        },
        ..spec.clone()
    };
    let all_priorities = QueueProperties {
        is_job_queue: true,
        overflow: Overflow::RejectPublish,
        ..QueueProperties::default()
    };
    let all_priorities = QueueSpec { properties: all_priorities, ..spec.clone() };
    let exchange = ExchangeSpec {
        name: name("x"),
        kind: ExchangeKind::Headers,
        durable: true,
        auto_delete: false,
        internal: true,
        alternate: Some(name("alt")),
    };
    let inner = ExchangeKind::ConsistentHash(HashOn::Header(name("h")));
    let delayed =
        ExchangeSpec { kind: ExchangeKind::Delayed(Box::new(inner)), alternate: None, ..exchange.clone() };
    let arguments = vec![
        (name("a"), HeaderValue::Null),
        (name("b"), HeaderValue::Bool(true)),
        (name("c"), HeaderValue::Int(-1)),
        (name("d"), HeaderValue::Float(0.5)),
        (name("e"), HeaderValue::Text("t".into())),
        (name("f"), HeaderValue::Bytes(vec![0, 255].into())),
        (name("g"), HeaderValue::Time(12)),
    ];
    let target = BindTarget::Exchange(name("y"));
    let binding = BindingSpec { exchange: name("x"), target, key: name("#"), arguments };
    let entry = Dedup { key: [7; 16], content: 8 };
    let topic_spec = TopicSpec { name: name("q"), age_ms_max: Some(5), bytes_max: None };
    let limits = Envelope { expires_at_ms: 5000, ttl_ms: None, data_bytes: 300, ..plain() };
    let in_topic = Envelope { exchange: name(crate::AMQ_TOPIC), ..plain() };
    vec![
        ("enqueue", Record::Enqueue { queue, seq, envelope: plain(), body: in_memory() }),
        ("enqueue-full", Record::Enqueue { queue, seq: Seq(90), envelope: full(), body: in_memory() }),
        ("enqueue-limits", Record::Enqueue { queue, seq, envelope: limits, body: in_memory() }),
        ("enqueue-ref", Record::Enqueue { queue, seq, envelope: plain(), body: at(77) }),
        ("enqueue-ref-here", Record::Enqueue { queue, seq, envelope: plain(), body: at(OPEN_BLOCK) }),
        ("ack", Record::Ack { queue, seqs: seqs.clone() }),
        ("return", Record::Return { queue, seqs }),
        ("park", Record::Park { queue, seq, reason: DeathReason::Expired }),
        (
            "annotate",
            Record::Annotate {
                queue,
                seqs: SeqSet::one(seq),
                annotations: Annotations::stored(vec![(name("x-a"), Box::from(&b"A"[..]))]),
            },
        ),
        ("delivered", Record::Delivered { queue, upto: Seq(300) }),
        ("append", Record::Append { topic, offset, envelope: in_topic.clone(), body: in_memory() }),
        ("append-ref", Record::Append { topic, offset, envelope: in_topic, body: at(0) }),
        ("retain", Record::Retain { topic, first: Offset(6) }),
        ("define-queue", Record::DefineQueue { id: queue, vhost: vhost.clone(), spec: Box::new(spec) }),
        (
            "define-queue-limits",
            Record::DefineQueue { id: queue, vhost: vhost.clone(), spec: Box::new(limited) },
        ),
        (
            "define-queue-full",
            Record::DefineQueue { id: queue, vhost: vhost.clone(), spec: Box::new(all_priorities) },
        ),
        ("delete-queue", Record::DeleteQueue { id: queue }),
        ("define-exchange", Record::DefineExchange { vhost: vhost.clone(), spec: exchange }),
        ("define-exchange-arguments", Record::DefineExchange { vhost: vhost.clone(), spec: delayed }),
        ("delete-exchange", Record::DeleteExchange { vhost: vhost.clone(), name: name("x") }),
        ("bind", Record::Bind { vhost: vhost.clone(), binding: binding.clone() }),
        ("unbind", Record::Unbind { vhost: vhost.clone(), binding }),
        ("define-topic", Record::DefineTopic { id: topic, vhost, spec: topic_spec }),
        ("delete-topic", Record::DeleteTopic { id: topic }),
        ("start", Record::Start { clean: true }),
        ("tick", Record::Tick),
        ("spill", Record::Spill { queue, seq, body: in_memory() }),
        ("move", Record::Move { queue, seq, body: in_memory() }),
        ("move-ref", Record::Move { queue, seq, body: at(77) }),
        ("move-event", Record::MoveEvent { topic, offset, body: in_memory() }),
        ("move-event-ref", Record::MoveEvent { topic, offset, body: at(OPEN_BLOCK) }),
        ("snapshot-start", Record::SnapshotStart { queues: 300, topics: 4, time_ms: 1_700_000_000_000 }),
        ("original-lsn", Record::OriginalLsn { lsn: Lsn(4_000_000_000) }),
        ("queue-counters", Record::QueueCounters { queue, next: seq, delivered: Seq(6) }),
        ("topic-counters", Record::TopicCounters { topic, next: offset, trimmed_to: Lsn(5) }),
        ("deleted-events", Record::DeletedEvents { topic, count: 5 }),
        ("remove", Record::Remove { topic, offsets: SeqSet::from_unsorted(vec![Seq(3), Seq(4), Seq(300)]) }),
        ("erasure", Record::Erasure { blocks: SeqSet::one(Seq(1 << 32)) }),
        ("repair-gap", Record::RepairGap),
        (
            "feed-run",
            Record::Feed(FeedRecord::Run(crate::feed::Run {
                id: framegate_storage::Generation(7),
                first: Lsn(9),
            })),
        ),
        ("feed-unretained", Record::Feed(FeedRecord::Unretained(Some((name("/"), name("t"))), Lsn(9)))),
        ("feed-deleted", Record::Feed(FeedRecord::Deleted(None, Lsn(9)))),
        ("dedup", Record::Dedup { dedup: entry, lsn: Lsn(9), offset: Some(offset), time_ms: 77 }),
    ]
    .into_iter()
    .chain(group_samples())
    .collect()
}

fn group_samples() -> Vec<(&'static str, Record)> {
    let id = QueueId(0x40_0002);
    let topic = TopicId(3);
    let vhost = name("/");
    let plain = GroupSpec { start: GroupStart::Offset(Offset(9)), ..GroupSpec::new(name("t"), name("g")) };
    let sticky = GroupSpec {
        distribution: Distribution::Sticky(KeySource::Attribute(name("partitionkey"))),
        dead_letter_topic: Some(name("d")),
        ttl_ms: Some(7),
        lease_ms: Some(8),
        retry: Retry { attempts_max: 300, base_ms: 1, max_ms: u64::MAX, jitter_percent: 100 },
        ..plain.clone()
    };
    let filtered = GroupSpec { distribution: Distribution::Filtered, retry: Retry::AT_ONCE, ..plain.clone() };
    let define =
        |spec| Record::DefineGroup { id, topic, vhost: vhost.clone(), spec: Box::new(spec), floor: 9 };
    let offsets = SeqSet::from_unsorted(vec![Seq(0), Seq(1), Seq(400)]);
    let counts = GroupCounts {
        lost: 1,
        skipped: 2,
        expired: 3,
        dead_lettered: 4,
        dropped: 5,
        dropped_nested: 6,
        damaged: 7,
    };
    vec![
        ("define-group", define(plain)),
        ("define-group-sticky", define(sticky)),
        ("define-group-filtered", define(filtered.clone())),
        ("define-group-ordered", define(GroupSpec { distribution: Distribution::Ordered, ..filtered })),
        ("delete-group", Record::DeleteGroup { id }),
        ("seek-group", Record::SeekGroup { id, floor: 300 }),
        (
            "settle-group",
            Record::SettleGroup { id, outcome: Settled::DroppedNested, offsets: offsets.clone() },
        ),
        ("fail-group", Record::FailGroup { id, failed: vec![(0, 0), (1, 1_780_000_000_000), (400, 5)] }),
        (
            "group-state",
            Record::GroupState {
                id,
                delivered_below: 401,
                counts,
                settled: offsets,
                failed: vec![(2, 3, 4), (9, 1, 0)],
            },
        ),
    ]
}

fn encode(record: &Record) -> (Vec<u8>, Option<Body>) {
    let mut encoder = Encoder::default();
    let written = encoder.put(record, Some(&frame()), NEXT, "q");
    (encoder.take().0.concat(), written)
}

/// Decodes all records and returns their number.
fn read_all(bytes: &[u8]) -> Result<usize, String> {
    let mut reader = Reader::new(bytes);
    let mut count = 0;
    while reader.next(&FixedContext).map_err(|e| e.0)?.is_some() {
        count += 1;
    }
    Ok(count)
}

#[test]
fn encoding_matches_the_golden_vectors() {
    let mut text = String::new();
    for (label, record) in samples() {
        let hex: String = encode(&record).0.iter().map(|b| format!("{b:02x}")).collect();
        text += &format!("{label} {hex}\n");
    }
    assert_eq!(text, include_str!("../../tests/vectors/records.txt"), "the format changed:\n{text}");
}

#[test]
fn records_round_trip() {
    for (label, record) in samples() {
        let (bytes, written) = encode(&record);
        let mut expected = record;
        if let Record::Enqueue { body, .. }
        | Record::Append { body, .. }
        | Record::Move { body, .. }
        | Record::MoveEvent { body, .. } = &mut expected
        {
            *body = match *body {
                Body::At(at) if at.block.0 == OPEN_BLOCK => Body::InBlock { offset: at.offset, len: at.len },
                body => written.unwrap_or(body),
            };
            if let Body::InBlock { offset, len } = *body
                && written.is_some()
            {
                let stored = &bytes[offset as usize..][..len as usize];
                assert_eq!(stored, &frame().as_bytes()[..], "{label}");
            }
        }
        let read = Reader::new(&bytes).next(&FixedContext).expect(label).expect("one record");
        let is_spill = matches!(expected, Record::Spill { .. });
        assert_eq!(read, (!is_spill).then_some(expected), "{label}");
        assert_eq!(read_all(&bytes), Ok(1), "{label}");
    }
}

#[test]
fn reply_marker_is_stored_only_as_a_flag_that_release_0_1_1_ignores() {
    for (unmarked, topic) in [(plain(), plain().keys[0].clone()), (full(), name("k"))] {
        let mut marked = unmarked.clone();
        marked.deaths.push(Death::reply_marker(topic));
        let mut packed = pack_envelope(&marked, "q");
        assert_eq!(unpack_envelope(&packed, &name("q")), Some(marked));
        packed[0] &= 31;
        assert_eq!(packed, pack_envelope(&unmarked, "q"));
    }
    let mut renamed = plain();
    renamed.deaths.push(Death::reply_marker(name("other")));
    assert_eq!(unpack_envelope(&pack_envelope(&renamed, "q"), &name("q")), Some(renamed));
}

#[test]
fn plain_message_overhead_is_8_to_12_bytes() {
    let record = Record::Enqueue { queue: QueueId(3), seq: Seq(NEXT), envelope: plain(), body: in_memory() };
    let cost = encode(&record).0.len() - frame().as_bytes().len();
    assert!((8..=12).contains(&cost), "{cost} bytes");
}

#[test]
fn unknown_kind_is_skipped_only_if_flagged() {
    assert_eq!(read_all(&[200, 0x80, 2, 9, 9, 33, 0x80, 0]), Ok(2));
    let error = read_all(&[200, 0, 2, 9, 9]).expect_err("unknown");
    assert!(error.contains("200"), "{error}");
}

#[test]
fn truncated_or_mutated_input_never_panics() {
    let mut rng = TestRng::new(1);
    let mut next = |bound: usize| rng.below(bound as u64) as usize;
    let encoded: Vec<Vec<u8>> = samples().iter().map(|(_, record)| encode(record).0).collect();
    for bytes in &encoded {
        for cut in 1..bytes.len() {
            assert!(read_all(&bytes[..cut]).is_err(), "a truncated record must be rejected");
        }
    }
    let mut accepted = 0;
    for _ in 0..20_000 {
        let mut bytes = encoded[next(encoded.len())].clone();
        for _ in 0..=next(3) {
            let at = next(bytes.len());
            match next(3) {
                0 => bytes[at] ^= 1 << next(8),
                1 => bytes[at] = next(256) as u8,
                _ => bytes.insert(at, 0xff),
            }
        }
        accepted += usize::from(read_all(&bytes).is_ok());
    }
    assert!((100..20_000).contains(&accepted), "{accepted} were accepted");
}
