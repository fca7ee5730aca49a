//! Builds the agent cards that clients see.
//!
//! A published card serves both protocol versions and has the gateway's URL in place of the agent's. That
//! invalidates signatures, so they are removed. The registry still returns the original card.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use crate::agents::Agent;

/// The value of `protocolVersion`, which only 0.3 clients read.
const LEGACY_VERSION: &str = "0.3.0";

/// The bindings served at an agent's path.
pub(crate) const ALL_BINDINGS: &[&str] = &["JSONRPC", "HTTP+JSON"];
/// The bindings served at a topic's path and at the gateway's own.
pub(crate) const JSONRPC_ONLY: &[&str] = &["JSONRPC"];

/// Returns the interface lists of A2A 1.0 and 0.3.
fn interfaces(url: &str, bindings: &[&str]) -> (Value, Value) {
    let for_version = |version: &'static str| {
        bindings.iter().map(move |b| json!({"url": url, "protocolBinding": b, "protocolVersion": version}))
    };
    let legacy = bindings.iter().map(|binding| json!({"url": url, "transport": binding}));
    (for_version("1.0").chain(for_version("0.3")).collect(), legacy.collect())
}

/// Returns the agent's public card for `url`.
pub(crate) fn published(agent: &Agent, url: &str, bindings: &[&str], requires_login: bool) -> Value {
    rewrite(agent.card(), agent, url, bindings, requires_login)
}

/// Returns the agent's extended card, if it has one.
pub(crate) fn extended(agent: &Agent, url: &str, requires_login: bool) -> Option<Value> {
    let card = serde_json::from_str(agent.extended.as_ref()?.get()).unwrap_or_default();
    Some(rewrite(card, agent, url, ALL_BINDINGS, requires_login))
}

fn rewrite(mut card: Value, agent: &Agent, url: &str, bindings: &[&str], requires_login: bool) -> Value {
    if !card.is_object() {
        card = json!({});
    }
    let declared = card.get("capabilities").cloned().unwrap_or_default();
    fill_defaults(&mut card, &agent.name);
    // The gateway provides streaming and push notifications for every agent.
    let has_extended_card = agent.extended.is_some();
    let mut capabilities = json!({
        "streaming": true, "pushNotifications": true, "extendedAgentCard": has_extended_card,
        "stateTransitionHistory": false,
    });
    if let Some(extensions) = declared.get("extensions") {
        capabilities["extensions"] = extensions.clone();
    }
    card["capabilities"] = capabilities;
    (card["supportedInterfaces"], card["additionalInterfaces"]) = interfaces(url, bindings);
    card["url"] = url.into();
    card["preferredTransport"] = "JSONRPC".into();
    card["protocolVersion"] = LEGACY_VERSION.into();
    card["supportsAuthenticatedExtendedCard"] = has_extended_card.into();
    if let Value::Object(members) = &mut card {
        for name in ["signatures", "security", "securityRequirements", "securitySchemes"] {
            members.shift_remove(name);
        }
        if requires_login {
            members.extend(security());
        }
    }
    card
}

/// Fills in the members that either protocol version requires.
fn fill_defaults(card: &mut Value, name: &str) {
    let defaults = [
        ("name", json!(name)),
        ("description", json!(name)),
        ("version", json!("1.0.0")),
        ("defaultInputModes", json!(["text/plain", "application/json"])),
        ("defaultOutputModes", json!(["text/plain", "application/json"])),
        ("skills", json!([])),
    ];
    let Value::Object(members) = card else { return };
    for (name, value) in defaults {
        members.entry(name).or_insert(value);
    }
}

/// Describes the gateway's bearer tokens for both protocol versions.
fn security() -> Map<String, Value> {
    let scheme = json!({"type": "http", "scheme": "bearer", "httpAuthSecurityScheme": {"scheme": "Bearer"}});
    let mut members = Map::new();
    members.insert("securitySchemes".to_owned(), json!({"bearer": scheme}));
    members.insert("security".to_owned(), json!([{"bearer": []}]));
    members.insert("securityRequirements".to_owned(), json!([{"schemes": {"bearer": {"list": []}}}]));
    members
}

/// Returns the gateway's own card, which lists the skills of all agents.
pub(crate) fn directory(agents: &[Arc<Agent>], url: &str, requires_login: bool) -> Value {
    let mut skills = Vec::new();
    for agent in agents {
        for mut skill in agent.card()["skills"].as_array().cloned().unwrap_or_default() {
            skill["id"] = format!("{}/{}", agent.name, skill["id"].as_str().unwrap_or_default()).into();
            skills.push(skill);
        }
    }
    let card = json!({
        "name": "framegate",
        "description": "A gateway to several agents. Select one with `tenant`, or use /a2a/agents/NAME.",
        "skills": skills,
    });
    published(&Agent::builtin("framegate", &card), url, JSONRPC_ONLY, requires_login)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(card: &Value) -> Agent {
        Agent::builtin("echo", card)
    }

    #[test]
    fn published_card_points_at_the_gateway() {
        let card = json!({"name": "Echo", "url": "http://10.0.0.1/", "signatures": [{}], "capabilities": {},
            "supportedInterfaces": [{"url": "http://10.0.0.1/", "protocolBinding": "GRPC"}],
            "skills": [{"id": "s"}]});
        let card = published(&agent(&card), "http://g/a2a/agents/echo", ALL_BINDINGS, true);
        assert!(!card.to_string().contains("10.0.0.1"));
        assert_eq!((&card["name"], &card["url"]), (&json!("Echo"), &json!("http://g/a2a/agents/echo")));
        assert_eq!(card["supportedInterfaces"][0]["protocolVersion"], "1.0");
        assert_eq!(
            (&card["protocolVersion"], &card["preferredTransport"]),
            (&json!("0.3.0"), &json!("JSONRPC"))
        );
        assert_eq!(card["capabilities"]["pushNotifications"], true);
        assert_eq!((card.get("signatures"), &card["security"]), (None, &json!([{"bearer": []}])));
        for required in ["description", "version", "defaultInputModes", "defaultOutputModes", "skills"] {
            assert!(card.get(required).is_some(), "{required}");
        }
    }

    #[test]
    fn directory_lists_the_skills_of_all_agents() {
        let card = json!({"skills": [{"id": "s", "name": "S", "description": "", "tags": []}]});
        let card = directory(&[agent(&card).into()], "http://g/a2a", false);
        assert_eq!(card["skills"][0]["id"], "echo/s");
    }
}
