//! `framegate groups`: the consumer groups of topics.

use clap::{ArgGroup, Args, Subcommand};
use framegate_management::{BlockedKey, Group};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, path};
use super::api::with_query;
use super::input::parse_ms;
use super::output::Format::{Interval, Left, Right, Time};
use super::output::{Columns, counted, details, table};
use crate::exit::{Exit, FatalError};

/// The bytes of each payload that the table of dead letters shows.
const EXCERPT_BYTES: &str = "60";

const COLUMNS: &Columns<Group> = &[
    ("topic", |group| json!(group.topic), Left),
    ("group", |group| json!(group.name), Left),
    ("offset", |group| json!(group.offset), Right),
    ("lag", |group| json!(group.lag), Right),
    ("unacked", |group| json!(group.unacked), Right),
    ("members", |group| json!(group.members), Right),
    ("paused", |group| json!(group.paused), Right),
    ("lost", |group| json!(group.lost), Right),
    ("dead letters", |group| json!(group.dead_letters), Right),
    ("blocked keys", |group| json!(group.blocked_keys), Right),
    ("distribution", |group| json!(group.distribution), Left),
    ("filter", |group| json!(group.filter), Left),
];
const RETRY: &Columns<Group> = &[
    ("max attempts", |group| group.max_attempts.map_or(json!("unlimited"), Value::from), Right),
    ("retry schedule", |group| json!(format_schedule(group)), Left),
];
const DETAILS: &Columns<Group> = &[
    ("waiting for a retry", |group| json!(group.waiting), Right),
    ("evicted dead letters", |group| json!(group.dead_letters_evicted), Right),
];
const BLOCKED_KEYS: &Columns<BlockedKey> = &[
    ("blocked key", |blocked| json!(blocked.key), Left),
    ("offset", |blocked| json!(blocked.offset), Right),
    ("attempts", |blocked| json!(blocked.attempts), Right),
    ("waiting", |blocked| json!(blocked.waiting), Right),
    ("next attempt", |blocked| json!(blocked.next_attempt_ms), Time),
];
const DEAD_LETTERS: &Columns<DeadLetter> = &[
    ("offset", |letter| json!(letter.offset), Right),
    ("time", |letter| json!(letter.time_ms), Time),
    ("reason", |letter| json!(letter.reason), Left),
    ("attempts", |letter| json!(letter.attempts), Right),
    ("topic", |letter| json!(letter.message.keys.first()), Left),
    ("key", |letter| json!(letter.message.attributes.get("partitionkey")), Left),
    ("id", |letter| json!(letter.message.attributes.get("id")), Left),
    ("data", |letter| json!(letter.message.data), Left),
];

