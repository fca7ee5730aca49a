//! Writes and reads a message's dead-letter history as `x-death`, `x-first-death-*` and `x-last-death-*` headers.
//!
//! A *death* is one entry of that history: the queue that dead-lettered the message, the reason and a count.

use framegate_broker::{Death, DeathReason, Name};
use framegate_frame::Frame;

use crate::codec::{Properties, Table, TableWriter, Value};
use crate::headers::private_properties;

/// Returns whether the broker replaces this header in a dead-lettered message.
pub(crate) fn is_header(key: &[u8]) -> bool {
    key == b"x-death" || key.starts_with(b"x-first-death-") || key.starts_with(b"x-last-death-")
}

/// Appends the history, newest first. `original` holds the publisher's properties.
pub(crate) fn put(table: &mut TableWriter<'_>, deaths: &[Death], original: &Properties<'_>) {
    let Some(last) = deaths.first() else { return };
    // `deaths` is sorted newest first, so search in reverse to find the oldest of equal timestamps.
    let Some(first) = deaths.iter().rev().min_by_key(|death| death.time_ms) else { return };
    // The routing key and the CC keys.
    let visible_keys = 1 + keys_in_cc(original);
    let mut entries = table.array("x-death");
    for death in deaths {
        let mut entry = entries.item_table();
        entry.long("count", i64::try_from(death.count).unwrap_or(i64::MAX));
        entry.text("reason", death.reason.as_str().as_bytes());
        entry.text("queue", death.queue.as_bytes());
        entry.time("time", death.time_ms / 1000);
        entry.text("exchange", death.exchange.as_bytes());
        let mut keys = entry.array("routing-keys");
        // BCC keys come last and must stay hidden.
        for key in death.keys.iter().take(visible_keys) {
            keys.item_text(key.as_bytes());
        }
        keys.end();
        if let Some(ttl_ms) = death.ttl_ms {
            entry.text("original-expiration", ttl_ms.to_string().as_bytes());
        }
        entry.end();
    }
    entries.end();
    for (which, death) in [("first", first), ("last", last)] {
        table.text(&format!("x-{which}-death-reason"), death.reason.as_str().as_bytes());
        table.text(&format!("x-{which}-death-queue"), death.queue.as_bytes());
        table.text(&format!("x-{which}-death-exchange"), death.exchange.as_bytes());
    }
}

/// Reads the history of a relayed message, so that its counts go on. Returns `None` unless all of it is valid.
pub(crate) fn read(frame: &Frame) -> Option<Vec<Death>> {
    // Most messages have none, and need not be parsed.
    frame.private().filter(|(_, escaped)| escaped.contains("x-death"))?;
    let private = private_properties(frame)?;
    let headers = Properties::parse(&private).ok()?.headers?;
    let Value::Array(entries) = headers.get("x-death")? else { return None };
    entries.iter().map(|entry| read_entry(entry, &headers)).collect()
}

fn read_entry(entry: Value<'_>, headers: &Table<'_>) -> Option<Death> {
    use DeathReason::{DeliveryLimit, Expired, MaxLen, Rejected, Undeliverable};
    let Value::Table(entry) = entry else { return None };
    let (Value::Int(count @ 1.., _), Value::Time(time_s), Value::Array(keys)) =
        (entry.get("count")?, entry.get("time")?, entry.get("routing-keys")?)
    else {
        return None;
    };
    let queue = entry.get("queue")?;
    let reason = entry.get("reason")?;
    // The header has whole seconds, but the first death must have the earliest time.
    let is_first = headers.get("x-first-death-queue") == Some(queue)
        && headers.get("x-first-death-reason") == Some(reason);
    Some(Death {
        queue: name(queue).filter(|queue| !queue.is_empty())?,
        reason: [Rejected, Expired, MaxLen, DeliveryLimit, Undeliverable]
            .into_iter()
            .find(|known| reason == Value::Str(known.as_str().as_bytes()))?,
        exchange: name(entry.get("exchange")?)?,
        keys: keys.iter().map(name).collect::<Option<_>>()?,
        count: count.unsigned_abs(),
        time_ms: time_s.checked_mul(1000)?.checked_add(u64::from(!is_first))?,
        ttl_ms: entry.get("original-expiration").and_then(name).and_then(|ttl| ttl.parse().ok()),
    })
}

fn name(value: Value<'_>) -> Option<Name> {
    let Value::Str(bytes) = value else { return None };
    Name::new(std::str::from_utf8(bytes).ok()?).ok()
}

fn keys_in_cc(original: &Properties<'_>) -> usize {
    match original.headers.and_then(|headers| headers.get("CC")) {
        Some(Value::Array(keys)) => keys.iter().count(),
        _ => 0,
    }
}
