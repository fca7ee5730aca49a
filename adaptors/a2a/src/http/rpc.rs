//! The JSON-RPC binding: both generations, at an agent's path or at the gateway's.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method as HttpMethod, Response};
use bytes::BytesMut;
use serde_json::Value;

use super::stream::{self, Framing};
use super::{body, json, operate, topic};
use crate::document;
use crate::limits::REQUEST_BYTES_MAX;
use crate::rpc::{Call, Fault, Method, NO_ID, Wrong, respond};
use crate::serve::{Caller, Done, Gateway};
use crate::shape::Version;

/// Header with which a request to the gateway's own path names its agent.
const AGENT: &str = "x-framegate-agent";

/// Whom a path means.
pub(super) enum To {
    Agent(String),
    Topic(String),
    /// The request says it.
    Named,
}

/// Answers a request.
pub(super) async fn answer(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    to: To,
    request: Request,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    if parts.method != HttpMethod::POST {
        let fault = Fault::new(Wrong::Request, "JSON-RPC requests are sent with POST");
        let mut response = json(405, fault.rest());
        response.headers_mut().insert("allow", axum::http::HeaderValue::from_static("POST, OPTIONS"));
        return response;
    }
    let body = match body::read(&parts.headers, body, REQUEST_BYTES_MAX, &gateway.http.budget).await {
        Ok(body) => body,
        Err(fault) => return refuse(NO_ID, &fault, Version::V1),
    };
    let call = match Call::read(&body) {
        Ok(call) => call,
        Err((id, fault)) => {
            let kind = text(&parts.headers, "content-type").unwrap_or("json");
            let is_other = fault.wrong == Wrong::Parse && !kind.contains("json");
            let other = Fault::new(Wrong::ContentType, format!("The content type {kind} is not supported"));
            return refuse(&id, if is_other { &other } else { &fault }, Version::V1);
        }
    };
    let query = version_of(parts.uri.query());
    let header = text(&parts.headers, "a2a-version").or(query);
    let (method, version) = match read(&call, header) {
        Ok(read) => read,
        Err(fault) => return refuse(&call.id, &fault, Version::V1),
    };
    let done = async {
        let params = document::parse_request(call.params.as_bytes())
            .map_err(|error| Fault::new(Wrong::Params, format!("Invalid parameters: {error}")))?;
        let agent = match to.or_named(gateway, &params, &parts.headers) {
            To::Topic(topic) => {
                let asked = (method, version, params);
                return topic::operate(gateway, caller, &topic, &call.id, asked, &parts.headers).await;
            }
            To::Agent(name) => gateway
                .desk
                .agent(&name)
                .ok_or_else(|| Fault::new(Wrong::AgentNotFound, format!("There is no agent '{name}'")))?,
            To::Named => {
                return Err(Fault::field(
                    "tenant",
                    "must name the agent; their cards are under /a2a/agents/NAME",
                ));
            }
        };
        // the public name is what an agent knows
        let body = (method.name(version) == call.method).then(|| body.clone());
        Ok(match operate(gateway, caller, &agent, &parts.headers, (method, version, params), body).await? {
            Done::Result(result) => json(200, respond(&call.id, "result", &result)),
            Done::Error(error) => json(200, respond(&call.id, "error", &error)),
            Done::Stream(streaming) => {
                stream::response(gateway, streaming, Framing::Rpc(call.id.clone(), version))
            }
        })
    };
    match done.await {
        Ok(response) => response,
        Err(fault) if version == Version::V03 && matches!(method, Method::Stream | Method::Subscribe) => {
            // clients of 0.3 want a stream in any case
            let mut event = BytesMut::new();
            Framing::Rpc(call.id, version).put(&mut event, None, "error", fault.rpc(version).as_bytes());
            stream::of(Body::from(event.freeze()))
        }
        Err(fault) => refuse(&call.id, &fault, version),
    }
}

impl To {
    /// Whom the request names if the path does not: an agent, a topic in EventMesh's way, else the only agent.
    fn or_named(self, gateway: &Gateway, params: &Value, headers: &HeaderMap) -> Self {
        if !matches!(self, Self::Named) {
            return self;
        }
        let given = |name: &str| params[name].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
        if let Some(topic) = given("_topic") {
            return Self::Topic(topic);
        }
        let agent = given("tenant").or_else(|| given("_agentId"));
        match agent.or_else(|| text(headers, AGENT).map(str::to_owned)) {
            Some(agent) => Self::Agent(agent),
            None => match gateway.desk.agents().as_slice() {
                [only] => Self::Agent(only.name.clone()),
                _ => Self::Named,
            },
        }
    }
}

/// Operation and generation of a request.
fn read(call: &Call, header: Option<&str>) -> Result<(Method, Version), Fault> {
    let Some((method, version)) = Method::read(&call.method) else {
        return Err(Fault::new(Wrong::Method, "Method not found"));
    };
    if !version.agrees(header) {
        let given = header.unwrap_or_default();
        let text = format!("A2A version '{given}' is not supported for {}", call.method);
        return Err(Fault::new(Wrong::Version, text));
    }
    Ok((method, version))
}

pub(super) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// The query parameter `A2A-Version`.
pub(super) fn version_of(query: Option<&str>) -> Option<&str> {
    let pairs = query?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("a2a-version")).map(|(_, version)| version)
}

/// An error; HTTP says more than 200 only about rights.
fn refuse(id: &str, fault: &Fault, version: Version) -> Response<Body> {
    let status = if fault.wrong == Wrong::Forbidden { 403 } else { 200 };
    json(status, respond(id, "error", fault.rpc(version).as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_header_must_agree() {
        let read = |method: &str, header| {
            let call = Call { id: String::new(), method: method.to_owned(), params: String::new() };
            super::read(&call, header).map_err(|fault| fault.wrong)
        };
        assert_eq!(read("SendMessage", None), Ok((Method::Send, Version::V1)));
        assert_eq!(read("message/send", None), Ok((Method::Send, Version::V03)));
        assert_eq!(read("message/send", Some("1.0")), Err(Wrong::Version));
        assert_eq!(read("SendMessage", Some("0.3")), Err(Wrong::Version));
        assert_eq!(read("SendMessage", Some("9.9")), Err(Wrong::Version));
        assert_eq!(read("tasks/send", Some("0.3")), Err(Wrong::Method));
        assert_eq!(version_of(Some("a=b&A2A-Version=1.0")), Some("1.0"));
    }
}
