//! The HTTP+JSON binding.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method as HttpMethod, Response};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::rpc::{header_str, requested_version};
use super::stream::{self, Framing};
use super::{body, execute, fault, json_response, rest_v03};
use crate::document;
use crate::jsonrpc::{Fault, FaultKind, Method, kind_of};
use crate::limits::REQUEST_BYTES_MAX;
use crate::model::Version;
use crate::service::{Caller, Gateway, Operation, Output};

/// Handles a request. `rest` is relative to the agent's path, and starts with `v1/` in A2A 0.3.
pub(crate) async fn handle(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &str,
    rest: &str,
    request: Request,
) -> Response<Body> {
    let accept = header_str(request.headers(), "accept").unwrap_or_default().to_owned();
    let (version, rest) = rest.strip_prefix("v1/").map_or((Version::V1, rest), |rest| (Version::V03, rest));
    let result = async {
        let (parts, body) = request.into_parts();
        let requested = requested_version(&parts);
        if !version.matches_header(requested.as_deref()) {
            let value = requested.unwrap_or_default();
            return Err(Fault::new(
                FaultKind::Version,
                format!("A2A version '{value}' is not supported here"),
            ));
        }
        let (method, ids) = parse_path(&parts.method, rest)?;
        let mut params = query(parts.uri.query());
        if parts.method == HttpMethod::POST {
            check_type(&parts.headers)?;
            let body = body::read(&parts.headers, body, REQUEST_BYTES_MAX, &gateway.http.budget).await?;
            if !body.is_empty() {
                let value = document::parse_request(&body).and_then(|value| match value {
                    Value::Object(members) => Ok(members),
                    _ => Err(serde::de::Error::custom("expected an object")),
                });
                params.extend(value.map_err(|error| {
                    Fault::new(FaultKind::Parse, format!("Invalid JSON payload: {error}"))
                })?);
            }
        }
        match version {
            Version::V1 => params.extend(ids),
            Version::V03 => params = rest_v03::params(method, params, ids),
        }
        let agent = gateway.agents.get(agent);
        let agent = agent.ok_or_else(|| Fault::new(FaultKind::AgentNotFound, "Agent not found"))?;
        let operation = Operation::new(method, version, Value::Object(params));
        Ok((method, execute(gateway, caller, &agent, &parts.headers, operation).await?))
    };
    match (result.await, version) {
        (Ok((_, Output::Result(result))), Version::V1) => negotiate_type(json_response(200, result), &accept),
        (Ok((method, Output::Result(result))), Version::V03) => {
            json_response(200, rest_v03::result(method, &result))
        }
        (Ok((_, Output::Error(error))), version) => error_response(&error, version),
        (Ok((_, Output::Stream(streaming))), version) => {
            let framing = if version == Version::V1 { Framing::Bare } else { Framing::Protobuf };
            stream::response(gateway, streaming, framing)
        }
        (Err(error), Version::V1) => fault(&error),
        (Err(error), Version::V03) => rest_v03::error_response(&error),
    }
}

/// Uses the binding's media type if the client accepts it.
fn negotiate_type(mut response: Response<Body>, accept: &str) -> Response<Body> {
    let media_type = "application/a2a+json";
    if accept.contains(media_type) {
        response.headers_mut().insert("content-type", axum::http::HeaderValue::from_static(media_type));
    }
    response
}

fn check_type(headers: &HeaderMap) -> Result<(), Fault> {
    let value = header_str(headers, "content-type").unwrap_or("application/json");
    let name = value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if matches!(name.as_str(), "application/json" | "application/a2a+json") {
        return Ok(());
    }
    Err(Fault::new(FaultKind::ContentType, format!("The content type {value} is not supported")))
}

/// Converts an agent's JSON-RPC error to this binding.
fn error_response(error: &Bytes, version: Version) -> Response<Body> {
    let error = document::parse_reply(error).unwrap_or_default();
    let (kind, code, status) = kind_of(error["code"].as_i64().unwrap_or_default());
    if version == Version::V03 {
        let text = error["message"].as_str().unwrap_or_default().to_owned();
        return rest_v03::error_response(&Fault::new(kind, text));
    }
    let details =
        error.get("data").filter(|data| document::is_array(data)).cloned().unwrap_or_else(|| json!([]));
    let body =
        json!({"error": {"code": code, "status": status, "message": error["message"], "details": details}});
    json_response(code, document::to_string(&body))
}

