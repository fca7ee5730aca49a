//! Exports the definitions of the server or of one vhost.
//!
//! The file is for RabbitMQ 4, which ignores the sections and members named `framegate_*`. They have the objects that
//! RabbitMQ lacks, and keep passwords, scopes, topic rules, retry rules, a binding's floats and `"undefined"` strings,
//! the queue types that a policy matches, and `apply-to: topics`.
//!
//! RabbitMQ refuses a void binding argument, arguments of another queue type, policy keys that it lacks,
//! and exchange types without their plugin. It keeps only the text, boolean and number values of headers bindings.

use std::collections::{BTreeMap, HashSet};

use framegate_broker::internal::DeadLetterStore;
use framegate_broker::routes::relay;
use framegate_broker::schema::Schema;
use framegate_broker::{AMQ_EVENT, BACKLOG_TOPIC_PREFIX, BindTarget, Name, QueueType, TopicSpec};
use framegate_management::{Caller, Error, Management, Role, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::kinds::{self, Scope};
use super::topology::topics::topic_entry;
use super::{
    BINDINGS, Objects, RESERVED_PREFIX, SCHEMAS, Secrets, TOPICS, access, dialect, outdated_owner, retries,
};
use crate::arguments::QUEUE_TYPE;
use crate::management::bindings::destination;
use crate::management::policies::VhostPolicies;
use crate::management::request::identity;
use crate::management::server::PRODUCT;
use crate::management::tables::arguments_to_json;
use crate::management::vhosts::metadata;
use crate::session::VERSION;

/// Exports `vhost`, which must be on the caller's shard, or else the whole server.
pub(super) async fn export(caller: &Caller, vhost: Option<&Name>, secrets: Secrets) -> Result<Value, Error> {
    caller.require(Role::Administrator)?;
    let management = caller.management();
    let directory = identity(caller.management())?.directory();
    let has_secrets = secrets == Secrets::All;
    let mut definitions = json!({
        "rabbit_version": VERSION,
        "rabbitmq_version": VERSION,
        "product_name": PRODUCT,
        "product_version": env!("CARGO_PKG_VERSION"),
    });
    let mut vhosts = if let Some(vhost) = vhost {
        caller.vhost(vhost)?;
        definitions["metadata"] = directory.vhost(vhost).map(metadata).unwrap_or_else(|| json!({}));
        vec![VhostExport::read(management, vhost, has_secrets).await?]
    } else {
        access::export(&directory, secrets, &mut definitions);
        let shards = management.shards().call_all(ExportShard { has_secrets }).await?;
        // A vhost that was created meanwhile is missing from `vhosts`, which would make the file invalid.
        shards.into_iter().flatten().filter(|export| directory.vhost(&export.name).is_some()).collect()
    };
    vhosts.sort_by(|a, b| a.name.cmp(&b.name));
    for VhostExport { name, parameters, policies, queues, exchanges, bindings, schemas, sections } in vhosts {
        let common = [
            ("parameters", parameters),
            ("policies", policies),
            ("queues", queues),
            ("exchanges", exchanges),
            ("bindings", bindings),
        ];
        let own = sections.ok_or_else(outdated_owner)?.into_iter().chain([(SCHEMAS.to_owned(), schemas)]);
        let own = own.filter(|(_, entries)| !entries.is_empty());
        for (section, mut entries) in
            common.map(|(key, entries)| (key.to_owned(), entries)).into_iter().chain(own)
        {
            for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
                match vhost {
                    Some(_) => entry.shift_remove("vhost"),
                    None => entry.insert("vhost".to_owned(), json!(name)),
                };
            }
            match &mut definitions[section] {
                Value::Array(all) => all.append(&mut entries),
                missing => *missing = entries.into(),
            }
        }
    }
    if has_secrets {
        caller.audit("export secrets", vhost.map(Name::as_str), "definitions");
    }
    Ok(definitions)
}

/// Reads all vhosts of a shard.
#[derive(Clone, Serialize, Deserialize)]
struct ExportShard {
    #[serde(default)]
    has_secrets: bool,
}

pub(crate) const EXPORT_SHARD: ShardService = ShardService::of::<ExportShard>();

