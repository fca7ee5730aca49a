//! Checks the policies, schemas, exchanges, queues and bindings of one vhost against its current state, creates
//! those that are missing, and updates those that can be changed in place.

pub(super) mod topics;

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use framegate_broker::limits::SCHEMAS_MAX;
use framegate_broker::policy::{Policy, PolicyKind};
use framegate_broker::schema::Schema;
use framegate_broker::{
    AMQ_EVENT, AMQ_TOPIC, Access, BindTarget, BindingSpec, Define, ExchangeKind, ExchangeSpec, HeaderValue,
    Kind, Name, QueueSpec, QueueType, Request, TopicSpec,
};
use framegate_management::internal::{SCHEMA_COMPILER, schema_warnings};
use framegate_management::{Error, Management};
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};
use tokio::task::coop::consume_budget;

use super::document::VhostEntries;
use super::files::{ORIGIN, origin};
use super::findings::{Difference, Findings, differences, refusal};
use super::ties::Ties;
use super::{BATCH_SIZE, BINDINGS, Objects, TOPICS, dialect, is_reserved, kinds, retries, unrestricted};
use crate::arguments::QUEUE_TYPE;
use crate::management::bindings::{destination, parse_binding};
use crate::management::exchanges::parse_exchange;
use crate::management::fields::Fields;
use crate::management::queues::parse_queue;
use crate::management::tables::arguments_to_json;

/// As in RabbitMQ, an entry without `durable` is durable, although a `PUT` without it is not.
const DEFAULT_DURABLE: bool = true;
/// How long a shard may take to serve a vhost that the import has just created.
const VHOST_TIMEOUT: Duration = Duration::from_secs(30);
const KEPT: &str = "kept as it is, because it exists with other settings";
/// The exchanges that a new vhost will have, apart from the default exchange.
const BUILT_IN: [(&str, ExchangeKind); 7] = [
    ("amq.direct", ExchangeKind::Direct),
    ("amq.fanout", ExchangeKind::Fanout),
    (AMQ_TOPIC, ExchangeKind::Topic),
    ("amq.headers", ExchangeKind::Headers),
    ("amq.match", ExchangeKind::Headers),
    ("amq.rabbitmq.trace", ExchangeKind::Topic),
    (AMQ_EVENT, ExchangeKind::Topic),
];

/// The changes that an import makes in one vhost.
pub(super) struct Plan {
    vhost: Name,
    max_queues: Option<Option<u64>>,
    /// The limit while the queues are created, if they exceed `max_queues`.
    interim_max_queues: Option<u64>,
    /// The streams that exist or are planned.
    pub(super) streams: HashSet<Name>,
    /// The exchanges that exist or are planned.
    pub(super) exchanges: HashSet<Name>,
    retentions: Vec<TopicSpec>,
    policies: Vec<Policy>,
    schemas: HashMap<Name, Schema>,
    /// Passive declarations of the queues that exist, which keep obliterated ones from being reclaimed.
    existing: Vec<Define>,
    objects: Vec<Define>,
    bindings: Vec<Define>,
}

