//! Serves published agent cards. They need no login and support conditional requests.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use framegate_adaptor_api::http::base_url;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::json_response;
use super::rpc::header_str;
use crate::agents::Agent;
use crate::agents::card::{ALL_BINDINGS, JSONRPC_ONLY, directory, published};
use crate::clock::http_date;
use crate::jsonrpc::{Fault, FaultKind};
use crate::service::{Gateway, Output};

const CACHE_POLICY: &str = "public, max-age=60";

/// The base URL at which clients reach the gateway.
fn origin(gateway: &Gateway, headers: &HeaderMap) -> String {
    gateway.settings.public_url.clone().unwrap_or_else(|| base_url(headers))
}

/// Serves the card of `agent`. Without a name, serves the only agent's card or the directory.
pub(crate) fn card(gateway: &Gateway, agent: Option<&str>, request: &Request) -> Response<Body> {
    let headers = request.headers();
    let origin = origin(gateway, headers);
    let requires_login = !gateway.http.allows_anonymous();
    let card_of = |agent: &Agent| {
        published(agent, &format!("{origin}/a2a/agents/{}", agent.name), ALL_BINDINGS, requires_login)
    };
    let (card, changed_ms) = match agent {
        Some(name) => match gateway.agents.get(name) {
            Some(agent) => (card_of(&agent), agent.changed_ms),
            None => {
                return super::fault(&Fault::new(
                    FaultKind::AgentNotFound,
                    format!("Agent '{name}' not found"),
                ));
            }
        },
        None => match gateway.agents.list().as_slice() {
            [only] => (card_of(only), only.changed_ms),
            agents => {
                let changed_ms = agents.iter().map(|agent| agent.changed_ms).max().unwrap_or_default();
                (directory(agents, &format!("{origin}/a2a"), requires_login), changed_ms)
            }
        },
    };
    cached(&card, changed_ms, headers)
}

/// Handles `GetExtendedAgentCard`.
pub(super) fn extended(gateway: &Gateway, agent: &Agent, headers: &HeaderMap) -> Result<Output, Fault> {
    let url = format!("{}/a2a/agents/{}", origin(gateway, headers), agent.name);
    let card = crate::agents::card::extended(agent, &url, !gateway.http.allows_anonymous());
    let card = card.ok_or_else(|| {
        Fault::new(FaultKind::NoExtendedCard, "Authenticated Extended Card is not configured")
    })?;
    Ok(Output::Result(Bytes::from(card.to_string())))
}

/// Serves the card that presents a topic as an agent.
pub(crate) fn topic_card(gateway: &Gateway, topic: &str, request: &Request) -> Response<Body> {
    let segment = percent_encoding::utf8_percent_encode(topic, percent_encoding::NON_ALPHANUMERIC);
    let url = format!("{}/a2a/topics/{segment}", origin(gateway, request.headers()));
    let card = json!({
        "name": topic,
        "description": "A topic. Send a message to publish it, or subscribe to stream its events.",
        "skills": [{"id": "publish", "name": "Publish", "description": "Publishes each part of a message",
            "tags": ["topic"]}],
    });
    cached(
        &published(&Agent::builtin(topic, &card), &url, JSONRPC_ONLY, !gateway.http.allows_anonymous()),
        0,
        request.headers(),
    )
}

/// Builds a card response with cache validators, or a 304 if the client's copy is current.
fn cached(card: &Value, changed_ms: u64, headers: &HeaderMap) -> Response<Body> {
    let body = card.to_string();
    let digest = Sha256::digest(&body);
    let tag = format!("\"{}\"", HEXLOWER.encode(&digest[..8]));
    let changed = http_date(changed_ms);
    let is_unmodified = match header_str(headers, "if-none-match") {
        Some(candidate) => candidate
            .split(',')
            .any(|candidate| candidate.trim().trim_start_matches("W/") == tag || candidate.trim() == "*"),
        None => header_str(headers, "if-modified-since") == Some(changed.as_str()),
    };
    let mut response = json_response(
        if is_unmodified { 304 } else { 200 },
        if is_unmodified { String::new() } else { body },
    );
    for (name, value) in [
        (header::ETAG, tag.as_str()),
        (header::LAST_MODIFIED, &changed),
        (header::CACHE_CONTROL, CACHE_POLICY),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}
