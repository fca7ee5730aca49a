//! Envelope encoding. A plain message takes 2 to 9 bytes, and flag bits select optional fields.
//!
//! ```text
//! envelope  [sequence number], time ms, [route], [extras]
//! flags     bit 0  the sequence number is present; otherwise it is the next one of the queue or topic
//!           bit 1  the route is present; otherwise the only routing key is the queue or topic name
//!           bit 2  the message is persistent
//!           bit 3  the extras are present
//!           bit 4  an omitted route uses the exchange "amq.topic" instead of the default exchange
//!           bit 5  the history ends with a reply marker that is not stored. Release 0.1.1 ignores this bit, but
//!                  would show a stored marker as a death.
//! route     exchange, list of routing keys
//! extras    presence mask u8, then the field of each set bit:
//!           0 priority (zigzag), 1 delivery time, 2 expiry time, 3 deduplication key and hash
//!           (16 + 8 bytes), 4 publisher, 5 attempts, 6 dead-letter history, 7 extension
//! extension presence mask u8, then the field of each set bit:
//!           0 TTL plus one or 0 (omitted if the expiry time implies it), 1 payload size,
//!           2 newest first (no field), 3 job group (8 bytes)
//! ```

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use crate::types::job_group::JobGroup;
use crate::types::message::{Death, DeathReason, Dedup, Envelope, Keys};
use crate::types::name::Name;

const SEQ: u8 = 1;
const ROUTE: u8 = 2;
const PERSISTENT: u8 = 4;
const EXTRAS: u8 = 8;
const TOPIC: u8 = 16;
const REPLY_COPY: u8 = 32;

/// The fields of an [`Envelope`] other than its route, time and persistence.
#[derive(Debug, Default)]
pub(crate) struct Extras {
    pub(crate) priority: Option<i32>,
    pub(crate) newest_first: bool,
    pub(crate) job_group: Option<JobGroup>,
    pub(crate) deliver_at_ms: u64,
    pub(crate) expires_at_ms: u64,
    ttl_ms: Option<u64>,
    dedup: Option<Dedup>,
    publisher: Option<Name>,
    pub(crate) attempts: u32,
    pub(crate) data_bytes: u32,
    deaths: Vec<Death>,
}

/// Encodes a sequence number and an envelope, and returns the record flags.
pub(super) fn encode(out: &mut Vec<u8>, seq: u64, next: u64, envelope: &Envelope, name: &str) -> u8 {
    let mut flags = 0;
    if seq != next {
        flags |= SEQ;
        put_varint(out, seq);
    }
    put_varint(out, envelope.time_ms);
    let key_is_name = envelope.keys.len() == 1 && envelope.keys[0] == *name;
    if key_is_name && envelope.exchange == *crate::AMQ_TOPIC {
        flags |= TOPIC;
    } else if !(key_is_name && envelope.exchange.is_empty()) {
        flags |= ROUTE;
        encode_text(out, &envelope.exchange);
        encode_keys(out, &envelope.keys);
    }
    if envelope.persistent {
        flags |= PERSISTENT;
    }
    let mut deaths = envelope.deaths.as_slice();
    if let Some((last, others)) = deaths.split_last()
        && last.reply_topic().is_some_and(|topic| Some(topic) == original_key(&envelope.keys, others))
    {
        flags |= REPLY_COPY;
        deaths = others;
    }
    let at = out.len();
    out.push(0);
    let mask = encode_extras(out, envelope, deaths);
    if mask == 0 {
        out.truncate(at);
    } else {
        out[at] = mask;
        flags |= EXTRAS;
    }
    flags
}

/// Returns the routing key that a message had before it was dead-lettered.
fn original_key<'a>(keys: &'a Keys, deaths: &'a [Death]) -> Option<&'a Name> {
    Death::first(deaths).map_or(keys, |death| &death.keys).first()
}

fn encode_extras(out: &mut Vec<u8>, envelope: &Envelope, deaths: &[Death]) -> u8 {
    let mut mask = 0;
    if let Some(priority) = envelope.priority {
        mask |= 1;
        put_varint(out, zigzag(priority));
    }
    if envelope.deliver_at_ms != 0 {
        mask |= 2;
        put_varint(out, envelope.deliver_at_ms);
    }
    if envelope.expires_at_ms != 0 {
        mask |= 4;
        put_varint(out, envelope.expires_at_ms);
    }
    if let Some(dedup) = &envelope.dedup {
        mask |= 8;
        out.extend_from_slice(&dedup.key);
        out.extend_from_slice(&dedup.content.to_le_bytes());
    }
    if let Some(publisher) = &envelope.publisher {
        mask |= 16;
        encode_text(out, publisher);
    }
    if envelope.attempts != 0 {
        mask |= 32;
        put_varint(out, envelope.attempts.into());
    }
    if !deaths.is_empty() {
        mask |= 64;
        put_varint(out, deaths.len() as u64);
        for death in deaths {
            encode_death(out, death);
        }
    }
    let at = out.len();
    out.push(0);
    let extension = encode_extension(out, envelope);
    if extension == 0 {
        out.truncate(at);
    } else {
        out[at] = extension;
        mask |= 128;
    }
    mask
}

