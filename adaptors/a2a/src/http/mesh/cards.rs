//! Agents by organisation, unit and id. Each is an agent of the registry: `default/default/echo` is `echo`, the name of others is all three
//! with `~` between them. They take their requests from their queue, because EventMesh never calls the address on a card.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Response, Uri};
use serde_json::{Value, json};

use super::answer_json;
use crate::desk::{Agent, is_agent_name};
use crate::document;
use crate::http::agents;
use crate::rpc::{Fault, Wrong};
use crate::serve::{Caller, Gateway};

/// Stands in no part of an identity.
const BETWEEN: &str = "~";
const DEFAULT: &str = "default";

fn identity(name: &str) -> [&str; 3] {
    let parts: Vec<&str> = name.split(BETWEEN).collect();
    <[&str; 3]>::try_from(parts).unwrap_or([DEFAULT, DEFAULT, name])
}

/// The registry's name of an identity.
fn name_of(identity: &[&str]) -> Result<String, Fault> {
    let is_part = |part: &&str| is_agent_name(part) && !part.contains(BETWEEN);
    let name = match identity {
        [DEFAULT, DEFAULT, id] => (*id).to_owned(),
        all => all.join(BETWEEN),
    };
    if identity.len() == 3 && identity.iter().all(is_part) && is_agent_name(&name) {
        return Ok(name);
    }
    Err(Fault::field("agent", "must be org/unit/agent, each of letters, digits, '.', '_' and '-'"))
}

async fn view(gateway: &Gateway, agent: &Agent) -> Value {
    let ([org, unit, id], card) = (identity(&agent.name), agent.card());
    let status = if gateway.is_live(&agent.name).await { "online" } else { "offline" };
    json!({
        "identity": {"orgId": org, "unitId": unit, "agentId": id, "namespace": "global"}, "namespace": "global",
        "id": format!("{org}/{unit}/{id}"), "name": card["name"], "version": card["version"],
        "description": card["description"], "status": status, "card": agent.card_payload(),
    })
}

/// Agents whose identity has these parts; none or `+`: any.
pub(super) async fn list(gateway: &Gateway, caller: &Caller, wanted: [Option<&str>; 3]) -> Response<Body> {
    let mut found = Vec::new();
    for agent in gateway.desk.agents().into_iter().filter(|agent| caller.may_see(agent)) {
        let has = identity(&agent.name);
        if wanted.iter().zip(has).all(|(wanted, has)| wanted.is_none_or(|part| part == "+" || part == has)) {
            found.push(view(gateway, &agent).await);
        }
    }
    answer_json(200, document::to_string(&Value::from(found)))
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
            let agent = gateway.desk.agent(&name).filter(|agent| caller.may_see(agent));
            let agent = agent.ok_or_else(|| Fault::new(Wrong::TaskNotFound, "there is no such card"))?;
            Ok(answer_json(200, document::to_string(&view(gateway, &agent).await)))
        }
        Method::POST => {
            *request.uri_mut() = Uri::from_static("/?via=queue");
            agents::register(gateway, caller, &name, request).await?;
            Ok(answer_json(204, ""))
        }
        Method::DELETE => agents::remove(gateway, caller, &name).await.map_err(|fault| match fault.wrong {
            Wrong::AgentNotFound => Fault::new(Wrong::TaskNotFound, "there is no such card"),
            _ => fault,
        }),
        _ => Err(Fault::new(Wrong::Method, "no such route")),
    }
}

/// An agent says that it is alive; one that has no card hears so.
pub(super) async fn heartbeat(
    gateway: &Gateway,
    caller: &Caller,
    request: Request,
) -> Result<Response<Body>, Fault> {
    let (parts, body) = request.into_parts();
    let body = super::read(gateway, &parts.headers, body).await?;
    let part = |name: &str| body[name].as_str();
    let (org, unit) = (part("orgId").unwrap_or(DEFAULT), part("unitId").unwrap_or(DEFAULT));
    let name = name_of(&[org, unit, part("agentId").unwrap_or_default()])?;
    let answer = match agents::beat(gateway, caller, &name) {
        Ok(_) => json!({"ok": true}),
        Err(fault) if fault.wrong == Wrong::AgentNotFound => json!({"ok": false, "error": fault.text}),
        Err(fault) => return Err(fault),
    };
    Ok(answer_json(200, answer.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_and_a_name_are_the_same() {
        for (parts, name) in [(["a.b", "c", "d"], "a.b~c~d"), (["default", "default", "echo"], "echo")] {
            assert_eq!((name_of(&parts).unwrap().as_str(), identity(name)), (name, parts));
        }
        for wrong in [&["a", "b"][..], &["a", "b", "c", "d"], &["a", "", "c"], &["a~b", "c", "d"]] {
            assert!(name_of(wrong).is_err(), "{wrong:?}");
        }
    }
}
