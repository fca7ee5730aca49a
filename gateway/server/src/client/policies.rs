//! `framegate policies`: settings that apply to existing queues, exchanges and topics by name.

use clap::{Args, Subcommand};
use framegate_management::PolicyEntry;
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, path, without_nulls};
use super::input::{parse_keyword, parse_ms, parse_object, parse_pair};
use super::output::Columns;
use super::output::Format::{Left, Pattern, Right};
use crate::config::Unit;
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<PolicyEntry> = &[
    ("name", |policy| json!(policy.name), Left),
    ("pattern", |policy| json!(policy.pattern), Pattern),
    ("applies to", |policy| json!(policy.apply_to), Left),
    ("priority", |policy| json!(policy.priority), Right),
    ("definition", |policy| json!(policy.definition), Left),
];

#[derive(Debug, Args)]
pub(crate) struct PoliciesArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Work on operator policies, which cap the limits of other policies.
    #[arg(long, global = true)]
    operator: bool,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the policies (the default).
    List(ListOptions),
    /// Show a policy.
    Show {
        /// Name of the policy.
        name: String,
    },
    /// Create or replace a policy.
    #[command(visible_alias = "add")]
    Set {
        /// Name of the policy.
        name: String,
        /// Regular expression that selects the objects by name, such as '^orders\.'.
        pattern: String,
        /// Settings such as max-length=1000 and message-ttl=7d, or a JSON object.
        #[arg(value_name = "KEY=VALUE", required = true, value_parser = parse_settings)]
        settings: Vec<Map<String, Value>>,
        /// all (the default), queues, classic_queues, quorum_queues, streams, topics or exchanges.
        #[arg(long, value_name = "KIND", value_parser = parse_keyword)]
        apply_to: Option<String>,
        /// Of the policies that match an object, the one with the highest priority applies [default: 0].
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        priority: Option<i64>,
    },
    /// Delete a policy.
    Delete {
        /// Name of the policy.
        name: String,
    },
}

pub(super) fn policies(args: &PoliciesArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let (list, noun) =
        if args.operator { ("operator-policies", "operator policy") } else { ("policies", "policy") };
    match &args.action {
        None => admin.list(list, COLUMNS),
        Some(Action::List(options)) => admin.list_with(list, COLUMNS, |policy| json!(policy.vhost), options),
        Some(Action::Show { name }) => admin.describe(&[list, name], &[COLUMNS]),
        Some(Action::Set { name, pattern, settings, apply_to, priority }) => {
            let definition = Map::from_iter(settings.iter().flat_map(Map::clone));
            let body = json!({
                "pattern": pattern,
                "definition": definition,
                "apply_to": apply_to,
                "priority": priority,
            });
            let policy = admin.put(&path(&[list, name]), &without_nulls(body))?;
            admin.report(&policy, format!("set {noun} {name:?}"))
        }
        Some(Action::Delete { name }) => {
            admin.report(&admin.delete(&path(&[list, name]))?, format!("deleted {noun} {name:?}"))
        }
    }
}

/// Parses a JSON object, or one setting with the type and unit of its key.
fn parse_settings(text: &str) -> Result<Map<String, Value>, String> {
    if text.trim_start().starts_with('{') {
        return parse_object(text);
    }
    let (key, value) = parse_pair(text)?;
    let value = match key.as_str() {
        "message-ttl" | "expires" | "consumer-timeout" => Unit::Milliseconds.parse(&value)?.into(),
        "max-length-bytes" => Unit::Bytes.parse(&value)?.into(),
        "max-age" => format_age(parse_ms(&value)?)?.into(),
        "overflow" | "dead-letter-strategy" => value.to_ascii_lowercase().into(),
        // A name stays a string even if it looks like a number.
        "dead-letter-exchange" | "dead-letter-routing-key" | "alternate-exchange" => value.into(),
        _ => serde_json::from_str(&value).unwrap_or(Value::String(value)),
    };
    Ok(Map::from_iter([(key, value)]))
}

/// Formats a duration with the largest unit of `max-age` that divides it.
fn format_age(ms: u64) -> Result<String, &'static str> {
    let units = [(86_400_000, 'D'), (3_600_000, 'h'), (60_000, 'm'), (1000, 's')];
    let unit = units.iter().find(|(length, _)| ms.is_multiple_of(*length));
    unit.map(|(length, suffix)| format!("{}{suffix}", ms / length))
        .ok_or("expected a whole number of seconds")
}
