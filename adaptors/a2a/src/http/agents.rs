//! Registry routes: registering, searching and removing agents, and their heartbeats.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Response};
use framegate_adaptor_api::state::Owner;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::Secret;
use framegate_broker::{Access, Principal};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::route::Route;
use super::{body, fault, json_response};
use crate::agents::{Agent, AgentCredentials, Webhook, jsonrpc_url, request_queue};
use crate::clock::format_time;
use crate::document;
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::{CARD_BYTES_MAX, CARD_TREE_BYTES_MAX, CREDENTIALS_BYTES_MAX, LEASE};
use crate::queues::{self, REPLY_QUEUE};
use crate::service::{Caller, Gateway, is_live};

pub(crate) async fn handle(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    route: Route,
    request: Request,
) -> Response<Body> {
    let result = match (route, request.method().clone()) {
        (Route::Agents, Method::GET) => list(gateway, caller, request.uri().query()).await,
        (Route::Registered(name), Method::GET) => card(gateway, caller, &name),
        (Route::Registered(name), Method::PUT) => register(gateway, caller, &name, request).await,
        (Route::Registered(name), Method::DELETE) => remove(gateway, caller, &name).await,
        (Route::Extended(name), Method::PUT) => set_extended_card(gateway, caller, &name, request).await,
        (Route::Credentials(name), Method::PUT | Method::DELETE) => {
            set_credentials(gateway, caller, &name, request).await
        }
        (Route::Heartbeat(name), Method::POST) => heartbeat(gateway, caller, &name),
        _ => Ok(json_response(405, Fault::new(FaultKind::Method, "Method not allowed").to_rest_json())),
    };
    result.unwrap_or_else(|error| fault(&error))
}

fn not_found(name: &str) -> Fault {
    Fault::new(FaultKind::AgentNotFound, format!("Agent '{name}' not found"))
}

fn card(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    let agent =
        gateway.agents.get(name).filter(|agent| caller.may_see(agent)).ok_or_else(|| not_found(name))?;
    Ok(json_response(200, agent.card.get().to_owned()))
}

/// Renders an agent for a response. `live` is whether it has a consumer, a worker or a recent heartbeat.
fn view(agent: &Agent, live: bool) -> Value {
    json!({
        "name": agent.name,
        "live": live,
        "changed": format_time(agent.changed_ms),
        "card": agent.card_payload(),
        "requests": request_queue(&agent.name).map(|queue| queue.to_string()).unwrap_or_default(),
        "replies": REPLY_QUEUE,
    })
}

/// Lists agents. `skill` and `tag` must match exactly; `q` is a substring of the name or the card.
async fn list(gateway: &Gateway, caller: &Caller, query: Option<&str>) -> Result<Response<Body>, Fault> {
    let query = super::parse_query(query);
    if query.get("status").is_some_and(|status| status != "live") {
        gateway.warn_ignored("status", "the only supported value is `live`");
    }
    let skill = query.get("skill");
    let tag = query.get("tag");
    let search = query.get("q").map(str::to_lowercase);
    let mut agents = Vec::new();
    for agent in gateway.agents.list().into_iter().filter(|agent| caller.may_see(agent)) {
        let card = agent.card();
        let skills = || card["skills"].as_array().into_iter().flatten();
        let has_tag =
            |tag: &str| skills().any(|s| s["tags"].as_array().into_iter().flatten().any(|t| t == tag));
        let is_match = skill.is_none_or(|skill| skills().any(|s| s["id"] == skill))
            && tag.is_none_or(has_tag)
            && search.as_ref().is_none_or(|search| {
                agent.card.get().to_lowercase().contains(search) || agent.name.contains(search)
            });
        if !is_match {
            continue;
        }
        let live = is_live(gateway, &agent.name).await;
        if query.get("status") != Some("live") || live {
            agents.push(view(&agent, live));
        }
    }
    Ok(json_response(200, document::to_string(&json!({"agents": agents}))))
}

/// Reads a card and returns both its text and its parsed form.
async fn read_card(
    gateway: &Gateway,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Box<RawValue>, Value), Fault> {
    let body = body::read(headers, body, CARD_BYTES_MAX, &gateway.http.budget).await?;
    let bytes = framegate_adaptor_api::util::json_tree_bytes(&body);
    if bytes > CARD_TREE_BYTES_MAX {
        let text =
            format!("The card has too many values: it needs {bytes} bytes, of at most {CARD_TREE_BYTES_MAX}");
        return Err(Fault::new(FaultKind::Params, text));
    }
    let invalid_json = |error| Fault::new(FaultKind::Parse, format!("The card is not valid JSON: {error}"));
    let card: Box<RawValue> = serde_json::from_slice(&body).map_err(invalid_json)?;
    let parsed: Value = framegate_broker::json::parse(card.get().as_bytes()).map_err(invalid_json)?;
    if !parsed.is_object() {
        return Err(Fault::new(FaultKind::Params, "The card must be an object"));
    }
    Ok((card, parsed))
}

/// Sets the extended card of a registered agent.
async fn set_extended_card(
    gateway: &Gateway,
    caller: &Caller,
    name: &str,
    request: Request,
) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    let (parts, body) = request.into_parts();
    let (card, _) = read_card(gateway, &parts.headers, body).await?;
    let previous = gateway.agents.get(name);
    gateway.agents.update(name, |existing| {
        check_owner(existing, caller)?;
        let existing = existing.ok_or_else(|| not_found(name))?.clone();
        Ok(Some(Agent {
            version: existing.version + 1,
            changed_ms: now_ms(),
            extended: Some(card),
            ..existing
        }))
    })?;
    save(gateway, name, previous).await?;
    Ok(json_response(204, ""))
}

