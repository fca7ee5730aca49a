//! Records that define queues, exchanges, topics and bindings. They are rare, so size is not optimized.
//!
//! ```text
//! DefineQueue     id, vhost, queue
//! UpdateQueue     id, queue (since format 2)
//! DefineExchange  vhost, name, type name,
//!                 flags u8 (bit 0 durable, 1 auto-delete, 2 internal, 3 alternate exchange, 4 arguments),
//!                 [alternate exchange], [arguments]
//! DeleteExchange  vhost, name
//! Bind, Unbind    vhost, exchange, target type u8 (0 queue, 1 exchange, 2 topic), target, key, arguments
//! DefineTopic     id, vhost, topic
//! DeclareTopic    id, topic (since format 2)
//!
//! queue      name, flags u8 (bit 0 durable, 1 auto-delete, 2 deliver-durable, 3 dead-letter exchange,
//!            4 dead-letter key, 5 limits), [dead-letter exchange], [dead-letter key], [limits],
//!            list of (argument name, value as text)
//! limits     presence mask varint, then the field of each set bit:
//!            0 maximum priority u8, 1 job queue (no field), 2 message TTL, 3 queue expiry,
//!            4 maximum length, 5 maximum size, 6 overflow policy u8 (1 reject, 2 reject and dead-letter),
//!            7 single active consumer (no field), 8 delivery limit
//! topic      name, maximum age, maximum size (each stored plus one, with 0 for `None`)
//! arguments  list of (name, type u8, value)
//! ```
//!
//! The maximum priority of a job queue is not among its limits, but is its last argument, `x-max-priority`.

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use super::{Record, RecordKind};
use crate::types::arguments::names::MAX_PRIORITY;
use crate::types::definition::{
    Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HeaderValue, Overflow, QueueProperties,
    QueueSpec, TopicSpec,
};
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;

/// Encodes the content of a definition record.
pub(super) fn encode(out: &mut Vec<u8>, record: &Record) {
    match record {
        Record::DefineQueue { id, vhost, spec } => {
            put_varint(out, id.0.into());
            encode_text(out, vhost);
            encode_queue(out, spec);
        }
        Record::DefineExchange { vhost, spec } => {
            encode_text(out, vhost);
            encode_text(out, &spec.name);
            encode_text(out, spec.kind.as_str());
            let arguments = spec.kind.arguments();
            let alternate = spec.alternate.is_some();
            let bits = [spec.durable, spec.auto_delete, spec.internal, alternate, !arguments.is_empty()];
            out.push(pack(&bits));
            if let Some(alternate) = &spec.alternate {
                encode_text(out, alternate);
            }
            if !arguments.is_empty() {
                encode_arguments(out, &arguments);
            }
        }
        Record::DeleteExchange { vhost, name } => {
            encode_text(out, vhost);
            encode_text(out, name);
        }
        Record::Bind { vhost, binding } | Record::Unbind { vhost, binding } => {
            encode_text(out, vhost);
            encode_binding(out, binding);
        }
        Record::DefineTopic { id, vhost, spec } => {
            put_varint(out, id.0.into());
            encode_text(out, vhost);
            encode_topic(out, spec);
        }
        Record::DeclareTopic { id, spec } => {
            put_varint(out, id.0.into());
            encode_topic(out, spec);
        }
        Record::UpdateQueue { id, spec } => {
            put_varint(out, id.0.into());
            encode_queue(out, spec);
        }
        _ => debug_assert!(false, "not a definition"),
    }
}

fn encode_topic(out: &mut Vec<u8>, spec: &TopicSpec) {
    encode_text(out, &spec.name);
    put_varint(out, spec.age_ms_max.map_or(0, |v| v.saturating_add(1)));
    put_varint(out, spec.bytes_max.map_or(0, |v| v.saturating_add(1)));
}

fn encode_queue(out: &mut Vec<u8>, spec: &QueueSpec) {
    let properties = &spec.properties;
    encode_text(out, &spec.name);
    let exchange = &properties.dead_letter_exchange;
    let key = &properties.dead_letter_key;
    let (mask, limits) = encode_limits(properties);
    let bits = [
        spec.durable,
        spec.auto_delete,
        properties.deliver_durable,
        exchange.is_some(),
        key.is_some(),
        mask != 0,
    ];
    out.push(pack(&bits));
    for name in [exchange, key].into_iter().flatten() {
        encode_text(out, name);
    }
    if mask != 0 {
        put_varint(out, mask);
        out.extend_from_slice(&limits);
    }
    let arguments = properties.other_arguments();
    put_varint(out, arguments.len() as u64);
    for (name, value) in &arguments {
        encode_text(out, name);
        encode_text(out, value);
    }
}

