//! `framegate definitions`: exports and imports users, vhosts, policies and topology in RabbitMQ's format.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::VhostTarget;
use super::admin::{Admin, flag};
use super::api::with_query;
use super::input::read_json;
use super::output::{field, items, members, print_lines, text};
use crate::exit::{Exit, FatalError};
use crate::terminal;

#[derive(Debug, Args)]
pub(crate) struct DefinitionsArgs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    target: VhostTarget,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Export the definitions of the server, including password hashes, or those of the selected vhost.
    Export {
        /// File to write, readable only by its owner if it is new [default: standard output].
        file: Option<PathBuf>,
    },
    /// Validate a definitions file and import it; nothing is deleted.
    Import {
        /// File to read; `-` is standard input.
        file: PathBuf,
        /// Only validate the definitions.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(super) fn definitions(args: &DefinitionsArgs) -> Result<Exit, FatalError> {
    match &args.action {
        Action::Export { file } => export(&args.target, file.as_deref().filter(|file| *file != "-")),
        Action::Import { file, dry_run } => import(&args.target, file, *dry_run),
    }
}

fn export(target: &VhostTarget, file: Option<&Path>) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let definitions = admin.get("definitions")?;
    warn_about_bindings(&definitions);
    let definitions = format!("{definitions:#}");
    let Some(file) = file else { return print_lines([definitions]) };
    let opened = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(file);
    opened
        .and_then(|mut opened| writeln!(opened, "{definitions}"))
        .map_err(|error| FatalError::failed(format!("cannot write {}: {error}", file.display())))?;
    admin.report(&json!({ "file": file.to_string_lossy() }), format!("exported the definitions to {file:?}"))
}

/// Names the binding arguments that RabbitMQ's import refuses, or turns into values that match no header.
fn warn_about_bindings(definitions: &Value) {
    const UNMATCHED: &str = "will not match in RabbitMQ; declare the binding there with a client";
    for binding in items(&definitions["bindings"]) {
        for (name, value) in members(&binding["arguments"]) {
            let effect = match value {
                Value::Null => {
                    "is void, which fails RabbitMQ's import; declare the binding there with a client"
                }
                Value::Array(_) | Value::Object(_) => UNMATCHED,
                Value::String(value) if value.starts_with("Not UTF-8, base64 is: ") => UNMATCHED,
                _ => continue,
            };
            let vhost = binding.get("vhost").map(|vhost| format!(" in vhost {vhost}")).unwrap_or_default();
            terminal::warn(format_args!(
                "binding of {} to {}{vhost}: the argument {name:?} {effect}",
                binding["destination"], binding["source"]
            ));
        }
    }
}

/// Imports a definitions file into a running server, and prints what the server does not enforce.
pub(crate) fn import(target: &VhostTarget, file: &Path, dry_run: bool) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let report = send(&admin, &read_json(file)?, dry_run, false)?;
    admin.show(&report, |report| format_report(report, dry_run))
}

/// Imports definitions, prints the warnings and returns the server's report.
pub(super) fn send(
    admin: &Admin,
    definitions: &impl Serialize,
    dry_run: bool,
    keep_policies: bool,
) -> Result<Value, FatalError> {
    let query = [("dry_run", flag(dry_run)), ("keep_policies", flag(keep_policies))];
    admin.post(&with_query("definitions", &query), definitions)
}

/// The outcome of an import.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// The number of objects of each kind.
    counts: Map<String, Value>,
}

pub(super) fn format_report(report: &Report, dry_run: bool) -> Vec<String> {
    let count = |(kind, count): (&String, &Value)| field(&kind.replace('_', " "), &text(count));
    let outcome =
        if dry_run { "the definitions are valid; nothing was changed" } else { "imported the definitions" };
    report.counts.iter().map(count).chain([outcome.to_owned()]).collect()
}
