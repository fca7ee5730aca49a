//! `framegate bindings`, `bind` and `unbind`.

use clap::{Args, Subcommand};
use framegate_management::Binding as BindingEntry;
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions};
use super::api::with_query;
use super::input::{parse_object, parse_pair};
use super::list::{NounArgs, misplaced_filter};
use super::output::Columns;
use super::output::Format::Left;
use super::reply::{decode, find_row, rows};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<BindingEntry> = &[
    ("exchange", |binding| json!(binding.exchange), Left),
    ("queue", |binding| json!(binding.queue), Left),
    ("to exchange", |binding| json!(binding.to_exchange), Left),
    ("key", |binding| json!(binding.key), Left),
    ("arguments", |binding| json!(binding.arguments), Left),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// List the bindings (the default).
    List(Filter),
    /// Bind a queue or an exchange to an exchange.
    Add(Binding),
    /// Remove a binding.
    Delete(Binding),
}

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct Filter {
    /// List only the bindings of this exchange.
    #[arg(long)]
    exchange: Option<String>,
    /// List only the bindings of this queue.
    #[arg(long)]
    queue: Option<String>,
    #[command(flatten)]
    options: ListOptions,
}

#[derive(Debug, Args)]
pub(crate) struct BindArgs {
    #[command(flatten)]
    pub(super) binding: Binding,
    #[command(flatten)]
    pub(super) target: VhostTarget,
}

#[derive(Debug, Args)]
pub(crate) struct Binding {
    /// Exchange that routes the messages.
    exchange: String,
    /// Queue that receives them.
    destination: String,
    /// Binding key [default: empty].
    key: Option<String>,
    /// The destination is an exchange.
    #[arg(long)]
    to_exchange: bool,
    /// String argument, such as x-match=any for a headers exchange. May be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_pair)]
    pairs: Vec<(String, String)>,
    /// Arguments of any type, as a JSON object.
    #[arg(long, value_name = "JSON", value_parser = parse_object)]
    arguments: Option<Map<String, Value>>,
}

impl Binding {
    fn to_json(&self) -> Value {
        let mut arguments = self.arguments.clone().unwrap_or_default();
        arguments.extend(self.pairs.iter().map(|(name, value)| (name.clone(), json!(value))));
        let key = self.key.as_deref().unwrap_or_default();
        let member = if self.to_exchange { "to_exchange" } else { "queue" };
        json!({ "exchange": self.exchange, member: self.destination, "key": key, "arguments": arguments })
    }

    fn describe(&self) -> String {
        let Self { exchange, destination, .. } = self;
        let kind = if self.to_exchange { "exchange" } else { "queue" };
        let key = self.key.as_deref().unwrap_or_default();
        format!("from exchange {exchange:?} to {kind} {destination:?} with key {key:?}")
    }
}

pub(super) fn bindings(args: &NounArgs<Action, Filter>) -> Result<Exit, FatalError> {
    let NounArgs { action, filter, target } = args;
    let list = |later: &Filter| {
        let query = [
            ("exchange", later.exchange.as_deref().or(filter.exchange.as_deref())),
            ("queue", later.queue.as_deref().or(filter.queue.as_deref())),
        ];
        let options = later.options.or(&filter.options);
        Admin::for_vhost(target)?.list_with(
            &with_query("bindings", &query),
            COLUMNS,
            |binding| json!(binding.vhost),
            &options,
        )
    };
    match action {
        None => list(&Filter::default()),
        Some(Action::List(later)) => list(later),
        Some(_) if *filter != Filter::default() => Err(misplaced_filter()),
        Some(Action::Add(binding)) => bind(target, binding),
        Some(Action::Delete(binding)) => unbind(target, binding),
    }
}

pub(super) fn bind(target: &VhostTarget, args: &Binding) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    admin.report(&admin.post("bindings", &args.to_json())?, format!("added the binding {}", args.describe()))
}

pub(super) fn unbind(target: &VhostTarget, args: &Binding) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let binding = args.to_json();
    // The API also succeeds for a missing binding, which would hide a wrong key.
    let existing = admin.get(&with_query("bindings", &[("exchange", Some(&args.exchange))]))?;
    let wanted: BindingEntry = decode(&binding)?;
    let is_same = |row: &BindingEntry| {
        row.queue == wanted.queue
            && row.to_exchange == wanted.to_exchange
            && row.key == wanted.key
            && row.arguments == wanted.arguments
    };
    if find_row(rows(&existing), is_same)?.is_none() {
        return Err(FatalError::failed(format!(
            "there is no binding {} and arguments {}; `framegate bindings` lists them",
            args.describe(),
            json!(wanted.arguments)
        )));
    }
    admin
        .report(&admin.delete_with("bindings", &binding)?, format!("removed the binding {}", args.describe()))
}
