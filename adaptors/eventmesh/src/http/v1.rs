//! The first HTTP protocol, which the published clients speak: `POST /` with a form, and everything selected by the header `code`. An
//! answer has status 200 and says in `retCode` how it went (reference `eventmesh.md` 4.8).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Response};
use bytes::BytesMut;
use framegate_adaptor_api::{Client, Credentials, Inbound, LoginError, Secret, read_body};
use framegate_broker::{Delivery, Name};
use framegate_frame::names;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::answer::{Refusal, ok};
use super::call;
use super::event::egress;
use super::form::Form;
use super::hooks::{Shape, Target};
use super::surface::Surface;
use crate::command::Command;
use crate::format::Format;
use crate::limits::{CALL_TIMEOUT, CALL_TIMEOUT_MAX, PUBLISH_BYTES_MAX};
use crate::text::string_member;
use crate::{mesh, topics};

/// What is said in `retCode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ret {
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
    TooFast = 23,
}

/// A refusal with its code.
pub(crate) struct Failure(Ret, String);

type Done = Result<String, Failure>;

impl Failure {
    fn header(reason: impl Into<String>) -> Self {
        Self(Ret::BadHeader, reason.into())
    }

    pub(crate) fn body(reason: impl Into<String>) -> Self {
        Self(Ret::BadBody, reason.into())
    }

    /// A refusal of the newer routes; `otherwise` when it is none that has a code of its own.
    pub(crate) fn of(refusal: Refusal, otherwise: Ret) -> Self {
        let code = match refusal.status.as_u16() {
            400 => Ret::BadBody,
            401 | 403 => Ret::Refused,
            413 => Ret::TooLarge,
            429 => Ret::TooFast,
            _ => otherwise,
        };
        Self(code, refusal.error)
    }
}

/// The answer that a client of this protocol understands.
pub(crate) fn response(done: Done) -> Response<Body> {
    let (code, message) =
        done.map_or_else(|Failure(code, reason)| (code, reason), |said| (Ret::Success, said));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    ok(&json!({"retCode": code as u8, "retMsg": message, "resTime": u64::try_from(now).unwrap_or_default()}))
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Lets a client in. The published ones always send some name and password; where everybody is let in they do not count.
pub(crate) async fn login(surface: &Surface, headers: &HeaderMap) -> Result<Client, Failure> {
    let (user, password) = (text(headers, "username").to_owned(), text(headers, "passwd").to_owned());
    let credentials = match user.is_empty() {
        true => framegate_adaptor_api::credentials_of(headers, None),
        false => Credentials::Password { user, password: Secret(password) },
    };
    let context = &surface.context;
    let principal = match context.authenticator.authenticate(&credentials, context.anonymous).await {
        Err(LoginError::Refused) if context.anonymous => {
            context.authenticator.authenticate(&Credentials::Anonymous, true).await
        }
        other => other,
    };
    let principal = principal.map_err(|error| Failure::of(error.into(), Ret::Refused))?;
    principal.check_vhost(&context.vhost).map_err(|error| Failure::of(error.into(), Ret::Refused))?;
    Ok(Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() })
}

/// Answers a request to `/`.
pub(crate) async fn answer(surface: &Arc<Surface>, request: Request) -> Response<Body> {
    response(serve(surface, request).await)
}

async fn serve(surface: &Arc<Surface>, request: Request) -> Done {
    let (head, body) = request.into_parts();
    let headers = &head.headers;
    for name in ["idc", "sys"] {
        if text(headers, name).trim().is_empty() {
            return Err(Failure::header(format!("header {name} is missing")));
        }
    }
    if text(headers, "pid").parse::<u64>().is_err() {
        return Err(Failure::header("header pid is no number"));
    }
    let client = login(surface, headers).await?;
    let body = read_body(headers, body, PUBLISH_BYTES_MAX, &surface.context.budget).await;
    let form = Form::read(&body.map_err(|error| Failure::of(error.into(), Ret::BadBody))?);
    let sent = Sent { surface, client: &client, headers, form: &form };
    match text(headers, "code") {
        "104" | "107" => sent.publish().await,
        "101" => sent.call().await,
        "301" => sent.reply().await,
        "206" => sent.subscribe().await,
        "207" => sent.unsubscribe().await,
        "203" => sent.heartbeat().await,
        // a subscription says all that a registration would
        "201" | "202" => Ok("success".to_owned()),
        other => Err(Failure(Ret::BadCode, format!("request code '{other}' is not supported"))),
    }
}

/// What a client has sent.
struct Sent<'r> {
    surface: &'r Arc<Surface>,
    client: &'r Client,
    headers: &'r HeaderMap,
    form: &'r Form,
}

