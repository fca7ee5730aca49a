//! `framegate bindings`, `bind` and `unbind`.

use clap::Args;
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, rows};
use super::api::with_query;
use super::input::{parse_object, parse_pair};
use super::list::ListWord;
use super::output::Columns;
use super::output::Format::Left;
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns = &[
    ("exchange", "exchange", Left),
    ("queue", "queue", Left),
    ("to exchange", "to_exchange", Left),
    ("key", "key", Left),
    ("arguments", "arguments", Left),
];

#[derive(Debug, Args)]
pub(crate) struct BindingsArgs {
    #[command(flatten)]
    _list: ListWord,
    /// List only the bindings of this exchange.
    #[arg(long)]
    exchange: Option<String>,
    /// List only the bindings of this queue.
    #[arg(long)]
    queue: Option<String>,
    #[command(flatten)]
    options: ListOptions,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Args)]
pub(crate) struct BindArgs {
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
    #[command(flatten)]
    target: VhostTarget,
}

impl BindArgs {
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

pub(super) fn list(args: &BindingsArgs) -> Result<Exit, FatalError> {
    let filters = [("exchange", args.exchange.as_deref()), ("queue", args.queue.as_deref())];
    Admin::for_vhost(&args.target)?.list_with(&with_query("bindings", &filters), COLUMNS, &args.options)
}

pub(super) fn bind(args: &BindArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    admin.report(&admin.post("bindings", &args.to_json())?, format!("added the binding {}", args.describe()))
}

pub(super) fn unbind(args: &BindArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    let binding = args.to_json();
    // The API also succeeds for a missing binding, which would hide a wrong key.
    let existing = admin.get(&with_query("bindings", &[("exchange", Some(&args.exchange))]))?;
    let is_same =
        |row: &Value| ["queue", "to_exchange", "key", "arguments"].iter().all(|m| row[m] == binding[m]);
    if !rows(&existing).iter().any(is_same) {
        return Err(FatalError::failed(format!(
            "there is no binding {} and arguments {}; `framegate bindings` lists them",
            args.describe(),
            binding["arguments"]
        )));
    }
    admin
        .report(&admin.delete_with("bindings", &binding)?, format!("removed the binding {}", args.describe()))
}
