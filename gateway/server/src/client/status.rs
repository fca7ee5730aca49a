//! `framegate status`, `nodes` and `health`.

use clap::{Args, Subcommand};
use framegate_management::Redundancy;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::admin::{Admin, rows};
use super::output::Format::{Elapsed, Left, Right, Size};
use super::output::{Columns, counted, details, escape, field, items, members, print_lines, table, text};
use super::sessions::format_totals;
use super::target::base_url;
use super::{Api, Target, VhostTarget};
use crate::exit::{Exit, FatalError};

const NODES: &Columns = &[
    ("name", "name", Left),
    ("version", "version", Left),
    ("role", "role", Left),
    ("shards", "shards", Left),
    ("uptime", "uptime_ms", Elapsed),
    ("memory", "memory_bytes", Size),
    ("disk free", "disk_free_bytes", Size),
    ("open files", "descriptors_open", Right),
];
const RESOURCES: &Columns = &[
    ("node", "name", Left),
    ("uptime", "uptime_ms", Elapsed),
    ("memory", "memory_bytes", Size),
    ("disk free", "disk_free_bytes", Size),
    ("disk free minimum", "disk_free_min_bytes", Size),
];

#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    #[command(subcommand)]
    action: Option<NodeAction>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum NodeAction {
    /// List the nodes (the default).
    List,
    /// Show a node.
    Show {
        /// Name of the node.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// URL of the broker's HTTP listener [default: FRAMEGATE_URL, or http://127.0.0.1:8080].
    #[arg(long)]
    url: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Prints the listeners, totals, resources, refusals and alarms. Fails after printing if an alarm is raised.
pub(super) fn status(target: &VhostTarget) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let mut overview = admin.get("overview")?;
    // The overview has only the alarms of one node. An older server has no list of nodes.
    if let (Some(overview), Some(nodes)) = (overview.as_object_mut(), admin.find("nodes")?) {
        overview.insert("alarms".to_owned(), alarms(&nodes).cloned().collect());
        overview.insert("nodes".to_owned(), rows(&nodes).into());
    }
    if let (Some(overview), Some(totals)) = (overview.as_object_mut(), admin.find("sessions/totals")?) {
        overview.insert("sessions".to_owned(), totals);
    }
    // The overview counts neither event streams nor the subscribers of other nodes.
    if let Some(count) = overview.pointer_mut("/totals/connections")
        && let Ok(clients) = admin.get("connections?clients_only=true&max=0")
        && let Some(total) = clients["total"].as_u64()
    {
        *count = total.into();
    }
    admin.show(&overview, format_status)?;
    match items(&overview["alarms"]).len() {
        0 => Ok(Exit::Success),
        count => Err(FatalError::failed(format!("the server has {}", counted(count as u64, "alarm")))),
    }
}

fn format_status(overview: &Value) -> Vec<String> {
    let mut lines = vec![format!(
        "framegate {}, generation {}",
        text(&overview["version"]),
        text(&overview["generation"])
    )];
    for listener in items(&overview["listeners"]) {
        lines.push(format!("listener {:<16} {}", text(&listener["name"]), text(&listener["addr"])));
    }
    lines.extend(members(&overview["totals"]).map(|(name, value)| field(name, &text(value))));
    lines.extend(format_totals(&overview["sessions"]));
    for node in items(&overview["nodes"]) {
        lines.extend(details(node, RESOURCES));
        lines.extend(items(&node["redundancy"]).iter().filter_map(format_redundancy));
        for (limit, count) in members(&node["limit_refusals"]) {
            lines.push(field("refused by a limit", &format!("{} ({})", text(count), escape(limit))));
        }
    }
    if let Some(alarms) = overview["alarms"].as_array() {
        lines.push(field("alarms", &alarms.len().to_string()));
        lines.extend(alarms.iter().map(format_alarm));
    }
    lines
}

fn format_redundancy(redundancy: &Value) -> Option<String> {
    let redundancy = Redundancy::deserialize(redundancy).ok()?;
    let state = if redundancy.degraded { "degraded" } else { "ok" };
    Some(field(&format!("redundancy of shard {}", redundancy.shard), &format!("{state}: {redundancy}")))
}

fn alarms(nodes: &Value) -> impl Iterator<Item = &Value> {
    rows(nodes).iter().flat_map(|node| items(&node["alarms"]))
}

fn format_alarm(alarm: &Value) -> String {
    let [kind, node, shard, description] =
        ["kind", "node", "shard", "description"].map(|key| text(&alarm[key]));
    format!("alarm {kind} on node {node}, shard {shard}: {description}")
}

pub(super) fn nodes(args: &NodesArgs) -> Result<Exit, FatalError> {
    let admin = Admin::new(&args.target)?;
    if let Some(NodeAction::Show { name }) = &args.action {
        return admin.describe_row("node", name, &[NODES]);
    }
    admin.show(&admin.get("nodes")?, |response| {
        table(rows(response), NODES).into_iter().chain(alarms(response).map(format_alarm)).collect()
    })
}

/// Succeeds if the server is ready. An alarm is not a failure, because consumers must still reach the server.
pub(super) fn health(args: &HealthArgs) -> Result<Exit, FatalError> {
    Api::anonymous(base_url(args.url.as_deref())).open("/readyz")?;
    print_lines([if args.json { json!({ "ready": true }).to_string() } else { "ready".to_owned() }])
}
