//! `framegate declare`, `retention`, `purge` and `delete`.

use clap::{ArgGroup, Args, Subcommand};
use framegate_management::Topic as TopicEntry;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, flag, path, without_nulls};
use super::api::with_query;
use super::input::{parse_bytes, parse_keyword, parse_ms, parse_pair};
use super::output::Format::{Elapsed, Left, Size};
use super::output::{Columns, counted, details};
use super::reply::decode;
use crate::exit::{Exit, FatalError};

const RETENTION: &Columns<TopicEntry> = &[
    ("topic", |topic| json!(topic.name), Left),
    ("maximum age", |topic| json!(topic.age_ms_max), Elapsed),
    ("maximum size", |topic| json!(topic.bytes_max), Size),
];

#[derive(Debug, Args)]
pub(crate) struct DeclareArgs {
    #[command(subcommand)]
    pub(super) object: Declared,
    #[command(flatten)]
    pub(super) target: VhostTarget,
}

#[derive(Debug, Subcommand)]
pub(super) enum Declared {
    /// Declare a queue.
    Queue(Queue),
    /// Declare an exchange.
    Exchange(Exchange),
    /// Declare a topic.
    Topic(Topic),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Topic {
    /// Name of the topic.
    name: String,
    #[command(flatten)]
    retention: Retention,
}

// Serializes as the body of the request.
#[derive(Debug, Clone, Args, Serialize)]
pub(crate) struct Queue {
    /// Name of the queue.
    name: String,
    /// Do not keep the queue across a restart.
    #[arg(long = "transient", action = clap::ArgAction::SetFalse)]
    durable: bool,
    /// Delete the queue when its last consumer leaves.
    #[arg(long)]
    auto_delete: bool,
    /// Deliver a message only after it is on disk.
    #[arg(long)]
    deliver_durable: bool,
    /// Queue that receives rejected and expired messages; it is created if it is missing.
    #[arg(long, value_name = "QUEUE", conflicts_with_all = ["dead_letter_exchange", "dead_letter_key"])]
    #[serde(skip)]
    dead_letter_queue: Option<String>,
    /// Existing exchange that receives rejected and expired messages; "" is the default exchange.
    #[arg(long, value_name = "EXCHANGE")]
    dead_letter_exchange: Option<String>,
    /// Routing key of dead letters [default: their own].
    #[arg(long, value_name = "KEY", requires = "dead_letter_exchange")]
    dead_letter_key: Option<String>,
    /// Deliver by priority, from N down to 0.
    #[arg(long, value_name = "N")]
    max_priority: Option<u8>,
    /// Expire messages after this long, such as 30s or 7d.
    #[arg(long = "message-ttl", value_name = "DURATION", value_parser = parse_ms)]
    message_ttl_ms: Option<u64>,
    /// Delete the queue after it has been unused for this long.
    #[arg(long = "expires", value_name = "DURATION", value_parser = parse_ms)]
    expires_ms: Option<u64>,
    /// Hold at most N ready messages.
    #[arg(long = "max-length", value_name = "N")]
    length_max: Option<u64>,
    /// Hold at most this much ready data, such as 512MiB.
    #[arg(long = "max-bytes", value_name = "SIZE", value_parser = parse_bytes)]
    bytes_max: Option<u64>,
    /// What a full queue does: drop-head (the default), reject-publish or reject-publish-dlx.
    #[arg(long, value_name = "ACTION", value_parser = parse_keyword)]
    overflow: Option<String>,
    /// Deliver to one consumer at a time.
    #[arg(long)]
    single_active: bool,
    /// Dead-letter or discard a message after N redeliveries.
    #[arg(long, value_name = "N")]
    delivery_limit: Option<u32>,
}

#[derive(Debug, Clone, Args, Serialize)]
pub(crate) struct Exchange {
    /// Name of the exchange.
    name: String,
    /// direct, fanout, topic, headers, x-consistent-hash or x-delayed-message.
    #[arg(long, default_value = "direct", value_parser = parse_keyword)]
    kind: String,
    /// Do not keep the exchange across a restart.
    #[arg(long = "transient", action = clap::ArgAction::SetFalse)]
    durable: bool,
    /// Delete the exchange when its last binding is removed.
    #[arg(long)]
    auto_delete: bool,
    /// Accept messages only from other exchanges.
    #[arg(long)]
    internal: bool,
    /// Exchange that receives the messages that no binding matches.
    #[arg(long, value_name = "EXCHANGE")]
    alternate: Option<String>,
    /// Argument of the kind: hash-header, hash-property or x-delayed-type.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_pair)]
    #[serde(skip)]
    pairs: Vec<(String, String)>,
}

#[derive(Debug, Clone, Args)]
struct Retention {
    /// Keep events for this long, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    max_age: Option<u64>,
    /// Keep at most this much data, such as 10GB.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    max_bytes: Option<u64>,
}

impl Retention {
    fn to_json(&self) -> Value {
        without_nulls(json!({ "age_ms_max": self.max_age, "bytes_max": self.max_bytes }))
    }
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("limit").args(["max_age", "max_bytes", "reset"]).required(true).multiple(true)))]
pub(crate) struct RetentionArgs {
    /// Name of the topic.
    topic: String,
    #[command(flatten)]
    retention: Retention,
    /// Remove the topic's own limits, so that a policy or the defaults apply.
    #[arg(long, conflicts_with_all = ["max_age", "max_bytes"])]
    reset: bool,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Name of the queue.
    queue: String,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(subcommand)]
    pub(super) object: Deleted,
    #[command(flatten)]
    pub(super) target: VhostTarget,
}

