//! `framegate vhosts` and `limits`.

use clap::{Args, Subcommand};
use framegate_management::VhostEntry;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::admin::{Admin, path, without_nulls};
use super::input::parse_limit;
use super::output::Format::{Left, Right};
use super::output::{Columns, field};
use super::{Target, VhostTarget};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<VhostEntry> = &[
    ("name", |vhost| json!(vhost.name), Left),
    ("shard", |vhost| json!(vhost.shard), Right),
    ("source", |vhost| json!(vhost.source), Left),
    ("description", |vhost| json!(vhost.description), Left),
];

/// The limits of a vhost.
#[derive(Default, Serialize, Deserialize)]
struct Limits {
    queues_max: Option<u64>,
    connections_max: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct VhostsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the vhosts (the default).
    List,
    /// Show a vhost.
    Show {
        /// Name of the vhost.
        name: String,
    },
    /// Add a vhost, or change its description.
    Add {
        /// Name of the vhost.
        name: String,
        /// What the vhost is for.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Delete a vhost with all of its queues, topics, messages and permissions.
    Delete {
        /// Name of the vhost.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    #[command(subcommand)]
    _action: Option<LimitsAction>,
    /// Allow at most N queues; `none` lifts the limit.
    #[arg(long, global = true, value_name = "N", value_parser = parse_limit)]
    max_queues: Option<Value>,
    /// Allow at most N connections; `none` lifts the limit.
    #[arg(long, global = true, value_name = "N", value_parser = parse_limit)]
    max_connections: Option<Value>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum LimitsAction {
    /// Show the limits (the default).
    #[command(visible_alias = "list")]
    Show,
}

pub(super) fn vhosts(args: &VhostsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::new(&args.target)?;
    match &args.action {
        None | Some(Action::List) => admin.list("vhosts", COLUMNS),
        Some(Action::Show { name }) => admin.describe(&["vhosts", name], &[COLUMNS]),
        Some(Action::Add { name, description }) => {
            let body = without_nulls(json!({ "description": description }));
            admin.report(&admin.put(&path(&["vhosts", name]), &body)?, format!("added vhost {name:?}"))
        }
        Some(Action::Delete { name }) => {
            admin.report(&admin.delete(&path(&["vhosts", name]))?, format!("deleted vhost {name:?}"))
        }
    }
}

pub(super) fn limits(args: &LimitsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let flags = [("queues_max", &args.max_queues), ("connections_max", &args.max_connections)];
    let changes: Map<String, Value> =
        flags.into_iter().filter_map(|(member, max)| Some((member.to_owned(), max.clone()?))).collect();
    let limits =
        if changes.is_empty() { admin.get("limits")? } else { admin.put("limits", &changes.into())? };
    admin.show(&limits, |limits: &Limits| {
        let max = |limit: Option<u64>| limit.map_or("none".to_owned(), |max| max.to_string());
        vec![
            field("maximum queues", &max(limits.queues_max)),
            field("maximum connections", &max(limits.connections_max)),
        ]
    })
}
