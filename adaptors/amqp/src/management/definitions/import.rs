//! Checks definitions on every shard that they concern, and then applies them.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::http::extend_timeout;
use framegate_broker::Name;
use framegate_management::identity::IdentityError;
use framegate_management::{Caller, Error, Management, Role, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::document::{Document, Findings, VhostEntries};
use super::pause::RelayPause;
use super::shovels;
use super::topology::Plan;
use crate::management::request::identity;

/// The errors in one response.
const ERRORS_MAX: usize = 20;
/// The warnings of one import that are logged.
const LOGGED_WARNINGS_MAX: usize = 100;
/// Added to the request timeout, because a large import waits for many writes.
pub(super) const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of an import or of its dry run.
#[derive(Serialize)]
pub(super) struct Report {
    dry_run: bool,
    /// The number of entries in the file, by kind.
    counts: Map<String, Value>,
    /// The entries that are skipped, kept as they are, or not enforced.
    warnings: Vec<String>,
    /// With `keep_policies`, all entries that are kept with other settings, or whose policies tie.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept: Vec<String>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    pub(super) dry_run: bool,
    /// See [`VhostEntries::keep_policies`].
    pub(super) keep_policies: bool,
}

/// Imports `file` into `vhost`, which must be on the caller's shard, or else into the whole server.
///
/// Fails with 400 and without any change if the file is invalid.
pub(super) async fn import(
    caller: &Caller,
    vhost: Option<&Name>,
    file: &Value,
    Options { dry_run, keep_policies }: Options,
) -> Result<Report, Error> {
    caller.require(Role::Administrator)?;
    vhost.map(|vhost| caller.vhost(vhost)).transpose()?;
    extend_timeout(IMPORT_TIMEOUT);
    let identity = identity(caller.management())?;
    let shards = caller.management().shards();
    let directory = identity.directory();
    let Document { changes, vhosts, counts, mut findings, .. } =
        Document::parse(file, vhost.map(Name::as_str), &directory);
    let mut calls = BTreeMap::<u16, ImportShard>::new();
    for (name, mut entries) in vhosts {
        let stored = || directory.vhost(&name)?.default_queue_type.clone();
        entries.default_queue_type = entries.default_queue_type.or_else(stored);
        entries.keep_policies = keep_policies;
        if !entries.shovels.is_empty() {
            let own = Name::new(&name)?;
            shovels::retain_permitted(caller.principal(), &own, &mut entries.shovels, &mut findings);
        }
        calls.entry(shards.shard_of(&name)).or_default().vhosts.push((name, entries));
    }

    // An entry that could not be parsed would cause misleading errors about the entries that refer to it.
    if findings.errors.is_empty() && !changes.is_empty() {
        match identity.validate(caller.principal(), changes.clone()).await {
            Ok(_) => {}
            Err(error @ IdentityError::Unavailable(_)) => return Err(error.into()),
            Err(error) => findings.errors.push(error),
        }
    }
    for (shard, call) in &calls {
        let mut found = shards.call(*shard, call.clone()).await?;
        if keep_policies {
            findings.kept.append(&mut found.kept);
        }
        findings.errors.append(found.errors);
        findings.warnings.append(found.warnings);
    }
    if !findings.errors.is_empty() {
        return Err(Error::invalid(findings.errors.into_lines(ERRORS_MAX).join("\n")));
    }
    let report =
        Report { dry_run, counts, warnings: findings.warnings.into_lines(usize::MAX), kept: findings.kept };
    if dry_run {
        return Ok(report);
    }

    let mut pause = Some(RelayPause::start(shards, calls.keys().copied().collect()).await?);
    if !changes.is_empty() {
        caller.change_identity(changes).await?;
    }
    caller.audit("import definitions", vhost.map(Name::as_str), &summarize(&report.counts));
    for warning in report.warnings.iter().take(LOGGED_WARNINGS_MAX) {
        tracing::warn!(warning, "definitions were not imported exactly");
    }
    // A shovel starts at once, and discards what its target cannot route yet. That target may be in any vhost.
    let shovel_calls: Vec<_> = calls
        .iter_mut()
        .map(|(shard, call)| (*shard, call.take_shovels()))
        .filter(|(_, call)| !call.vhosts.is_empty())
        .collect();
    for step in [calls.into_iter().collect(), shovel_calls] {
        for (shard, call) in step {
            shards.call(shard, ImportShard { apply: true, ..call }).await.map_err(|error| {
                let message = format!("the import stopped after some changes, and can be repeated: {error}");
                Error::new(error.status(), error.code(), message)
            })?;
        }
        // Adding a shovel may connect to a vhost.
        drop(pause.take());
    }
    Ok(report)
}

fn summarize(counts: &Map<String, Value>) -> String {
    counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect::<Vec<_>>().join(", ")
}

/// Checks the entries for the vhosts of one shard, and optionally applies them.
#[derive(Clone, Default, Serialize, Deserialize)]
struct ImportShard {
    vhosts: Vec<(String, VhostEntries)>,
    apply: bool,
}

impl ImportShard {
    /// Moves the shovels into a call of their own.
    fn take_shovels(&mut self) -> Self {
        let mut call = Self::default();
        for (name, entries) in &mut self.vhosts {
            let shovels = std::mem::take(&mut entries.shovels);
            if !shovels.is_empty() {
                call.vhosts.push((name.clone(), VhostEntries { shovels, ..VhostEntries::default() }));
            }
        }
        call
    }
}

pub(crate) const IMPORT_SHARD: ShardService = ShardService::of::<ImportShard>();

impl ShardCall for ImportShard {
    const NAME: &'static str = "amqp.import";
    type Output = Findings;

    async fn run(self, shard: Management) -> Result<Findings, Error> {
        let mut findings = Findings::default();
        for (name, entries) in &self.vhosts {
            let mut plan = Plan::new(&shard, Name::new(name)?, entries, &mut findings).await?;
            let streams = std::mem::take(&mut plan.streams);
            if !self.apply {
                shovels::import(&shard, &Name::new(name)?, &entries.shovels, &streams, false, &mut findings)
                    .await?;
                continue;
            }
            // The vhost has changed since the check.
            if !findings.errors.is_empty() {
                return Err(Error::conflict(findings.errors.into_lines(ERRORS_MAX).join("\n")));
            }
            plan.apply(&shard).await?;
            shovels::import(&shard, &Name::new(name)?, &entries.shovels, &streams, true, &mut findings)
                .await?;
        }
        Ok(findings)
    }
}
