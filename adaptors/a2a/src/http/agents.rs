//! The registry: agents come with their card, say that they are alive, are searched for, and go.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Response};
use framegate_adaptor_api::RecordQueue;
use framegate_adaptor_api::post::Secret;
use framegate_broker::{Access, Define, Request as Ask};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::place::Place;
use super::{body, fault, json as answer_json};
use crate::clock::{ms_of, now_ms, time_text};
use crate::desk::{Agent, Hook, agent_key, queue_of, url_of};
use crate::document;
use crate::keeper::{REPLIES, keeper};
use crate::limits::{AGENTS_MAX, CARD_BYTES_MAX, LEASE};
use crate::rpc::{Fault, Wrong};
use crate::serve::{Caller, Gateway};

/// Answers a request to the registry.
pub(crate) async fn answer(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    place: Place,
    request: Request,
) -> Response<Body> {
    let answered = match (place, request.method().clone()) {
        (Place::Agents, Method::GET) => list(gateway, caller, request.uri().query()).await,
        (Place::Registered(name), Method::GET) => card(gateway, caller, &name),
        (Place::Registered(name), Method::PUT) => register(gateway, caller, &name, request).await,
        (Place::Registered(name), Method::DELETE) => remove(gateway, caller, &name).await,
        (Place::Extended(name), Method::PUT) => extend(gateway, caller, &name, request).await,
        (Place::Heartbeat(name), Method::POST) => beat(gateway, caller, &name),
        _ => Ok(answer_json(405, Fault::new(Wrong::Method, "Not with this method").rest())),
    };
    answered.unwrap_or_else(|refusal| fault(&refusal))
}

fn missing(name: &str) -> Fault {
    Fault::new(Wrong::AgentNotFound, format!("There is no agent '{name}'"))
}

fn card(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    let agent =
        gateway.desk.agent(name).filter(|agent| caller.may_see(agent)).ok_or_else(|| missing(name))?;
    Ok(answer_json(200, agent.card.get().to_owned()))
}

fn view(agent: &Agent, live: bool) -> Value {
    json!({
        "name": agent.name, "live": live, "changed": time_text(agent.changed_ms), "card": agent.card_payload(),
        "requests": queue_of(&agent.name).map(|queue| queue.to_string()).unwrap_or_default(), "replies": REPLIES.0,
    })
}

/// Agents by words: `skill` and `tag` are compared whole, `q` is looked for in the card.
async fn list(gateway: &Gateway, caller: &Caller, query: Option<&str>) -> Result<Response<Body>, Fault> {
    let decode = |text: &str| {
        percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
    };
    let given: Vec<(&str, String)> = query
        .unwrap_or_default()
        .split('&')
        .filter_map(|pair| pair.split_once('=').map(|(name, value)| (name, decode(value))))
        .collect();
    let wanted = |name: &str| given.iter().find(|pair| pair.0 == name).map(|pair| pair.1.as_str());
    let (skill, tag, word) = (wanted("skill"), wanted("tag"), wanted("q").map(str::to_lowercase));
    let mut agents = Vec::new();
    for agent in gateway.desk.agents().into_iter().filter(|agent| caller.may_see(agent)) {
        let card = agent.card();
        let skills = || card["skills"].as_array().into_iter().flatten();
        let has_tag =
            |tag: &str| skills().any(|s| s["tags"].as_array().into_iter().flatten().any(|t| t == tag));
        let fits = skill.is_none_or(|skill| skills().any(|s| s["id"] == skill))
            && tag.is_none_or(has_tag)
            && word.as_ref().is_none_or(|word| {
                agent.card.get().to_lowercase().contains(word) || agent.name.contains(word)
            });
        if !fits {
            continue;
        }
        let live = gateway.is_live(&agent.name).await;
        if wanted("status") != Some("live") || live {
            agents.push(view(&agent, live));
        }
    }
    Ok(answer_json(200, document::to_string(&json!({"agents": agents}))))
}

/// A card as it came, and read.
async fn read_card(
    gateway: &Gateway,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Box<RawValue>, Value), Fault> {
    let body = body::read(headers, body, CARD_BYTES_MAX, &gateway.http.budget).await?;
    let no_json = |error| Fault::new(Wrong::Parse, format!("The card is no JSON: {error}"));
    let card: Box<RawValue> = serde_json::from_slice(&body).map_err(no_json)?;
    let read: Value = serde_json::from_str(card.get()).map_err(no_json)?;
    if !read.is_object() {
        return Err(Fault::new(Wrong::Params, "The card must be an object"));
    }
    Ok((card, read))
}

