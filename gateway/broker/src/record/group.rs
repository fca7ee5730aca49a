//! Records of consumer groups.
//!
//! ```text
//! DefineGroup  id, topic, vhost, topic name, name, floor,
//!              flags u8 (bit 0 dead-letter topic, 1 TTL, 2 lease), [dead-letter topic], [TTL], [lease],
//!              distribution u8 (0 load-balance, 1 sticky by routing key, 2 sticky by attribute,
//!              3 sticky by header, 4 filtered, 5 ordered), [attribute or header name],
//!              attempt limit, base delay, maximum delay, jitter u8
//! DeleteGroup  id
//! SeekGroup    id, floor
//! SettleGroup  id, outcome u8 (an index into `SETTLED`), offset ranges as in `Ack`
//! FailGroup    id, then for each event: gap after the previous offset, retry time (0: immediately)
//! GroupState   id, delivery watermark,
//!              event counts (lost, skipped, expired, dead-lettered, dropped, dropped as nested, damaged),
//!              list of failed events (gap after the previous offset, attempts, retry time),
//!              settled offset ranges as in `Ack`
//! ```
//! The *floor* is a group's lowest unsettled offset. A start position is stored as the floor it resolves to.

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::encode::encode_seqs;
use super::envelope::encode_text;
use super::{Record, RecordKind};
use crate::types::group::{Distribution, GroupCounts, GroupSpec, GroupStart, KeySource, Retry};
use crate::types::ids::{Offset, QueueId, TopicId};

/// The outcome of a settled group offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settled {
    /// A member acknowledged the event.
    Acked,
    /// No member's filter matched.
    Skipped,
    Expired,
    DeadLettered,
    /// The group has no dead-letter topic.
    Dropped,
    /// The event was already a dead letter.
    DroppedNested,
    /// The body could not be read.
    Damaged,
}

const SETTLED: [Settled; 7] = [
    Settled::Acked,
    Settled::Skipped,
    Settled::Expired,
    Settled::DeadLettered,
    Settled::Dropped,
    Settled::DroppedNested,
    Settled::Damaged,
];

/// Encodes the content of a group record.
pub(super) fn encode(out: &mut Vec<u8>, record: &Record) {
    match record {
        Record::DefineGroup { id, topic, vhost, spec, floor } => {
            put_varint(out, id.0.into());
            put_varint(out, topic.0.into());
            encode_text(out, vhost);
            encode_spec(out, spec, *floor);
        }
        Record::DeleteGroup { id } => put_varint(out, id.0.into()),
        Record::SeekGroup { id, floor } => {
            put_varint(out, id.0.into());
            put_varint(out, *floor);
        }
        Record::SettleGroup { id, outcome, offsets } => {
            put_varint(out, id.0.into());
            out.push(SETTLED.iter().position(|s| s == outcome).unwrap_or(0) as u8);
            encode_seqs(out, offsets);
        }
        Record::FailGroup { id, failed } => {
            put_varint(out, id.0.into());
            let mut end = 0;
            for (offset, due_ms) in failed {
                put_varint(out, offset.saturating_sub(end));
                put_varint(out, *due_ms);
                end = offset + 1;
            }
        }
        Record::GroupState { id, delivered_below, counts, settled, failed } => {
            put_varint(out, id.0.into());
            put_varint(out, *delivered_below);
            let c = counts;
            for count in
                [c.lost, c.skipped, c.expired, c.dead_lettered, c.dropped, c.dropped_nested, c.damaged]
            {
                put_varint(out, count);
            }
            put_varint(out, failed.len() as u64);
            let mut end = 0;
            for (offset, attempts, due_ms) in failed {
                put_varint(out, offset.saturating_sub(end));
                put_varint(out, (*attempts).into());
                put_varint(out, *due_ms);
                end = offset + 1;
            }
            encode_seqs(out, settled);
        }
        _ => debug_assert!(false, "not a group record"),
    }
}

fn encode_spec(out: &mut Vec<u8>, spec: &GroupSpec, floor: u64) {
    encode_text(out, &spec.topic);
    encode_text(out, &spec.name);
    put_varint(out, floor);
    let bits = [spec.dead_letter_topic.is_some(), spec.ttl_ms.is_some(), spec.lease_ms.is_some()];
    out.push(bits.iter().enumerate().fold(0, |byte, (n, bit)| byte | (u8::from(*bit) << n)));
    if let Some(dead_letter_topic) = &spec.dead_letter_topic {
        encode_text(out, dead_letter_topic);
    }
    for ms in [spec.ttl_ms, spec.lease_ms].into_iter().flatten() {
        put_varint(out, ms);
    }
    let (code, name) = match &spec.distribution {
        Distribution::LoadBalance => (0, None),
        Distribution::Sticky(KeySource::RoutingKey) => (1, None),
        Distribution::Sticky(KeySource::Attribute(name)) => (2, Some(name)),
        Distribution::Sticky(KeySource::Header(name)) => (3, Some(name)),
        Distribution::Filtered => (4, None),
        Distribution::Ordered => (5, None),
    };
    out.push(code);
    if let Some(name) = name {
        encode_text(out, name);
    }
    put_varint(out, spec.retry.attempts_max.into());
    put_varint(out, spec.retry.base_ms);
    put_varint(out, spec.retry.max_ms);
    out.push(spec.retry.jitter_percent);
}

