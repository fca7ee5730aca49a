//! `framegate retained`: lists, shows, sets and clears retained messages.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::VhostTarget;
use super::admin::Admin;
use super::api::with_query;
use super::output::Format::{Left, Size, Time};
use super::output::{Columns, details, escape, table};
use super::publish::media_type;
use super::reply::{MessagePage, decode, decode_all, find_row};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<Retained> = &[
    ("topic", |message| json!(message.topic), Left),
    ("size", |message| json!(message.bytes), Size),
    ("data", |message| json!(message.data), Left),
];
const FIELDS: &Columns<Retained> = &[
    ("topic", |message| json!(message.topic), Left),
    ("content type", |message| json!(message.content_type), Left),
    ("expires", |message| json!(message.expires_at_ms), Time),
    ("size", |message| json!(message.bytes), Size),
    ("data", |message| json!(message.data), Left),
    ("data (base64)", |message| json!(message.data_base64), Left),
];
/// How much of each message's data the table shows. `--json` has all of it.
const PREVIEW_BYTES: &str = "60";

/// A retained message.
#[derive(Default, Serialize, Deserialize)]
struct Retained {
    topic: String,
    content_type: Option<String>,
    expires_at_ms: Option<u64>,
    bytes: u64,
    data: Option<String>,
    data_base64: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RetainedArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the retained messages, with the start of their data (the default).
    List {
        /// List only the topics that match this pattern, such as 'sensors.#'.
        pattern: Option<String>,
    },
    /// Show the retained message of a topic.
    Show {
        /// Name of the topic, such as sensors.cellar.
        topic: String,
    },
    /// Publish a message, and keep it as the topic's retained message.
    Add {
        /// Name of the topic, such as sensors.cellar.
        topic: String,
        /// Text or JSON. For binary data or headers, use `pub --retain`.
        #[arg(allow_negative_numbers = true, value_parser = NonEmptyStringValueParser::new())]
        data: String,
    },
    /// Clear the retained message of a topic. Subscribers receive an empty message.
    Delete {
        /// Name of the topic, such as sensors.cellar.
        topic: String,
    },
}

pub(super) fn retained(args: &RetainedArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let data_max = (!args.target.server.json).then_some(PREVIEW_BYTES);
    let path = |topic: &str| with_query("retained", &[("topic", Some(topic))]);
    match &args.action {
        None => list(&admin, None, data_max),
        Some(Action::List { pattern }) => list(&admin, pattern.as_deref(), data_max),
        Some(Action::Show { topic }) => {
            let page: MessagePage = decode(&admin.get(&path(topic))?)?;
            let message = find_row(&page.messages, |message: &Retained| message.topic == *topic)?;
            let missing = || FatalError::failed(format!("topic {topic:?} has no retained message"));
            admin.show(message.ok_or_else(missing)?, |message: &Retained| details(message, FIELDS))
        }
        Some(Action::Add { topic, data }) => {
            let body = json!({ "key": topic, "data": data, "content_type": media_type(data.as_bytes()) });
            admin.report(
                &admin.post("retained", &body)?,
                format!("set the retained message of {}", escape(topic)),
            )
        }
        Some(Action::Delete { topic }) => admin.report(
            &admin.delete(&path(topic))?,
            format!("deleted the retained message of {}", escape(topic)),
        ),
    }
}

fn list(admin: &Admin, pattern: Option<&str>, data_max: Option<&str>) -> Result<Exit, FatalError> {
    let mut messages: Vec<serde_json::Value> = Vec::new();
    loop {
        let last = messages.last().map(decode::<Retained>).transpose()?;
        let after = last.as_ref().map(|message| message.topic.as_str());
        let query = [("topic", pattern), ("after", after), ("max", Some("1000")), ("data_max", data_max)];
        let page: MessagePage = decode(&admin.get(&with_query("retained", &query))?)?;
        messages.extend(page.messages);
        if !page.more {
            let format = || Ok(table(&decode_all::<Retained>(&messages)?, COLUMNS));
            return admin.print(&json!({ "messages": messages }), format);
        }
    }
}
