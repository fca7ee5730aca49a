//! Calls a remote agent for a client of another protocol, which publishes to the agent's queue, usually with
//! its own reply address. The gateway keeps no task for such a request.
//!
//! The caller chooses the reply address, so the gateway replies with the permissions of the login that
//! registered the agent:
//!
//! - For a user or a token, these are its current permissions.
//! - For a JWT, they are its scopes. Once it has expired, a newer token of its subject must allow the reply too.
//! - For a token that no longer exists, a current token of its name must allow the reply. So must the old
//!   token, as it was at the registration, if the name has several tokens now, or if the old token was one of
//!   several and not an administrator.
//!
//! While the server blocks publishers, the gateway holds the reply and sends it afterwards. Any other reply that is
//! refused or has no recipient is dropped with a warning.

use bytes::Bytes;
use framegate_adaptor_api::HttpContext;
use framegate_broker::{
    BrokerError, Delivery, JOB_FAILED_TYPE, Name, Principal, Publish, PublishKind, Request,
};
use framegate_frame::{Frame, Limits, names};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::request::{Failure, ForwardRequest, JSON};
use crate::convert::Converter;
use crate::jsonrpc::{Call, Method};
use crate::limits::RETRY_DELAY;
use crate::model::{Part, State, Version, params_to_v03, read_part};
use crate::queues::REPLY_QUEUE;
use crate::tasks::ReplyContent;
use crate::{document, queues};

/// Returns the caller's own reply address, or `None` if it has none or uses the gateway's reply queue.
pub(super) fn reply_address(delivery: &Delivery) -> Option<Name> {
    Name::declared(delivery.frame.attr(names::REPLYTO).filter(|address| *address != REPLY_QUEUE)?).ok()
}

/// Sends the data as a new message. It is never passed on as JSON-RPC, which could read other users' tasks.
pub(super) async fn call(request: &ForwardRequest) -> Result<(), Failure> {
    let (body, version) = to_new_message(request)?;
    request.post(body, version).await.map(drop)
}

/// Returns a `SendMessage` whose only part is the data, and its version.
pub(super) fn to_new_message(request: &ForwardRequest) -> Result<(Bytes, Version), Failure> {
    let forwarder = &request.forwarder;
    let mut params = Value::from_iter([("message", forwarder.converter.to_message(&request.delivery)?)]);
    let version = if forwarder.agent.supports(Version::V1) { Version::V1 } else { Version::V03 };
    if version == Version::V03 {
        params = params_to_v03(params);
        params["configuration"] = json!({"blocking": true});
    }
    Ok((Call::write("1", Method::Send.name(version), &document::to_string(&params)).into(), version))
}

/// Publishes an agent's response to the caller.
pub(super) async fn reply(
    request: &ForwardRequest,
    converter: &Converter,
    address: Name,
    data: &[u8],
    media_type: &str,
) -> Result<(), Failure> {
    let content = ReplyContent::parse(Some(media_type), &Bytes::copy_from_slice(data));
    let Some(outcome) = outcome(content) else { return Ok(()) };
    let has_failed = outcome.is_err();
    let part = outcome.unwrap_or_else(|error| json_part(&json!({"error": error})));
    let mut frame = request.reply_frame(converter, &part.content, &part.media_type, false)?;
    if has_failed {
        frame = frame
            .with_attributes(&[(names::TYPE, Some(JOB_FAILED_TYPE))], &Limits::GATEWAY)
            .map_err(|error| Failure::Permanent(error.to_string()))?;
    }
    loop {
        match publish(request, &address, &frame).await {
            Ok(()) => return Ok(()),
            // Requeueing would call the agent again. A shutdown or suspension cancels this wait, and keeps the request.
            Err(Refusal::Blocked) => sleep(RETRY_DELAY).await,
            Err(Refusal::Final(error)) => {
                warn(request, &error, "failed to publish an agent's reply");
                return Ok(());
            }
        }
    }
}

fn json_part(value: &Value) -> Part {
    Part { media_type: JSON.to_owned(), content: document::to_string(value).into_bytes() }
}

