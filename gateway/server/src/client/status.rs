//! `framegate status`, `nodes` and `health`.

use clap::{Args, Subcommand};
use framegate_management::internal::RecentProblem;
use framegate_management::{Alarm, Listener, Node, Redundancy};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::admin::Admin;
use super::output::Format::{Elapsed, Left, Right, Size};
use super::output::{Columns, counted, details, escape, field, print_lines, table, text};
use super::reply::{Paging, decode, decode_all, rows};
use super::sessions::{SessionTotals, format_totals};
use super::target::base_url;
use super::{Api, Target, VhostTarget, problems};
use crate::exit::{Exit, FatalError};

const NODES: &Columns<Node> = &[
    ("name", |node| json!(node.name), Left),
    ("version", |node| json!(node.version), Left),
    ("role", |node| json!(node.role), Left),
    ("shards", |node| json!(node.shards), Left),
    ("uptime", |node| json!(node.uptime_ms), Elapsed),
    ("memory", |node| json!(node.memory_bytes), Size),
    ("disk free", |node| json!(node.disk_free_bytes), Size),
    ("open files", |node| json!(node.descriptors_open), Right),
];
const RESOURCES: &Columns<Node> = &[
    ("node", |node| json!(node.name), Left),
    ("uptime", |node| json!(node.uptime_ms), Elapsed),
    ("memory", |node| json!(node.memory_bytes), Size),
    ("disk free", |node| json!(node.disk_free_bytes), Size),
    ("disk free minimum", |node| json!(node.disk_free_min_bytes), Size),
];

/// The overview, with the members that [`status`] adds to it.
#[derive(Default, Serialize, Deserialize)]
struct Status {
    version: String,
    generation: String,
    listeners: Vec<Listener>,
    totals: Map<String, Value>,
    sessions: SessionTotals,
    nodes: Vec<Node>,
    problems: Option<Vec<RecentProblem>>,
    alarms: Option<Vec<Alarm>>,
}

/// The alarms of a node or an overview, as they arrived.
#[derive(Default, Serialize, Deserialize)]
struct NodeAlarms {
    alarms: Vec<Value>,
}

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

/// Prints the listeners, totals, resources, refusals, problems and alarms. Fails after printing if an alarm is raised.
pub(super) fn status(target: &VhostTarget) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let mut overview = admin.get("overview")?;
    if let Some(overview) = overview.as_object_mut() {
        // The overview has only the alarms of one node.
        let nodes = admin.get("nodes")?;
        let alarms = decode_all::<NodeAlarms>(rows(&nodes))?.into_iter().flat_map(|node| node.alarms);
        overview.insert("alarms".to_owned(), alarms.collect());
        overview.insert("nodes".to_owned(), rows(&nodes).into());
        overview.insert("sessions".to_owned(), admin.get("sessions/totals")?);
        overview.extend(problems::read_recent(&admin).map(|recent| ("problems".to_owned(), recent)));
    }
    // The overview counts neither event streams nor the subscribers of other nodes.
    if let Some(count) = overview.pointer_mut("/totals/connections")
        && let Ok(clients) = admin.get("connections?clients_only=true&max=0")
        && let Some(total) = decode::<Paging>(&clients)?.total
    {
        *count = total.into();
    }
    admin.show(&overview, format_status)?;
    match decode::<NodeAlarms>(&overview)?.alarms.len() {
        0 => Ok(Exit::Success),
        count => Err(FatalError::failed(format!("the server has {}", counted(count as u64, "alarm")))),
    }
}

fn format_status(status: &Status) -> Vec<String> {
    let mut lines =
        vec![format!("framegate {}, generation {}", escape(&status.version), escape(&status.generation))];
    for listener in &status.listeners {
        let transport = if listener.udp { "/udp" } else { "" };
        lines.push(format!("listener {:<16} {}{transport}", escape(&listener.name), escape(&listener.addr)));
    }
    lines.extend(status.totals.iter().map(|(name, value)| field(name, &text(value))));
    lines.extend(format_totals(&status.sessions));
    for node in &status.nodes {
        lines.extend(details(node, RESOURCES));
        lines.extend(node.redundancy.iter().map(format_redundancy));
        for (limit, count) in &node.limit_refusals {
            lines.push(field("refused by a limit", &format!("{count} ({})", escape(limit))));
        }
    }
    lines.extend(status.problems.as_deref().into_iter().flat_map(problems::format_summary));
    if let Some(alarms) = &status.alarms {
        lines.push(field("alarms", &alarms.len().to_string()));
        lines.extend(alarms.iter().map(format_alarm));
    }
    lines
}

fn format_redundancy(redundancy: &Redundancy) -> String {
    let state = if redundancy.degraded { "degraded" } else { "ok" };
    field(&format!("redundancy of shard {}", redundancy.shard), &escape(&format!("{state}: {redundancy}")))
}

fn format_alarm(alarm: &Alarm) -> String {
    let Alarm { kind, node, shard, description, .. } = alarm;
    format!("alarm {} on node {}, shard {shard}: {}", escape(kind), escape(node), escape(description))
}

pub(super) fn nodes(args: &NodesArgs) -> Result<Exit, FatalError> {
    let admin = Admin::new(&args.target)?;
    if let Some(NodeAction::Show { name }) = &args.action {
        return admin.describe_row("node", name, &[NODES]);
    }
    let response = admin.get("nodes")?;
    admin.print(&response, || {
        let nodes: Vec<Node> = decode_all(rows(&response))?;
        let alarms = nodes.iter().flat_map(|node| &node.alarms).map(format_alarm);
        Ok(table(&nodes, NODES).into_iter().chain(alarms).collect())
    })
}

/// Succeeds if the server is ready. An alarm is not a failure, because consumers must still reach the server.
pub(super) fn health(args: &HealthArgs) -> Result<Exit, FatalError> {
    Api::anonymous(base_url(args.url.as_deref())).open("/readyz")?;
    print_lines([if args.json { json!({ "ready": true }).to_string() } else { "ready".to_owned() }])
}
