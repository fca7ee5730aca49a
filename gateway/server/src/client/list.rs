//! `framegate queues`, `topics` and `exchanges`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use framegate_management::{Exchange, Queue, Topic};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, flag, path};
use super::api::with_query;
use super::declare::{self, Declared, Deleted, DeletedExchange, DeletedQueue, declare, delete};
use super::input::parse_keyword;
use super::output::Format::{Interval, Left, Right, Size};
use super::output::{Columns, details};
use super::reply::Model;
use crate::exit::{Exit, FatalError};
use crate::terminal;

const QUEUES: &Columns<Queue> = &[
    ("name", |queue| json!(queue.name), Left),
    ("ready", |queue| json!(queue.ready), Right),
    ("unacked", |queue| json!(queue.unacked), Right),
    ("consumers", |queue| json!(queue.consumers), Right),
    ("bytes", |queue| json!(queue.bytes), Right),
    ("parked", |queue| json!(queue.parked), Right),
    ("delayed", |queue| json!(queue.delayed.saturating_sub(queue.parked)), Right),
];
const TOPICS: &Columns<Topic> = &[
    ("name", |topic| json!(topic.name), Left),
    ("events", |topic| json!(topic.events), Right),
    ("next offset", |topic| json!(topic.next_offset), Right),
    ("subscribers", |topic| json!(topic.subscribers), Right),
    ("bytes", |topic| json!(topic.bytes), Right),
];
const EXCHANGES: &Columns<Exchange> = &[
    ("name", |exchange| json!(exchange.name), Left),
    ("kind", |exchange| json!(exchange.kind), Right),
    ("durable", |exchange| json!(exchange.durable), Right),
    ("auto-delete", |exchange| json!(exchange.auto_delete), Right),
    ("internal", |exchange| json!(exchange.internal), Right),
    ("alternate", |exchange| json!(exchange.alternate), Right),
];
const QUEUE_SETTINGS: &Columns<Queue> = &[
    ("durable", |queue| json!(queue.durable), Left),
    ("exclusive", |queue| json!(queue.exclusive), Left),
    ("auto-delete", |queue| json!(queue.auto_delete), Left),
    ("single active consumer", |queue| json!(queue.single_active), Left),
    ("maximum length", |queue| json!(queue.length_max), Left),
    ("maximum size", |queue| json!(queue.bytes_max), Size),
    ("overflow", |queue| json!(queue.overflow), Left),
    ("maximum priority", |queue| json!(queue.max_priority), Left),
    ("message TTL", |queue| json!(queue.message_ttl_ms), Interval),
    ("expires", |queue| json!(queue.expires_ms), Interval),
    ("delivery limit", |queue| json!(queue.delivery_limit), Left),
    ("dead-letter exchange", |queue| json!(queue.dead_letter_exchange), Left),
    ("dead-letter key", |queue| json!(queue.dead_letter_key), Left),
    ("arguments", |queue| json!(queue.arguments), Left),
    ("policy", |queue| json!(queue.policy), Left),
    ("operator policy", |queue| json!(queue.operator_policy), Left),
    ("policy settings", |queue| json!(queue.effective_policy), Left),
    ("discarded", |queue| by_reason(&queue.discarded), Left),
    ("refused", |queue| by_reason(&queue.refused), Left),
];
const TOPIC_SETTINGS: &Columns<Topic> = &[
    ("maximum age", |topic| json!(topic.age_ms_max), Interval),
    ("maximum size", |topic| json!(topic.bytes_max), Size),
    ("policy", |topic| json!(topic.policy), Left),
    ("operator policy", |topic| json!(topic.operator_policy), Left),
    ("policy settings", |topic| json!(topic.effective_policy), Left),
    ("discarded", |topic| by_reason(&topic.discarded), Left),
    ("refused", |topic| by_reason(&topic.refused), Left),
];
const EXCHANGE_SETTINGS: &Columns<Exchange> = &[
    ("arguments", |exchange| json!(exchange.arguments), Left),
    ("policy", |exchange| json!(exchange.policy), Left),
    ("operator policy", |exchange| json!(exchange.operator_policy), Left),
    ("policy settings", |exchange| json!(exchange.effective_policy), Left),
    ("discarded", |exchange| by_reason(&exchange.discarded), Left),
    ("refused", |exchange| by_reason(&exchange.refused), Left),
];

/// Words that are subcommands of other nouns or tools, and are therefore unlikely to be meant as a name.
const VERBS: [&str; 6] = ["ls", "get", "create", "declare", "remove", "purge"];

// The arguments of a command whose default action is `list`, so that `queues --unused` means `queues list --unused`.
#[derive(Debug, Args)]
pub(crate) struct NounArgs<A: Subcommand, F: Args> {
    #[command(subcommand)]
    pub(super) action: Option<A>,
    #[command(flatten)]
    pub(super) filter: F,
    #[command(flatten)]
    pub(super) target: VhostTarget,
}

/// Refuses a filter before another action, so that `queues --unused delete NAME` does not delete a queue in use.
pub(super) fn misplaced_filter() -> FatalError {
    FatalError::usage(
        "a filter applies only to `list`; write the action first, and then its name and options",
    )
}