/// Maps a path to its operation and the IDs that it contains.
fn parse_path(method: &HttpMethod, rest: &str) -> Result<(Method, Map<String, Value>), Fault> {
    let decoded = |text: &str| Value::from(percent_decode_str(text).decode_utf8_lossy().into_owned());
    let mut ids = Map::new();
    let mut id = |name: &str, text: &str| ids.insert(name.to_owned(), decoded(text));
    let segments: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
    let is = |expected: HttpMethod| *method == expected;
    let operation = match segments.as_slice() {
        ["message:send"] if is(HttpMethod::POST) => Method::Send,
        ["message:stream"] if is(HttpMethod::POST) => Method::Stream,
        ["tasks"] if is(HttpMethod::GET) => Method::List,
        ["extendedAgentCard" | "card"] if is(HttpMethod::GET) => Method::ExtendedCard,
        ["tasks", task] => match task.rsplit_once(':') {
            Some((task, "cancel")) if is(HttpMethod::POST) => {
                id("id", task);
                Method::Cancel
            }
            Some((task, "subscribe")) if is(HttpMethod::POST) || is(HttpMethod::GET) => {
                id("id", task);
                Method::Subscribe
            }
            _ if is(HttpMethod::GET) => {
                id("id", task);
                Method::Get
            }
            _ => return Err(Fault::new(FaultKind::Method, "No such operation")),
        },
        ["tasks", task, "pushNotificationConfigs"] if is(HttpMethod::POST) || is(HttpMethod::GET) => {
            id("taskId", task);
            if is(HttpMethod::POST) { Method::PushSet } else { Method::PushList }
        }
        ["tasks", task, "pushNotificationConfigs", config]
            if is(HttpMethod::GET) || is(HttpMethod::DELETE) =>
        {
            id("taskId", task);
            id("id", config);
            if is(HttpMethod::GET) { Method::PushGet } else { Method::PushDelete }
        }
        _ => return Err(Fault::new(FaultKind::Method, "No such operation")),
    };
    Ok((operation, ids))
}

/// Parses a query string, converting numeric and boolean parameters.
pub(super) fn query(text: Option<&str>) -> Map<String, Value> {
    super::parse_query(text)
        .iter()
        .map(|(name, value)| {
            let typed = match name {
                "pageSize" | "historyLength" | "includeArtifacts" => {
                    framegate_broker::json::parse(value.as_bytes()).ok()
                }
                _ => None,
            };
            (name.to_owned(), typed.unwrap_or_else(|| value.into()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_paths_to_operations() {
        let get = HttpMethod::GET;
        let post = HttpMethod::POST;
        let delete = HttpMethod::DELETE;
        for (method, path, operation, ids) in [
            (&post, "message:send", Method::Send, json!({})),
            (&post, "message:stream", Method::Stream, json!({})),
            (&get, "tasks", Method::List, json!({})),
            (&get, "tasks/a%3Ab", Method::Get, json!({"id": "a:b"})),
            (&post, "tasks/a:cancel", Method::Cancel, json!({"id": "a"})),
            (&post, "tasks/a:subscribe", Method::Subscribe, json!({"id": "a"})),
            (&get, "tasks/a:subscribe", Method::Subscribe, json!({"id": "a"})),
            (&post, "tasks/a/pushNotificationConfigs", Method::PushSet, json!({"taskId": "a"})),
            (&get, "tasks/a/pushNotificationConfigs", Method::PushList, json!({"taskId": "a"})),
            (&get, "tasks/a/pushNotificationConfigs/p", Method::PushGet, json!({"taskId": "a", "id": "p"})),
            (
                &delete,
                "tasks/a/pushNotificationConfigs/p",
                Method::PushDelete,
                json!({"taskId": "a", "id": "p"}),
            ),
            (&get, "extendedAgentCard", Method::ExtendedCard, json!({})),
        ] {
            assert_eq!(
                parse_path(method, path),
                Ok((operation, ids.as_object().unwrap().clone())),
                "{method} {path}"
            );
        }
        assert_eq!(parse_path(&get, "message:send").unwrap_err().kind, FaultKind::Method);
        assert_eq!(parse_path(&delete, "tasks/a").unwrap_err().kind, FaultKind::Method);
    }

    #[test]
    fn query_parameters_have_types() {
        let params =
            query(Some("historyLength&hook&pageSize=7&includeArtifacts=true&contextId=7&status=a%20b"));
        assert_eq!(
            Value::Object(params),
            json!({"pageSize": 7, "includeArtifacts": true, "contextId": "7", "status": "a b"})
        );
    }
}