impl Plan {
    /// Plans the import into a vhost of this shard, which need not exist yet.
    pub(super) async fn new(
        shard: &Management,
        vhost: Name,
        entries: &VhostEntries,
        findings: &mut Findings,
    ) -> Result<Self, Error> {
        let exists = shard.broker().has_vhost(&vhost);
        let current = if exists { Objects::read(shard, &vhost).await? } else { Objects::default() };
        let max_queues = entries.max_queues.map(|max| u64::try_from(max).ok());
        let plan = Self {
            vhost,
            max_queues,
            interim_max_queues: None,
            streams: HashSet::new(),
            exchanges: HashSet::new(),
            retentions: Vec::new(),
            policies: Vec::new(),
            schemas: HashMap::new(),
            existing: Vec::new(),
            objects: Vec::new(),
            bindings: Vec::new(),
        };
        let mut planner = Planner::new(plan, shard, &current, findings);
        planner.default_type =
            entries.default_queue_type.as_deref().and_then(QueueType::parse).unwrap_or_default();
        planner.updates_existing = entries.updates_existing;
        let job_queues = entries.section(kinds::JOB_QUEUES.name);
        planner.job_queues = job_queues.iter().filter_map(|entry| entry["name"].as_str()).collect();
        if entries.keep_policies {
            let store = shard.broker().admin().policies(&planner.plan.vhost);
            planner.kept_policies =
                Some([PolicyKind::Regular, PolicyKind::Operator].map(|kind| store.list(kind)).concat());
            planner.refuses_new_policies = shard.broker().admin().has_messages(&planner.plan.vhost).await?;
        }
        planner.check("policy", &entries.policies, |p, entry| p.add_policy(PolicyKind::Regular, entry));
        planner.check("operator policy", &entries.operator_policies, |p, entry| {
            p.add_policy(PolicyKind::Operator, entry)
        });
        planner.note_other_policies(entries);
        planner.check("schema", &entries.schemas, Planner::add_schema);
        planner.check("exchange", &entries.exchanges, Planner::add_exchange);
        planner.check("queue", &entries.queues, Planner::add_queue);
        planner.check("job queue", job_queues, Planner::add_job_queue);
        planner.check("topic", entries.section(TOPICS), Planner::add_topic);
        planner.check("binding", &entries.bindings, Planner::add_binding);
        planner.check("binding", entries.section(BINDINGS), Planner::add_binding);
        planner.check_limits(shard, &current);
        planner.check_ties().await;
        planner.plan.exchanges = planner.exchanges.into_keys().collect();
        for (name, declared) in planner.queues {
            if matches!(declared, Declared::Stream(_)) && !planner.implicit_topics.contains(&name) {
                planner.plan.streams.insert(name);
            }
        }
        Ok(planner.plan)
    }

    pub(super) async fn apply(self, shard: &Management) -> Result<(), Error> {
        let broker = shard.broker();
        let vhost = &self.vhost;
        let mut changes = broker.admin().watch_vhosts();
        let is_served = async { changes.wait_for(|()| broker.has_vhost(vhost)).await.is_ok() };
        if tokio::time::timeout(VHOST_TIMEOUT, is_served).await != Ok(true) {
            return Err(Error::unavailable(format!("vhost '{vhost}' has not started")));
        }
        let store = broker.admin().policies(vhost);
        if let Some(max) = self.max_queues {
            store.set_max_queues(self.interim_max_queues.or(max)).await?;
        }
        for schema in self.schemas.into_values() {
            broker.admin().schemas(vhost).put(schema).await?;
        }
        let principal = unrestricted();
        for batch in self.existing.chunks(BATCH_SIZE) {
            let requests = batch.iter().cloned().map(Request::Define);
            let calls: Vec<_> = requests.map(|request| broker.call(&principal, vhost, request)).collect();
            // A queue that is exclusive, or was deleted since the planning, must not fail the import.
            join_all(calls).await;
        }
        for batch in self.objects.chunks(BATCH_SIZE).chain(self.bindings.chunks(BATCH_SIZE)) {
            let requests = batch.iter().cloned().map(Request::Define);
            let calls: Vec<_> = requests.map(|request| broker.call(&principal, vhost, request)).collect();
            try_join_all(calls).await?;
        }
        if let (Some(max), Some(_)) = (self.max_queues, self.interim_max_queues) {
            store.set_max_queues(max).await?;
        }
        // A limit removes messages at once, so its dead-letter target and the policies that override it must
        // not come later.
        if !self.policies.is_empty() {
            store.put_all(self.policies).await?;
        }
        for TopicSpec { name, age_ms_max, bytes_max } in self.retentions {
            store.set_topic_retention(&name, Some(age_ms_max), Some(bytes_max)).await?;
        }
        Ok(())
    }
}

/// A queue or a stream, for comparing two declarations.
enum Declared {
    Queue(QueueSpec),
    Stream(TopicSpec),
}

impl Declared {
    fn accepts(&self, requested: &Self) -> bool {
        // An export rounds an age up to seconds.
        let retention = |spec: &TopicSpec| (spec.age_ms_max.map(|ms| ms.div_ceil(1000)), spec.bytes_max);
        match (self, requested) {
            (Self::Queue(current), Self::Queue(requested)) => current.accepts(requested),
            (Self::Stream(current), Self::Stream(requested)) => retention(current) == retention(requested),
            _ => false,
        }
    }

