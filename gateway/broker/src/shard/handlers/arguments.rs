//! Keeps the records of declared arguments in the key-value store, as `queue/NAME` and `topic/NAME`.
//!
//! They are not part of a queue's definition, whose arguments are compared on redeclaration.

use super::{Shard, kv, restrictions};
use crate::invariant::Invariant as _;
use crate::shared::{ArgumentRecord, ObjectKind};
use crate::state::{QueueState, StoredValue};
use crate::types::arguments::DeclaredArguments;
use crate::types::arguments::names::{DELIVER, DELIVERY_LIMIT};
use crate::types::definition::QueueSpec;
use crate::types::kv::WriteBatch;
use crate::types::marks::Mark;
use crate::types::name::Name;

const NAMESPACE: &str = "framegate.arguments";

fn key_prefix(kind: ObjectKind) -> &'static str {
    if kind == ObjectKind::Topic { "topic/" } else { "queue/" }
}

/// Reads the stored records. Blocks. A record that cannot be read is skipped, because no message depends on it.
pub(super) fn recover(shard: &Shard) {
    let values = shard.log.logged().kv.iter().filter(|value| value.key.namespace == NAMESPACE);
    for StoredValue { key, body } in values {
        let object = [ObjectKind::Queue, ObjectKind::Topic].into_iter().find_map(|kind| {
            Some((key.vhost.clone(), kind, Name::stored(key.key.strip_prefix(key_prefix(kind))?).ok()?))
        });
        let json =
            kv::fetch(&shard.log, *body).and_then(|frame| String::from_utf8(frame.data().to_vec()).ok());
        if json.is_none() {
            tracing::warn!(vhost = ?key.vhost, key = ?key.key, "declared arguments cannot be read");
        }
        if let Some(object) = object {
            // An empty record shows nothing, but is still deleted with its object.
            let record =
                ArgumentRecord { json: json.unwrap_or_default(), is_stored: true, is_reported: false };
            shard.ctx.shared.arguments.replace(object, Some(record));
        }
    }
}

/// Sets the record of a new object, in the block that defines it. This also replaces a record whose object
/// release 0.1.1 has deleted.
pub(super) fn set(
    shard: &mut Shard,
    vhost: &Name,
    kind: ObjectKind,
    name: &Name,
    json: Option<String>,
    is_durable: bool,
) {
    let stored = json.clone().filter(|_| is_durable);
    let record = json.map(|json| ArgumentRecord { json, is_stored: is_durable, is_reported: false });
    let previous = shard.ctx.shared.arguments.replace((vhost.clone(), kind, name.clone()), record);
    if stored.is_none() && !previous.is_some_and(|record| record.is_stored) {
        return;
    }
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(NAMESPACE));
    let key = format!("{}{name}", key_prefix(kind));
    match stored {
        Some(json) => batch.put(&key, json.as_bytes()),
        None => batch.delete(&key),
    }
    for write in batch.into_parts().0 {
        if let Some(write) = write.ok().invariant("a name and a record fit a key-value entry") {
            kv::write(shard, write, None);
        }
    }
}

/// Removes the record of a deleted object.
pub(super) fn remove(shard: &mut Shard, vhost: &Name, kind: ObjectKind, name: &Name) {
    set(shard, vhost, kind, name, None, false);
}

/// Warns once if an accepted redeclaration asks for something that the queue's first protocol has ignored.
pub(super) fn report_ineffective(shard: &Shard, state: &QueueState, requested: &QueueSpec) {
    let current = &state.spec.properties;
    let requested = &requested.properties;
    let is_unlimited = || {
        current.delivery_limit.is_none() && !restrictions::applies(shard, state.id, Mark::RetainsExhausted)
    };
    let argument = if requested.delivery_limit.is_some() && is_unlimited() {
        DELIVERY_LIMIT
    } else if requested.deliver_durable && !current.deliver_durable {
        DELIVER
    } else {
        return;
    };
    let vhost = &state.vhost;
    let queue = &state.spec.name;
    if shard.ctx.shared.arguments.should_report(&(vhost.clone(), ObjectKind::Queue, queue.clone())) {
        tracing::warn!(?vhost, ?queue, argument, "the queue keeps the behaviour of its first declaration");
    }
}

/// Returns a queue's definition with its record, and the marks that clients can see.
pub(super) fn declared_spec(shard: &Shard, state: &QueueState) -> QueueSpec {
    let mut spec = state.spec.clone();
    if let Some(json) = shard.ctx.shared.arguments.get(&state.vhost, ObjectKind::Queue, &spec.name) {
        spec.properties.declared = Some(Box::new(DeclaredArguments::Record(json)));
    }
    if restrictions::applies(shard, state.id, Mark::RetainsExhausted) {
        spec.properties.retain_exhausted();
    }
    for mark in [Mark::LimitedIfDeadLettering, Mark::LimitedByDefault] {
        if spec.properties.is_quorum() && restrictions::applies(shard, state.id, mark) {
            spec.properties.marks.insert(mark);
        }
    }
    spec
}