impl Sent<'_> {
    fn need(&self, name: &str) -> Result<&str, Failure> {
        self.form.get(name).ok_or_else(|| Failure::body(format!("{name} is missing")))
    }

    /// The event, its topic, and the format that a reply is wanted in.
    fn event(&self) -> Result<(Name, Inbound, Format), Failure> {
        let format = Format::of(Some(text(self.headers, "protocoltype"))).map_err(Failure::header)?;
        let content = self.form.get("content").or_else(|| self.form.get("msg")).unwrap_or_default();
        let inbound = match format {
            Format::CloudEvents => format.read(&self.surface.writer.adaptors, content.as_bytes(), ""),
            Format::Mesh => {
                let id = self.need("bizseqno")?;
                let properties = ["ttl", "bizseqno", "uniqueid", "tag"];
                let properties = properties.iter().filter_map(|name| Some((*name, self.form.get(name)?)));
                let properties: serde_json::Map<String, Value> =
                    properties.map(|(name, value)| (name.to_owned(), value.into())).collect();
                let message =
                    json!({"topic": self.need("topic")?, "properties": properties, "body": content});
                mesh::to_inbound(message.to_string().as_bytes(), id).map_err(|error| error.to_string())
            }
        };
        let inbound = inbound.map_err(Failure::body)?;
        let topic = self.form.get("topic").or_else(|| inbound.frame.attr(names::SUBJECT));
        let topic = topic.ok_or_else(|| Failure::body("topic is missing"))?;
        let topic = Name::topic(topic).map_err(|error| Failure::body(error.to_string()))?;
        Ok((topic, inbound, format))
    }

    async fn publish(&self) -> Done {
        let (topic, event, _) = self.event()?;
        let published = self.surface.publish(self.client, &topic, vec![event]).await;
        published.map(|()| "success".to_owned()).map_err(|refusal| Failure::of(refusal, Ret::PublishFailed))
    }

    /// The reply stands in `retMsg`, as JSON.
    async fn call(&self) -> Done {
        let (topic, event, format) = self.event()?;
        let wait = event.ttl_ms.map_or(CALL_TIMEOUT, Duration::from_millis).min(CALL_TIMEOUT_MAX);
        let wait = (wait, self.surface.context.stopping.clone());
        let replied = call::send(self.client, &self.surface.writer.replies, topic, event, wait).await;
        let reply = replied.map_err(|error| Failure(Ret::NoReply, error))?;
        self.write(&reply, format)
            .ok_or_else(|| Failure(Ret::NoReply, "the reply cannot be written".to_owned()))
    }

    fn write(&self, reply: &Delivery, format: Format) -> Option<String> {
        let adaptors = &self.surface.writer.adaptors;
        let message = egress(reply, adaptors.headers());
        if format == Format::CloudEvents {
            return String::from_utf8(format.write(adaptors, message).ok()?.into()).ok();
        }
        let mut body = BytesMut::new();
        mesh::put_message(&mut body, message);
        let message: Value = serde_json::from_slice(&body).ok()?;
        Some(
            json!({"topic": message["topic"], "body": message["body"], "properties": message["properties"]})
                .to_string(),
        )
    }

    /// Answers a call that was pushed: its correlation stands among the fields that came with it.
    async fn reply(&self) -> Done {
        let fields = self.form.get("extFields").unwrap_or("{}");
        let correlation = string_member(fields.as_bytes(), names::EMCORRELATIONID)
            .map_err(|error| Failure::body(error.to_string()))?;
        let Some(correlation) = correlation.as_deref() else {
            return Err(Failure::body(format!("extFields: {} is missing", names::EMCORRELATIONID)));
        };
        let message = json!({"topic": self.form.get("origtopic"), "body": self.need("content")?});
        let id = self.form.get("bizseqno").unwrap_or_default();
        let inbound = mesh::to_inbound(message.to_string().as_bytes(), id);
        let inbound = inbound.map_err(|error| Failure::body(error.to_string()))?;
        match call::bring(self.client, &self.surface.writer.replies, correlation, inbound).await {
            Ok(true) => Ok("success".to_owned()),
            Ok(false) => Err(Failure(Ret::ReplyFailed, "nobody waits for this reply".to_owned())),
            Err(refusal) => Err(Failure::of(refusal, Ret::ReplyFailed)),
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        let (url, group) = (self.need("url")?.to_owned(), self.need("consumerGroup")?.to_owned());
        Ok(Target { url, group })
    }

    async fn subscribe(&self) -> Done {
        subscribe_items(self.surface, self.client, &self.target()?, self.need("topic")?).await
    }

    async fn unsubscribe(&self) -> Done {
        let topics: Vec<String> = serde_json::from_str(self.need("topic")?)
            .map_err(|error| Failure::body(format!("topic: {error}")))?;
        self.surface.hooks.remove(self.client, &self.target()?, Some(&topics)).await;
        Ok("success".to_owned())
    }

    /// A subscription of this protocol lives as long as its client says so.
    async fn heartbeat(&self) -> Done {
        let entities: Vec<&RawValue> =
            serde_json::from_str(self.form.get("heartbeatEntities").unwrap_or("[]"))
                .map_err(|error| Failure::body(format!("heartbeatEntities: {error}")))?;
        for entity in entities {
            if let Ok(Some(url)) = string_member(entity.get().as_bytes(), "url") {
                self.surface.hooks.touch(self.client, &url);
            }
        }
        Ok("success".to_owned())
    }
}

/// Subscribes a URL to topics, given as a JSON list of `{topic, mode, type}`.
///
/// # Errors
/// What is wrong with one of them; those before it stay subscribed.
pub(crate) async fn subscribe_items(
    surface: &Surface,
    client: &Client,
    target: &Target,
    items: &str,
) -> Done {
    let wanted = topics::parse(format!("{{\"topicList\":{items}}}").as_bytes()).map_err(Failure::body)?;
    for wanted in wanted {
        let is_call = wanted.push == Command::RequestToClient;
        let subscribed = (&*wanted.topic, wanted.mode, is_call);
        let done = surface.hooks.subscribe(client, target, subscribed, &Shape::Form).await;
        done.map_err(|refusal| Failure::of(refusal, Ret::SubscribeFailed))?;
    }
    Ok("success".to_owned())
}