/// Encodes a queue's ordering and limits. Returns the mask and the fields that follow it.
fn encode_limits(properties: &QueueProperties) -> (u64, Vec<u8>) {
    let mut mask = 0;
    let mut out = Vec::new();
    if let Some(max) = properties.effective_max_priority() {
        mask |= 1;
        out.push(max);
    }
    if properties.is_job_queue {
        mask |= 2;
    }
    for (bit, value) in [
        (4, properties.message_ttl_ms),
        (8, properties.expires_ms),
        (16, properties.length_max),
        (32, properties.bytes_max),
    ] {
        if let Some(value) = value {
            mask |= bit;
            put_varint(&mut out, value);
        }
    }
    let overflow = match properties.overflow {
        Overflow::DropHead => 0,
        Overflow::RejectPublish => 1,
        Overflow::RejectPublishDeadLetter => 2,
    };
    if overflow != 0 {
        mask |= 64;
        out.push(overflow);
    }
    if properties.single_active {
        mask |= 128;
    }
    if let Some(limit) = properties.delivery_limit {
        mask |= 256;
        put_varint(&mut out, limit.into());
    }
    (mask, out)
}

/// Decodes a queue's ordering and limits.
fn decode_limits(f: &mut Fields<'_>, properties: &mut QueueProperties) -> Result<(), DecodeError> {
    let mask = f.varint("property mask")?;
    if mask >= 512 {
        // Ignoring an unknown property would change the queue's behaviour.
        return Err(DecodeError(format!("queue properties {mask:#x} are unknown to this version")));
    }
    if mask & 1 != 0 {
        properties.max_priority = Some(f.byte("maximum priority")?);
    }
    properties.is_job_queue = mask & 2 != 0;
    let mut optional = |bit, field| if mask & bit != 0 { f.varint(field).map(Some) } else { Ok(None) };
    properties.message_ttl_ms = optional(4, "message ttl")?;
    properties.expires_ms = optional(8, "queue expiry")?;
    properties.length_max = optional(16, "maximum length")?;
    properties.bytes_max = optional(32, "maximum size")?;
    if mask & 64 != 0 {
        properties.overflow = match f.byte("overflow")? {
            1 => Overflow::RejectPublish,
            2 => Overflow::RejectPublishDeadLetter,
            code => return Err(DecodeError(format!("unknown overflow policy {code}"))),
        };
    }
    properties.single_active = mask & 128 != 0;
    if mask & 256 != 0 {
        properties.delivery_limit = Some(f.varint32("delivery limit")?);
    }
    Ok(())
}

fn encode_binding(out: &mut Vec<u8>, binding: &BindingSpec) {
    encode_text(out, &binding.exchange);
    let (bit, target) = match &binding.target {
        BindTarget::Queue(name) => (0, name),
        BindTarget::Exchange(name) => (1, name),
        BindTarget::Topic(name) => (2, name),
    };
    out.push(bit);
    encode_text(out, target);
    encode_text(out, &binding.key);
    encode_arguments(out, &binding.arguments);
}

fn encode_arguments(out: &mut Vec<u8>, arguments: &Arguments) {
    put_varint(out, arguments.len() as u64);
    for (name, value) in arguments {
        encode_text(out, name);
        encode_value(out, value);
    }
}

fn encode_value(out: &mut Vec<u8>, value: &HeaderValue<'_>) {
    match value {
        HeaderValue::Null => out.push(0),
        HeaderValue::Bool(v) => out.extend_from_slice(&[1, u8::from(*v)]),
        HeaderValue::Int(v) => {
            out.push(2);
            out.extend_from_slice(&v.to_le_bytes());
        }
        HeaderValue::Float(v) => {
            out.push(3);
            out.extend_from_slice(&v.to_bits().to_le_bytes());
        }
        HeaderValue::Text(v) => {
            out.push(4);
            encode_text(out, v);
        }
        HeaderValue::Bytes(v) => {
            out.push(5);
            put_varint(out, v.len() as u64);
            out.extend_from_slice(v);
        }
        HeaderValue::Time(v) => {
            out.push(6);
            out.extend_from_slice(&v.to_le_bytes());
        }
    }
}

/// Decodes the content of a definition record.
pub(super) fn decode(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    Ok(match kind {
        RecordKind::DefineQueue => Record::DefineQueue {
            id: QueueId(f.varint32("id")?),
            vhost: f.name("vhost")?,
            spec: Box::new(decode_queue(f)?),
        },
        RecordKind::DefineExchange => {
            Record::DefineExchange { vhost: f.name("vhost")?, spec: decode_exchange(f)? }
        }
        RecordKind::DeleteExchange => {
            Record::DeleteExchange { vhost: f.name("vhost")?, name: f.name("name")? }
        }
        RecordKind::Bind => Record::Bind { vhost: f.name("vhost")?, binding: decode_binding(f)? },
        RecordKind::Unbind => Record::Unbind { vhost: f.name("vhost")?, binding: decode_binding(f)? },
        RecordKind::DeclareTopic => {
            Record::DeclareTopic { id: TopicId(f.varint32("id")?), spec: decode_topic(f)? }
        }
        RecordKind::UpdateQueue => {
            Record::UpdateQueue { id: QueueId(f.varint32("id")?), spec: Box::new(decode_queue(f)?) }
        }
        _ => Record::DefineTopic {
            id: TopicId(f.varint32("id")?),
            vhost: f.name("vhost")?,
            spec: decode_topic(f)?,
        },
    })
}

