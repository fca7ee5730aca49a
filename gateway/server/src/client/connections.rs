//! `framegate connections` and `consumers`.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use framegate_management::{Connection, Consumer};
use serde_json::json;

use super::VhostTarget;
use super::admin::{Admin, ListOptions, flag};
use super::api::with_query;
use super::output::Format::{Left, Right, Size, Time};
use super::output::{Columns, details, field, text};
use super::reply::{decode_all, rows};
use crate::exit::{Exit, FatalError};

const CONNECTIONS: &Columns<Connection> = &[
    ("id", |connection| json!(connection.id), Left),
    ("protocol", |connection| json!(connection.protocol), Left),
    ("peer", |connection| json!(connection.peer), Left),
    ("user", |connection| json!(connection.user), Left),
    ("vhost", |connection| json!(connection.vhost), Left),
    ("name", |connection| json!(connection.name), Left),
    ("connected", |connection| json!(connection.connected_ms), Time),
    ("consumers", |connection| json!(connection.consumers), Right),
    ("unacked", |connection| json!(connection.unacked), Right),
];
const CONNECTION_DETAILS: &Columns<Connection> = &[
    ("log id", |connection| json!(connection.log_id), Left),
    ("node", |connection| json!(connection.node), Left),
    ("received", |connection| json!(connection.bytes_in), Size),
    ("sent", |connection| json!(connection.bytes_out), Size),
];
const CONSUMERS: &Columns<Consumer> = &[
    ("queue", |consumer| json!(consumer.queue), Left),
    ("topic", |consumer| json!(consumer.topic), Left),
    ("group", |consumer| json!(consumer.group), Left),
    ("tag", |consumer| json!(consumer.tag), Left),
    ("connection", |consumer| json!(consumer.connection), Right),
    ("connection name", |consumer| json!(consumer.connection_name), Left),
    ("user", |consumer| json!(consumer.user), Left),
    ("prefetch", |consumer| json!(consumer.prefetch), Right),
    ("unacked", |consumer| json!(consumer.unacked), Right),
];

#[derive(Debug, Args)]
pub(crate) struct ConnectionsArgs {
    #[command(subcommand)]
    action: Option<ConnectionAction>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum ConnectionAction {
    /// List the connections (the default).
    List {
        /// Also list the server's own connections, such as those of routes.
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        options: ListOptions,
    },
    /// Show a connection with its client properties.
    Show {
        /// Id of the connection, from the list or from `connection=` in the log.
        id: u64,
    },
    /// Close a connection; its unacknowledged messages are requeued.
    #[command(visible_alias = "delete")]
    Close {
        /// Id of the connection, from the list or from `connection=` in the log.
        id: u64,
        /// Reason that the client receives.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ConsumersArgs {
    #[command(subcommand)]
    action: Option<ConsumerAction>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum ConsumerAction {
    /// List the consumers and subscribers (the default).
    List {
        /// List only the consumers of this queue.
        queue: Option<String>,
        #[command(flatten)]
        options: ListOptions,
    },
    /// Close the connections that consume from a queue.
    Close {
        /// Name of the queue.
        queue: String,
        /// Close only the connections of consumers with this tag.
        #[arg(long)]
        tag: Option<String>,
        /// Reason that the clients receive.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

pub(super) fn connections(args: &ConnectionsArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None => admin.list("connections?clients_only=true", CONNECTIONS),
        Some(ConnectionAction::List { internal, options }) => {
            let path = with_query("connections", &[("clients_only", flag(!internal))]);
            admin.list_with(&path, CONNECTIONS, |connection| json!(connection.vhost), options)
        }
        Some(ConnectionAction::Show { id }) => {
            admin.show(&admin.get(&format!("connections/{id}"))?, format_connection)
        }
        Some(ConnectionAction::Close { id, reason }) => close(&admin, &[*id], reason.as_deref()),
    }
}

pub(super) fn consumers(args: &ConsumersArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None => admin.list("consumers", CONSUMERS),
        Some(ConsumerAction::List { queue, options }) => admin.list_with(
            &with_query("consumers", &[("queue", queue.as_deref())]),
            CONSUMERS,
            |consumer| json!(consumer.vhost),
            options,
        ),
        Some(ConsumerAction::Close { queue, tag, reason }) => {
            let list = admin.get(&with_query("consumers", &[("queue", Some(queue))]))?;
            let consumers: Vec<Consumer> = decode_all(rows(&list))?;
            let selected = consumers.iter().filter(|consumer| tag.is_none() || consumer.tag == *tag);
            let mut ids = BTreeSet::<u64>::new();
            ids.extend(selected.map(|consumer| consumer.connection));
            if ids.is_empty() {
                let tag = tag.as_ref().map(|tag| format!(" with tag {tag:?}")).unwrap_or_default();
                return Err(FatalError::failed(format!("queue {queue:?} has no consumer{tag}")));
            }
            close(&admin, &Vec::from_iter(ids), reason.as_deref())
        }
    }
}

fn close(admin: &Admin, ids: &[u64], reason: Option<&str>) -> Result<Exit, FatalError> {
    let delete = |id| admin.delete(&with_query(&format!("connections/{id}"), &[("reason", reason)]));
    // One connection that has ended in the meantime must not keep the others open.
    let results: Vec<_> = ids.iter().map(delete).collect();
    results.into_iter().try_for_each(|result| result.map(drop))?;
    admin.print(&json!({ "closed": ids }), || {
        Ok(ids.iter().map(|id| format!("closed connection {id}")).collect())
    })
}

fn format_connection(connection: &Connection) -> Vec<String> {
    let mut lines = details(connection, &[CONNECTIONS, CONNECTION_DETAILS].concat());
    let property = |(name, value)| field(&format!("property {name}"), &text(value));
    lines.extend(connection.properties.iter().map(property));
    lines
}