    /// Returns what a conflict names.
    fn settings(&self) -> Value {
        let Self::Queue(spec) = self else { return json!({QUEUE_TYPE: QueueType::Stream.as_str()}) };
        let mut settings = json!({"arguments": spec.properties.declared_arguments()});
        retries::export(&spec.properties, &mut settings);
        let mut settings = settings.as_object().cloned().unwrap_or_default();
        if let Some(Value::Object(arguments)) = settings.shift_remove("arguments") {
            settings.extend(arguments);
        }
        settings.entry(QUEUE_TYPE).or_insert_with(|| QueueType::Classic.as_str().into());
        let flags =
            [("durable", spec.durable), ("auto_delete", spec.auto_delete), ("exclusive", spec.exclusive)];
        settings.extend(flags.map(|(name, flag)| (name.to_owned(), flag.into())));
        settings.into()
    }
}

/// Builds a [`Plan`]. Its tables hold the objects that exist or are planned.
struct Planner<'a> {
    plan: Plan,
    shard: &'a Management,
    default_type: QueueType,
    updates_existing: bool,
    /// The names in the file's section of job queues.
    job_queues: HashSet<&'a str>,
    /// Each topic's own retention.
    topics: HashMap<Name, TopicSpec>,
    /// The topics that the entries so far have defined.
    defined_topics: HashSet<Name>,
    /// The existing policies, if they must not be overwritten.
    kept_policies: Option<Vec<Policy>>,
    refuses_new_policies: bool,
    ties: Ties,
    exchanges: HashMap<Name, ExchangeSpec>,
    queues: HashMap<Name, Declared>,
    /// The topics that were created on first use. They do not keep a queue from having their name.
    implicit_topics: HashSet<Name>,
    bindings: HashSet<String>,
    /// The kind and name of each entry that has an error.
    invalid: HashSet<(&'static str, String)>,
    findings: &'a mut Findings,
    /// The warnings about the entry that is being checked.
    notes: Vec<String>,
}