fn decode_topic(f: &mut Fields<'_>) -> Result<TopicSpec, DecodeError> {
    Ok(TopicSpec {
        name: f.name("name")?,
        age_ms_max: f.varint("maximum age")?.checked_sub(1),
        bytes_max: f.varint("maximum size")?.checked_sub(1),
    })
}

fn decode_queue(f: &mut Fields<'_>) -> Result<QueueSpec, DecodeError> {
    let name = f.name("name")?;
    let bits = f.byte("flags")?;
    let mut optional =
        |bit: u8| if bits & bit != 0 { f.name("dead-letter exchange or key").map(Some) } else { Ok(None) };
    let dead_letter_exchange = optional(8)?;
    let dead_letter_key = optional(16)?;
    let mut properties = QueueProperties {
        deliver_durable: bits & 4 != 0,
        dead_letter_exchange,
        dead_letter_key,
        ..QueueProperties::default()
    };
    if bits & 32 != 0 {
        decode_limits(f, &mut properties)?;
    }
    let count = f.varint("arguments")?.min(f.rest.len() as u64);
    properties.arguments = (0..count)
        .map(|_| Ok((f.name("argument")?, f.text("value")?.to_owned())))
        .collect::<Result<_, _>>()?;
    if properties.is_job_queue
        && let Some(index) = properties.arguments.iter().rposition(|(name, _)| name == MAX_PRIORITY)
    {
        properties.max_priority = properties.arguments.remove(index).1.parse().ok();
    }
    Ok(QueueSpec {
        name,
        prefix: "",
        durable: bits & 1 != 0,
        exclusive: false,
        auto_delete: bits & 2 != 0,
        properties,
    })
}

fn decode_exchange(f: &mut Fields<'_>) -> Result<ExchangeSpec, DecodeError> {
    let name = f.name("name")?;
    let type_name = f.text("exchange type")?;
    let bits = f.byte("flags")?;
    let alternate = if bits & 8 != 0 { Some(f.name("alternate exchange")?) } else { None };
    let arguments = if bits & 16 != 0 { decode_arguments(f)? } else { Arguments::new() };
    let kind = ExchangeKind::declared(type_name, &arguments).map_err(|e| DecodeError(e.to_string()))?;
    Ok(ExchangeSpec {
        name,
        kind,
        durable: bits & 1 != 0,
        auto_delete: bits & 2 != 0,
        internal: bits & 4 != 0,
        alternate,
    })
}

fn decode_arguments(f: &mut Fields<'_>) -> Result<Arguments, DecodeError> {
    let count = f.varint("arguments")?.min(f.rest.len() as u64);
    (0..count).map(|_| Ok((f.name("argument")?, decode_value(f)?))).collect()
}

fn decode_binding(f: &mut Fields<'_>) -> Result<BindingSpec, DecodeError> {
    let exchange = f.name("exchange")?;
    let target: fn(Name) -> BindTarget = match f.byte("target")? {
        0 => BindTarget::Queue,
        1 => BindTarget::Exchange,
        2 => BindTarget::Topic,
        other => return Err(DecodeError(format!("unknown binding target type {other}"))),
    };
    let target = target(f.name("target")?);
    let key = f.name("key")?;
    let arguments = decode_arguments(f)?;
    Ok(BindingSpec { exchange, target, key, arguments })
}

fn decode_value(f: &mut Fields<'_>) -> Result<HeaderValue<'static>, DecodeError> {
    let code = f.byte("type")?;
    let mut fixed64 = || -> Result<[u8; 8], DecodeError> {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(f.bytes(8, "value")?);
        Ok(bytes)
    };
    Ok(match code {
        0 => HeaderValue::Null,
        1 => HeaderValue::Bool(f.byte("value")? != 0),
        2 => HeaderValue::Int(i64::from_le_bytes(fixed64()?)),
        3 => HeaderValue::Float(f64::from_bits(u64::from_le_bytes(fixed64()?))),
        4 => HeaderValue::Text(f.text("value")?.to_owned().into()),
        5 => {
            let len = f.varint32("value")? as usize;
            HeaderValue::Bytes(f.bytes(len, "value")?.to_vec().into())
        }
        6 => HeaderValue::Time(u64::from_le_bytes(fixed64()?)),
        _ => return Err(DecodeError(format!("unknown argument type {code}"))),
    })
}

/// Packs flags into a byte, least significant bit first.
fn pack(bits: &[bool]) -> u8 {
    bits.iter().enumerate().fold(0, |byte, (n, bit)| byte | (u8::from(*bit) << n))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_queue_stores_its_maximum_priority_as_an_argument() {
        let stored = b"\x01q\x21\x02\x02\x0ax-overflow\x09drop-head\x0ex-max-priority\x015";
        let spec = decode_queue(&mut Fields { rest: stored }).unwrap();
        let expected = QueueProperties {
            is_job_queue: true,
            max_priority: Some(5),
            arguments: vec![(Name::from_static("x-overflow"), "drop-head".to_owned())],
            ..QueueProperties::default()
        };
        assert_eq!(spec.properties, expected);
        let mut encoded = Vec::new();
        encode_queue(&mut encoded, &spec);
        assert_eq!(encoded, stored);
    }
}