fn encode_extension(out: &mut Vec<u8>, envelope: &Envelope) -> u8 {
    let mut mask = 0;
    if envelope.ttl_ms != implied_ttl(envelope.expires_at_ms, envelope.time_ms) {
        mask |= 1;
        put_varint(out, envelope.ttl_ms.map_or(0, |t| t.saturating_add(1)));
    }
    if envelope.data_bytes != 0 {
        mask |= 2;
        put_varint(out, envelope.data_bytes.into());
    }
    if envelope.newest_first {
        mask |= 4;
    }
    if let Some(group) = envelope.job_group {
        mask |= 8;
        out.extend_from_slice(&group.number().to_le_bytes());
    }
    mask
}

/// Returns the TTL implied by the expiry time, which need not be stored.
fn implied_ttl(expires_at_ms: u64, time_ms: u64) -> Option<u64> {
    (expires_at_ms != 0).then(|| expires_at_ms.saturating_sub(time_ms))
}

fn encode_death(out: &mut Vec<u8>, death: &Death) {
    encode_text(out, &death.queue);
    out.push(reason_code(death.reason));
    encode_text(out, &death.exchange);
    encode_keys(out, &death.keys);
    put_varint(out, death.count);
    put_varint(out, death.time_ms);
    put_varint(out, death.ttl_ms.map_or(0, |t| t.saturating_add(1)));
}

/// Decodes a sequence number and an envelope.
pub(super) fn decode(
    f: &mut Fields<'_>,
    flags: u8,
    next: u64,
    name: &Name,
) -> Result<(u64, Envelope), DecodeError> {
    let seq = if flags & SEQ != 0 { f.varint("sequence number")? } else { next };
    let time_ms = f.varint("time")?;
    let (exchange, keys) = if flags & ROUTE != 0 {
        (f.name("exchange")?, decode_keys(f)?)
    } else if flags & TOPIC != 0 {
        (Name::from_static(crate::AMQ_TOPIC), smallvec::smallvec![name.clone()])
    } else {
        (Name::default(), smallvec::smallvec![name.clone()])
    };
    let mut extras = if flags & EXTRAS != 0 { decode_extras(f, time_ms)? } else { Extras::default() };
    if flags & REPLY_COPY != 0 {
        let marker = original_key(&keys, &extras.deaths).cloned().map(Death::reply_marker);
        extras.deaths.extend(marker);
    }
    let envelope = Envelope {
        exchange,
        keys,
        persistent: flags & PERSISTENT != 0,
        priority: extras.priority,
        newest_first: extras.newest_first,
        job_group: extras.job_group,
        deliver_at_ms: extras.deliver_at_ms,
        expires_at_ms: extras.expires_at_ms,
        ttl_ms: extras.ttl_ms,
        time_ms,
        dedup: extras.dedup,
        publisher: extras.publisher,
        attempts: extras.attempts,
        data_bytes: extras.data_bytes,
        deaths: extras.deaths,
        annotations: None,
    };
    Ok((seq, envelope))
}

/// Decodes the extras of an envelope that has no sequence number, skipping its route.
pub(super) fn decode_extras_only(f: &mut Fields<'_>, flags: u8) -> Result<Extras, DecodeError> {
    let time_ms = skip_to_extras(f, flags)?;
    if flags & EXTRAS != 0 { decode_extras(f, time_ms) } else { Ok(Extras::default()) }
}

/// Decodes only the count of the first death, of an envelope that has no sequence number.
pub(super) fn decode_first_death_count(f: &mut Fields<'_>, flags: u8) -> Result<Option<u64>, DecodeError> {
    skip_to_extras(f, flags)?;
    let mask = if flags & EXTRAS != 0 { f.byte("field mask")? } else { 0 };
    if mask & 64 == 0 {
        return Ok(None);
    }
    decode_fields_before_deaths(f, mask)?;
    f.varint("dead-letter history length")?;
    skip_text(f, "queue")?;
    f.byte("reason")?;
    skip_route(f)?;
    f.varint("count").map(Some)
}

/// Returns the envelope's time.
fn skip_to_extras(f: &mut Fields<'_>, flags: u8) -> Result<u64, DecodeError> {
    let time_ms = f.varint("time")?;
    if flags & ROUTE != 0 {
        skip_route(f)?;
    }
    Ok(time_ms)
}

fn skip_route(f: &mut Fields<'_>) -> Result<(), DecodeError> {
    skip_text(f, "exchange")?;
    (0..f.varint("routing key count")?).try_for_each(|_| skip_text(f, "key"))
}

