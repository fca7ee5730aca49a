//! `framegate peek` and `sub --peek`: read the messages of a queue or topic without leasing them.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::api::{segment, with_query};
use super::output::Format::{Left, Size, Time};
use super::output::{Columns, counted, details, escape, field, print_lines, text};
use super::reply::decode;
use super::{Api, VhostTarget, print_line};
use crate::exit::{Exit, FatalError};

const PAGE_MESSAGES_MAX: u64 = 64;
/// How much of a message's data the text output shows.
const DATA_CHARS_MAX: usize = 1024;
const FIELDS: &Columns<Message> = &[
    ("message", |message| json!(message.seq), Left),
    ("published", |message| json!(message.time_ms), Time),
    ("exchange", |message| json!(message.exchange), Left),
    ("routing key", |message| json!(message.keys), Left),
    ("priority", |message| json!(message.priority), Left),
    ("unacked", |message| json!(message.held), Left),
    ("redelivered", |message| json!(message.redelivered), Left),
    ("expires", |message| json!(message.expires_at_ms), Time),
    ("delayed until", |message| json!(message.deliver_at_ms), Time),
    ("size", |message| json!(message.bytes), Size),
];

/// A message in a queue.
#[derive(Default, Serialize, Deserialize)]
struct Message {
    seq: u64,
    time_ms: u64,
    exchange: String,
    keys: Vec<String>,
    priority: Option<i32>,
    held: bool,
    redelivered: bool,
    expires_at_ms: Option<u64>,
    deliver_at_ms: Option<u64>,
    bytes: u64,
    attributes: Map<String, Value>,
    headers: Map<String, Value>,
    deaths: Vec<Death>,
    data: Option<String>,
    data_base64: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    messages: Vec<Value>,
    /// Where the next page starts, if there is one.
    next: Option<u64>,
}

/// Where and why a message was dead-lettered.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Death {
    queue: String,
    reason: String,
    count: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct PeekArgs {
    /// Name of the queue.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    queue: Option<String>,
    /// Show the stored events of a topic instead.
    #[arg(long)]
    topic: Option<String>,
    /// Show only the messages whose payload, id, routing key or headers contain this text.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Show at most N messages.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    #[command(flatten)]
    target: VhostTarget,
}

pub(super) fn peek(args: &PeekArgs) -> Result<Exit, FatalError> {
    let api = Api::for_vhost(&args.target)?;
    let list = match &args.topic {
        Some(topic) => list_path("topics", topic),
        None => list_path("queues", args.queue.as_deref().unwrap_or_default()),
    };
    let list = with_query(&list, &[("search", args.search.as_deref())]);
    if args.target.server.json {
        let mut messages = Vec::new();
        let more = browse(&api, &list, args.count, |message| {
            messages.push(message.clone());
            Ok(true)
        })?;
        return print_lines([json!({ "messages": messages, "more": more }).to_string()]);
    }
    let mut count = 0;
    let more = browse(&api, &list, args.count, |message| {
        count += 1;
        print_line(&(format_message(&decode(message)?).join("\n") + "\n"))
    })?;
    print_lines([counted(count, "message") + if more { "; raise --count to see more" } else { "" }])
}

/// Prints up to `count` messages as the admin API returns them, one per line.
pub(super) fn print_json_lines(api: &Api, queue: &str, count: Option<u64>) -> Result<Exit, FatalError> {
    browse(api, &list_path("queues", queue), count.unwrap_or(u64::MAX), |message| {
        print_line(&message.to_string())
    })?;
    Ok(Exit::Success)
}

fn list_path(kind: &str, name: &str) -> String {
    format!("/admin/v1/{kind}/{}/messages", segment(name))
}

/// Visits up to `remaining` messages of a list, until `visit` returns false. Returns whether it may have more.
fn browse(
    api: &Api,
    list: &str,
    mut remaining: u64,
    mut visit: impl FnMut(&Value) -> Result<bool, FatalError>,
) -> Result<bool, FatalError> {
    let mut after = None;
    while remaining > 0 {
        let max = remaining.min(PAGE_MESSAGES_MAX).to_string();
        let path = with_query(list, &[("max", Some(&max)), ("after", after.as_deref())]);
        let Page { messages, next } = decode(&api.get_json(&path)?)?;
        for message in &messages {
            if !visit(message)? {
                return Ok(true);
            }
        }
        let Some(next) = next else { return Ok(false) };
        after = Some(next.to_string());
        remaining = remaining.saturating_sub(messages.len() as u64);
    }
    Ok(true)
}

fn format_message(message: &Message) -> Vec<String> {
    let mut lines = details(message, FIELDS);
    let headers = &message.headers;
    // A header may also be stored as an attribute.
    for (name, value) in message.attributes.iter().filter(|(name, value)| headers.get(*name) != Some(*value))
    {
        lines.push(field(&format!("attribute {name}"), &text(value)));
    }
    lines.extend(headers.iter().map(|(name, value)| field(&format!("header {name}"), &text(value))));
    for death in &message.deaths {
        let times = counted(death.count.unwrap_or(1), "time");
        let cause = format!("{} in queue {}, {times}", escape(&death.reason), escape(&death.queue));
        lines.push(field("dead-lettered", &cause));
    }
    let (label, data) = match &message.data {
        None => ("data (base64)", text(&json!(message.data_base64))),
        Some(data) => ("data", escape(data)),
    };
    lines.push(match data.char_indices().nth(DATA_CHARS_MAX) {
        Some((end, _)) => field(label, &format!("{}... (--json prints all of it)", &data[..end])),
        None => field(label, &data),
    });
    lines
}
