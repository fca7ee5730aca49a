//! The HTTP+JSON binding, below an agent's path.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method as HttpMethod, Response};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::rpc::{text, version_of};
use super::stream::{self, Framing};
use super::{body, fault, json as answer_json, operate, rest_v03};
use crate::document;
use crate::limits::REQUEST_BYTES_MAX;
use crate::rpc::{Fault, Method, Wrong, kind_of};
use crate::serve::{Caller, Done, Gateway};
use crate::shape::Version;

/// Answers a request to `rest`, the path behind the agent's. That of 0.3 begins with `v1/`.
pub(crate) async fn answer(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &str,
    rest: &str,
    request: Request,
) -> Response<Body> {
    let accept = text(request.headers(), "accept").unwrap_or_default().to_owned();
    let (version, rest) = rest.strip_prefix("v1/").map_or((Version::V1, rest), |rest| (Version::V03, rest));
    let done = async {
        let (parts, body) = request.into_parts();
        let given = text(&parts.headers, "a2a-version").or(version_of(parts.uri.query()));
        if !version.agrees(given) {
            let given = given.unwrap_or_default();
            return Err(Fault::new(Wrong::Version, format!("A2A version '{given}' is not supported here")));
        }
        let (method, ids) = read(&parts.method, rest)?;
        let mut params = query(parts.uri.query());
        if parts.method == HttpMethod::POST {
            check_type(&parts.headers)?;
            let body = body::read(&parts.headers, body, REQUEST_BYTES_MAX, &gateway.http.budget).await?;
            if !body.is_empty() {
                let given = document::parse_request(&body).and_then(|given| match given {
                    Value::Object(members) => Ok(members),
                    _ => Err(serde::de::Error::custom("expected an object")),
                });
                params.extend(
                    given.map_err(|error| {
                        Fault::new(Wrong::Parse, format!("Invalid JSON payload: {error}"))
                    })?,
                );
            }
        }
        match version {
            Version::V1 => params.extend(ids),
            Version::V03 => params = rest_v03::params(method, params, ids),
        }
        let agent = gateway.desk.agent(agent);
        let agent = agent.ok_or_else(|| Fault::new(Wrong::AgentNotFound, "There is no such agent"))?;
        let asked = (method, version, Value::Object(params));
        Ok((method, operate(gateway, caller, &agent, &parts.headers, asked, None).await?))
    };
    match (done.await, version) {
        (Ok((_, Done::Result(result))), Version::V1) => typed(answer_json(200, result), &accept),
        (Ok((method, Done::Result(result))), Version::V03) => {
            answer_json(200, rest_v03::result(method, &result))
        }
        (Ok((_, Done::Error(error))), version) => refused(&error, version),
        (Ok((_, Done::Stream(streaming))), version) => {
            let framing = if version == Version::V1 { Framing::Bare } else { Framing::Buffers };
            stream::response(gateway, streaming, framing)
        }
        (Err(wrong), Version::V1) => fault(&wrong),
        (Err(wrong), Version::V03) => rest_v03::refused(&wrong),
    }
}

/// The binding's own media type for those who ask for it.
fn typed(mut response: Response<Body>, accept: &str) -> Response<Body> {
    let own = "application/a2a+json";
    if accept.contains(own) {
        response.headers_mut().insert("content-type", axum::http::HeaderValue::from_static(own));
    }
    response
}

fn check_type(headers: &HeaderMap) -> Result<(), Fault> {
    let given = text(headers, "content-type").unwrap_or("application/json");
    let name = given.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if matches!(name.as_str(), "application/json" | "application/a2a+json") {
        return Ok(());
    }
    Err(Fault::new(Wrong::ContentType, format!("The content type {given} is not supported")))
}

/// An agent's JSON-RPC error in the shape of this binding.
fn refused(error: &Bytes, version: Version) -> Response<Body> {
    let error = document::parse_reply(error).unwrap_or_default();
    let (wrong, code, status) = kind_of(error["code"].as_i64().unwrap_or_default());
    if version == Version::V03 {
        let text = error["message"].as_str().unwrap_or_default().to_owned();
        return rest_v03::refused(&Fault::new(wrong, text));
    }
    let details =
        error.get("data").filter(|data| document::is_array(data)).cloned().unwrap_or_else(|| json!([]));
    let body =
        json!({"error": {"code": code, "status": status, "message": error["message"], "details": details}});
    answer_json(code, document::to_string(&body))
}

/// Operation and ids of a path.
fn read(method: &HttpMethod, rest: &str) -> Result<(Method, Map<String, Value>), Fault> {
    let decoded = |text: &str| Value::from(percent_decode_str(text).decode_utf8_lossy().into_owned());
    let mut ids = Map::new();
    let mut id = |name: &str, text: &str| ids.insert(name.to_owned(), decoded(text));
    let segments: Vec<&str> = rest.trim_end_matches('/').split('/').collect();
    let is = |wanted: HttpMethod| *method == wanted;
    let found = match segments.as_slice() {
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
            _ => return Err(Fault::new(Wrong::Method, "No such operation")),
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
        _ => return Err(Fault::new(Wrong::Method, "No such operation")),
    };
    Ok((found, ids))
}

/// Parameters of the query; numbers and flags as such.
pub(super) fn query(text: Option<&str>) -> Map<String, Value> {
    let pairs = text.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| {
            let value = percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned();
            let typed = match name {
                "pageSize" | "historyLength" | "includeArtifacts" => serde_json::from_str(&value).ok(),
                _ => None,
            };
            (name.to_owned(), typed.unwrap_or(Value::String(value)))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_of_the_binding_has_its_operation() {
        let (get, post, delete) = (HttpMethod::GET, HttpMethod::POST, HttpMethod::DELETE);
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
                read(method, path),
                Ok((operation, ids.as_object().unwrap().clone())),
                "{method} {path}"
            );
        }
        assert_eq!(read(&get, "message:send").unwrap_err().wrong, Wrong::Method);
        assert_eq!(read(&delete, "tasks/a").unwrap_err().wrong, Wrong::Method);
    }

    #[test]
    fn query_parameters_have_types() {
        let read = query(Some("pageSize=7&includeArtifacts=true&contextId=7&status=a%20b"));
        assert_eq!(
            Value::Object(read),
            json!({"pageSize": 7, "includeArtifacts": true, "contextId": "7", "status": "a b"})
        );
    }
}
