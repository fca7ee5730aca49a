//! The legacy form protocol that the SDKs use: `POST /`, with the operation in the `code` header.
//!
//! Responses always have status 200 and report the result in `retCode`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Response};
use framegate_adaptor_api::http::{Query, extend_timeout};
use framegate_adaptor_api::metadata::job_failure;
use framegate_adaptor_api::session::Secret;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::{Client, Credentials, Inbound, LoginError, read_body};
use framegate_broker::Name;
use framegate_frame::names;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::reply::reply_response;
use crate::codec::json::{StringMembers, string_member};
use crate::codec::topics;
use crate::convert::parse_accept;
use crate::format::Format;
use crate::http::call;
use crate::http::event::with_trace_context;
use crate::http::response::{HttpError, ok};
use crate::http::state::HttpState;
use crate::limits::{CALL_TIMEOUT, CALL_TIMEOUT_MAX, PUBLISH_BYTES_MAX};
use crate::webhook::{BodyFormat, Target};

/// The values of `retCode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetCode {
    Success = 0,
    BadCode = 2,
    NoReply = 4,
    BadHeader = 6,
    BadBody = 7,
    TooLarge = 8,
    PublishFailed = 15,
    ReplyFailed = 16,
    SubscribeFailed = 19,
    Refused = 22,
    RateLimited = 23,
}

/// A `retCode` and its message.
pub(crate) struct Failure(RetCode, String);

type FormResult = Result<String, Failure>;

impl Failure {
    fn header(reason: impl Into<String>) -> Self {
        Self(RetCode::BadHeader, reason.into())
    }

    pub(crate) fn body(reason: impl Into<String>) -> Self {
        Self(RetCode::BadBody, reason.into())
    }

    /// Maps an HTTP error to a code, using `fallback` for statuses without a specific one.
    pub(crate) fn from_http(error: HttpError, fallback: RetCode) -> Self {
        let code = match error.status.as_u16() {
            400 => RetCode::BadBody,
            401 | 403 => RetCode::Refused,
            413 => RetCode::TooLarge,
            429 => RetCode::RateLimited,
            _ => fallback,
        };
        Self(code, error.error)
    }
}

pub(crate) fn response(result: FormResult) -> Response<Body> {
    let (code, message) =
        result.map_or_else(|Failure(code, reason)| (code, reason), |message| (RetCode::Success, message));
    ok(&json!({"retCode": code as u8, "retMsg": message, "resTime": now_ms()}))
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Authenticates a client. The SDKs always send a name and a password, so invalid ones fall back to anonymous
/// access where that is allowed.
pub(crate) async fn login(state: &HttpState, headers: &HeaderMap) -> Result<Client, Failure> {
    let user = text(headers, "username").to_owned();
    let password = text(headers, "passwd").to_owned();
    let credentials = match user.is_empty() {
        true => framegate_adaptor_api::http::credentials_of(headers, None),
        false => Credentials::Password { user, password: Secret(password) },
    };
    let context = &state.context;
    let principal = match context.authenticator.authenticate(&credentials, context.anonymous).await {
        Err(error) if error.is_unverified() && context.allows_anonymous() => {
            context.authenticator.authenticate(&Credentials::Anonymous, true).await
        }
        other => other,
    };
    let principal = principal.map_err(|error| match error {
        // This is the only code that tells a client to try again.
        LoginError::Unavailable => Failure(RetCode::RateLimited, error.to_string()),
        _ => Failure::from_http(error.into(), RetCode::Refused),
    })?;
    principal
        .check_vhost(&context.vhost)
        .map_err(|error| Failure::from_http(error.into(), RetCode::Refused))?;
    Ok(Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() })
}

pub(crate) async fn handle(state: &Arc<HttpState>, request: Request) -> Response<Body> {
    serve(state, request).await.unwrap_or_else(|failure| response(Err(failure)))
}

