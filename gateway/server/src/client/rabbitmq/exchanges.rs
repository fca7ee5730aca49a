//! Leaves out the exchanges whose type framegate lacks, so that they do not block the rest of a migration.

use framegate_broker::{Arguments, ErrorCase, ExchangeKind};
use serde_json::Value;

use super::Queue;
use super::warnings::label;
use crate::client::output::items;
use crate::terminal;

/// Removes the exchanges of unknown types and their bindings from `file`, with a warning, and returns the exchanges.
pub(super) fn skip_unknown(file: &mut Value, vhost: Option<&str>) -> Vec<Value> {
    let Some(exchanges) = file.get_mut("exchanges").and_then(Value::as_array_mut) else { return Vec::new() };
    let skipped = Vec::from_iter(exchanges.extract_if(.., |exchange| unknown_type(exchange).is_some()));
    for exchange in &skipped {
        if let Some(bindings) = file.get_mut("bindings").and_then(Value::as_array_mut) {
            bindings.retain(|binding| !involves(binding, exchange));
        }
        terminal::warn(format_args!(
            "{}: skipped with its bindings, because framegate lacks the type {:?}; if applications use the \
             exchange, declare and bind it with another type",
            label("exchange", exchange, vhost),
            unknown_type(exchange).unwrap_or_default()
        ));
    }
    skipped
}

/// Fails the move of each queue that dead-letters to a `skipped` exchange, unless framegate's `existing`
/// definitions have a replacement. The queue's dead letters would be lost.
pub(super) fn check_dead_letters(
    skipped: &[Value],
    existing: &Value,
    vhost: Option<&str>,
    queues: &mut [Queue],
) {
    for queue in queues.iter_mut().filter(|queue| queue.result.is_none()) {
        let Some(name) = queue.dead_letter_target[0].as_deref() else { continue };
        let is_target = |exchange: &Value| {
            exchange["name"] == name && exchange["vhost"].as_str().or(vhost) == Some(queue.vhost.as_str())
        };
        if skipped.iter().any(is_target) && !items(&existing["exchanges"]).iter().any(is_target) {
            queue.result = Some(Err(format!(
                "its dead-letter exchange {name:?} was skipped; declare and bind it in framegate, and repeat"
            )));
        }
    }
}

/// Returns the type by which an exchange routes, if framegate lacks it.
fn unknown_type(exchange: &Value) -> Option<&str> {
    let name = match exchange["type"].as_str()? {
        "x-delayed-message" => exchange["arguments"]["x-delayed-type"].as_str()?,
        other => other,
    };
    let error = ExchangeKind::declared(name, &Arguments::new()).err()?;
    matches!(error.case(), Some(ErrorCase::ExchangeType(_))).then_some(name)
}

fn involves(binding: &Value, exchange: &Value) -> bool {
    let is_destination =
        binding["destination_type"] == "exchange" && binding["destination"] == exchange["name"];
    binding["vhost"] == exchange["vhost"] && (binding["source"] == exchange["name"] || is_destination)
}