/// Returns the only part of a result, or else the whole result. The error is the agent's message.
fn outcome(content: ReplyContent) -> Option<Result<Part, String>> {
    let failure = |text: &Value| Some(Err(text.as_str().unwrap_or("The agent failed").to_owned()));
    let result = match content {
        ReplyContent::Object { value, .. } => value,
        ReplyContent::Plain(part) => return Some(Ok(part)),
        ReplyContent::Error(raw) => {
            return failure(&document::parse_reply(&raw).unwrap_or_default()["message"]);
        }
        ReplyContent::Invalid => return failure(&Value::Null),
        ReplyContent::Empty => return None,
    };
    let status = &result["task"]["status"];
    let content = match (State::of(status), result["task"]["artifacts"].as_array().map(Vec::as_slice)) {
        (State::Failed | State::Rejected, _) => return failure(&status["message"]["parts"][0]["text"]),
        (State::Completed, Some([artifact])) => artifact,
        (State::Completed, None | Some([])) => &status["message"],
        _ => &result["message"],
    };
    let part =
        content["parts"].as_array().filter(|parts| parts.len() == 1).and_then(|parts| read_part(&parts[0]));
    Some(Ok(part.unwrap_or_else(|| json_part(&result))))
}

/// Why a reply cannot be published.
enum Refusal {
    /// The broker takes no publishes now, because of an alarm or a shutdown, or the agent is about to be suspended.
    Blocked,
    Final(String),
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::Blocked { .. } | BrokerError::Stopping | BrokerError::StorageFailed => Self::Blocked,
            _ => Self::Final(error.to_string()),
        }
    }
}

fn warn(request: &ForwardRequest, error: &str, message: &str) {
    if let Some(suppressed) = request.forwarder.warnings.acquire() {
        let agent = request.forwarder.agent.name.as_str();
        let suppressed = (suppressed > 0).then_some(suppressed);
        tracing::warn!(error, agent, suppressed, "{message}");
    }
}

async fn publish(request: &ForwardRequest, address: &Name, frame: &Frame) -> Result<(), Refusal> {
    let http = &request.forwarder.http;
    let (login, publish) = authorize(request, address, frame)?;
    http.broker.call(&login, &http.vhost, Request::Publish(publish)).await?;
    Ok(())
}

/// Finds a login of the agent's owner that may send the reply, because the caller chose the address.
fn authorize(
    request: &ForwardRequest,
    address: &Name,
    frame: &Frame,
) -> Result<(Principal, Publish), Refusal> {
    let http = &request.forwarder.http;
    let agent = &request.forwarder.agent;
    let logins = match agent.owner.logins(http, &|_| true) {
        Some(logins) => logins,
        // As for webhooks, an authenticator that cannot look up users does not restrict owners.
        None => vec![Principal::unrestricted(Name::new(agent.owner.name())?)],
    };
    // A narrow token must not gain the rights of its owner's other tokens by calling its own agent.
    for login in &logins {
        if agent.token.is_some() && login.login_reference() == agent.token {
            return Ok(permitted_form(http, login, address, frame)?);
        }
    }
    // A JWT or a replaced token cannot be looked up, so its stored rights apply, unless a sole token was rotated.
    let registrant = agent
        .registrant
        .as_ref()
        .filter(|login| login.has_partial_rights() || agent.token.is_none() || logins.len() > 1);
    if let Some(registrant) = registrant {
        permitted_form(http, registrant, address, frame)?;
    }
    let mut refusal = Refusal::Blocked;
    for login in &logins {
        match permitted_form(http, login, address, frame) {
            Ok(permitted) => return Ok(permitted),
            Err(error) => refusal = error.into(),
        }
    }
    Err(refusal)
}

/// Returns the form in which a login's reply reaches a recipient. As for a job worker, write permission on the queue,
/// the topic or the default exchange is enough.
fn permitted_form(
    http: &HttpContext,
    login: &Principal,
    address: &Name,
    frame: &Frame,
) -> Result<(Principal, Publish), BrokerError> {
    let check = |login: Principal, by_name: bool| {
        let publish = Publish {
            kind: if by_name { PublishKind::Queue } else { PublishKind::Routed },
            // Routing silently skips forbidden sessions, so a reply without a recipient must be an error.
            needs_queue: true,
            mandatory: true,
            // The address may be another agent's queue, whose consumer trusts the gateway's name.
            publisher: None,
            ..queues::publish(address.clone(), frame.clone())
        };
        http.broker.check_publish(&login, &http.vhost, publish.clone())?;
        Ok((login, publish))
    };
    match check(login.clone(), true) {
        Err(BrokerError::Forbidden { .. }) => check(login.clone().with_topic_keys(), false),
        result => result,
    }
}