#[derive(Default, Serialize, Deserialize)]
struct DeadLetterPage {
    count: u64,
    evicted: u64,
    dead_letters: Vec<DeadLetter>,
    next: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
struct DeadLetter {
    offset: u64,
    time_ms: u64,
    reason: String,
    attempts: u64,
    message: Message,
}

#[derive(Default, Serialize, Deserialize)]
struct Message {
    keys: Vec<String>,
    attributes: Map<String, Value>,
    data: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Resent {
    resent: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Removed {
    messages: u64,
}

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
    /// Show a group, with its retry settings and blocked keys.
    Show(Id),
    /// Move a group to another position, to replay or skip events.
    Seek {
        #[command(flatten)]
        id: Id,
        /// earliest, latest, a cursor, offset:N or an RFC 3339 time.
        #[arg(value_parser = parse_position)]
        position: Value,
    },
    /// Change the delivery limit or the retry schedule of a group.
    #[command(group(ArgGroup::new("settings").required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        id: Id,
        /// Deliveries after which an event becomes a dead letter, or `unlimited`.
        #[arg(long, value_name = "N", group = "settings", value_parser = parse_attempts)]
        max_attempts: Option<Value>,
        /// Delays between attempts, such as `1s,30s,5m`, or `default`. The last one repeats.
        #[arg(long, value_name = "DELAYS", group = "settings", value_parser = parse_schedule)]
        schedule: Option<Value>,
    },
    /// List the events that a group has given up on, oldest first.
    DeadLetters {
        #[command(flatten)]
        id: Id,
        /// Start after the dead letter with this offset.
        #[arg(long, value_name = "OFFSET")]
        after: Option<u64>,
    },
    /// Deliver all dead letters of a group to it again.
    Resend(Id),
    /// Remove all dead letters of a group.
    Discard(Id),
    /// Delete a group with its dead letters; the topic keeps its events.
    Delete(Id),
}

#[derive(Debug, Args)]
struct Id {
    /// Name of the topic, or the group's pattern.
    topic: String,
    /// Name of the group.
    group: String,
}

impl Id {
    fn path(&self, rest: &[&str]) -> String {
        path(&[&["topics", self.topic.as_str(), "groups", self.group.as_str()], rest].concat())
    }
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
        Some(Action::Show(id)) => admin.show(&admin.get(&id.path(&[]))?, format_group),
        Some(Action::Seek { id, position }) => {
            let response = admin.post(&id.path(&["seek"]), position)?;
            admin.show(&response, |Group { name, offset, lag, .. }: &Group| {
                vec![format!("group {name:?} is at offset {offset} with lag {lag}")]
            })
        }
        Some(Action::Set { id, max_attempts, schedule }) => {
            let settings = [("max_attempts", max_attempts), ("schedule_ms", schedule)].into_iter();
            let body = settings.filter_map(|(name, value)| Some((name.to_owned(), value.clone()?))).collect();
            admin.show(&admin.patch(&id.path(&[]), &Value::Object(body))?, |group: &Group| {
                details(group, RETRY)
            })
        }
        Some(Action::DeadLetters { id, after }) => {
            let after = after.map(|offset| offset.to_string());
            let data_max = (!args.target.server.json).then_some(EXCERPT_BYTES);
            let query = [("after", after.as_deref()), ("data_max", data_max)];
            admin.show(&admin.get(&with_query(&id.path(&["dead-letters"]), &query))?, format_dead_letters)
        }
        Some(Action::Resend(id)) => {
            let response = admin.trigger(&id.path(&["dead-letters", "resend"]))?;
            admin.show(&response, |reply: &Resent| {
                vec![format!("resending {}", counted(reply.resent, "dead letter"))]
            })
        }
        Some(Action::Discard(id)) => {
            let response = admin.delete(&id.path(&["dead-letters"]))?;
            admin.show(&response, |reply: &Removed| {
                vec![format!("removed {}", counted(reply.messages, "dead letter"))]
            })
        }
        Some(Action::Delete(id)) => {
            let response = admin.delete(&id.path(&[]))?;
            admin.report(&response, format!("deleted group {:?} of topic {:?}", id.group, id.topic))
        }
    }
}

fn format_group(group: &Group) -> Vec<String> {
    // A webhook has retry settings of its own, which `framegate webhooks` shows.
    let is_uuid =
        |id: &str| id.len() == 36 && id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let retry = if group.name.strip_prefix("webhook-").is_some_and(is_uuid) { &[] } else { RETRY };
    let mut lines = details(group, &[COLUMNS, retry, DETAILS].concat());
    if !group.blocked.is_empty() {
        lines.push(String::new());
        lines.extend(table(&group.blocked, BLOCKED_KEYS));
    }
    lines
}

fn format_schedule(group: &Group) -> String {
    let Some(delays) = &group.schedule_ms else { return "default".to_owned() };
    Vec::from_iter(delays.iter().map(|ms| Interval.apply(&json!(ms)))).join(", ")
}

fn format_dead_letters(page: &DeadLetterPage) -> Vec<String> {
    let mut lines = table(&page.dead_letters, DEAD_LETTERS);
    lines.push(format!("{}, {} evicted", counted(page.count, "dead letter"), page.evicted));
    lines.extend(page.next.map(|next| format!("for the next page, add --after {next}")));
    lines
}

fn parse_attempts(text: &str) -> Result<Value, &'static str> {
    if text.eq_ignore_ascii_case("unlimited") {
        return Ok(Value::Null);
    }
    text.parse::<u32>().map(Value::from).map_err(|_| "expected a number or unlimited")
}

fn parse_schedule(text: &str) -> Result<Value, String> {
    if text.eq_ignore_ascii_case("default") {
        return Ok(Value::Null);
    }
    text.split(',').map(|delay| parse_ms(delay.trim()).map(Value::from)).collect()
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
    if text.parse::<framegate_broker::feed::Cursor>().is_ok() {
        return Ok(json!({ "cursor": text }));
    }
    let time: jiff::Timestamp =
        text.parse().map_err(|_| "expected earliest, latest, a cursor, offset:N or an RFC 3339 time")?;
    Ok(json!({ "time_ms": time.as_millisecond().max(0) }))
}
