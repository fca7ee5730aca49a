//! `framegate definitions`: exports and imports what an operator configures, in RabbitMQ's format.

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
    /// Export the definitions of the server, or those of the selected vhost.
    Export {
        /// File to write, readable only by its owner if it is new [default: standard output].
        file: Option<PathBuf>,
        /// Include the hashes of passwords and tokens, and the secrets of relays and webhooks, which another server
        /// needs to create them.
        #[arg(long)]
        secrets: bool,
    },
    /// Create and update the objects of a definitions file; nothing is deleted.
    Import {
        /// File to read; `-` is standard input.
        file: PathBuf,
        /// Only list the changes.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(super) fn definitions(args: &DefinitionsArgs) -> Result<Exit, FatalError> {
    match &args.action {
        Action::Export { file, secrets } => {
            export(&args.target, file.as_deref().filter(|file| *file != "-"), *secrets)
        }
        Action::Import { file, dry_run } => import(&args.target, file, *dry_run),
    }
}

fn export(target: &VhostTarget, file: Option<&Path>, secrets: bool) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let definitions = admin.get(&with_query("definitions", &[("secrets", flag(secrets))]))?;
    warn_about_bindings(&definitions);
    let definitions = format!("{definitions:#}");
    if !secrets && [r#""***""#, "***@"].iter().any(|omitted| definitions.contains(omitted)) {
        terminal::warn(format_args!(
            "the export has *** in place of secrets, so it cannot create their users, tokens, relays or webhooks on \
             another server; pass --secrets to include them"
        ));
    }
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

/// Imports a definitions file into a running server, and prints the changes.
pub(crate) fn import(target: &VhostTarget, file: &Path, dry_run: bool) -> Result<Exit, FatalError> {
    let admin = Admin::for_vhost(target)?;
    let report = send(&admin, &read_json(file)?, dry_run, false)?;
    admin.show(&report, |report: &Report| {
        let changes = report.changes.iter().flat_map(Change::lines);
        let unchanged = report.changes.is_empty().then(|| "no differences".to_owned());
        changes.chain(unchanged).chain(format_report(report, dry_run)).collect()
    })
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
    #[serde(default)]
    changes: Vec<Change>,
}

/// An object that an import creates or updates.
#[derive(Default, Serialize, Deserialize)]
struct Change {
    action: String,
    kind: String,
    name: String,
    vhost: Option<String>,
    differences: Vec<Difference>,
}

#[derive(Default, Serialize, Deserialize)]
struct Difference {
    setting: String,
    from: String,
    to: String,
}

impl Change {
    fn lines(&self) -> Vec<String> {
        let Self { action, kind, name, vhost, differences } = self;
        let vhost = vhost.as_ref().map(|vhost| format!(" in vhost {vhost:?}")).unwrap_or_default();
        let differences = differences.iter().map(|Difference { setting, from, to }| {
            format!("  {}", text(&format!("{setting}: {from} -> {to}").into()))
        });
        [format!("{action} {kind} {name:?}{vhost}")].into_iter().chain(differences).collect()
    }
}

pub(super) fn format_report(report: &Report, dry_run: bool) -> Vec<String> {
    let count = |(kind, count): (&String, &Value)| field(&kind.replace('_', " "), &text(count));
    let outcome =
        if dry_run { "the definitions are valid; nothing was changed" } else { "imported the definitions" };
    report.counts.iter().map(count).chain([outcome.to_owned()]).collect()
}