fn skip_text(f: &mut Fields<'_>, field: &str) -> Result<(), DecodeError> {
    let len = f.varint32(field)? as usize;
    f.bytes(len, field).map(drop)
}

fn decode_fields_before_deaths(f: &mut Fields<'_>, mask: u8) -> Result<Extras, DecodeError> {
    let mut envelope = Extras::default();
    if mask & 1 != 0 {
        envelope.priority = Some(unzigzag(f.varint32("priority")?));
    }
    if mask & 2 != 0 {
        envelope.deliver_at_ms = f.varint("delivery time")?;
    }
    if mask & 4 != 0 {
        envelope.expires_at_ms = f.varint("expiry time")?;
    }
    if mask & 8 != 0 {
        let mut dedup = Dedup { key: [0; 16], content: 0 };
        dedup.key.copy_from_slice(f.bytes(16, "deduplication key")?);
        let mut content = [0; 8];
        content.copy_from_slice(f.bytes(8, "content hash")?);
        dedup.content = u64::from_le_bytes(content);
        envelope.dedup = Some(dedup);
    }
    if mask & 16 != 0 {
        envelope.publisher = Some(f.name("publisher")?);
    }
    if mask & 32 != 0 {
        envelope.attempts = f.varint32("attempts")?;
    }
    Ok(envelope)
}

fn decode_extras(f: &mut Fields<'_>, time_ms: u64) -> Result<Extras, DecodeError> {
    let mask = f.byte("field mask")?;
    let mut envelope = decode_fields_before_deaths(f, mask)?;
    if mask & 64 != 0 {
        let count = f.varint("dead-letter history length")?;
        if count > crate::limits::DEATHS_MAX as u64 {
            return Err(DecodeError(format!("dead-letter history of {count} entries exceeds the limit")));
        }
        for _ in 0..count {
            envelope.deaths.push(decode_death(f)?);
        }
    }
    let extension = if mask & 128 != 0 { f.byte("extension mask")? } else { 0 };
    let implied = implied_ttl(envelope.expires_at_ms, time_ms);
    envelope.ttl_ms = if extension & 1 != 0 { f.varint("time to live")?.checked_sub(1) } else { implied };
    if extension & 2 != 0 {
        envelope.data_bytes = f.varint32("data bytes")?;
    }
    envelope.newest_first = extension & 4 != 0;
    if extension & 8 != 0 {
        let number = f.bytes(8, "job group")?.try_into().map_or(0, u64::from_le_bytes);
        envelope.job_group = JobGroup::from_number(number);
    }
    if extension > 15 {
        return Err(DecodeError(format!("envelope fields {extension:#x} are unknown to this version")));
    }
    Ok(envelope)
}

fn decode_death(f: &mut Fields<'_>) -> Result<Death, DecodeError> {
    Ok(Death {
        queue: f.name("queue")?,
        reason: reason_from_code(f.byte("reason")?)?,
        exchange: f.name("exchange")?,
        keys: decode_keys(f)?,
        count: f.varint("count")?,
        time_ms: f.varint("time")?,
        ttl_ms: f.varint("ttl")?.checked_sub(1),
    })
}

pub(crate) fn reason_code(reason: DeathReason) -> u8 {
    match reason {
        // 0.1.4 refuses an unknown code.
        DeathReason::Rejected | DeathReason::Disabled => 1,
        DeathReason::Expired => 2,
        DeathReason::MaxLen => 3,
        DeathReason::DeliveryLimit => 4,
        DeathReason::Undeliverable => 5,
    }
}

pub(crate) fn reason_from_code(code: u8) -> Result<DeathReason, DecodeError> {
    Ok(match code {
        1 => DeathReason::Rejected,
        2 => DeathReason::Expired,
        3 => DeathReason::MaxLen,
        4 => DeathReason::DeliveryLimit,
        5 => DeathReason::Undeliverable,
        _ => return Err(DecodeError(format!("unknown dead-letter reason {code}"))),
    })
}

pub(super) fn encode_text(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

fn encode_keys(out: &mut Vec<u8>, keys: &Keys) {
    put_varint(out, keys.len() as u64);
    for key in keys {
        encode_text(out, key);
    }
}

fn decode_keys(f: &mut Fields<'_>) -> Result<Keys, DecodeError> {
    let count = f.varint("routing key count")?;
    // Each key takes at least one byte.
    if count > f.rest.len() as u64 {
        return Err(DecodeError(format!("key count {count} exceeds the record length")));
    }
    (0..count).map(|_| f.name("key")).collect()
}

fn zigzag(value: i32) -> u64 {
    (((value << 1) ^ (value >> 31)) as u32).into()
}

fn unzigzag(value: u32) -> i32 {
    ((value >> 1) as i32) ^ -((value & 1) as i32)
}
