//! Summarizes the risks of an import, in one line for each.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::source::read;
use super::{Queue, SAFE_DELIVERY_LIMIT};
use crate::client::admin::Admin;
use crate::client::api::Api;
use crate::client::output::items;
use crate::terminal;

/// The objects that one line names.
const NAMES_MAX: usize = 5;
/// What the admin API reports as the age and size limits of a topic that has none.
const UNLIMITED: u64 = (1 << 53) - 1;
/// How RabbitMQ's names for the protocols that framegate does not serve start and end, and what their clients can use
/// instead. The second is AMQP 1.0 over WebSocket.
const MISSING_PROTOCOLS: [(&str, &str, &str); 2] =
    [("", "stream", "a client of version 0-9-1 or 1.0"), ("Web ", "1-0", "TCP instead of WebSocket")];

/// Prints a risk with the objects that it affects, if there are any.
pub(super) fn summarize(objects: &[String], risk: &str) {
    let (named, others) = objects.split_at(objects.len().min(NAMES_MAX));
    let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    if !named.is_empty() {
        terminal::warn(format_args!("{}{others}: {risk}", named.join(", ")));
    }
}

/// Names an entry of the definitions. Those of a single `vhost` need not repeat it.
pub(super) fn label(noun: &str, entry: &Value, vhost: Option<&str>) -> String {
    format!("{noun} {} in vhost {:?}", entry["name"], entry["vhost"].as_str().or(vhost).unwrap_or_default())
}

/// Warns of the definitions that behave differently in framegate, or while they are in both servers.
pub(super) fn definitions(file: &Value, vhost: Option<&str>, moves_messages: bool) {
    let select = |noun: &str, member: &str, value: &str| {
        let entries = items(&file[format!("{noun}s")]).iter();
        let selected = entries.filter(|entry| entry.pointer(member).and_then(Value::as_str) == Some(value));
        Vec::from_iter(selected.map(|entry| label(noun, entry, vhost)))
    };
    summarize(
        &select("queue", "/arguments/x-queue-type", "stream"),
        "streams are topics here, so a permission on amq.topic also covers them; restrict such users with topic \
         permissions",
    );
    summarize(
        &select("exchange", "/type", "x-consistent-hash"),
        "keys map to other queues than in RabbitMQ; to keep their order, consume the old messages before \
         publishing new ones",
    );
    if moves_messages {
        summarize(
            &select("exchange", "/type", "x-delayed-message"),
            "delayed messages cannot be moved yet; repeat the command once they are due",
        );
    } else {
        expiry(file, vhost);
    }
}

/// Names the users who are connected to RabbitMQ, or to its `vhost`, over a protocol that framegate does not serve.
pub(super) fn protocols(rabbit: &Api, vhost: Option<&str>) {
    let connections = match read(rabbit, "/api/connections?columns=protocol,user,vhost") {
        Ok(connections) => connections,
        Err(error) => {
            return terminal::warn(format_args!("cannot check the clients' protocols: {}", error.message));
        }
    };
    let mut users: BTreeMap<(&str, &str), BTreeSet<String>> = BTreeMap::new();
    for connection in items(&connections) {
        let protocol = connection["protocol"].as_str().unwrap_or_default();
        let missing = MISSING_PROTOCOLS
            .iter()
            .find(|(start, end, _)| protocol.starts_with(start) && protocol.ends_with(end));
        if let Some((.., replacement)) =
            missing.filter(|_| vhost.is_none_or(|vhost| connection["vhost"] == vhost))
        {
            users.entry((protocol, replacement)).or_default().insert(format!("user {}", connection["user"]));
        }
    }
    for ((protocol, replacement), users) in users {
        let risk = format!(
            "connected over the protocol {protocol:?}, which framegate does not serve; change these applications \
             to {replacement} before the cutover"
        );
        summarize(&Vec::from_iter(users), &risk);
    }
}

