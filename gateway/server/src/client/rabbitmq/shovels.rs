//! Decides when the copy of a shovel may start.
//!
//! One that reads from a host takes messages from RabbitMQ's own shovel, so framegate must be ready for them.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::Queue;
use super::dead_letters::node;
use crate::client::admin::Admin;
use crate::client::output::items;
use crate::terminal;

/// A dynamic shovel of RabbitMQ.
pub(super) struct Shovel {
    /// Its entry in the definitions.
    entry: Value,
    label: String,
    /// Whether it delivers into another vhost of its server, which the command does not import.
    pub(super) leaves_scope: bool,
    /// The [`node`] that it reads from, or `None` if its URI has a host.
    pub(super) source: Option<String>,
    /// The same for its destination.
    pub(super) target: Option<String>,
}

impl Shovel {
    /// Lists the shovels of `file`, which belongs to `vhost` or else to the whole server.
    pub(super) fn list(file: &Value, vhost: Option<&str>) -> Vec<Self> {
        let mut shovels = Vec::new();
        for entry in items(&file["parameters"]) {
            if entry["component"] != "shovel" {
                continue;
            }
            let text = |key: &str| entry["value"][key].as_str();
            let exchange = text("src-exchange").unwrap_or_default();
            let source = text("src-queue").map_or(("exchange", exchange), |queue| ("queue", queue));
            let target = match (text("dest-queue"), text("dest-exchange"), text("dest-exchange-key")) {
                (Some(queue), ..) | (None, Some(""), Some(queue)) => ("queue", queue),
                (None, name, _) => ("exchange", name.unwrap_or(exchange)),
            };
            let locate =
                |key: &str, (kind, name)| Some(node(&local_vhost(&entry["value"][key])?, kind, name));
            let leaves_scope = vhost.is_some()
                && local_vhost(&entry["value"]["dest-uri"]).is_some_and(|to| vhost != Some(&to));
            let vhost = entry["vhost"].as_str().or(vhost).unwrap_or_default();
            shovels.push(Self {
                entry: entry.clone(),
                label: format!("shovel {} in vhost {vhost:?}", entry["name"]),
                leaves_scope,
                source: locate("src-uri", source),
                target: locate("dest-uri", target),
            });
        }
        shovels
    }

    /// Removes the shovels that read from a host from `file`.
    pub(super) fn hold_back(file: &mut Value) {
        let Some(entries) = file.get_mut("parameters").and_then(Value::as_array_mut) else { return };
        entries.retain(|entry| {
            entry["component"] != "shovel" || local_vhost(&entry["value"]["src-uri"]).is_some()
        });
    }
}

/// Returns the entries of the shovels that were held back and may start, and warns of each shovel that has a host.
/// `blamed` maps nodes to their faults, and is `None` before the cutover.
pub(super) fn select(shovels: &[Shovel], blamed: Option<&BTreeMap<String, String>>) -> Vec<Value> {
    let mut due = Vec::new();
    for Shovel { entry, label, leaves_scope, source, target } in shovels {
        if *leaves_scope {
            terminal::warn(format_args!(
                "{label}: it delivers into framegate's copy of another vhost; move both together"
            ));
        }
        let fault = blamed.zip(target.as_ref()).and_then(|(blamed, target)| blamed.get(target));
        let advice = match (source, fault) {
            (Some(_), _) if target.is_some() => continue,
            (None, _) if blamed.is_none() => {
                "skipped until --move-messages, because it would take messages from RabbitMQ's shovel"
            }
            (None, Some(fault)) => &format!(
                "skipped, because its messages depend on {fault}; make both servers equal and repeat, or add it \
                 with `framegate routes add`"
            ),
            _ => {
                if source.is_none() {
                    due.push(entry.clone());
                }
                "it runs in both servers, with the same URIs; delete RabbitMQ's after the cutover, and replace \
                 framegate's route if a URI names either server"
            }
        };
        terminal::warn(format_args!("{label}: {advice}"));
    }
    due
}

/// Skips each queue that a route of framegate reads from, unless that equals one of `shovels` and leads to a queue.
///
/// The checks know only RabbitMQ's paths, but the copy of a deleted or changed shovel would still take the messages.
/// A shovel to an exchange has a backlog only if it is stuck, and its copy discards what no binding matches.
pub(super) fn skip_diverted(
    admin: &Admin,
    vhosts: &[Value],
    shovels: &[Shovel],
    kept: &[Value],
    queues: &mut [Queue],
) {
    for vhost in vhosts {
        let vhost = vhost["name"].as_str().unwrap_or_default();
        // The user may lack permissions on a vhost that it does not move.
        let Ok(listed) = admin.in_vhost(vhost).get("routes") else { continue };
        for route in items(&listed["routes"]) {
            let Some(("queue" | "jobs", from)) = route["from"].as_str().unwrap_or_default().split_once(':')
            else {
                continue;
            };
            let (name, from_vhost) = (&route["name"], route["from_vhost"].as_str().unwrap_or(vhost));
            let label = format!("shovel {name} in vhost {vhost:?}");
            let source = Some(node(from_vhost, "queue", from));
            let changed = format!("shovel '{}' in vhost '{vhost}'", name.as_str().unwrap_or_default());
            let is_copy = shovels.iter().any(|shovel| shovel.label == label && shovel.source == source)
                && !kept.contains(&changed.into());
            let flaw = match route["to"].as_str() {
                _ if !is_copy => "equals no imported shovel",
                Some(to) if to.starts_with("queue:") => continue,
                _ => "discards those that match no binding",
            };
            if !route["from_url"].is_null() || route["state"] == "finished" {
                continue;
            }
            for queue in &mut *queues {
                if queue.vhost == from_vhost && queue.name == from {
                    (queue.is_skipped, queue.is_unfit) = (true, queue.is_unfit || !is_copy);
                    queue.result = Some(Ok(format!(
                        "skipped: the route {name} in vhost {vhost:?} would take its messages, and {flaw}; delete \
                         the route and any shovel and repeat, or move the queue with \
                         `framegate routes add --until-empty`"
                    )));
                }
            }
        }
    }
}

/// Returns the vhost of a shovel's URI, or of the first of a list, unless that has a host.
fn local_vhost(uris: &Value) -> Option<String> {
    let uri = uris.as_str().or(uris[0].as_str()).unwrap_or_default();
    let mut parts = uri.split('?').next().unwrap_or_default().split('/').skip(2);
    let authority = parts.next().unwrap_or_default();
    let vhost = parts.next().filter(|path| !path.is_empty()).unwrap_or("/");
    (authority.is_empty() || authority.ends_with('@'))
        .then(|| percent_decode_str(vhost).decode_utf8_lossy().into_owned())
}
