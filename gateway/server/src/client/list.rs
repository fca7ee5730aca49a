//! `framegate queues`, `topics` and `exchanges`.

use clap::Args;

use super::VhostTarget;
use super::admin::{Admin, ListOptions, flag};
use super::api::with_query;
use super::input::parse_keyword;
use super::output::Columns;
use super::output::Format::{Left, Right};
use crate::exit::{Exit, FatalError};
use crate::terminal;

const QUEUES: &Columns = &[
    ("name", "name", Left),
    ("ready", "ready", Right),
    ("unacked", "unacked", Right),
    ("consumers", "consumers", Right),
    ("bytes", "bytes", Right),
    ("parked", "parked", Right),
];
const TOPICS: &Columns = &[
    ("name", "name", Left),
    ("events", "events", Right),
    ("next offset", "next_offset", Right),
    ("subscribers", "subscribers", Right),
    ("bytes", "bytes", Right),
];
const EXCHANGES: &Columns = &[
    ("name", "name", Left),
    ("kind", "kind", Right),
    ("durable", "durable", Right),
    ("auto-delete", "auto_delete", Right),
    ("internal", "internal", Right),
    ("alternate", "alternate", Right),
];

/// Words that are subcommands of other nouns or tools, and are therefore unlikely to be meant as a name.
const VERBS: [&str; 10] =
    ["ls", "show", "get", "add", "create", "declare", "delete", "remove", "purge", "help"];

// The word `list`, which commands without subcommands accept so that it works under every noun.
#[derive(Debug, Args)]
pub(super) struct ListWord {
    /// The action, which is optional.
    #[arg(value_name = "list", value_parser = ["list"], hide_possible_values = true)]
    _list: Option<String>,
}

// `[list] [NAME]`. With a subcommand, clap would take `list` for a name if an option precedes it.
#[derive(Debug, Args)]
struct NameFilter {
    /// Filter by name; `*` matches any characters. The word `list` may precede it.
    name: Option<String>,
    #[arg(hide = true)]
    after_list: Option<String>,
}

impl NameFilter {
    fn pattern(&self) -> Result<Option<&str>, FatalError> {
        const ADVICE: &str = "this command only lists; see `framegate declare`, `delete`, `purge` and `peek`";
        match (self.name.as_deref(), self.after_list.as_deref()) {
            (Some("list"), name) => Ok(name),
            (Some(word), Some(_)) => Err(FatalError::usage(format!("unknown action {word:?}: {ADVICE}"))),
            (Some(word), None) if VERBS.contains(&word) => {
                terminal::warn(format_args!("{word:?} is taken as a name, because {ADVICE}"));
                Ok(Some(word))
            }
            (name, _) => Ok(name),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    name: NameFilter,
    /// List only those that contain messages.
    #[arg(long)]
    nonempty: bool,
    /// List only those without consumers or subscribers.
    #[arg(long)]
    unused: bool,
    #[command(flatten)]
    options: ListOptions,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Args)]
pub(crate) struct ExchangesArgs {
    #[command(flatten)]
    name: NameFilter,
    /// Filter by kind: direct, fanout, topic, headers, x-consistent-hash, x-delayed-message.
    #[arg(long, value_parser = parse_keyword)]
    kind: Option<String>,
    #[command(flatten)]
    options: ListOptions,
    #[command(flatten)]
    target: VhostTarget,
}

pub(super) fn queues(args: &ListArgs) -> Result<Exit, FatalError> {
    list("queues", QUEUES, args)
}

pub(super) fn topics(args: &ListArgs) -> Result<Exit, FatalError> {
    list("topics", TOPICS, args)
}

pub(super) fn exchanges(args: &ExchangesArgs) -> Result<Exit, FatalError> {
    let path = with_query("exchanges", &[("name", args.name.pattern()?), ("kind", args.kind.as_deref())]);
    Admin::for_vhost(&args.target)?.list_with(&path, EXCHANGES, &args.options)
}

fn list(path: &str, columns: &Columns, args: &ListArgs) -> Result<Exit, FatalError> {
    let filters =
        [("name", args.name.pattern()?), ("nonempty", flag(args.nonempty)), ("unused", flag(args.unused))];
    Admin::for_vhost(&args.target)?.list_with(&with_query(path, &filters), columns, &args.options)
}
