//! Decides when the copy of a shovel may start.
//!
//! One that reads from a host takes messages from RabbitMQ's own shovel, so framegate must be ready for them.

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::warnings::{label, summarize};
use crate::client::output::items;

/// Removes the shovels that read from a host from `file`, and returns them.
pub(super) fn hold_back(file: &mut Value) -> Vec<Value> {
    let Some(entries) = file.get_mut("parameters").and_then(Value::as_array_mut) else { return Vec::new() };
    let is_held =
        |entry: &Value| entry["component"] == "shovel" && local_vhost(&entry["value"]["src-uri"]).is_none();
    let (held, others): (Vec<_>, Vec<_>) = std::mem::take(entries).into_iter().partition(is_held);
    *entries = others;
    held
}

/// Names the shovels that reach beyond `file`, which belongs to `vhost` or else to the whole server.
pub(super) fn warn(file: &Value, vhost: Option<&str>) {
    let mut pulling = Vec::new();
    let mut remote = Vec::new();
    let mut leaving = Vec::new();
    for entry in items(&file["parameters"]).iter().filter(|entry| entry["component"] == "shovel") {
        let [source, target] = ["src-uri", "dest-uri"].map(|key| local_vhost(&entry["value"][key]));
        if source.is_none() {
            pulling.push(label("shovel", entry, vhost));
        }
        if source.is_none() || target.is_none() {
            remote.push(label("shovel", entry, vhost));
        }
        if vhost.zip(target).is_some_and(|(own, target)| own != target) {
            leaving.push(label("shovel", entry, vhost));
        }
    }
    summarize(
        &pulling,
        "imported only after a successful --move-messages, because it competes with RabbitMQ's",
    );
    summarize(
        &remote,
        "it runs in both servers, with the same URIs; delete RabbitMQ's after the cutover, and replace \
         framegate's route if a URI names either server",
    );
    summarize(&leaving, "it delivers into framegate's copy of another vhost; move both together");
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
