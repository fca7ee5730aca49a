//! `framegate schemas`: the JSON Schemas that payloads are validated against.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::VhostTarget;
use super::admin::{Admin, ListOptions, path, without_nulls};
use super::input::{parse_keyword, read_json};
use super::output::Columns;
use super::output::Format::{Left, Right};
use crate::exit::{Exit, FatalError};

const COLUMNS: &Columns<Schema> = &[
    ("name", |entry| json!(entry.name), Left),
    ("pattern", |entry| json!(entry.pattern), Left),
    ("applies to", |entry| json!(entry.apply_to), Left),
    ("mode", |entry| json!(entry.mode), Left),
    ("checked", |entry| json!(entry.checked), Right),
    ("invalid", |entry| json!(entry.invalid), Right),
    ("types", |entry| json!(entry.types.join(",")), Left),
];
const DETAILS: &Columns<Schema> = &[
    ("check formats", |entry| json!(entry.check_formats), Left),
    ("schema", |entry| json!(entry.schema), Left),
];

/// A schema with its counters.
#[derive(Default, Serialize, Deserialize)]
struct Schema {
    vhost: String,
    name: String,
    pattern: String,
    #[serde(default)]
    types: Vec<String>,
    apply_to: String,
    mode: String,
    check_formats: bool,
    checked: u64,
    invalid: u64,
    schema: Value,
}

#[derive(Debug, Args)]
pub(crate) struct SchemasArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the schemas, with the numbers of checked and invalid messages (the default).
    List(ListOptions),
    /// Show a schema.
    Show {
        /// Name of the schema.
        name: String,
    },
    /// Create or replace a schema.
    #[command(visible_alias = "add")]
    Set {
        /// Name of the schema.
        name: String,
        /// Topics or queues to check, such as 'orders.#'; `*` matches one word, and `#` any number.
        pattern: String,
        /// File with the JSON Schema; `-` is standard input.
        file: PathBuf,
        /// Check only events of this type; repeat the option for several.
        #[arg(long = "type", value_name = "TYPE")]
        types: Vec<String>,
        /// all (the default), topics or queues.
        #[arg(long, value_name = "KIND", value_parser = parse_keyword)]
        apply_to: Option<String>,
        /// enforce (the default) refuses invalid messages; warn only counts and logs them.
        #[arg(long, value_parser = parse_keyword)]
        mode: Option<String>,
        /// true (the default) checks `format`, such as date-time; use false for a schema from Pydantic, Zod or TypeBox.
        #[arg(long, value_name = "BOOL")]
        check_formats: Option<bool>,
    },
    /// Delete a schema.
    Delete {
        /// Name of the schema.
        name: String,
    },
}

pub(super) fn schemas(args: &SchemasArgs) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(&args.target)?;
    match &args.action {
        None => admin.list("schemas", COLUMNS),
        Some(Action::List(options)) => {
            admin.list_with("schemas", COLUMNS, |entry| json!(entry.vhost), options)
        }
        Some(Action::Show { name }) => admin.describe(&["schemas", name], &[COLUMNS, DETAILS]),
        Some(Action::Set { name, pattern, file, types, apply_to, mode, check_formats }) => {
            let schema: Value = serde_json::from_str(read_json(file)?.get())
                .map_err(|error| FatalError::usage(format!("invalid schema: {error}")))?;
            let body = json!({
                "pattern": pattern,
                "schema": schema,
                "types": (!types.is_empty()).then_some(types),
                "apply_to": apply_to,
                "mode": mode,
                "check_formats": check_formats,
            });
            let stored = admin.put(&path(&["schemas", name]), &without_nulls(body))?;
            admin.report(&stored, format!("set schema {name:?}"))
        }
        Some(Action::Delete { name }) => {
            admin.report(&admin.delete(&path(&["schemas", name]))?, format!("deleted schema {name:?}"))
        }
    }
}
