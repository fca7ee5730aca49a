//! Published cards over HTTP: readable without a login, cacheable, with conditional requests.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::Bytes;
use framegate_adaptor_api::http::base_url;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::json as answer_json;
use super::rpc::text;
use crate::card::{BOTH, ONE, directory, published};
use crate::clock::http_date;
use crate::desk::Agent;
use crate::rpc::{Fault, Wrong};
use crate::serve::{Done, Gateway};

/// Seconds for which a card may be kept by clients.
const MAX_AGE: &str = "public, max-age=60";

/// Where clients reach the gateway.
fn origin(gateway: &Gateway, headers: &HeaderMap) -> String {
    gateway.settings.public_url.clone().unwrap_or_else(|| base_url(headers))
}

/// The card of an agent; None: of the only one, or of the gateway.
pub(crate) fn card(gateway: &Gateway, agent: Option<&str>, request: &Request) -> Response<Body> {
    let headers = request.headers();
    let (origin, login) = (origin(gateway, headers), !gateway.http.anonymous);
    let of = |agent: &Agent| published(agent, &format!("{origin}/a2a/agents/{}", agent.name), BOTH, login);
    let (card, changed_ms) = match agent {
        Some(name) => match gateway.desk.agent(name) {
            Some(agent) => (of(&agent), agent.changed_ms),
            None => {
                return super::fault(&Fault::new(
                    Wrong::AgentNotFound,
                    format!("There is no agent '{name}'"),
                ));
            }
        },
        None => match gateway.desk.agents().as_slice() {
            [only] => (of(only), only.changed_ms),
            all => {
                let changed_ms = all.iter().map(|agent| agent.changed_ms).max().unwrap_or_default();
                (directory(all, &format!("{origin}/a2a"), login), changed_ms)
            }
        },
    };
    cached(&card, changed_ms, headers)
}

/// An agent's extended card, as a result.
///
/// # Errors
/// It has none.
pub(super) fn extended(gateway: &Gateway, agent: &Agent, headers: &HeaderMap) -> Result<Done, Fault> {
    let url = format!("{}/a2a/agents/{}", origin(gateway, headers), agent.name);
    let card = crate::card::extended(agent, &url, !gateway.http.anonymous);
    let card = card
        .ok_or_else(|| Fault::new(Wrong::NoExtendedCard, "Authenticated Extended Card is not configured"))?;
    Ok(Done::Result(Bytes::from(card.to_string())))
}

/// The card of a topic.
pub(crate) fn topic_card(gateway: &Gateway, topic: &str, request: &Request) -> Response<Body> {
    let segment = percent_encoding::utf8_percent_encode(topic, percent_encoding::NON_ALPHANUMERIC);
    let url = format!("{}/a2a/topics/{segment}", origin(gateway, request.headers()));
    let card = json!({
        "name": topic,
        "description": "A topic of the gateway. Messages sent to it are published; its events are followed as a task.",
        "skills": [{"id": "publish", "name": "Publish", "description": "Publishes each part of a message", "tags": ["topic"]}],
    });
    cached(&published(&Agent::inner(topic, &card), &url, ONE, !gateway.http.anonymous), 0, request.headers())
}

fn cached(card: &Value, changed_ms: u64, headers: &HeaderMap) -> Response<Body> {
    let body = card.to_string();
    let digest = Sha256::digest(&body);
    let tag = format!("\"{}\"", digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect::<String>());
    let changed = http_date(changed_ms);
    let is_known = match text(headers, "if-none-match") {
        Some(known) => {
            known.split(',').any(|known| known.trim().trim_start_matches("W/") == tag || known.trim() == "*")
        }
        None => text(headers, "if-modified-since") == Some(changed.as_str()),
    };
    let mut response =
        answer_json(if is_known { 304 } else { 200 }, if is_known { String::new() } else { body });
    for (name, value) in
        [(header::ETAG, tag.as_str()), (header::LAST_MODIFIED, &changed), (header::CACHE_CONTROL, MAX_AGE)]
    {
        if let Ok(value) = HeaderValue::from_str(value) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}
