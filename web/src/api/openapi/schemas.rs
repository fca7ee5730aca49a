//! Generates the schemas of request and response bodies.

use framegate_adaptor_api::openapi::{closed, list, one_of, or_null, schema, text};
use framegate_management as model;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::{boolean, count, properties, record};
use crate::api::{
    groups, identity, input, inspector, job_model, jobs, messages, policies, schedules, status, topics,
};

/// Adds the schema of one type, and those of its members.
type AddType = fn(&mut SchemaGenerator) -> Schema;

macro_rules! types {
    ($($type:ty),* $(,)?) => { &[$(SchemaGenerator::subschema_for::<$type>),*] };
}

const RESPONSES: &[AddType] = types![
    model::Node,
    model::internal::Explanation,
    model::internal::RecentProblem,
    model::History,
    model::Flow,
    model::Queue,
    model::Exchange,
    model::Binding,
    model::Topic,
    model::PolicyEntry,
    model::Connection,
    model::Consumer,
    model::SessionPage,
    model::SessionTotals,
    model::UserEntry,
    model::TokenEntry,
    model::VhostEntry,
    model::PermissionEntry,
    model::TopicPermissionEntry,
    identity::Identity<'static>,
    identity::TokenWithSecret,
    inspector::Inspection<'static>,
    job_model::JobQueue<'static>,
    job_model::JobSummary<'static>,
    job_model::JobDetails<'static>,
    schedules::ScheduleRow<'static>,
    schedules::ScheduleDetails<'static>,
    status::Overview<'static>,
    status::Event<'static>,
    topics::TopicWithGroups,
    groups::GroupDeadLetters<'static>,
];

const REQUESTS: &[AddType] = types![
    identity::UserBody,
    identity::TokenBody,
    identity::TokenRotation,
    identity::TokenScopes,
    identity::VhostBody,
    identity::KeyPatterns,
    input::QueueBody,
    input::ExchangeBody,
    input::BindingBody,
    input::TopicBody,
    jobs::JobBody,
    messages::GetBody,
    messages::MoveBody,
    messages::MoveOneBody,
    messages::PublishBody,
    policies::LimitsBody,
    schedules::ScheduleBody,
    topics::RetentionBody,
    groups::RetryBody,
    groups::SeekBody,
];

/// Returns the content of `schemas.json`: the schemas of the admin API, by name.
#[must_use]
pub fn schemas() -> Map<String, Value> {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let settings = settings.with_transform(RecursiveTransform(omit_needless_nulls));
    let settings = settings.with_transform(RecursiveTransform(simplify));
    let mut schemas = Map::new();
    let contracts = [(settings.clone().for_serialize(), RESPONSES), (settings.for_deserialize(), REQUESTS)];
    for (settings, types) in contracts {
        let mut generator = settings.into_generator();
        for add in types {
            add(&mut generator);
        }
        schemas.extend(generator.take_definitions(true));
    }
    schemas.extend(envelopes().into_iter().chain(foreign()).map(|(name, schema)| (name.to_owned(), schema)));
    schemas.sort_keys();
    schemas
}

/// Removes `null` from optional members, unless it differs from absence. Such a member has `#[serde(default)]`.
fn omit_needless_nulls(schema: &mut Schema) {
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let members = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    for (name, member) in members {
        let is_nullable = required.contains(&json!(name)) || member.get("default").is_some();
        if !is_nullable && member["type"][1] == "null" {
            member["type"] = member["type"][0].take();
        }
    }
}

/// Rewrites a schema with the keywords that the other OpenAPI documents use.
fn simplify(schema: &mut Schema) {
    let Some(keywords) = schema.as_object_mut() else { return };
    // Formats such as `uint64` are not standard, and an absent member does not default to `null`.
    keywords.retain(|keyword, value| keyword != "format" && !(keyword == "default" && value.is_null()));
    let description = keywords.shift_remove("description");
    if let Some(Value::Array(variants)) = keywords.get("oneOf")
        && let Some(names) = variants.iter().map(|variant| variant.get("const")).collect::<Option<Vec<_>>>()
    {
        *keywords = Map::from_iter([("type".to_owned(), json!("string")), ("enum".to_owned(), json!(names))]);
    }
    if let Some(types) = keywords.get_mut("type").filter(|types| types[1] == "null") {
        *types = types[0].take();
        let value = Value::Object(std::mem::take(keywords));
        keywords.insert("anyOf".to_owned(), json!([value, {"type": "null"}]));
    }
    if let Some(Value::String(text)) = description {
        let text = text.replace("[`", "`").replace("`]", "`").replace("`None`", "null").replace("::", ".");
        keywords
            .insert("description".to_owned(), text.split_whitespace().collect::<Vec<_>>().join(" ").into());
    }
}

