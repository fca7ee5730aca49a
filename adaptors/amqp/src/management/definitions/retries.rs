//! Exports and imports the rules of retries and deliveries that RabbitMQ's arguments cannot express, as members of a queue's entry
//! that RabbitMQ ignores.

use std::borrow::Cow;

use framegate_broker::QueueProperties;
use serde_json::Value;

use crate::management::fields::Fields;

/// The delivery limit of a classic queue, on which AMQP ignores [`ARGUMENT`], and RabbitMQ refuses it.
const LIMIT: &str = "framegate_delivery_limit";
/// Whether the queue has the rules of a MessageX SDK.
const RETAINS: &str = "framegate_retains_exhausted";
/// Whether a quorum queue has the default delivery limit even without a dead-letter exchange, as in RabbitMQ 4.
const DEFAULT_LIMIT: &str = "framegate_default_delivery_limit";
/// Whether a classic queue delivers a message only once it is durable. AMQP ignores [`DELIVER_ARGUMENT`].
const DELIVERS_DURABLE: &str = "framegate_deliver_durable";
const DELIVER_ARGUMENT: &str = "x-deliver";
const ARGUMENT: &str = "x-delivery-limit";

/// Returns whether a file was exported by RabbitMQ 4 or later, whose quorum queues have a default delivery limit.
pub(super) fn implies_default_limit(file: &Value) -> bool {
    let version = file["rabbit_version"].as_str().or(file["rabbitmq_version"].as_str());
    let major = version.and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= 4)
}

/// States the default delivery limit in the queue entries of such a file.
pub(super) fn add_default_limit(queues: &mut [Value]) {
    for entry in queues.iter_mut().filter_map(Value::as_object_mut) {
        entry.entry(DEFAULT_LIMIT).or_insert(Value::Bool(true));
    }
}

/// Adds the rules of a queue to its entry.
pub(super) fn export(properties: &QueueProperties, entry: &mut Value) {
    if let Some(limit) = properties.delivery_limit.filter(|_| !properties.is_quorum()) {
        entry[LIMIT] = limit.into();
        if let Value::Object(arguments) = &mut entry["arguments"] {
            arguments.shift_remove(ARGUMENT);
        }
    }
    if properties.deliver_durable && !properties.is_quorum() && !properties.is_job_queue {
        entry[DELIVERS_DURABLE] = true.into();
        if let Value::Object(arguments) = &mut entry["arguments"] {
            arguments.shift_remove(DELIVER_ARGUMENT);
        }
    }
    if properties.is_limited_by_default() {
        entry[DEFAULT_LIMIT] = true.into();
    }
    if properties.retains_exhausted() {
        entry[RETAINS] = true.into();
    }
}

/// Returns the entry without the argument that its rules replace, which would be reported as not enforced.
pub(super) fn without_argument(entry: Fields<'_>) -> Cow<'_, Value> {
    let mut value = Cow::Borrowed(entry.0);
    if entry.get(LIMIT).is_some()
        && let Some(Value::Object(arguments)) = value.to_mut().get_mut("arguments")
    {
        arguments.shift_remove(ARGUMENT);
    }
    value
}

/// Applies the rules of an entry to its queue.
pub(super) fn import(entry: Fields<'_>, properties: &mut QueueProperties) -> Result<(), String> {
    if let Some(limit) = entry.integer::<u32>(LIMIT, "an integer from 0 to 4294967295")? {
        // An export of 0.1.4 has both, and either may have been edited.
        let argument = entry.object("arguments")?.get(ARGUMENT);
        if let Some(other) =
            argument.filter(|other| other.as_u64().map(|n| n.min(u32::MAX.into())) != Some(limit.into()))
        {
            return Err(format!(
                "{ARGUMENT} {:.40} differs from {LIMIT} {limit}; set only the latter",
                other.to_string()
            ));
        }
        properties.delivery_limit = Some(limit);
    }
    properties.deliver_durable |= entry.flag(DELIVERS_DURABLE)? == Some(true);
    if entry.flag(DEFAULT_LIMIT)? == Some(true) {
        properties.limit_by_default();
    }
    if entry.flag(RETAINS)? == Some(true) {
        properties.restore_retain_exhausted();
    }
    Ok(())
}
