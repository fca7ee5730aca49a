//! Describes the patterns of schemas and the existing topics as channels.
//!
//! Permissions are checked on a pattern as on a name. A client that may use only `orders.eu` therefore does not see
//! the channel `orders.*`, but finds its schema in the channel of that topic.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use framegate_adaptor_api::Client;
use framegate_broker::schema::Schema;
use framegate_broker::{Access, Kind, Name};
use serde_json::{Map, Value, json};

use super::addressing::{Addressing, noun};
use super::embed::embed;
use super::key;
use crate::limits::{ASYNCAPI_BYTES_MAX, ASYNCAPI_TOPICS_MAX};

/// References to the servers that can use a topic, or to those that can use a queue. Each group gets its own channel.
pub(super) type ServerGroups = BTreeMap<Addressing, Vec<Value>>;

/// The channels of one client, with their operations and the schemas that they refer to.
#[derive(Default)]
pub(super) struct Channels {
    channels: Map<String, Value>,
    operations: Map<String, Value>,
    schemas: Map<String, Value>,
    /// The ids of the topics and queues that have channels.
    described: HashSet<String>,
    bytes: usize,
    is_truncated: bool,
}

impl Channels {
    pub(super) fn collect(
        client: &Client,
        schemas: &[Schema],
        topics: &[Name],
        [topic_servers, queue_servers]: &[ServerGroups; 2],
    ) -> Self {
        let mut channels = Self { is_truncated: topics.len() > ASYNCAPI_TOPICS_MAX, ..Self::default() };
        for schema in schemas {
            let Ok(pattern) = Name::new(schema.pattern()) else { continue };
            for (kind, groups) in [(Kind::Topic, topic_servers), (Kind::Queue, queue_servers)] {
                if applies(schema, kind, &pattern) {
                    channels.add(client, schemas, kind, &pattern, groups);
                }
            }
        }
        for topic in topics.iter().take(ASYNCAPI_TOPICS_MAX) {
            channels.add(client, schemas, Kind::Topic, topic, topic_servers);
        }
        channels
    }

    pub(super) fn write(self, document: &mut Value) {
        document["channels"] = self.channels.into();
        document["operations"] = self.operations.into();
        document["components"]["schemas"] = self.schemas.into();
        document["x-framegate-truncated"] = self.is_truncated.into();
    }

    fn add(&mut self, client: &Client, schemas: &[Schema], kind: Kind, name: &Name, groups: &ServerGroups) {
        let noun = noun(kind);
        let id = format!("{noun}.{}", key(name));
        let actions = permitted_actions(client, kind, name);
        if actions.is_empty() || self.described.contains(&id) {
            return;
        }
        if self.bytes > ASYNCAPI_BYTES_MAX {
            self.is_truncated = true;
            return;
        }
        let matching: Vec<_> = schemas.iter().filter(|schema| applies(schema, kind, name)).collect();
        let message = self.message(&matching, None);
        let typed = self.typed_messages(&matching);
        for (addressing, servers) in groups {
            let id = addressing.channel_id(&id);
            let mut channel = addressing.channel(kind, name, &client.vhost);
            channel["title"] = format!("{noun} {}", addressing.spell(name)).into();
            channel["messages"][&id] = message.clone();
            for (event_type, message) in &typed {
                channel["messages"][format!("{id}.{}", key(event_type))] = message.clone();
            }
            channel["servers"] = json!(servers);
            for action in &actions {
                let mut operation =
                    json!({"action": action, "channel": {"$ref": format!("#/channels/{id}")}});
                if let Some(bindings) = addressing.operation_bindings(kind, action) {
                    operation["bindings"] = bindings;
                }
                self.operations.insert(format!("{action}.{id}"), operation);
            }
            self.bytes += channel.to_string().len();
            self.channels.insert(id, channel);
        }
        self.described.insert(id);
    }

    /// Describes the messages of one type, or with `None`, of the types that no schema names.
    fn message(&mut self, schemas: &[&Schema], event_type: Option<&String>) -> Value {
        let applying = schemas.iter().filter(|schema| {
            schema.types().is_empty() || event_type.is_some_and(|name| schema.types().contains(name))
        });
        let references: Vec<_> = applying.map(|schema| self.reference(schema)).collect();
        match references.as_slice() {
            [] => json!({}),
            [only] => json!({"contentType": "application/json", "payload": only}),
            all => json!({"contentType": "application/json", "payload": {"allOf": all}}),
        }
    }

    /// Describes a message for each type that a schema names.
    fn typed_messages<'s>(&mut self, schemas: &[&'s Schema]) -> Vec<(&'s String, Value)> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for event_type in schemas.iter().flat_map(|schema| schema.types()).collect::<BTreeSet<_>>() {
            if self.bytes + bytes > ASYNCAPI_BYTES_MAX {
                self.is_truncated = true;
                break;
            }
            let mut message = self.message(schemas, Some(event_type));
            message["name"] = event_type.as_str().into();
            bytes += message.to_string().len();
            messages.push((event_type, message));
        }
        messages
    }

    /// Returns a reference to a schema, which is embedded on first use.
    fn reference(&mut self, schema: &Schema) -> Value {
        let id = key(schema.name());
        let location = format!("#/components/schemas/{id}");
        self.schemas.entry(id).or_insert_with(|| {
            let embedded = embed(schema.document(), &location);
            self.bytes += embedded.to_string().len();
            embedded
        });
        json!({"$ref": location})
    }
}

/// Returns the AsyncAPI actions that the client's permissions allow on a topic or queue.
pub(super) fn permitted_actions(client: &Client, kind: Kind, name: &Name) -> Vec<&'static str> {
    [("send", Access::Write), ("receive", Access::Read)]
        .into_iter()
        .filter(|(_, access)| client.principal.check(*access, kind, name, &client.vhost).is_ok())
        .map(|(action, _)| action)
        .collect()
}

/// Returns whether a schema checks every message of a name or pattern.
fn applies(schema: &Schema, kind: Kind, name: &str) -> bool {
    let has_kind = if kind == Kind::Topic { schema.applies_to_topics() } else { schema.applies_to_queues() };
    // `*` matches the word `#`, but not all the names that it stands for.
    let may_be_narrower = name.contains('#') && schema.pattern().contains('*');
    has_kind && (schema.pattern() == name || (!may_be_narrower && schema.matches(name)))
}