/// Decodes the content of a group record.
pub(super) fn decode(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    let id = QueueId(f.varint32("group")?);
    Ok(match kind {
        RecordKind::DefineGroup => {
            let topic = TopicId(f.varint32("topic")?);
            let vhost = f.name("vhost")?;
            let (spec, floor) = decode_spec(f)?;
            Record::DefineGroup { id, topic, vhost, spec: Box::new(spec), floor }
        }
        RecordKind::SeekGroup => Record::SeekGroup { id, floor: f.varint("lowest unsettled offset")? },
        RecordKind::SettleGroup => {
            let code = f.byte("outcome")?;
            let outcome = SETTLED.get(usize::from(code)).copied();
            let outcome = outcome.ok_or_else(|| DecodeError(format!("unknown settlement outcome {code}")))?;
            Record::SettleGroup { id, outcome, offsets: f.seqs()? }
        }
        RecordKind::FailGroup => {
            let mut failed = Vec::new();
            let mut end = 0_u64;
            while !f.rest.is_empty() {
                let offset = decode_offset(f, &mut end)?;
                failed.push((offset, f.varint("retry time")?));
            }
            Record::FailGroup { id, failed }
        }
        RecordKind::GroupState => {
            let delivered_below = f.varint("delivery watermark")?;
            let mut count = || f.varint("event count");
            let counts = GroupCounts {
                lost: count()?,
                skipped: count()?,
                expired: count()?,
                dead_lettered: count()?,
                dropped: count()?,
                dropped_nested: count()?,
                damaged: count()?,
            };
            let mut failed = Vec::new();
            let mut end = 0;
            for _ in 0..f.varint("failed event count")? {
                failed.push((
                    decode_offset(f, &mut end)?,
                    f.varint32("attempt count")?,
                    f.varint("retry time")?,
                ));
            }
            Record::GroupState { id, delivered_below, counts, settled: f.seqs()?, failed }
        }
        _ => Record::DeleteGroup { id },
    })
}

fn decode_offset(f: &mut Fields<'_>, end: &mut u64) -> Result<u64, DecodeError> {
    let offset = end.checked_add(f.varint("offset")?).filter(|o| *o < u64::MAX);
    let offset = offset.ok_or_else(|| DecodeError("offset overflow".to_owned()))?;
    *end = offset + 1;
    Ok(offset)
}

fn decode_spec(f: &mut Fields<'_>) -> Result<(GroupSpec, u64), DecodeError> {
    let topic = f.name("topic")?;
    let name = f.name("name")?;
    let floor = f.varint("lowest unsettled offset")?;
    let bits = f.byte("flags")?;
    let dead_letter_topic = if bits & 1 != 0 { Some(f.name("dead-letter topic")?) } else { None };
    let ttl_ms = if bits & 2 != 0 { Some(f.varint("ttl")?) } else { None };
    let lease_ms = if bits & 4 != 0 { Some(f.varint("lease duration")?) } else { None };
    let distribution = match f.byte("distribution")? {
        0 => Distribution::LoadBalance,
        1 => Distribution::Sticky(KeySource::RoutingKey),
        2 => Distribution::Sticky(KeySource::Attribute(f.name("attribute")?)),
        3 => Distribution::Sticky(KeySource::Header(f.name("header")?)),
        4 => Distribution::Filtered,
        5 => Distribution::Ordered,
        code => return Err(DecodeError(format!("unknown distribution {code}"))),
    };
    let retry = Retry {
        attempts_max: f.varint32("attempt count")?,
        base_ms: f.varint("base delay")?,
        max_ms: f.varint("maximum delay")?,
        jitter_percent: f.byte("jitter")?,
    };
    let start = GroupStart::Offset(Offset(floor));
    let spec = GroupSpec {
        start,
        distribution,
        retry,
        dead_letter_topic,
        ttl_ms,
        lease_ms,
        ..GroupSpec::new(topic, name)
    };
    Ok((spec, floor))
}