/// Gives a registered agent a card with more in it, for those who may call it.
async fn extend(
    gateway: &Gateway,
    caller: &Caller,
    name: &str,
    request: Request,
) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    let (parts, body) = request.into_parts();
    let (card, _) = read_card(gateway, &parts.headers, body).await?;
    gateway.desk.register(name, |known, _| {
        check_owner(known, caller)?;
        let known = known.ok_or_else(|| missing(name))?.clone();
        Ok(Some(Agent { version: known.version + 1, changed_ms: now_ms(), extended: Some(card), ..known }))
    })?;
    gateway.keep(&agent_key(name), Vec::new()).await?;
    Ok(answer_json(204, ""))
}

pub(super) async fn register(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    name: &str,
    request: Request,
) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    let (parts, body) = request.into_parts();
    let query = super::rest::query(parts.uri.query());
    let (card, read) = read_card(gateway, &parts.headers, body).await?;
    // an agent behind a wall has an address on its card as well, and takes its requests itself
    let takes = query.get("via").is_some_and(|via| via == "queue");
    let hook = query.get("hook").and_then(Value::as_str).map(str::to_owned);
    let url = url_of(&read).filter(|_| !takes && hook.is_none());
    if let Some(url) = url.as_ref().or(hook.as_ref()) {
        gateway.settings.sink(url).map_err(|why| Fault::field("url", format!("{url}: {why}")))?;
    }
    let made = Secret::generate().ok_or_else(|| Fault::new(Wrong::Internal, "there are no random bytes"))?;
    let queue = RecordQueue::declare_as(queue_of(name)?);
    gateway.http.broker.call(&keeper(), &gateway.http.vhost, queue).await?;
    gateway.desk.register(name, |known, count| {
        check_owner(known, caller)?;
        if known.is_none() && count >= AGENTS_MAX {
            return Err(Fault::new(Wrong::Limit, format!("There are {AGENTS_MAX} agents already")));
        }
        let version = known.map_or(1, |known| known.version + 1);
        let (name, owner) = (name.to_owned(), caller.name().to_owned());
        // who registers a hook again goes on with its secret
        let secret = known
            .and_then(|known| known.hook.as_ref())
            .map_or_else(|| made.text(), |hook| hook.secret.clone());
        let hook = hook.map(|url| Hook { url, secret });
        let extended = known.and_then(|known| known.extended.clone());
        Ok(Some(Agent { name, version, owner, changed_ms: now_ms(), card, extended, url, hook }))
    })?;
    gateway.keep(&agent_key(name), Vec::new()).await?;
    gateway.attend(name);
    gateway.desk.beat(name, now_ms() + ms_of(LEASE));
    let agent = gateway.desk.agent(name).ok_or_else(|| missing(name))?;
    let mut view = view(&agent, true);
    if let Some(hook) = &agent.hook {
        view["secret"] = hook.secret.as_str().into();
    }
    Ok(answer_json(200, document::to_string(&view)))
}

/// Whoever registered an agent first has its name.
fn check_owner(known: Option<&Agent>, caller: &Caller) -> Result<(), Fault> {
    match known {
        Some(known) if !caller.client.principal.may_manage(&known.owner) => {
            Err(Fault::new(Wrong::Forbidden, "The agent is somebody else's"))
        }
        _ => Ok(()),
    }
}

pub(super) async fn remove(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    gateway.desk.register(name, |known, _| {
        check_owner(known, caller)?;
        known.map(|_| None).ok_or_else(|| missing(name))
    })?;
    gateway.attend(name);
    gateway.keep(&agent_key(name), Vec::new()).await?;
    let delete = Define::DeleteQueue { name: queue_of(name)?, if_unused: false, if_empty: false };
    gateway.http.broker.call(&keeper(), &gateway.http.vhost, Ask::Define(delete)).await?;
    Ok(answer_json(204, ""))
}

pub(super) fn beat(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    caller.check(Access::Read, name)?;
    gateway.desk.agent(name).ok_or_else(|| missing(name))?;
    gateway.desk.beat(name, now_ms() + ms_of(LEASE));
    Ok(answer_json(200, json!({"ttlSeconds": LEASE.as_secs()}).to_string()))
}