async fn serve(state: &Arc<HttpState>, request: Request) -> Result<Response<Body>, Failure> {
    let (head, body) = request.into_parts();
    let headers = &head.headers;
    for name in ["idc", "sys"] {
        if text(headers, name).trim().is_empty() {
            return Err(Failure::header(format!("header {name} is missing")));
        }
    }
    if text(headers, "pid").parse::<u64>().is_err() {
        return Err(Failure::header("header pid must be an integer"));
    }
    let client = login(state, headers).await?;
    let body = read_body(headers, body, PUBLISH_BYTES_MAX, &state.context.budget).await;
    let form = Query::from_form(&body.map_err(|error| Failure::from_http(error.into(), RetCode::BadBody))?);
    let request = FormRequest { state, client: &client, headers, form: &form };
    // EventMesh's numeric request code selects the operation.
    let result = match text(headers, "code") {
        "104" | "107" => request.publish().await,
        "101" => return request.call().await,
        "301" => request.reply().await,
        "206" => request.subscribe().await,
        "207" => request.unsubscribe().await,
        "203" => request.heartbeat().await,
        // Registering and unregistering are no-ops, because each subscribe request repeats the client's
        // details.
        "201" | "202" => Ok("success".to_owned()),
        other => Err(Failure(RetCode::BadCode, format!("request code '{other}' is not supported"))),
    };
    Ok(response(result))
}

struct FormRequest<'r> {
    state: &'r Arc<HttpState>,
    client: &'r Client,
    headers: &'r HeaderMap,
    form: &'r Query,
}