/// The small responses that handlers build without a type.
fn envelopes() -> Vec<(&'static str, Value)> {
    let mut jobs = record(&[(list(schema("JobSummary")), "jobs")]);
    // Only a search that has not reached the end has this member.
    jobs["properties"]["next_offset"] = count();
    vec![
        ("Empty", record(&[])),
        ("Object", object()),
        ("Listeners", record(&[(list(schema("Listener")), "listeners")])),
        ("Events", record(&[(list(schema("Event")), "events")])),
        ("Engines", record(&[(list(object()), "engines")])),
        ("Limits", record(&[(or_null(count()), "queues_max connections_max")])),
        ("Erased", record(&[(count(), "topics events")])),
        ("Removed", json!({"type": "object", "properties": {"messages": count()}})),
        (
            "Peeked",
            record(&[(list(schema("Message")), "messages"), (boolean(), "more"), (or_null(count()), "next")]),
        ),
        ("RetainedPage", record(&[(list(schema("RetainedMessage")), "messages"), (boolean(), "more")])),
        (
            "RetainedMessage",
            record(&[
                (text(), "topic"),
                (or_null(text()), "content_type data data_base64"),
                (or_null(count()), "expires_at_ms"),
                (count(), "bytes"),
                (boolean(), "truncated"),
            ]),
        ),
        ("Taken", record(&[(list(schema("Message")), "messages"), (count(), "remaining")])),
        ("Moved", record(&[(count(), "moved remaining"), (or_null(text()), "stopped_by")])),
        ("MovedOne", record(&[(text(), "target")])),
        ("Resent", record(&[(count(), "resent")])),
        ("Retried", record(&[(count(), "retried")])),
        ("Published", record(&[(boolean(), "routed"), (count(), "queues")])),
        ("Jobs", jobs),
        ("JobState", record(&[(text(), "id"), (or_null(text()), "state")])),
        ("JobId", record(&[(text(), "id")])),
        ("Paused", record(&[(text(), "name"), (boolean(), "paused")])),
    ]
}

/// The bodies that the broker, the server and the protocols define. Those crates do not use `schemars`.
fn foreign() -> Vec<(&'static str, Value)> {
    let mut problem =
        record(&[(text(), "type title detail code"), (count(), "status"), (boolean(), "retryable")]);
    problem["properties"]["reason"] = json!({"type": "string", "description": "Why a login was refused"});
    let route = [
        (text(), "name vhost from to origin state"),
        (or_null(text()), "filter error"),
        (count(), "forwarded skipped pending"),
    ];
    let mut route = record(&route);
    let mut new_route = closed(&["from", "to"], properties(&[(text(), "name vhost from to filter")]).into());
    let mut route_change =
        closed(&[], properties(&[(text(), "from to"), (or_null(text()), "filter")]).into());
    // These members are omitted unless they are set.
    let relay = [
        (text(), "from_url to_url from_vhost to_vhost from_key to_key"),
        (json!({"type": "integer", "minimum": 1, "maximum": u16::MAX}), "prefetch"),
        (boolean(), "until_empty only_existing to_predeclared"),
    ];
    for (name, schema) in properties(&relay) {
        route["properties"][&name] = schema.clone();
        route_change["properties"][&name] =
            if schema == boolean() { boolean() } else { or_null(schema.clone()) };
        new_route["properties"][&name] = schema;
    }
    let webhook = [
        (text(), "protocol id url state"),
        (or_null(text()), "owner source group error"),
        (or_null(count()), "pending delivered failed dead_letters dead_letters_evicted"),
        (or_null(count()), "next_attempt_ms next_retry_ms"),
    ];
    let policy =
        [(text(), "pattern apply_to"), (object(), "definition"), (json!({"type": "integer"}), "priority")];
    let new_schema = [
        (text(), "name vhost pattern"),
        (one_of(&["all", "topics", "queues"]), "apply_to"),
        (one_of(&["enforce", "warn"]), "mode"),
        (list(text()), "types"),
        (boolean(), "check_formats"),
        (json!({"anyOf": [object(), boolean()]}), "schema"),
    ];
    let mut stored_schema = new_schema.to_vec();
    stored_schema.push((count(), "checked invalid"));
    vec![
        ("Problem", problem),
        ("Handover", record(&[(count(), "shard epoch"), (text(), "owner")])),
        ("Route", route),
        ("NewRoute", new_route),
        ("RouteChange", route_change),
        ("NewPolicy", closed(&["pattern", "definition"], properties(&policy).into())),
        ("Schema", record(&stored_schema)),
        ("NewSchema", closed(&["pattern", "schema"], properties(&new_schema).into())),
        ("Webhook", record(&webhook)),
        ("Agent", record(&[(text(), "name way owner changed"), (boolean(), "live"), (count(), "open")])),
        ("AgentTask", record(&[(text(), "id agent user state changed"), (count(), "messages events")])),
    ]
}

fn object() -> Value {
    json!({"type": "object"})
}