#[derive(Debug, Subcommand)]
pub(super) enum Deleted {
    /// Delete a queue with its messages.
    Queue(DeletedQueue),
    /// Delete an exchange with its bindings.
    Exchange(DeletedExchange),
    /// Delete a topic with its events and consumer groups.
    Topic {
        /// Name of the topic.
        name: String,
    },
    /// Erase and delete all topics that match a pattern, with their retained messages and the copies of their events.
    Topics {
        /// Pattern, such as 'tenants.acme.#'; `*` matches one word, and `#` any number.
        pattern: String,
    },
    /// Delete one message of a queue.
    Message {
        /// Name of the queue.
        queue: String,
        /// Number of the message, which `framegate peek` shows.
        number: u64,
    },
    /// Delete one event of a topic.
    Event {
        /// Name of the topic.
        topic: String,
        /// Offset of the event, which its attribute `framegateoffset` holds.
        offset: u64,
        /// Tell the subscribers, with an event of the type `framegate.history.removed`.
        #[arg(long)]
        notify: bool,
    },
    /// Delete all events of a topic, and keep its subscribers and consumer groups.
    History {
        /// Name of the topic.
        topic: String,
        /// Tell the subscribers, with an event of the type `framegate.history.removed`.
        #[arg(long)]
        notify: bool,
    },
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DeletedQueue {
    /// Name of the queue.
    name: String,
    /// Fail if the queue has messages.
    #[arg(long)]
    if_empty: bool,
    /// Fail if the queue has consumers.
    #[arg(long)]
    if_unused: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DeletedExchange {
    /// Name of the exchange.
    name: String,
    /// Fail if the exchange has bindings.
    #[arg(long)]
    if_unused: bool,
}

/// The outcome of a purge or a deletion.
#[derive(Default, Serialize, Deserialize)]
struct Removed {
    messages: Option<u64>,
}

pub(super) fn declare(target: &VhostTarget, object: &Declared) -> Result<Exit, FatalError> {
    let (kind, name, mut body) = match object {
        Declared::Queue(queue) => {
            let mut body = without_nulls(json!(queue));
            if let Some(name) = &queue.dead_letter_queue {
                // The default exchange routes by the name of the queue.
                body["dead_letter_exchange"] = json!("");
                body["dead_letter_key"] = json!(name);
            }
            ("queue", &queue.name, body)
        }
        Declared::Exchange(exchange) => {
            let mut body = without_nulls(json!(exchange));
            let pairs = exchange.pairs.iter().map(|(name, value)| (name.clone(), json!(value)));
            body["arguments"] = Map::from_iter(pairs).into();
            ("exchange", &exchange.name, body)
        }
        Declared::Topic(Topic { name, retention }) => ("topic", name, retention.to_json()),
    };
    body["name"] = json!(name);
    let admin = Admin::for_vhost(target)?;
    let (response, is_new) = admin.create(&format!("{kind}s"), &body)?;
    let note = if is_new { "" } else { ", which existed already" };
    admin.report(&response, format!("declared {kind} {name:?}{note}"))
}

pub(super) fn retention(args: &RetentionArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let limits =
        if args.reset { json!({ "age_ms_max": null, "bytes_max": null }) } else { args.retention.to_json() };
    let topic = admin.patch(&path(&["topics", &args.topic]), &limits)?;
    admin.show(&topic, |topic: &TopicEntry| details(topic, RETENTION))
}

pub(super) fn purge(args: &PurgeArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let response = admin.trigger(&path(&["queues", &args.queue, "purge"]))?;
    let messages = counted(decode::<Removed>(&response)?.messages.unwrap_or(0), "message");
    admin.report(&response, format!("purged {messages} from {:?}", args.queue))
}

fn delete_events(admin: &Admin, topic: &str, offset: Option<u64>, notify: bool) -> Result<Exit, FatalError> {
    let mut events = path(&["topics", topic, "messages"]);
    events.extend(offset.map(|offset| format!("/{offset}")));
    let response = admin.delete(&with_query(&events, &[("notify", flag(notify))]))?;
    match (decode::<Removed>(&response)?.messages.unwrap_or(0), offset) {
        (0, Some(offset)) => {
            Err(FatalError::failed(format!("topic {topic:?} has no event at offset {offset}")))
        }
        (count, _) => {
            admin.report(&response, format!("deleted {} of topic {topic:?}", counted(count, "event")))
        }
    }
}

fn erase_topics(admin: &Admin, pattern: &str) -> Result<Exit, FatalError> {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Erased {
        topics: u64,
        events: u64,
    }

    let response = admin.delete(&with_query(&path(&["topics"]), &[("pattern", Some(pattern))]))?;
    match decode(&response)? {
        Erased { topics: 0, .. } => Err(FatalError::failed(format!("no topic matches {pattern:?}"))),
        Erased { topics, events } => admin.report(
            &response,
            format!("deleted {} with {}", counted(topics, "topic"), counted(events, "event")),
        ),
    }
}

pub(super) fn delete(target: &VhostTarget, object: &Deleted) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let (kind, name, if_empty, if_unused) = match object {
        Deleted::Queue(DeletedQueue { name, if_empty, if_unused }) => ("queue", name, *if_empty, *if_unused),
        Deleted::Exchange(DeletedExchange { name, if_unused }) => ("exchange", name, false, *if_unused),
        Deleted::Topic { name } => ("topic", name, false, false),
        Deleted::Topics { pattern } => return erase_topics(&admin, pattern),
        Deleted::Message { queue, number } => {
            let response = admin.delete(&path(&["queues", queue, "messages", &number.to_string()]))?;
            return admin.report(&response, format!("deleted message {number} of queue {queue:?}"));
        }
        Deleted::Event { topic, offset, notify } => {
            return delete_events(&admin, topic, Some(*offset), *notify);
        }
        Deleted::History { topic, notify } => return delete_events(&admin, topic, None, *notify),
    };
    let object = path(&[&format!("{kind}s"), name]);
    // The API also succeeds for a missing object, which would hide a misspelt name.
    admin.get(&object)?;
    let conditions = [("if_empty", flag(if_empty)), ("if_unused", flag(if_unused))];
    let response = admin.delete(&with_query(&object, &conditions))?;
    let messages = decode::<Removed>(&response)?.messages.filter(|count| *count > 0);
    let messages = messages.map(|count| format!(" with {}", counted(count, "message")));
    admin.report(&response, format!("deleted {kind} {name:?}{}", messages.unwrap_or_default()))
}
