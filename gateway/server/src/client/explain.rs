//! `framegate explain`: a dry run of `framegate pub`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use framegate_management::internal::{Explanation, ExplanationStep};
use serde_json::{Map, json};

use super::VhostTarget;
use super::admin::{Admin, path, without_nulls};
use super::api::with_query;
use super::output::Format::Left;
use super::output::{Columns, escape, table};
use super::problems::warn_of_slashes;
use super::publish::{Destination, Message};
use super::reply::decode;
use crate::exit::{Exit, FatalError};
use crate::terminal;

const STEPS: &Columns<ExplanationStep> = &[
    ("step", |step| json!("  ".repeat(step.depth.min(32)) + &step.kind), Left),
    ("name", |step| json!(step.name), Left),
    ("result", |step| json!(step.outcome), Left),
    ("detail", |step| json!(step.detail), Left),
];

#[derive(Debug, Args)]
#[command(override_usage = "framegate explain [OPTIONS] <TOPIC> [DATA]
       framegate explain [OPTIONS] --queue <QUEUE> [DATA]
       framegate explain [OPTIONS] --exchange <EXCHANGE> <KEY> [DATA]")]
pub(crate) struct ExplainArgs {
    /// Topic; with --exchange, the routing key.
    #[arg(required_unless_present = "queue", allow_negative_numbers = true)]
    topic: Option<String>,
    /// Data of the event; `-` reads standard input.
    #[arg(allow_negative_numbers = true)]
    data: Option<String>,
    /// Explain a publish to a queue instead of a topic.
    #[arg(long, conflicts_with = "exchange")]
    queue: Option<String>,
    /// Explain a publish to an exchange instead of a topic.
    #[arg(long)]
    exchange: Option<String>,
    /// Apply the permissions of this user or token instead of your own.
    #[arg(long = "as", value_name = "USER")]
    publisher: Option<String>,
    /// Publish as an MQTT client with this client id.
    #[arg(long, value_name = "ID", conflicts_with_all = ["queue", "exchange"])]
    client_id: Option<String>,
    #[command(flatten)]
    message: Message,
    #[command(flatten)]
    target: VhostTarget,
}

/// Prints what a publish would meet. Fails after printing if it would be refused or reach nothing.
pub(super) fn explain(args: &ExplainArgs) -> Result<Exit, FatalError> {
    let positional = [args.topic.as_deref(), args.data.as_deref()];
    let (destination, data) =
        Destination::parse(args.queue.as_deref(), args.exchange.as_deref(), positional)?;
    match destination {
        Destination::Topic(topic) => warn_of_slashes(topic),
        Destination::Queue(_) if args.publisher.is_some() => terminal::warn(
            "for a client that publishes through an exchange, use --exchange amq.default QUEUE instead",
        ),
        _ => {}
    }
    let (route, key) = match destination {
        Destination::Topic(topic) => (["topics", topic, "explain"], None),
        Destination::Queue(queue) => (["queues", queue, "explain"], None),
        Destination::Exchange { name: "", key } => (["exchanges", "amq.default", "explain"], Some(key)),
        Destination::Exchange { name, key } => (["exchanges", name, "explain"], Some(key)),
    };
    // The password precedes the data on standard input.
    let admin = Admin::for_vhost(&args.target)?;
    let message = &args.message;
    let data = message.read_data(data)?;
    let id = message.id();
    let attributes = message.attributes(&id).map(|(name, value)| (name.to_owned(), json!(value)));
    let headers = message.header.iter().map(|(name, value)| (name.clone(), json!(value)));
    let body = without_nulls(json!({
        "key": key,
        "data_base64": STANDARD.encode(data.as_deref().unwrap_or_default()),
        "content_type": message.content_type_of(data.as_deref()),
        "headers": Map::from_iter(attributes.chain(headers)),
    }));
    let query = [("user", args.publisher.as_deref()), ("client_id", args.client_id.as_deref())];
    let response = admin.post(&with_query(&path(&route), &query), &body)?;
    admin.show(&response, format_explanation)?;
    let Explanation { outcome, reason, .. } = decode(&response)?;
    if matches!(outcome.as_str(), "delivered" | "stored") {
        return Ok(Exit::Success);
    }
    let is_plain_topic = route[0] == "topics" && args.client_id.is_none();
    let hint = if is_plain_topic && reason.as_deref() == Some("write_forbidden") {
        "; for a device, add --client-id, and for a client that publishes to the exchange, --exchange amq.topic"
    } else {
        ""
    };
    let reason = reason.map(|reason| format!(" ({})", escape(&reason))).unwrap_or_default();
    Err(FatalError::failed(format!("the message would be {}{reason}{hint}", escape(&outcome))))
}

fn format_explanation(explanation: &Explanation) -> Vec<String> {
    let mut lines = table(&explanation.steps, STEPS);
    if explanation.truncated {
        lines.push("Further steps are left out.".to_owned());
    }
    lines.push(String::new());
    match explanation.outcome.as_str() {
        "delivered" => lines.push("The message would be delivered.".to_owned()),
        "stored" => lines
            .push("The message would be stored, but no queue or subscriber would receive it now.".to_owned()),
        _ => lines.extend(explanation.remedy.as_deref().map(escape)),
    }
    lines.extend(explanation.suggestion.as_ref().map(|name| format!("Did you mean {name:?}?")));
    lines
}
