//! EventMesh's card routes, which identify an agent by organization, unit and ID.
//!
//! `default/default/echo` maps to the registry name `echo`; other identities are joined with `~`. These
//! agents consume their queue, because EventMesh never calls the URL on a card.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Response, Uri};
use serde_json::{Value, json};

use super::json_response;
use crate::agents::{Agent, is_agent_name};
use crate::document;
use crate::http::agents;
use crate::jsonrpc::{Fault, FaultKind};
use crate::service::{Caller, Gateway, is_live};

/// The separator between the parts of an identity in a registry name. No part may contain it.
const SEPARATOR: &str = "~";
const DEFAULT: &str = "default";

/// Splits a registry name into organization, unit and agent ID.
fn identity(name: &str) -> [&str; 3] {
    let parts: Vec<&str> = name.split(SEPARATOR).collect();
    <[&str; 3]>::try_from(parts).unwrap_or([DEFAULT, DEFAULT, name])
}

/// Maps an identity to its registry name.
fn name_of(identity: &[&str]) -> Result<String, Fault> {
    let is_part = |part: &&str| is_agent_name(part) && !part.contains(SEPARATOR);
    let name = match identity {
        [DEFAULT, DEFAULT, id] => (*id).to_owned(),
        parts => parts.join(SEPARATOR),
    };
    if identity.len() == 3 && identity.iter().all(is_part) && is_agent_name(&name) {
        return Ok(name);
    }
    Err(Fault::field("agent", "must be org/unit/agent, each of letters, digits, '.', '_' and '-'"))
}

async fn view(gateway: &Gateway, agent: &Agent) -> Value {
    let [org, unit, id] = identity(&agent.name);
    let card = agent.card();
    let status = if is_live(gateway, &agent.name).await { "online" } else { "offline" };
    json!({
        "identity": {"orgId": org, "unitId": unit, "agentId": id, "namespace": "global"},
        "namespace": "global",
        "id": format!("{org}/{unit}/{id}"), "name": card["name"], "version": card["version"],
        "description": card["description"], "status": status, "card": agent.card_payload(),
    })
}

/// Lists the agents whose identity matches `filter`. A missing part or `+` matches anything.
pub(super) async fn list(gateway: &Gateway, caller: &Caller, filter: [Option<&str>; 3]) -> Response<Body> {
    let mut cards = Vec::new();
    for agent in gateway.agents.list().into_iter().filter(|agent| caller.may_see(agent)) {
        let actual = identity(&agent.name);
        if filter
            .iter()
            .zip(actual)
            .all(|(filter, actual)| filter.is_none_or(|part| part == "+" || part == actual))
        {
            cards.push(view(gateway, &agent).await);
        }
    }
    json_response(200, document::to_string(&Value::from(cards)))
}

pub(super) async fn card(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    identity: &[&str],
    mut request: Request,
) -> Result<Response<Body>, Fault> {
    let name = name_of(identity)?;
    match *request.method() {
        Method::GET => {
            let agent = gateway.agents.get(&name).filter(|agent| caller.may_see(agent));
            let agent = agent.ok_or_else(|| Fault::new(FaultKind::TaskNotFound, "card not found"))?;
            Ok(json_response(200, document::to_string(&view(gateway, &agent).await)))
        }
        Method::POST => {
            *request.uri_mut() = Uri::from_static("/?via=queue");
            agents::register(gateway, caller, &name, request).await?;
            Ok(json_response(204, ""))
        }
        Method::DELETE => agents::remove(gateway, caller, &name).await.map_err(|fault| match fault.kind {
            FaultKind::AgentNotFound => Fault::new(FaultKind::TaskNotFound, "card not found"),
            _ => fault,
        }),
        _ => Err(Fault::new(FaultKind::Method, "no such route")),
    }
}

/// Handles a heartbeat. An unregistered agent gets `"ok": false`.
pub(super) async fn heartbeat(
    gateway: &Gateway,
    caller: &Caller,
    request: Request,
) -> Result<Response<Body>, Fault> {
    let (parts, body) = request.into_parts();
    let body = super::read(gateway, &parts.headers, body).await?;
    let part = |name: &str| body[name].as_str();
    let org = part("orgId").unwrap_or(DEFAULT);
    let unit = part("unitId").unwrap_or(DEFAULT);
    let name = name_of(&[org, unit, part("agentId").unwrap_or_default()])?;
    let response = match agents::heartbeat(gateway, caller, &name) {
        Ok(_) => json!({"ok": true}),
        Err(fault) if fault.kind == FaultKind::AgentNotFound => json!({"ok": false, "error": fault.text}),
        Err(fault) => return Err(fault),
    };
    Ok(json_response(200, response.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_round_trip_through_names() {
        for (parts, name) in [(["a.b", "c", "d"], "a.b~c~d"), (["default", "default", "echo"], "echo")] {
            assert_eq!((name_of(&parts).unwrap().as_str(), identity(name)), (name, parts));
        }
        for invalid in [&["a", "b"][..], &["a", "b", "c", "d"], &["a", "", "c"], &["a~b", "c", "d"]] {
            assert!(name_of(invalid).is_err(), "{invalid:?}");
        }
    }
}
