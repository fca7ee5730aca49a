//! The objects of a vhost that RabbitMQ does not have. Each [`Kind`] has a section of its own, which RabbitMQ ignores.
//!
//! An entry is the object's whole definition, so an absent setting has its default.

mod groups;
mod job_queues;
mod routes;
mod schedules;
mod webhooks;

use std::collections::{HashMap, HashSet};

use framegate_broker::{JobReply, JobRequest, Name, Reply, Request};
use framegate_management::{Error, Management};
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::task::coop::consume_budget;

pub(super) use self::routes::route_entry;
use super::files::origin;
use super::findings::{Findings, concealed_differences, refusal};
use super::unrestricted;

pub(super) const JOB_QUEUES: Section = Section::of::<job_queues::JobQueue>();
pub(super) const WEBHOOKS: Section = Section::of::<webhooks::Webhook>();
/// A route starts at once, so it is imported after all else.
pub(super) const ROUTES: Section = Section::of::<routes::Route>();
/// In the order of their import.
pub(super) const ALL: [Section; 5] =
    [JOB_QUEUES, Section::of::<groups::Group>(), WEBHOOKS, Section::of::<schedules::Schedule>(), ROUTES];

/// A vhost of this shard. Until an import is applied, it need not exist.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) shard: &'a Management,
    pub(super) vhost: &'a Name,
    /// The exchanges that exist or are planned.
    pub(super) exchanges: &'a HashSet<Name>,
}

impl Scope<'_> {
    async fn call(self, request: Request) -> Result<Reply, Error> {
        Ok(self.shard.broker().call(&unrestricted(), self.vhost, request).await?)
    }

    async fn call_jobs(self, request: JobRequest) -> Result<JobReply, Error> {
        match self.call(Request::Job(Box::new(request))).await? {
            Reply::Job(reply) => Ok(reply),
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// The definition of one object.
trait Kind: Sized + Send + Sync + 'static {
    const SECTION: &'static str;
    const NOUN: &'static str;
    /// The settings that an existing object cannot change.
    const FIXED: &'static [&'static str] = &[];
    /// The most objects in a vhost.
    const MAX: usize = usize::MAX;

    fn from_json(entry: &Value) -> Result<Self, String>;

    fn to_json(&self, has_secrets: bool) -> Value;

    /// Identifies the object in its vhost.
    fn name(&self) -> String;

    fn is_exported(&self) -> bool {
        true
    }

    fn list(scope: Scope<'_>) -> impl Future<Output = Result<Vec<Self>, Error>> + Send;

    /// Validates an entry, and completes it from the object that it replaces.
    fn resolve(&mut self, current: Option<&Self>, scope: Scope<'_>) -> Result<(), String>;

    /// Validates the objects that the import changes together with those that it keeps.
    fn check_all(_changed: &[Self], _kept: &[&Self], _scope: Scope<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Creates or updates the objects.
    fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> impl Future<Output = Result<(), Error>> + Send;
}

type Export = for<'a> fn(Scope<'a>, bool) -> BoxFuture<'a, Result<Vec<Value>, Error>>;
type Import = for<'a> fn(Scope<'a>, &'a [Value], bool, &'a mut Findings) -> BoxFuture<'a, Result<(), Error>>;

/// The operations on the section of a [`Kind`].
pub(super) struct Section {
    pub(super) name: &'static str,
    /// Returns the entries, with or without their secrets.
    pub(super) export: Export,
    /// Checks the entries, and optionally applies them if there are no errors.
    pub(super) import: Import,
}

impl Section {
    const fn of<K: Kind>() -> Self {
        Self {
            name: K::SECTION,
            export: |scope, has_secrets| Box::pin(export::<K>(scope, has_secrets)),
            import: |scope, entries, apply, findings| Box::pin(import::<K>(scope, entries, apply, findings)),
        }
    }
}

async fn export<K: Kind>(scope: Scope<'_>, has_secrets: bool) -> Result<Vec<Value>, Error> {
    let mut objects = K::list(scope).await?;
    objects.retain(K::is_exported);
    objects.sort_by_cached_key(K::name);
    Ok(objects.iter().map(|object| object.to_json(has_secrets)).collect())
}

async fn import<K: Kind>(
    scope: Scope<'_>,
    entries: &[Value],
    apply: bool,
    findings: &mut Findings,
) -> Result<(), Error> {
    let vhost = scope.vhost;
    let existing = if scope.shard.broker().has_vhost(vhost) { K::list(scope).await? } else { Vec::new() };
    let mut kept: HashMap<_, _> = existing.iter().map(|object| (object.name(), object)).collect();
    let mut names = HashSet::new();
    let mut changed = Vec::new();
    for entry in entries {
        consume_budget().await;
        let parsed = K::from_json(entry);
        let name = match &parsed {
            Ok(wanted) => wanted.name(),
            Err(_) => entry["name"].as_str().or(entry["id"].as_str()).unwrap_or_default().to_owned(),
        };
        let result = parsed.and_then(|mut wanted| {
            if !names.insert(name.clone()) {
                return Err("the file defines it twice".to_owned());
            }
            let current = kept.get(&name).copied();
            wanted.resolve(current, scope)?;
            let differences = current.map(|current| {
                let [whole, shown] = [true, false].map(|all| [current.to_json(all), wanted.to_json(all)]);
                concealed_differences(whole.each_ref(), shown.each_ref())
            });
            let is_fixed = |setting: &str| K::FIXED.contains(&setting.split('.').next().unwrap_or(setting));
            let fixed = Vec::from_iter(differences.iter().flatten().filter(|found| is_fixed(&found.setting)));
            if !fixed.is_empty() {
                return Err(refusal(fixed));
            }
            if differences.as_ref().is_none_or(|differences| !differences.is_empty()) {
                kept.remove(&name);
                changed.push(wanted);
            }
            findings.change(K::NOUN, &name, Some(vhost), differences);
            Ok(())
        });
        if let Err(error) = result {
            let origin = origin(entry).map(|origin| format!("{origin}: ")).unwrap_or_default();
            findings
                .errors
                .push(format_args!("{origin}{} '{name:.255}' in vhost '{vhost}': {error}", K::NOUN));
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    let total = kept.len() + changed.len();
    if total > K::MAX.max(existing.len()) {
        findings.errors.push(format_args!(
            "vhost '{vhost}': {total} {}s exceed the limit of {}",
            K::NOUN,
            K::MAX
        ));
    } else if let Err(error) = K::check_all(&changed, &Vec::from_iter(kept.into_values()), scope) {
        findings.errors.push(format_args!("vhost '{vhost}': {error}"));
    }
    if apply && findings.errors.is_empty() { K::put_all(changed, scope).await } else { Ok(()) }
}
