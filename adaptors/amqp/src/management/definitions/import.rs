//! Checks definitions on every shard that they concern, and then applies them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::http::extend_timeout;
use framegate_broker::Name;
use framegate_management::identity::IdentityError;
use framegate_management::{Caller, Error, Management, Role, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::document::{Document, VhostEntries};
use super::findings::{Findings, ObjectChange};
use super::kinds::{self, Scope};
use super::pause::RelayPause;
use super::topology::Plan;
use super::{access, outdated_owner, shovels};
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
    /// The objects that the import creates or changes.
    changes: Vec<ObjectChange>,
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
    /// See [`VhostEntries::updates_existing`].
    pub(super) updates_existing: bool,
}

/// Imports `file` into `vhost`, which must be on the caller's shard, or else into the whole server.
///
/// Fails with 400 and without any change if the file is invalid, or has an entry that cannot be applied.
pub(super) async fn import(
    caller: &Caller,
    vhost: Option<&Name>,
    file: &Value,
    Options { dry_run, keep_policies, updates_existing }: Options,
) -> Result<Report, Error> {
    caller.require(Role::Administrator)?;
    vhost.map(|vhost| caller.vhost(vhost)).transpose()?;
    extend_timeout(IMPORT_TIMEOUT);
    let identity = identity(caller.management())?;
    let shards = caller.management().shards();
    let mut directory = identity.directory();
    let Document { mut changes, vhosts, counts, mut findings, .. } =
        Document::parse(file, vhost.map(Name::as_str), &directory);
    let mut calls = BTreeMap::<u16, ImportShard>::new();
    for (name, mut entries) in vhosts {
        let stored = || directory.vhost(&name)?.default_queue_type.clone();
        entries.default_queue_type = entries.default_queue_type.or_else(stored);
        entries.keep_policies = keep_policies;
        entries.updates_existing = updates_existing;
        if !entries.shovels.is_empty() {
            let own = Name::new(&name)?;
            shovels::retain_permitted(caller.principal(), &own, &mut entries.shovels, &mut findings);
        }
        calls.entry(shards.shard_of(&name)).or_default().vhosts.push((name, entries));
    }

    // An entry that could not be parsed would cause misleading errors about the entries that refer to it.
    if findings.errors.is_empty() && !changes.is_empty() {
        match identity.preview(caller.principal(), changes.clone()).await {
            Ok((hashed, after)) => {
                changes = hashed;
                access::compare(&directory, &after, &mut findings);
                directory = Arc::new(after);
            }
            Err(error @ IdentityError::Unavailable(_)) => return Err(error.into()),
            Err(error) => findings.errors.push(error),
        }
    }
    for (shard, call) in &calls {
        for (vhost, entries) in &call.vhosts {
            access::check_owners(&directory, vhost, entries.section(kinds::WEBHOOKS.name), &mut findings);
        }
        let mut found = shards.call(*shard, call.clone()).await?;
        if !found.knows_own_sections && call.vhosts.iter().any(|(_, entries)| !entries.sections.is_empty()) {
            return Err(outdated_owner());
        }
        findings.changes.append(&mut found.changes);
        if keep_policies {
            findings.kept.append(&mut found.kept);
        }
        findings.errors.append(found.errors);
        findings.warnings.append(found.warnings);
    }
    if !findings.errors.is_empty() {
        return Err(Error::invalid(findings.errors.into_lines(ERRORS_MAX).join("\n")));
    }
    let warnings = findings.warnings.into_lines(usize::MAX);
    let report = Report { dry_run, counts, changes: findings.changes, warnings, kept: findings.kept };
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
    // A route starts at once, and discards what its target cannot route yet. That target may be in any vhost.
    let route_calls: Vec<_> = calls
        .iter_mut()
        .map(|(shard, call)| (*shard, call.take_routes()))
        .filter(|(_, call)| !call.vhosts.is_empty())
        .collect();
    for step in [calls.into_iter().collect(), route_calls] {
        for (shard, call) in step {
            shards.call(shard, ImportShard { apply: true, ..call }).await.map_err(|error| {
                let message = format!("the import stopped after some changes, and can be repeated: {error}");
                Error::new(error.status(), error.code(), message)
            })?;
        }
        // Adding a route may connect to a vhost.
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
    /// Moves the routes and shovels into a call of their own.
    fn take_routes(&mut self) -> Self {
        let mut call = Self::default();
        for (name, entries) in &mut self.vhosts {
            let shovels = std::mem::take(&mut entries.shovels);
            let sections = BTreeMap::from_iter(entries.sections.remove_entry(kinds::ROUTES.name));
            if !shovels.is_empty() || !sections.is_empty() {
                let updates_existing = entries.updates_existing;
                let routes = VhostEntries { shovels, sections, updates_existing, ..VhostEntries::default() };
                call.vhosts.push((name.clone(), routes));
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
        let mut findings = Findings { knows_own_sections: true, ..Findings::default() };
        for (name, entries) in &self.vhosts {
            let vhost = Name::new(name)?;
            let mut plan = Plan::new(&shard, vhost.clone(), entries, &mut findings).await?;
            let streams = std::mem::take(&mut plan.streams);
            let exchanges = std::mem::take(&mut plan.exchanges);
            if self.apply && findings.errors.is_empty() {
                plan.apply(&shard).await?;
            }
            let scope = Scope { shard: &shard, vhost: &vhost, exchanges: &exchanges };
            for section in kinds::ALL.iter().filter(|section| entries.sections.contains_key(section.name)) {
                (section.import)(scope, entries.section(section.name), self.apply, &mut findings).await?;
            }
            // The vhost has changed since the check.
            if self.apply && !findings.errors.is_empty() {
                return Err(Error::conflict(findings.errors.into_lines(ERRORS_MAX).join("\n")));
            }
            shovels::import(&shard, &vhost, entries, &streams, self.apply, &mut findings).await?;
        }
        Ok(findings)
    }
}
