//! Bindings, and the `properties_key` that identifies one among those of a source and a destination.

use std::collections::BTreeMap;

use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_broker::{BindTarget, BindingSpec, Define, Name};
use framegate_management::TopicQuery;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::error::{ApiError, ApiResult, no_content};
use super::fields::Fields;
use super::listing::mark_partial;
use super::queues::find;
use super::request::Call;
use super::tables::{OwnedTable, arguments_to_json};
use crate::codec::MethodId;
use crate::headers;

/// The characters that are escaped in the routing key of a `properties_key`, including its separator `~`.
const KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
const SEGMENT_ESCAPES: &AsciiSet = &KEY_ESCAPES.remove(b'~');
/// The length of the hash of the arguments in a `properties_key`.
const HASH_BYTES: usize = 9;

/// Lists the bindings with the source and the destination in the path, if it has them.
pub(super) async fn list(call: Call) -> ApiResult {
    let scope = call.scope()?;
    let source = call.parameter("source").map(|_| call.exchange("source")).transpose()?;
    let target = target(&call)?;
    let mut rows = Vec::new();
    let mut is_partial = false;
    if source.as_ref().is_none_or(|source| source.is_empty()) {
        for (vhost, queue) in
            default_destinations(&call, scope.as_ref(), target.as_ref(), &mut is_partial).await?
        {
            rows.push(row(&vhost, "", ("queue", &queue), &queue, Map::new()));
        }
    }
    for binding in call.caller.bindings(scope.as_ref()).await? {
        let found = match (&binding.queue, &binding.to_exchange) {
            (Some(queue), _) => ("queue", queue.as_str()),
            (None, exchange) => ("exchange", exchange.as_deref().unwrap_or_default()),
        };
        if source.as_deref().is_none_or(|source| source == binding.exchange)
            && target.as_ref().is_none_or(|target| destination(target) == found)
        {
            rows.push(row(&binding.vhost, &binding.exchange, found, &binding.key, binding.arguments));
        }
    }
    Ok(mark_partial(call.list(rows)?, is_partial))
}

/// Returns the vhost and name of the selected queues, each of which is bound to the default exchange.
async fn default_destinations(
    call: &Call,
    scope: Option<&Name>,
    target: Option<&BindTarget>,
    is_partial: &mut bool,
) -> ApiResult<Vec<(String, String)>> {
    match target {
        Some(BindTarget::Queue(name)) => {
            let admin = call.admin()?;
            let found = find(&admin, name).await?;
            Ok(found.map(|_| (admin.name().to_string(), name.to_string())).into_iter().collect())
        }
        Some(_) => Ok(Vec::new()),
        None => {
            let queues = call.caller.queues(scope).await?.into_iter().map(|queue| (queue.vhost, queue.name));
            let list = call.caller.select_topics(scope, TopicQuery::Containing(Vec::new())).await?;
            *is_partial = list.is_partial;
            let topics = list.topics.into_iter().map(|topic| (topic.vhost, topic.name));
            let mut names: Vec<_> = queues.chain(topics).collect();
            names.sort();
            names.dedup();
            Ok(names)
        }
    }
}

pub(super) async fn get(call: Call) -> ApiResult {
    let BindingSpec { exchange, target, key, arguments } = find_binding(&call).await?;
    call.object(row(&call.vhost()?, &exchange, destination(&target), &key, arguments_to_json(&arguments)))
}

pub(super) async fn post(call: Call) -> ApiResult {
    let target = target(&call)?.ok_or_else(ApiError::not_found)?;
    let binding = parse_binding(call.exchange("source")?, target, Fields(&call.json()?))?;
    let key = properties_key(&binding.key, &arguments_to_json(&binding.arguments));
    let [name, key] =
        [destination(&binding.target).1, &key].map(|text| utf8_percent_encode(text, SEGMENT_ESCAPES));
    let location = format!("{name}/{key}");
    call.define(Define::Bind(binding), MethodId::NONE).await?;
    Ok((StatusCode::CREATED, [(header::LOCATION, location)]).into_response())
}

pub(super) async fn delete(call: Call) -> ApiResult {
    let binding = find_binding(&call).await?;
    call.define(Define::Unbind(binding), MethodId::NONE).await.map_err(ApiError::for_path)?;
    no_content()
}

pub(super) fn parse_binding(
    exchange: Name,
    target: BindTarget,
    fields: Fields<'_>,
) -> Result<BindingSpec, String> {
    let arguments = headers::arguments(&OwnedTable::read(fields, "arguments")?.table());
    Ok(BindingSpec { exchange, target, key: fields.name("routing_key")?, arguments })
}

/// Returns the destination in the path.
fn target(call: &Call) -> ApiResult<Option<BindTarget>> {
    Ok(match (call.parameter("queue"), call.parameter("exchange")) {
        (Some(_), _) => Some(BindTarget::Queue(call.name("queue")?)),
        (None, Some(_)) => Some(BindTarget::Exchange(call.exchange("exchange")?)),
        (None, None) => None,
    })
}

/// Returns the `destination_type` and the `destination`.
pub(super) fn destination(target: &BindTarget) -> (&'static str, &str) {
    match target {
        BindTarget::Queue(name) | BindTarget::Topic(name) => ("queue", name),
        BindTarget::Exchange(name) => ("exchange", name),
    }
}

/// Finds the binding that the path identifies. Unbinding needs its arguments with their original types.
async fn find_binding(call: &Call) -> ApiResult<BindingSpec> {
    let target = target(call)?.ok_or_else(ApiError::not_found)?;
    let text = call.required("key")?;
    let (key, hash) = text.split_once('~').unwrap_or((text, ""));
    let key = percent_decode_str(key).decode_utf8_lossy();
    let source = call.exchange("source")?;
    let bindings = call.admin()?.client().queries().bindings(Some(source), None).await?;
    let found = bindings.into_iter().find(|binding| {
        destination(&binding.target) == destination(&target)
            && binding.key.as_str() == key
            && hash_arguments(&arguments_to_json(&binding.arguments)) == hash
    });
    let found = found.ok_or_else(ApiError::not_found)?;
    Ok(BindingSpec {
        exchange: found.exchange,
        target: found.target,
        key: found.key,
        arguments: found.arguments,
    })
}

/// Returns a hash that is independent of the arguments' order, or an empty string if there are none.
fn hash_arguments(arguments: &Map<String, Value>) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    let sorted: BTreeMap<_, _> = arguments.iter().collect();
    URL_SAFE_NO_PAD.encode(&Sha256::digest(json!(sorted).to_string())[..HASH_BYTES])
}

fn properties_key(key: &str, arguments: &Map<String, Value>) -> String {
    let encoded = utf8_percent_encode(key, KEY_ESCAPES);
    if arguments.is_empty() && !key.is_empty() {
        return encoded.to_string();
    }
    format!("{encoded}~{}", hash_arguments(arguments))
}

fn row(
    vhost: &str,
    source: &str,
    (kind, name): (&str, &str),
    key: &str,
    arguments: Map<String, Value>,
) -> Value {
    json!({
        "source": source,
        "vhost": vhost,
        "destination": name,
        "destination_type": kind,
        "routing_key": key,
        "properties_key": properties_key(key, &arguments),
        "arguments": arguments,
    })
}