/// Names the stored users that the server-wide `file` lacks. A user who was deleted in RabbitMQ could still log in.
pub(super) fn users(server: &Admin, file: &Value) {
    // If the login is refused, the import reports that.
    let listed = server.get("users").unwrap_or_default();
    let is_imported = |user: &Value| items(&file["users"]).iter().any(|entry| entry["name"] == user["name"]);
    let others =
        items(&listed["users"]).iter().filter(|user| user["source"] == "stored" && !is_imported(user));
    summarize(
        &Vec::from_iter(others.map(|user| format!("user {}", user["name"]))),
        "not in RabbitMQ, but kept in framegate; remove unwanted users with `framegate users delete`",
    );
}

/// Warns that an imported queue may expire before the cutover, while consumers keep RabbitMQ's alive.
fn expiry(file: &Value, vhost: Option<&str>) {
    let setters = [
        ("queues", "/arguments/x-expires", "queue"),
        ("policies", "/definition/expires", "policy"),
        ("parameters", "/value/definition/expires", "operator policy"),
    ];
    for (section, setting, noun) in setters {
        if let Some(entry) = items(&file[section]).iter().find(|entry| entry.pointer(setting).is_some()) {
            return terminal::warn(format_args!(
                "{}: unused queues expire with their bindings, also before the cutover; repeat this command \
                 just before it, unless the applications declare them",
                label(noun, entry, vhost)
            ));
        }
    }
}

/// Warns of what can happen to moved messages. `has_differences` says whether framegate has kept settings of its own.
pub(super) fn messages(admin: &Admin, queues: &[Queue], has_differences: bool) {
    let has_messages = |queue: &&Queue| queue.moved > 0 || (queue.result.is_none() && queue.found > 0);
    let moved = Vec::from_iter(queues.iter().filter(has_messages));
    let warn = |is_affected: &dyn Fn(&Queue) -> bool, risk: &str| {
        let affected = moved.iter().filter(|queue| is_affected(queue));
        let labels = affected.map(|queue| format!("queue {:?} in vhost {:?}", queue.name, queue.vhost));
        summarize(&Vec::from_iter(labels), risk);
    };
    let dead_letters = |queue: &Queue| queue.dead_letter_target[0].is_some();
    warn(
        &|queue| queue.message_ttl_ms < u64::MAX && dead_letters(queue),
        "the message TTL starts again, so delayed messages arrive late by the time that they have already waited",
    );
    warn(
        &|queue| queue.message_ttl_ms < u64::MAX && !dead_letters(queue),
        "the message TTL starts again, and a policy's TTL also expires messages that are older than the policy",
    );
    warn(
        &|queue| queue.expires_ms < u64::MAX,
        "an unused queue expires with its messages; point its consumers at framegate in time",
    );
    warn(
        &|queue| queue.delivery_limit < SAFE_DELIVERY_LIMIT,
        "an interrupted move counts against the low delivery limit, so RabbitMQ may drop or dead-letter a message",
    );
    warn(
        &|queue| dead_letters(queue) && queue.dead_letter_target[1].is_none(),
        "RabbitMQ hides BCC keys, so moved messages are not dead-lettered by them; if publishers set the BCC \
         header, consume these messages in RabbitMQ",
    );
    warn(
        &|queue| dead_letters(queue) && has_differences,
        "dead letters may reach a queue or an exchange that has other settings in framegate; check the \
         objects that this command reports as kept or failed",
    );
    warn(
        &|queue| queue.is_stream() && (queue.has_retention || has_target_retention(admin, queue)),
        "the stream's retention in framegate may remove copies that RabbitMQ would keep",
    );
    warn(
        &|queue| is_source_of_route(admin, queue),
        "a route takes the moved messages, and discards those that match no binding of a target exchange",
    );
}

fn has_target_retention(admin: &Admin, stream: &Queue) -> bool {
    // In a dry run, the topic may not exist.
    let topic = admin.in_vhost(&stream.vhost).get(&stream.target_path()).unwrap_or_default();
    ["age_ms_max", "bytes_max"].into_iter().any(|key| topic[key].as_u64().is_some_and(|max| max < UNLIMITED))
}

fn is_source_of_route(admin: &Admin, queue: &Queue) -> bool {
    // In a dry run, the vhost may not exist.
    let listed = admin.in_vhost(&queue.vhost).get("routes").unwrap_or_default();
    let source = format!("queue:{}", queue.name);
    items(&listed["routes"]).iter().any(|route| route["from"] == *source && route["from_url"].is_null())
}