impl<'a> Planner<'a> {
    fn new(plan: Plan, shard: &'a Management, current: &Objects, findings: &'a mut Findings) -> Self {
        let built_in = BUILT_IN.into_iter().map(|(name, kind)| {
            let name = Name::from_static(name);
            ExchangeSpec { name, kind, durable: true, auto_delete: false, internal: false, alternate: None }
        });
        let exchanges = current.exchanges.iter().cloned().map(|info| ExchangeSpec {
            name: info.name,
            kind: info.kind,
            durable: info.durable,
            auto_delete: info.auto_delete,
            internal: info.internal,
            alternate: info.alternate,
        });
        let store = shard.broker().admin().policies(&plan.vhost);
        let streams = current.topics.iter().map(|topic| {
            let declared = store.declared_retention(&topic.name);
            let age = declared.as_ref().and_then(|spec| spec.age_ms_max).unwrap_or(topic.age_ms_max);
            let bytes = declared.as_ref().and_then(|spec| spec.bytes_max).unwrap_or(topic.bytes_max);
            (
                topic.name.clone(),
                Declared::Stream(TopicSpec::stream(topic.name.clone(), Some(age), Some(bytes))),
            )
        });
        let queues = current.queues.iter().map(|queue| {
            let durable = queue.durable;
            let auto_delete = queue.auto_delete;
            let exclusive = queue.exclusive;
            let properties = queue.properties.clone();
            let spec = QueueSpec { durable, auto_delete, exclusive, properties, ..QueueSpec::default() };
            (queue.name.clone(), Declared::Queue(spec))
        });
        let bindings = current.bindings.iter().cloned().map(|info| {
            binding_key(&BindingSpec {
                exchange: info.exchange,
                target: info.target,
                key: info.key,
                arguments: info.arguments,
            })
        });
        let topics = current.topics.iter().map(|topic| topic.name.clone());
        let retention = |name: Name| {
            let implicit = || TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None };
            (name.clone(), store.declared_retention(&name).unwrap_or_else(implicit))
        };
        Self {
            shard,
            updates_existing: false,
            job_queues: HashSet::new(),
            topics: topics.clone().map(retention).collect(),
            defined_topics: HashSet::new(),
            implicit_topics: topics.filter(|name| store.declared_retention(name).is_none()).collect(),
            exchanges: built_in.chain(exchanges).map(|spec| (spec.name.clone(), spec)).collect(),
            queues: streams.chain(queues).collect(),
            bindings: bindings.collect(),
            invalid: HashSet::new(),
            plan,
            default_type: QueueType::default(),
            kept_policies: None,
            refuses_new_policies: false,
            ties: Ties::default(),
            findings,
            notes: Vec::new(),
        }
    }

    /// Plans each entry, and prefixes its error and warnings with its name.
    fn check(
        &mut self,
        noun: &'static str,
        entries: &[Value],
        add: fn(&mut Self, Fields<'_>) -> Result<(), String>,
    ) {
        for entry in entries {
            let result = add(self, Fields(entry));
            let text = |key| entry.get(key).and_then(Value::as_str).unwrap_or_default();
            let vhost = &self.plan.vhost;
            let subject = || match noun {
                "binding" => format!(
                    "binding of '{:.255}' to '{:.255}' in vhost '{vhost}'",
                    text("destination"),
                    text("source")
                ),
                _ => format!("{noun} '{:.255}' in vhost '{vhost}'", text("name")),
            };
            for note in self.notes.drain(..) {
                self.findings.warnings.push(format_args!("{}: {note}", subject()));
                if note == KEPT {
                    self.findings.kept.push(subject());
                }
            }
            if let Err(error) = result {
                let origin = origin(entry).map(|origin| format!("{origin}: ")).unwrap_or_default();
                self.findings.errors.push(format_args!("{origin}{}: {error}", subject()));
                self.invalid.insert((noun, text("name").to_owned()));
            }
        }
    }

    fn add_policy(&mut self, kind: PolicyKind, entry: Fields<'_>) -> Result<(), String> {
        let policy =
            Policy::from_json(kind, entry.required_text("name")?, entry.0).map_err(|e| e.to_string())?;
        Policy::MARKS.into_iter().try_for_each(|mark| entry.flag(mark).map(drop))?;
        let policy = policy.imported(entry.0);
        self.notes
            .extend(policy.ignored_keys().into_iter().map(|key| format!("the key {key} is not enforced")));
        let existing = self.kept_policies.as_deref().unwrap_or_default();
        let kept = existing.iter().find(|kept| kept.kind() == kind && kept.name() == policy.name());
        self.ties.add(&policy, self.kept_policies.is_some() && kept.is_none());
        match kept {
            Some(kept) => self.note_if_different(
                kept.marks() == policy.marks() && kept.clone().strict() == policy.strict(),
            ),
            None if self.refuses_new_policies => {
                return Err(
                    "a new policy could remove messages that the vhost has in framegate; if they are only tests, \
                     delete their queues and topics, or else add the policy with `framegate policies set`, and repeat"
                        .to_owned(),
                );
            }
            None => {
                let settings = |policy: &Policy| {
                    let mut settings = policy.to_json();
                    policy.marks().into_iter().for_each(|mark| settings[mark] = true.into());
                    settings
                };
                let current = self.shard.broker().admin().policies(&self.plan.vhost).get(kind, policy.name());
                let noun = if kind == PolicyKind::Regular { "policy" } else { "operator policy" };
                self.record(
                    noun,
                    policy.name(),
                    current.map(|old| differences(&settings(&old), &settings(&policy))),
                );
                self.plan.policies.push(policy);
            }
        }
        Ok(())
    }

    fn add_schema(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let mut members = entry.0.as_object().cloned().unwrap_or_default();
        members.shift_remove(ORIGIN);
        let schema = Schema::from_json(entry.required_text("name")?, &members.into(), SCHEMA_COMPILER)
            .map_err(|error| error.to_string())?;
        self.notes.extend_from_slice(schema_warnings(schema.document()).as_slice());
        let current = self.shard.broker().admin().schemas(&self.plan.vhost).get(schema.name());
        self.record(
            "schema",
            schema.name(),
            current.map(|old| differences(&old.to_json(), &schema.to_json())),
        );
        self.plan.schemas.insert(schema.name().clone(), schema);
        Ok(())
    }

    /// Warns of the kept policies that the file lacks, because they may take the place of its own.
    fn note_other_policies(&mut self, entries: &VhostEntries) {
        // A migration sends its shovels separately, after it has been warned.
        if entries.queues.is_empty() && !entries.shovels.is_empty() {
            return;
        }
        for policy in self.kept_policies.as_deref().unwrap_or_default() {
            let (noun, imported) = match policy.kind() {
                PolicyKind::Regular => ("policy", &entries.policies),
                _ => ("operator policy", &entries.operator_policies),
            };
            let name = policy.name();
            let vhost = &self.plan.vhost;
            if !imported.iter().any(|entry| entry["name"] == name.as_str()) {
                self.findings.warnings.push(format_args!(
                    "{noun} '{name}' in vhost '{vhost}': only framegate has it, and it may take the place of others"
                ));
            }
        }
    }

    /// Reads the name of an exchange or a queue. Returns `None` for a reserved one.
    fn name(&mut self, kind: &str, entry: Fields<'_>) -> Result<Option<Name>, String> {
        let name = entry.required_text("name")?;
        if name.is_empty() || is_reserved(kind, name) {
            self.notes.push("skipped, because the name is reserved".to_owned());
            return Ok(None);
        }
        Name::declared(name).map(Some).map_err(|error| error.to_string())
    }

    fn note_if_different(&mut self, is_equal: bool) {
        if !is_equal {
            self.notes.push(KEPT.to_owned());
        }
    }

    fn record(&mut self, kind: &str, name: &str, differences: Option<Vec<Difference>>) {
        self.findings.change(kind, name, Some(&self.plan.vhost), differences);
    }

    fn add_exchange(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let Some(name) = self.name("exchange", entry)? else { return Ok(()) };
        let spec = parse_exchange(
            &self.plan.vhost,
            &name,
            entry,
            DEFAULT_DURABLE,
            &mut note_ignored(&mut self.notes),
        )?;
        match self.exchanges.get(&name) {
            Some(current) if self.updates_existing && *current != spec => {
                return Err(refusal(&differences(&exchange_settings(current), &exchange_settings(&spec))));
            }
            Some(current) => self.note_if_different(*current == spec),
            None => {
                self.record("exchange", &name, None);
                self.exchanges.insert(name, spec.clone());
                self.plan.objects.push(Define::Exchange(spec));
            }
        }
        Ok(())
    }

    fn add_queue(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let Some(name) = self.name("queue", entry)? else { return Ok(()) };
        let vhost = &self.plan.vhost;
        let plain = retries::without_argument(entry);
        let mut define = parse_queue(
            vhost,
            &name,
            Fields(&plain),
            DEFAULT_DURABLE,
            self.default_type,
            &mut note_ignored(&mut self.notes),
        )?;
        if define.declared_topic().is_none()
            && let Define::Queue(spec) = &mut define
        {
            retries::import(entry, &mut spec.properties)?;
        }
        let declared = match (define.declared_topic(), &define) {
            (Some(spec), _) => Declared::Stream(spec),
            (None, Define::Queue(spec)) => {
                let properties = &spec.properties;
                if let (Some(""), Some(key)) =
                    (properties.dead_letter_exchange.as_deref(), &properties.dead_letter_key)
                {
                    let allowed = unrestricted().check(Access::Write, Kind::Queue, key, vhost);
                    allowed.map_err(|_| format!("the name '{key}' is reserved"))?;
                }
                Declared::Queue(spec.clone())
            }
            _ => return Ok(()),
        };
        // A topic that is no stream does not keep a queue from having its name.
        let is_unrelated = |current: &Declared| {
            matches!((current, &declared), (Declared::Stream(_), Declared::Queue(_)))
                && !self.topics.get(&name).is_some_and(TopicSpec::is_stream)
        };
        match (self.queues.get(&name).filter(|current| !is_unrelated(current)), &declared) {
            (Some(Declared::Stream(_)), Declared::Stream(spec)) if self.updates_existing => {
                return self.update_stream(topics::without_defaults(spec.clone(), entry)?);
            }
            (Some(current), _) if self.updates_existing && !current.accepts(&declared) => {
                let mut found = differences(&current.settings(), &declared.settings());
                if matches!((current, &declared), (Declared::Stream(_), _) | (_, Declared::Stream(_))) {
                    found.retain(|difference| difference.setting == QUEUE_TYPE);
                }
                return Err(refusal(&found));
            }
            (Some(current), _) => {
                if matches!(current, Declared::Queue(_)) {
                    self.plan.existing.push(Define::QueuePassive(name.clone()));
                }
                self.note_if_different(current.accepts(&declared));
                return Ok(());
            }
            (None, _) => {}
        }
        if let Define::Queue(spec) = &define {
            spec.properties.check_arguments_size().map_err(|error| error.to_string())?;
        }
        if let Declared::Stream(spec) = &declared {
            let topic = topics::without_defaults(spec.clone(), entry)?;
            if topic != *spec {
                define = Define::Topic(topic.clone());
            }
            self.defined_topics.insert(name.clone());
            self.topics.insert(name.clone(), topic);
            self.record("topic", &name, None);
        } else {
            if let Define::Queue(spec) = &mut define
                && self.job_queues.contains(name.as_str())
            {
                order_as_jobs(spec);
            }
            self.record("queue", &name, None);
        }
        self.queues.insert(name, declared);
        self.plan.objects.push(define);
        Ok(())
    }

    /// Plans the queue of a job queue, unless that exists or has an entry of its own.
    fn add_job_queue(&mut self, entry: Fields<'_>) -> Result<(), String> {
        let name = Name::declared(entry.required_text("name")?).map_err(|error| error.to_string())?;
        match self.queues.get(&name) {
            _ if is_reserved("queue", &name) => return Err("the name is reserved".to_owned()),
            Some(Declared::Queue(spec)) if spec.durable && !spec.exclusive => {}
            Some(Declared::Queue(_)) => return Err("its queue is exclusive or not durable".to_owned()),
            _ if self.invalid.contains(&("queue", name.to_string())) => {}
            _ => {
                let mut spec = QueueSpec { name: name.clone(), durable: true, ..QueueSpec::default() };
                order_as_jobs(&mut spec);
                self.queues.insert(name, Declared::Queue(spec.clone()));
                self.plan.objects.push(Define::Queue(spec));
            }
        }
        Ok(())
    }

    fn add_binding(&mut self, entry: Fields<'_>) -> Result<(), String> {
        entry.required_text("source")?;
        entry.required_text("destination")?;
        let source = entry.name("source")?;
        let name = entry.name("destination")?;
        let destination_type = entry.required_text("destination_type")?;
        let (target, has_target) = match destination_type {
            "queue" if matches!(self.queues.get(&name), Some(Declared::Queue(queue)) if queue.exclusive) => {
                return Err("the queue is exclusive to a connection".to_owned());
            }
            "queue" if matches!(self.queues.get(&name), Some(Declared::Queue(_))) => {
                (BindTarget::Queue(name.clone()), true)
            }
            "queue" | "topic" if self.topics.contains_key(&name) => (BindTarget::Topic(name.clone()), true),
            "queue" | "topic" => (BindTarget::Queue(name.clone()), false),
            "exchange" => (BindTarget::Exchange(name.clone()), self.exchanges.contains_key(&name)),
            other => {
                return Err(format!(
                    "invalid destination_type '{other:.40}': expected queue, exchange or topic"
                ));
            }
        };
        let mut binding = parse_binding(source.clone(), target, entry)?;
        let kind = if destination_type == "topic" { "topic" } else { destination(&binding.target).0 };
        if source.is_empty() && kind == "queue" && binding.key == name {
            return Ok(());
        }
        if source.is_empty() || name.is_empty() {
            return Err("the default exchange cannot be bound".to_owned());
        }
        let (kind, missing) = match self.exchanges.get(&source) {
            Some(exchange) if has_target => {
                let has_header_routing = exchange.kind == ExchangeKind::Headers
                    || exchange.kind.arguments().iter().any(|(name, value)| {
                        name == "x-delayed-type"
                            && matches!(value, HeaderValue::Text(kind) if kind == "headers")
                    });
                if has_header_routing {
                    dialect::import_arguments(entry, &mut binding.arguments, &mut self.notes);
                }
                exchange.kind.check_binding(&binding).map_err(|error| error.to_string())?;
                if self.bindings.insert(binding_key(&binding)) {
                    self.record("binding", &format!("{source} to {name} with key {}", binding.key), None);
                    self.plan.bindings.push(Define::Bind(binding));
                }
                return Ok(());
            }
            Some(_) => (kind, name),
            None => ("exchange", source),
        };
        // The import already fails with the error of that entry.
        if self.invalid.contains(&(kind, missing.to_string())) {
            return Ok(());
        }
        // Such objects belong to RabbitMQ's plugins or to its clients' connections.
        if is_reserved(kind, &missing) {
            self.notes.push(format!("skipped, because {kind} '{missing}' does not exist"));
            return Ok(());
        }
        Err(format!("{kind} '{missing}' does not exist, and the file does not define it"))
    }

    async fn check_ties(&mut self) {
        for name in self.exchanges.keys() {
            self.ties.check(&self.plan.vhost, name, None, self.findings);
            consume_budget().await;
        }
        for (name, declared) in &self.queues {
            let queue_type = match declared {
                Declared::Queue(spec) if spec.properties.is_quorum() => QueueType::Quorum,
                Declared::Queue(_) => QueueType::Classic,
                Declared::Stream(_) if self.implicit_topics.contains(name) => continue,
                Declared::Stream(_) => QueueType::Stream,
            };
            self.ties.check(&self.plan.vhost, name, Some(queue_type), self.findings);
            consume_budget().await;
        }
    }

    fn check_limits(&mut self, shard: &Management, current: &Objects) {
        let limits = shard.broker().limits();
        let plan = &mut self.plan;
        if let Some(max) = plan.max_queues {
            let [old, new] = [shard.broker().admin().policies(&plan.vhost).max_queues(), max];
            let found = differences(&json!({"value": old}), &json!({"value": new}));
            self.findings.change(
                "limit",
                "max-queues",
                Some(&plan.vhost),
                (old.is_some() || new.is_none()).then_some(found),
            );
        }
        let own_max =
            plan.max_queues.unwrap_or_else(|| shard.broker().admin().policies(&plan.vhost).max_queues());
        let mut queues_max = own_max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
        let streams = plan.objects.iter().filter_map(Define::declared_topic).count();
        let is_queue =
            |define: &&Define| matches!(define, Define::Queue(_)) && define.declared_topic().is_none();
        let queues = plan.objects.iter().filter(is_queue).count();
        // A limit that was lowered after the queues were created is exported together with them.
        let total = current.queues.len() + queues;
        if plan.max_queues.is_some() && queues > 0 && total > queues_max {
            self.findings.warnings.push(format_args!(
                "vhost '{}': {total} queues exceed the limit of {queues_max}, so no other can be declared",
                plan.vhost
            ));
            plan.interim_max_queues = Some(total as u64);
            queues_max = total;
        }
        let schemas = shard.broker().admin().schemas(&plan.vhost).list();
        let kept_schemas = schemas.iter().filter(|schema| !plan.schemas.contains_key(schema.name())).count();
        for (what, existing, added, max) in [
            ("queues", current.queues.len(), queues, queues_max.min(limits.queues_max)),
            ("streams", current.topics.len(), streams, limits.topics_max),
            ("bindings", current.bindings.len(), plan.bindings.len(), limits.bindings_max),
            ("schemas", kept_schemas, plan.schemas.len(), SCHEMAS_MAX),
        ] {
            if added > 0 && existing + added > max {
                let vhost = &plan.vhost;
                let total = existing + added;
                self.findings
                    .errors
                    .push(format_args!("vhost '{vhost}': {total} {what} exceed the limit of {max}"));
            }
        }
    }
}

/// Gives a new queue the properties of one that a job creates.
fn order_as_jobs(spec: &mut QueueSpec) {
    spec.properties.is_job_queue = true;
    spec.properties.deliver_durable = true;
}

fn exchange_settings(spec: &ExchangeSpec) -> Value {
    let mut settings = arguments_to_json(&spec.kind.arguments());
    settings.extend([
        ("type".to_owned(), spec.kind.as_str().into()),
        ("durable".to_owned(), spec.durable.into()),
        ("auto_delete".to_owned(), spec.auto_delete.into()),
        ("internal".to_owned(), spec.internal.into()),
        ("alternate-exchange".to_owned(), spec.alternate.as_deref().into()),
    ]);
    settings.into()
}

fn note_ignored(notes: &mut Vec<String>) -> impl FnMut(&str, &'static str) {
    |argument, reason| notes.push(format!("the argument {argument} is not enforced ({reason})"))
}

/// Identifies a binding, whatever the order of its arguments.
fn binding_key(binding: &BindingSpec) -> String {
    let mut arguments = arguments_to_json(&binding.arguments);
    arguments.sort_keys();
    format!("{:?}", (&binding.exchange, &binding.target, &binding.key, arguments))
}