impl ShardCall for ExportShard {
    const NAME: &'static str = "amqp.export";
    type Output = Vec<VhostExport>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let mut exports = Vec::new();
        for vhost in shard.broker().admin().vhosts() {
            match VhostExport::read(&shard, &vhost, self.has_secrets).await {
                Ok(export) => exports.push(export),
                Err(_) if !shard.broker().has_vhost(&vhost) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(exports)
    }
}

#[derive(Serialize, Deserialize)]
struct VhostExport {
    name: String,
    parameters: Vec<Value>,
    policies: Vec<Value>,
    queues: Vec<Value>,
    exchanges: Vec<Value>,
    bindings: Vec<Value>,
    #[serde(default)]
    schemas: Vec<Value>,
    /// Absent in the reply of release 0.1.4.
    sections: Option<BTreeMap<String, Vec<Value>>>,
}

impl VhostExport {
    /// Omits what an import could not declare: exclusive and server-named queues, those of relays, built-in
    /// exchanges, and their bindings. Topics that were created on first use are omitted too, unless they are bound.
    async fn read(shard: &Management, vhost: &Name, has_secrets: bool) -> Result<Self, Error> {
        let objects = Objects::read(shard, vhost).await?;
        let policies = VhostPolicies::read(shard, vhost)?;
        let is_declarable = |name: &str| !name.is_empty() && !name.starts_with(RESERVED_PREFIX);
        let mut queues = Vec::new();
        let mut names = HashSet::new();
        let is_defined = |name: &str| is_declarable(name) && !relay::is_queue(name);
        for queue in objects.queues.iter().filter(|queue| !queue.exclusive && is_defined(&queue.name)) {
            names.insert(queue.name.as_str());
            let arguments = queue.properties.declared_arguments();
            let mut entry = queue_entry(&queue.name, queue.durable, queue.auto_delete, arguments);
            retries::export(&queue.properties, &mut entry);
            queues.push(entry);
        }
        let store = shard.broker().admin().policies(vhost);
        let mut topics = BTreeMap::new();
        let is_own = |name: &str| !name.starts_with(BACKLOG_TOPIC_PREFIX) && !DeadLetterStore::contains(name);
        let mut streams = HashSet::new();
        for topic in objects.topics.iter().filter(|topic| is_own(&topic.name)) {
            let Some(spec) = store.declared_retention(&topic.name) else { continue };
            let has_seconds = spec
                .age_ms_max
                .is_some_and(|ms| (ms.is_multiple_of(1000) && ms > 0) || ms == TopicSpec::UNLIMITED);
            let has_bytes = spec.bytes_max.is_some_and(|max| max > 0);
            if has_seconds && has_bytes && is_declarable(&topic.name) && !names.contains(topic.name.as_str())
            {
                streams.insert(&topic.name);
                let arguments = shard.broker().admin().stream_arguments(vhost, &spec);
                queues.push(queue_entry(&topic.name, true, false, arguments));
            } else {
                topics.insert(&topic.name, topic_entry(&spec));
            }
        }
        let exchanges =
            objects.exchanges.iter().filter(|exchange| is_declarable(&exchange.name)).map(|exchange| {
                json!({
                    "name": exchange.name.as_str(),
                    "type": exchange.kind.as_str(),
                    "durable": exchange.durable,
                    "auto_delete": exchange.auto_delete,
                    "internal": exchange.internal,
                    "arguments": arguments_to_json(&exchange.arguments()),
                })
            });
        let mut bindings = Vec::new();
        let mut own_bindings = Vec::new();
        for binding in &objects.bindings {
            let (kind, name) = match &binding.target {
                BindTarget::Queue(name) if !names.contains(name.as_str()) => continue,
                BindTarget::Topic(name) if !is_own(name) => continue,
                BindTarget::Topic(name) if !streams.contains(name) => {
                    let implicit = TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None };
                    topics.entry(name).or_insert_with(|| topic_entry(&implicit));
                    ("topic", name.as_str())
                }
                target => destination(target),
            };
            let mut entry = json!({
                "source": binding.exchange.as_str(),
                "destination": name,
                "destination_type": kind,
                "routing_key": binding.key.as_str(),
            });
            dialect::export_arguments(&binding.arguments, &mut entry);
            let is_portable = kind != "topic" && binding.exchange != AMQ_EVENT;
            if is_portable { &mut bindings } else { &mut own_bindings }.push(entry);
        }
        let mut sections = BTreeMap::from([
            (TOPICS.to_owned(), topics.into_values().collect()),
            (BINDINGS.to_owned(), own_bindings),
        ]);
        let scope = Scope { shard, vhost, exchanges: &HashSet::new() };
        for section in kinds::ALL {
            sections.insert(section.name.to_owned(), (section.export)(scope, has_secrets).await?);
        }
        Ok(Self {
            name: vhost.to_string(),
            parameters: policies.parameters().into_iter().map(dialect::export_policy).collect(),
            policies: policies.policies.into_iter().map(dialect::export_policy).collect(),
            queues,
            exchanges: exchanges.collect(),
            bindings,
            schemas: shard.broker().admin().schemas(vhost).list().iter().map(Schema::to_json).collect(),
            sections: Some(sections),
        })
    }
}

/// Always names the type, so that the default type of the importing vhost does not apply.
fn queue_entry(name: &str, durable: bool, auto_delete: bool, mut arguments: Map<String, Value>) -> Value {
    arguments.entry(QUEUE_TYPE).or_insert_with(|| QueueType::Classic.as_str().into());
    json!({"name": name, "durable": durable, "auto_delete": auto_delete, "arguments": arguments})
}
