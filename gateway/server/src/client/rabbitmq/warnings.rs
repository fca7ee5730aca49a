//! Warns of what changes because the definitions are now in two servers.

use serde_json::Value;

use super::Queue;
use crate::client::output::items;
use crate::terminal;

/// Names the exchanges that hold messages outside any queue, where no count shows them.
pub(super) fn warn_about_delays(file: &Value, vhost: Option<&str>) {
    for exchange in items(&file["exchanges"]).iter().filter(|entry| entry["type"] == "x-delayed-message") {
        terminal::warn(format_args!(
            "exchange {} in vhost {:?}: its delayed messages cannot be moved yet; repeat the command once they are due",
            exchange["name"],
            exchange["vhost"].as_str().or(vhost).unwrap_or_default()
        ));
    }
}

/// Names the exchanges and queues whose messages may be routed differently than in RabbitMQ.
pub(super) fn warn_about_routing(file: &Value, vhost: Option<&str>, queues: &[Queue]) {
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

/// Names the shovels that connect to a host. Before the cutover, it removes those that read from one: their copies
/// would take messages from RabbitMQ's shovels, into queues that nothing consumes yet.
pub(super) fn hold_back_shovels(file: &mut Value, vhost: Option<&str>, is_cutover: bool) {
    let Some(parameters) = file.get_mut("parameters").and_then(Value::as_array_mut) else { return };
    for parameter in std::mem::take(parameters) {
        let [has_remote_source, has_remote_target] = ["src-uri", "dest-uri"]
            .map(|key| parameter["component"] == "shovel" && has_host(&parameter["value"][key]));
        let is_skipped = has_remote_source && !is_cutover;
        if has_remote_source || has_remote_target {
            let advice = if is_skipped {
                "skipped until --move-messages, because it would take messages from RabbitMQ's shovel"
            } else {
                "it runs in both servers; delete RabbitMQ's after the cutover, and framegate's route if it connects \
                 the two"
            };
            let vhost = parameter["vhost"].as_str().or(vhost).unwrap_or_default();
            terminal::warn(format_args!("shovel {} in vhost {vhost:?}: {advice}", parameter["name"]));
        }
        if !is_skipped {
            parameters.push(parameter);
        }
    }
}

/// Returns whether a shovel's URI, or the first of a list, leaves its own server.
fn has_host(uris: &Value) -> bool {
    let uri = uris.as_str().or(uris[0].as_str()).unwrap_or_default();
    let authority = uri.split(['/', '?']).nth(2).unwrap_or_default();
    !authority.is_empty() && !authority.ends_with('@')
}
