//! Warns of what changes because the definitions are now in two servers.

use serde_json::Value;

use super::{Queue, SAFE_DELIVERY_LIMIT};
use crate::client::output::items;
use crate::terminal;

/// Names the exchanges that hold messages outside any queue, where no count shows them.
pub(super) fn delays(file: &Value, vhost: Option<&str>) {
    for exchange in items(&file["exchanges"]).iter().filter(|entry| entry["type"] == "x-delayed-message") {
        terminal::warn(format_args!(
            "exchange {} in vhost {:?}: its delayed messages cannot be moved yet; repeat the command once they are due",
            exchange["name"],
            exchange["vhost"].as_str().or(vhost).unwrap_or_default()
        ));
    }
}

/// Names the exchanges and queues whose messages may be routed differently than in RabbitMQ.
pub(super) fn routing(file: &Value, vhost: Option<&str>, queues: &[Queue]) {
    for exchange in items(&file["exchanges"]).iter().filter(|entry| entry["type"] == "x-consistent-hash") {
        terminal::warn(format_args!(
            "exchange {} in vhost {:?}: keys map to other queues than in RabbitMQ; to keep their order, consume \
             the old messages before publishing new ones",
            exchange["name"],
            exchange["vhost"].as_str().or(vhost).unwrap_or_default()
        ));
    }
    let is_affected = |queue: &&Queue| {
        queue.dead_letters_by_own_keys && !queue.is_skipped && (queue.left != Some(0) || queue.is_count_late)
    };
    for queue in queues.iter().filter(is_affected) {
        terminal::warn(format_args!(
            "queue {:?} in vhost {:?}: RabbitMQ hides BCC keys, so moved messages are not dead-lettered by them; \
             if publishers use BCC, let the queue drain in RabbitMQ",
            queue.name, queue.vhost
        ));
    }
}

/// Names the queues whose delivery limit an interrupted move can use up.
pub(super) fn delivery_limits(queues: &[Queue]) {
    for queue in queues {
        if !queue.is_skipped && queue.delivery_limit < SAFE_DELIVERY_LIMIT {
            terminal::warn(format_args!(
                "queue {:?} in vhost {:?}: an interruption counts against its delivery limit of {}, so it is moved \
                 one message at a time, and RabbitMQ may drop or dead-letter that message",
                queue.name, queue.vhost, queue.delivery_limit
            ));
        }
    }
}

/// Warns that an imported queue may expire before the cutover, while consumers keep RabbitMQ's alive.
pub(super) fn expiry(file: &Value) {
    let setters = [
        ("queues", "/arguments/x-expires", "queue"),
        ("policies", "/definition/expires", "policy"),
        ("parameters", "/value/definition/expires", "operator policy"),
    ];
    for (section, setting, noun) in setters {
        if let Some(entry) = items(&file[section]).iter().find(|entry| entry.pointer(setting).is_some()) {
            return terminal::warn(format_args!(
                "{noun} {}: unused queues expire with their bindings, also before the cutover; repeat this command \
                 just before it, unless the applications declare them",
                entry["name"]
            ));
        }
    }
}

/// Warns that more users may reach a stream than in RabbitMQ.
pub(super) fn streams(file: &Value) {
    let is_stream = |queue: &&Value| queue["arguments"]["x-queue-type"] == "stream";
    if let Some(stream) = items(&file["queues"]).iter().find(is_stream) {
        terminal::warn(format_args!(
            "queue {}: streams are topics here, so a permission on amq.topic also covers them; restrict such users \
             with topic permissions",
            stream["name"]
        ));
    }
}

/// Names the queues that had messages in the `earlier` list of RabbitMQ's queues, and are missing from the later one.
pub(super) fn vanished(earlier: &[Queue], later: &[Queue]) {
    for queue in earlier.iter().filter(|queue| queue.found > 0 && !queue.is_skipped) {
        if !later.iter().any(|other| other.name == queue.name && other.vhost == queue.vhost) {
            terminal::warn(format_args!(
                "queue {:?} in vhost {:?}: it has expired or was deleted in RabbitMQ before its move",
                queue.name, queue.vhost
            ));
        }
    }
}
