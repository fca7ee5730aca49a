//! Exports the definitions of the server or of one vhost.
//!
//! The file is for RabbitMQ 4, which ignores the members named `framegate_*`. With them, an import into
//! framegate keeps passwords, scopes, schemas, retry rules, a binding's floats and `"undefined"` strings, the queue types that
//! a policy matches, a topic's use of the default retention, and `apply-to: topics`.
//!
//! RabbitMQ refuses a void binding argument, arguments of another queue type, policy keys that it lacks,
//! bindings to `amq.framegate.event`, and exchange types without their plugin. It keeps only the text,
//! boolean and number values of headers bindings.

use std::collections::HashSet;

use framegate_broker::schema::Schema;
use framegate_broker::{BACKLOG_TOPIC_PREFIX, Name, QueueType, TopicSpec};
use framegate_management::{Caller, Error, Management, Role, ShardCall, ShardService};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Objects, RESERVED_PREFIX, SCHEMAS, dialect, retries};
use crate::arguments::QUEUE_TYPE;
use crate::management::bindings::destination;
use crate::management::policies::VhostPolicies;
use crate::management::request::identity;
use crate::management::server::{PRODUCT, name_of_cluster};
use crate::management::tables::arguments_to_json;
use crate::management::users::{Selection, user_row};
use crate::management::vhosts::metadata;
use crate::session::VERSION;

/// These mark the limits that a topic did not declare. Its arguments then show a default or a policy's value.
pub(super) const DEFAULT_AGE: &str = "framegate_default_age";
pub(super) const DEFAULT_BYTES: &str = "framegate_default_bytes";

/// Exports `vhost`, which must be on the caller's shard, or else the whole server.
pub(super) async fn export(caller: &Caller, vhost: Option<&Name>) -> Result<Value, Error> {
    caller.require(Role::Administrator)?;
    let management = caller.management();
    let directory = identity(caller.management())?.directory();
    let mut definitions = json!({
        "rabbit_version": VERSION,
        "rabbitmq_version": VERSION,
        "product_name": PRODUCT,
        "product_version": env!("CARGO_PKG_VERSION"),
    });
    let mut vhosts = match vhost {
        Some(vhost) => {
            caller.vhost(vhost)?;
            definitions["metadata"] = directory.vhost(vhost).map(metadata).unwrap_or_else(|| json!({}));
            vec![VhostExport::read(management, vhost).await?]
        }
        None => {
            let selection = Selection::all(&directory);
            let vhosts = directory.vhosts().map(|vhost| {
                json!({
                    "name": vhost.name,
                    "description": vhost.description,
                    "tags": vhost.tags,
                    "metadata": metadata(vhost),
                })
            });
            definitions["users"] = directory.users().map(user_row).collect();
            definitions["vhosts"] = vhosts.collect();
            definitions["permissions"] = selection.permissions().into();
            definitions["topic_permissions"] = selection.topic_permissions().into();
            definitions["global_parameters"] =
                json!([{"name": "cluster_name", "value": name_of_cluster(&directory)}]);
            let mut vhosts: Vec<_> =
                management.shards().call_all(ExportShard {}).await?.into_iter().flatten().collect();
            // A vhost that was created meanwhile is missing from `vhosts`, which would make the file invalid.
            vhosts.retain(|export| directory.vhost(&export.name).is_some());
            vhosts
        }
    };
    vhosts.sort_by(|a, b| a.name.cmp(&b.name));
    let mut sections =
        ["parameters", "policies", "queues", "exchanges", "bindings", SCHEMAS].map(|name| (name, Vec::new()));
    for export in vhosts {
        let lists = [
            export.parameters,
            export.policies,
            export.queues,
            export.exchanges,
            export.bindings,
            export.schemas,
        ];
        for ((_, section), mut entries) in sections.iter_mut().zip(lists) {
            for entry in entries.iter_mut().filter_map(Value::as_object_mut) {
                match vhost {
                    Some(_) => entry.shift_remove("vhost"),
                    None => entry.insert("vhost".to_owned(), json!(export.name)),
                };
            }
            section.append(&mut entries);
        }
    }
    for (name, entries) in sections {
        if name != SCHEMAS || !entries.is_empty() {
            definitions[name] = entries.into();
        }
    }
    Ok(definitions)
}