#[derive(Debug, Subcommand)]
pub(crate) enum QueueAction {
    /// List the queues (the default).
    List(Filter),
    /// Show a queue with its limits and policies.
    Show {
        /// Name of the queue.
        name: String,
    },
    /// Create a queue, unless it exists with the same settings.
    Add(declare::Queue),
    /// Delete a queue with its messages.
    Delete(DeletedQueue),
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicAction {
    /// List the topics (the default).
    List(Filter),
    /// Show a topic with its retention and policies.
    Show {
        /// Name of the topic.
        name: String,
    },
    /// Create a topic, unless it exists with the same settings.
    Add(declare::Topic),
    /// Delete a topic with its events and consumer groups.
    Delete {
        /// Name of the topic.
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExchangeAction {
    /// List the exchanges (the default).
    List(ExchangeFilter),
    /// Show an exchange with its arguments and policies.
    Show {
        /// Name of the exchange.
        name: String,
    },
    /// Create an exchange, unless it exists with the same settings.
    Add(declare::Exchange),
    /// Delete an exchange with its bindings.
    Delete(DeletedExchange),
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct Filter {
    /// Filter by name; `*` matches any characters.
    name: Option<String>,
    /// List only those that contain messages.
    #[arg(long)]
    nonempty: bool,
    /// List only those without consumers or subscribers.
    #[arg(long)]
    unused: bool,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct ExchangeFilter {
    /// Filter by name; `*` matches any characters.
    name: Option<String>,
    /// Filter by kind: direct, fanout, topic, headers, x-consistent-hash, x-delayed-message.
    #[arg(long, value_parser = parse_keyword)]
    kind: Option<String>,
    #[command(flatten)]
    options: ListOptions,
}

pub(super) fn queues(args: &NounArgs<QueueAction, Filter>) -> Result<Exit, FatalError> {
    let NounArgs { action, filter, target } = args;
    let list = |later: &Filter| list(target, "queues", QUEUES, |queue| json!(queue.vhost), filter, later);
    match action {
        None => list(&Filter::default()),
        Some(QueueAction::List(later)) => list(later),
        Some(_) if *filter != Filter::default() => Err(misplaced_filter()),
        Some(QueueAction::Show { name }) => show_queue(target, name),
        Some(QueueAction::Add(queue)) => declare(target, &Declared::Queue(queue.clone())),
        Some(QueueAction::Delete(queue)) => delete(target, &Deleted::Queue(queue.clone())),
    }
}

fn show_queue(target: &VhostTarget, name: &str) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    admin.show(&admin.get(&path(&["queues", name]))?, |queue: &Queue| {
        let mut fields = [QUEUES, QUEUE_SETTINGS].concat();
        // The API reports the default overflow even if a policy replaces it.
        if queue.overflow == "drop-head"
            && queue.effective_policy.get("overflow").is_some_and(Value::is_string)
        {
            fields.retain(|(label, ..)| *label != "overflow");
        }
        details(queue, &fields)
    })
}

pub(super) fn topics(args: &NounArgs<TopicAction, Filter>) -> Result<Exit, FatalError> {
    let NounArgs { action, filter, target } = args;
    let list = |later: &Filter| list(target, "topics", TOPICS, |topic| json!(topic.vhost), filter, later);
    match action {
        None => list(&Filter::default()),
        Some(TopicAction::List(later)) => list(later),
        Some(_) if *filter != Filter::default() => Err(misplaced_filter()),
        Some(TopicAction::Show { name }) => {
            Admin::for_vhost(target)?.describe(&["topics", name], &[TOPICS, TOPIC_SETTINGS])
        }
        Some(TopicAction::Add(topic)) => declare(target, &Declared::Topic(topic.clone())),
        Some(TopicAction::Delete { name }) => delete(target, &Deleted::Topic { name: name.clone() }),
    }
}

pub(super) fn exchanges(args: &NounArgs<ExchangeAction, ExchangeFilter>) -> Result<Exit, FatalError> {
    let NounArgs { action, filter, target } = args;
    let list = |later: &ExchangeFilter| {
        let name = later.name.as_deref().or(filter.name.as_deref().inspect(|name| warn_of_verb(name)));
        let query = [("name", name), ("kind", later.kind.as_deref().or(filter.kind.as_deref()))];
        let options = later.options.or(&filter.options);
        Admin::for_vhost(target)?.list_with(
            &with_query("exchanges", &query),
            EXCHANGES,
            |exchange| json!(exchange.vhost),
            &options,
        )
    };
    match action {
        None => list(&ExchangeFilter::default()),
        Some(ExchangeAction::List(later)) => list(later),
        Some(_) if *filter != ExchangeFilter::default() => Err(misplaced_filter()),
        Some(ExchangeAction::Show { name }) => {
            Admin::for_vhost(target)?.describe(&["exchanges", name], &[EXCHANGES, EXCHANGE_SETTINGS])
        }
        Some(ExchangeAction::Add(exchange)) => declare(target, &Declared::Exchange(exchange.clone())),
        Some(ExchangeAction::Delete(exchange)) => delete(target, &Deleted::Exchange(exchange.clone())),
    }
}

/// Lists queues or topics. `filter` precedes the word `list`, and `later` follows it.
fn list<T: Model>(
    target: &VhostTarget,
    path: &str,
    columns: &Columns<T>,
    vhost: fn(&T) -> Value,
    filter: &Filter,
    later: &Filter,
) -> Result<Exit, FatalError> {
    let query = [
        ("name", later.name.as_deref().or(filter.name.as_deref().inspect(|name| warn_of_verb(name)))),
        ("nonempty", flag(filter.nonempty || later.nonempty)),
        ("unused", flag(filter.unused || later.unused)),
    ];
    Admin::for_vhost(target)?.list_with(
        &with_query(path, &query),
        columns,
        vhost,
        &later.options.or(&filter.options),
    )
}

fn warn_of_verb(name: &str) {
    if VERBS.contains(&name) {
        terminal::warn(format_args!(
            "{name:?} is taken as a name; the actions are list, show, add and delete"
        ));
    }
}

/// Formats counters such as `3 expired, 1 max_length`.
fn by_reason(counts: &BTreeMap<String, u64>) -> Value {
    Vec::from_iter(counts.iter().map(|(reason, count)| format!("{count} {reason}"))).join(", ").into()
}
