//! `framegate groups`: the consumer groups of topics.

use clap::{Args, Subcommand};
use framegate_management::Group;
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, path};
use super::api::with_query;
use super::output::Columns;
use super::output::Format::{Left, Right};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<Group> = &[
    ("topic", |group| json!(group.topic), Left),
    ("group", |group| json!(group.name), Left),
    ("offset", |group| json!(group.offset), Right),
    ("lag", |group| json!(group.lag), Right),
    ("unacked", |group| json!(group.unacked), Right),
    ("members", |group| json!(group.members), Right),
    ("paused", |group| json!(group.paused), Right),
    ("lost", |group| json!(group.lost), Right),
    ("filter", |group| json!(group.filter), Left),
];

#[derive(Debug, Args)]
pub(crate) struct GroupsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the groups with their lag (the default).
    #[command(visible_alias = "lag")]
    List {
        /// List only the groups of this topic.
        topic: Option<String>,
        #[command(flatten)]
        options: ListOptions,
    },
    /// Show a group.
    Show {
        /// Name of the topic.
        topic: String,
        /// Name of the group.
        group: String,
    },
    /// Move a group to another position, to replay or skip events.
    Seek {
        /// Name of the topic.
        topic: String,
        /// Name of the group.
        group: String,
        /// earliest, latest, offset:N or an RFC 3339 time.
        #[arg(value_parser = parse_position)]
        position: Value,
    },
    /// Delete a group; the topic keeps its events.
    Delete {
        /// Name of the topic.
        topic: String,
        /// Name of the group.
        group: String,
    },
}

pub(super) fn groups(args: &GroupsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None => admin.list("groups", COLUMNS),
        Some(Action::List { topic, options }) => admin.list_with(
            &with_query("groups", &[("topic", topic.as_deref())]),
            COLUMNS,
            |group| json!(group.vhost),
            options,
        ),
        Some(Action::Show { topic, group }) => {
            admin.describe(&["topics", topic, "groups", group], &[COLUMNS])
        }
        Some(Action::Seek { topic, group, position }) => {
            let response = admin.post(&path(&["topics", topic, "groups", group, "seek"]), position)?;
            admin.show(&response, |Group { offset, lag, .. }: &Group| {
                vec![format!("group {group:?} is at offset {offset} with lag {lag}")]
            })
        }
        Some(Action::Delete { topic, group }) => {
            let response = admin.delete(&path(&["topics", topic, "groups", group]))?;
            admin.report(&response, format!("deleted group {group:?} of topic {topic:?}"))
        }
    }
}

/// Converts a position to the body of a seek request.
fn parse_position(text: &str) -> Result<Value, &'static str> {
    let keyword = text.to_ascii_lowercase();
    if matches!(keyword.as_str(), "earliest" | "latest") {
        return Ok(json!({ "to": keyword }));
    }
    if let Some(offset) = keyword.strip_prefix("offset:").and_then(|offset| offset.parse::<u64>().ok()) {
        return Ok(json!({ "offset": offset }));
    }
    let time: jiff::Timestamp =
        text.parse().map_err(|_| "expected earliest, latest, offset:N or an RFC 3339 time")?;
    Ok(json!({ "time_ms": time.as_millisecond().max(0) }))
}