impl FormRequest<'_> {
    /// Returns a non-empty field. Names are case-insensitive, because the SDKs differ.
    fn field(&self, name: &str) -> Option<&str> {
        self.form.get_ignore_case(name).filter(|value| !value.is_empty())
    }

    fn require(&self, name: &str) -> Result<&str, Failure> {
        self.field(name).ok_or_else(|| Failure::body(format!("{name} is missing")))
    }

    /// Returns the properties of a MeshMessage: the members of `extFields`, and the fields that override them.
    fn properties(&self) -> Map<String, Value> {
        let mut properties = Map::new();
        match serde_json::from_str::<StringMembers<'_>>(self.field("extFields").unwrap_or("{}")) {
            Ok(members) => {
                for (name, value) in members.0 {
                    properties.insert(name.into_owned(), value.into());
                }
            }
            Err(_) => self
                .state
                .warn_ignored("extFields", "it must be a JSON object within the limit on properties"),
        }
        for name in ["ttl", "bizseqno", "uniqueid", "tag"] {
            if let Some(value) = self.field(name) {
                properties.insert(name.to_owned(), value.into());
            }
        }
        properties
    }

    /// Decodes the event, and returns it with its topic and format.
    fn event(&self) -> Result<(Name, Inbound, Format), Failure> {
        let format = Format::parse(Some(text(self.headers, "protocoltype"))).map_err(Failure::header)?;
        let content = self.field("content").or_else(|| self.field("msg")).unwrap_or_default();
        let inbound = match format {
            Format::CloudEvents => self.state.converter.decode(format, content.as_bytes(), ""),
            Format::Mesh => {
                let id = self.require("bizseqno")?;
                let properties = self.properties();
                let message =
                    json!({"topic": self.require("topic")?, "properties": properties, "body": content});
                self.state.converter.decode(Format::Mesh, message.to_string().as_bytes(), id)
            }
        };
        let inbound = with_trace_context(inbound.map_err(Failure::body)?, self.headers);
        if format == Format::CloudEvents && self.field("extFields").is_some_and(|fields| fields != "{}") {
            self.state.warn_ignored("extFields", "a CloudEvent must carry its extensions itself");
        }
        if inbound.ttl_ms.is_none() && self.field("ttl").is_some() {
            self.state.warn_ignored("ttl", "it must be an integer, and a CloudEvent must carry it itself");
        }
        let topic = self.field("topic").or_else(|| inbound.frame.attr(names::SUBJECT));
        let topic = topic.ok_or_else(|| Failure::body("topic is missing"))?;
        let topic = Name::topic(topic).map_err(|error| Failure::body(error.to_string()))?;
        Ok((topic, inbound, format))
    }

    async fn publish(&self) -> FormResult {
        let (topic, event, _) = self.event()?;
        let published = self.state.publish(self.client, &topic, vec![event]).await;
        published
            .map(|()| "success".to_owned())
            .map_err(|error| Failure::from_http(error, RetCode::PublishFailed))
    }

    /// Sends a request. The reply is returned as JSON in `retMsg`.
    async fn call(&self) -> Result<Response<Body>, Failure> {
        let (topic, event, format) = self.event()?;
        let accept = parse_accept(self.field("accept")).map_err(Failure::body)?;
        let wait = event.ttl_ms.map_or(CALL_TIMEOUT, Duration::from_millis).min(CALL_TIMEOUT_MAX);
        extend_timeout(wait);
        self.state
            .guard
            .check((&self.client.principal, &self.client.vhost), &topic, [&event.frame].into_iter())
            .map_err(|error| Failure::from_http(error, RetCode::PublishFailed))?;
        let result = call::send(self.state, self.client, topic, event, wait).await;
        let reply = result.map_err(|error| Failure(RetCode::NoReply, error.to_string()))?;
        if let Some(reason) = job_failure(&reply.frame) {
            return Err(Failure(RetCode::NoReply, reason));
        }
        reply_response(&self.state.converter.with_accept(accept), &reply, format)
            .ok_or_else(|| Failure(RetCode::NoReply, "failed to encode the reply".to_owned()))
    }

    /// Replies to a pushed request, whose correlation ID the client echoes in `extFields`.
    async fn reply(&self) -> FormResult {
        let fields = self.field("extFields").unwrap_or("{}");
        let correlation = string_member(fields.as_bytes(), names::EMCORRELATIONID)
            .map_err(|error| Failure::body(error.to_string()))?;
        let Some(correlation) = correlation.as_deref() else {
            return Err(Failure::body(format!("extFields: {} is missing", names::EMCORRELATIONID)));
        };
        let content = self.require("content")?;
        let message = json!({"topic": self.field("origtopic"), "body": content});
        let id = self.field("bizseqno").unwrap_or_default();
        let inbound = self.state.converter.decode(Format::Mesh, message.to_string().as_bytes(), id);
        let inbound = with_trace_context(inbound.map_err(Failure::body)?, self.headers);
        let mut reply_to = string_member(fields.as_bytes(), names::REPLYTO)
            .map_err(|error| Failure::body(error.to_string()))?;
        let format = Format::parse(Some(text(self.headers, "protocoltype")));
        if reply_to.is_none() && matches!(format, Ok(Format::CloudEvents)) {
            reply_to = string_member(content.as_bytes(), names::REPLYTO).ok().flatten();
        }
        match call::route_reply(self.state, self.client, correlation, reply_to.as_deref(), inbound).await {
            Ok(true) => Ok("success".to_owned()),
            Ok(false) => Err(Failure(RetCode::ReplyFailed, "no caller is waiting for this reply".to_owned())),
            Err(error) => Err(Failure::from_http(error, RetCode::ReplyFailed)),
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        let url = self.require("url")?.to_owned();
        let group = self.require("consumerGroup")?.to_owned();
        Ok(Target { url, group })
    }

    async fn subscribe(&self) -> FormResult {
        subscribe_items(
            self.state,
            self.client,
            &self.target()?,
            self.require("topic")?,
            self.field("accept"),
        )
        .await
    }

    async fn unsubscribe(&self) -> FormResult {
        let topics: Vec<String> = serde_json::from_str(self.require("topic")?)
            .map_err(|error| Failure::body(format!("topic: {error}")))?;
        self.state.webhooks.remove(self.client, &self.target()?, Some(&topics)).await;
        Ok("success".to_owned())
    }

    /// Renews the client's webhook subscriptions.
    async fn heartbeat(&self) -> FormResult {
        let entities: Vec<&RawValue> = serde_json::from_str(self.field("heartbeatEntities").unwrap_or("[]"))
            .map_err(|error| Failure::body(format!("heartbeatEntities: {error}")))?;
        for entity in entities {
            if let Ok(Some(url)) = string_member(entity.get().as_bytes(), "url") {
                let result = self.state.webhooks.touch(self.client, &url).await;
                result.map_err(|error| Failure::from_http(error.into(), RetCode::SubscribeFailed))?;
            }
        }
        Ok("success".to_owned())
    }
}

/// Subscribes a URL to a JSON list of `{topic, mode, type}`. If an item fails, earlier ones stay subscribed.
pub(crate) async fn subscribe_items(
    state: &HttpState,
    client: &Client,
    target: &Target,
    items: &str,
    accept: Option<&str>,
) -> FormResult {
    let accept = parse_accept(accept).map_err(Failure::body)?;
    let items = topics::parse(format!("{{\"topicList\":{items}}}").as_bytes()).map_err(Failure::body)?;
    topics::warn_about_ignored_types(&items, state.context.state());
    for item in &items {
        let result = state.webhooks.subscribe(client, target, item, &BodyFormat::Form, accept).await;
        result.map_err(|error| Failure::from_http(error.into(), RetCode::SubscribeFailed))?;
    }
    Ok("success".to_owned())
}