/// Replaces or removes the credentials of an agent that the gateway calls.
async fn set_credentials(
    gateway: &Gateway,
    caller: &Caller,
    name: &str,
    request: Request,
) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    let (parts, body) = request.into_parts();
    let body = body::read(&parts.headers, body, CREDENTIALS_BYTES_MAX, &gateway.http.budget).await?;
    let previous = gateway.agents.get(name);
    gateway.agents.update(name, |existing| {
        check_owner(existing, caller)?;
        let existing = existing.ok_or_else(|| not_found(name))?;
        let credentials =
            (parts.method == Method::PUT).then(|| AgentCredentials::parse(&body)).transpose()?;
        if credentials.is_some() && existing.endpoint().is_none() {
            return Err(Fault::new(
                FaultKind::Params,
                format!("Agent '{name}' has no URL to send credentials to"),
            ));
        }
        Ok(Some(Agent { version: existing.version + 1, credentials, ..existing.clone() }))
    })?;
    save(gateway, name, previous).await?;
    Ok(json_response(204, ""))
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
    let (card, parsed) = read_card(gateway, &parts.headers, body).await?;
    // An agent behind a firewall may have a URL on its card and still consume its queue.
    let via_queue = query.get("via").is_some_and(|via| via == "queue");
    let hook = query.get("hook").and_then(Value::as_str).map(str::to_owned);
    let url = jsonrpc_url(&parsed).filter(|_| !via_queue && hook.is_none());
    if let Some(url) = url.as_ref().or(hook.as_ref()) {
        // The gateway will consume the queue on the caller's behalf.
        caller.check(Access::Read, name)?;
        gateway.settings.sink(url).map_err(|reason| Fault::field("url", format!("{url}: {reason}")))?;
    }
    if query.contains_key("via") && (!via_queue || hook.is_some()) {
        gateway.warn_ignored("via", "the only supported value is `queue`, without `hook`");
    }
    if url.is_some() && parsed["securitySchemes"].as_object().is_some_and(|schemes| !schemes.is_empty()) {
        gateway.warn_ignored("securitySchemes", "set credentials with PUT /a2a/agents/NAME/credentials");
    }
    let new_secret = Secret::generate()
        .ok_or_else(|| Fault::new(FaultKind::Internal, "Failed to generate a signing secret"))?;
    let queue = queues::declare(request_queue(name)?);
    gateway.call_broker(queue).await?;
    let previous = gateway.agents.get(name);
    gateway.agents.update(name, |existing| {
        check_owner(existing, caller)?;
        let version = existing.map_or(1, |existing| existing.version + 1);
        let name = name.to_owned();
        let owner = Owner::new(&caller.client.principal);
        // Registering again keeps the signing secret.
        let secret = existing
            .and_then(|existing| existing.hook.as_ref())
            .map_or_else(|| new_secret.text(), |hook| hook.secret.clone());
        let hook = hook.map(|url| Webhook { url, secret });
        let extended = existing.and_then(|existing| existing.extended.clone());
        let login = &caller.client.principal;
        let is_token = login.account() & Principal::TOKEN_ACCOUNT != 0;
        let mut agent = Agent {
            name,
            version,
            owner,
            registrant: (is_token || login.has_partial_rights()).then(|| login.clone()),
            token: login.login_reference().filter(|_| is_token),
            changed_ms: now_ms(),
            card,
            extended,
            url,
            hook,
            credentials: None,
        };
        agent.credentials = existing.and_then(|existing| existing.credentials_for(&agent)).cloned();
        Ok(Some(agent))
    })?;
    save(gateway, name, previous).await?;
    gateway.update_forwarder(name);
    gateway.agents.heartbeat(name);
    let agent = gateway.agents.get(name).ok_or_else(|| not_found(name))?;
    let mut view = view(&agent, true);
    if let Some(hook) = &agent.hook {
        view["secret"] = hook.secret.as_str().into();
    }
    Ok(json_response(200, document::to_string(&view)))
}

/// Stores a changed agent. If it is too large for the store, `previous` takes effect again.
async fn save(gateway: &Gateway, name: &str, previous: Option<Arc<Agent>>) -> Result<(), Fault> {
    let changed = gateway.agents.get(name);
    let result = gateway.store.save_agent(name).await;
    if let (Err(Fault { kind: FaultKind::Request, .. }), Some(changed)) = (&result, changed) {
        gateway.agents.revert(&changed, previous);
    }
    result
}

/// Checks that the caller may modify an existing agent. An agent belongs to the user who first registered it.
fn check_owner(existing: Option<&Agent>, caller: &Caller) -> Result<(), Fault> {
    match existing {
        Some(existing) if !existing.owner.may_manage(&caller.client.principal) => {
            Err(Fault::new(FaultKind::Forbidden, "The agent belongs to another user"))
        }
        _ => Ok(()),
    }
}

pub(super) async fn remove(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    caller.check(Access::Configure, name)?;
    gateway.agents.update(name, |existing| {
        check_owner(existing, caller)?;
        existing.map(|_| None).ok_or_else(|| not_found(name))
    })?;
    gateway.finish_removal(name).await?;
    Ok(json_response(204, ""))
}

pub(super) fn heartbeat(gateway: &Gateway, caller: &Caller, name: &str) -> Result<Response<Body>, Fault> {
    caller.check(Access::Read, name)?;
    gateway.agents.get(name).ok_or_else(|| not_found(name))?;
    gateway.agents.heartbeat(name);
    Ok(json_response(200, json!({"ttlSeconds": LEASE.as_secs()}).to_string()))
}