/// Reads all vhosts of a shard.
#[derive(Clone, Serialize, Deserialize)]
struct ExportShard {}

pub(crate) const EXPORT_SHARD: ShardService = ShardService::of::<ExportShard>();

impl ShardCall for ExportShard {
    const NAME: &'static str = "amqp.export";
    type Output = Vec<VhostExport>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let mut exports = Vec::new();
        for vhost in shard.broker().admin().vhosts() {
            match VhostExport::read(&shard, &vhost).await {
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
}

impl VhostExport {
    /// Omits what an import could not declare: exclusive and server-named queues, built-in exchanges, and
    /// their bindings. Topics that a publish created are omitted too, as are those of webhooks.
    async fn read(shard: &Management, vhost: &Name) -> Result<Self, Error> {
        let objects = Objects::read(shard, vhost).await?;
        let policies = VhostPolicies::read(shard, vhost)?;
        let is_declarable = |name: &str| !name.is_empty() && !name.starts_with(RESERVED_PREFIX);
        let mut queues = Vec::new();
        let mut names = HashSet::new();
        for queue in objects.queues.iter().filter(|queue| !queue.exclusive && is_declarable(&queue.name)) {
            names.insert(queue.name.as_str());
            let arguments = queue.properties.declared_arguments();
            let mut entry = queue_entry(&queue.name, queue.durable, queue.auto_delete, arguments);
            retries::export(&queue.properties, &mut entry);
            queues.push(entry);
        }
        let store = shard.broker().admin().policies(vhost);
        for topic in &objects.topics {
            if let Some(spec) = store.declared_retention(&topic.name)
                && !topic.name.starts_with(BACKLOG_TOPIC_PREFIX)
                && names.insert(topic.name.as_str())
            {
                let age = spec.age_ms_max.or(Some(topic.age_ms_max));
                let bytes = spec.bytes_max.or(Some(topic.bytes_max));
                let arguments =
                    shard.broker().admin().stream_arguments(vhost, &TopicSpec::stream(spec.name, age, bytes));
                let mut entry = queue_entry(&topic.name, true, false, arguments);
                for (mark, limit) in [(DEFAULT_AGE, spec.age_ms_max), (DEFAULT_BYTES, spec.bytes_max)] {
                    if limit.is_none() {
                        entry[mark] = true.into();
                    }
                }
                queues.push(entry);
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
        let bindings = objects.bindings.iter().filter_map(|binding| {
            let (kind, name) = destination(&binding.target);
            (kind == "exchange" || names.contains(name)).then(|| {
                let mut entry = json!({
                    "source": binding.exchange.as_str(),
                    "destination": name,
                    "destination_type": kind,
                    "routing_key": binding.key.as_str(),
                });
                dialect::export_arguments(&binding.arguments, &mut entry);
                entry
            })
        });
        Ok(Self {
            name: vhost.to_string(),
            parameters: policies.parameters().into_iter().map(dialect::export_policy).collect(),
            policies: policies.policies.into_iter().map(dialect::export_policy).collect(),
            queues,
            exchanges: exchanges.collect(),
            bindings: bindings.collect(),
            schemas: shard.broker().admin().schemas(vhost).list().iter().map(Schema::to_json).collect(),
        })
    }
}

/// Always names the type, so that the default type of the importing vhost does not apply.
fn queue_entry(name: &str, durable: bool, auto_delete: bool, mut arguments: Map<String, Value>) -> Value {
    arguments.entry(QUEUE_TYPE).or_insert_with(|| QueueType::Classic.as_str().into());
    json!({"name": name, "durable": durable, "auto_delete": auto_delete, "arguments": arguments})
}
