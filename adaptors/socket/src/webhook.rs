//! The route of `socket-http`, which stores each signed delivery once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use framegate_adaptor_api::axum::Router;
use framegate_adaptor_api::axum::body::Body;
use framegate_adaptor_api::axum::extract::{ConnectInfo, State};
use framegate_adaptor_api::axum::http::header::CONTENT_TYPE;
use framegate_adaptor_api::axum::http::{HeaderMap, StatusCode};
use framegate_adaptor_api::axum::response::IntoResponse;
use framegate_adaptor_api::axum::routing::post;
use framegate_adaptor_api::frame::names::{DATACONTENTTYPE, ID, TYPE};
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::serde::Deserialize;
use framegate_adaptor_api::{serde_json, tracing};

use crate::settings::{Keys, Kind, Settings};
use crate::signature::{Scheme, Verifier};
use crate::{PEER, content_type};

struct Receiver {
    context: HttpContext,
    settings: Settings,
    verifier: Verifier,
}

#[derive(Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde")]
struct StripeEvent {
    id: String,
}

/// Accepts a `POST` to any path, so that a proxy need not rewrite it.
pub(crate) fn routes(context: &HttpContext) -> Router {
    let route = match Receiver::new(context) {
        Ok(receiver) => post(receive).with_state(Arc::new(receiver)),
        // The check at startup has passed, but the secret's file may have gone before this node took over.
        Err(error) => {
            tracing::error!(listener = context.listener(), error, "cannot receive webhooks");
            post(async || StatusCode::SERVICE_UNAVAILABLE)
        }
    };
    Router::new().route("/", route.clone()).route("/{*path}", route)
}

impl Receiver {
    fn new(context: &HttpContext) -> Result<Self, String> {
        let keys: Keys = context.settings().map_err(|error| error.to_string())?;
        Ok(Self {
            context: context.clone(),
            settings: keys.settings(Kind::Http)?,
            verifier: keys.verifier()?,
        })
    }
}

async fn receive(
    State(receiver): State<Arc<Receiver>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    body: Body,
) -> Result<impl IntoResponse, HttpError> {
    let Receiver { context, settings, verifier } = &*receiver;
    let refuse = |status, reason| context.refuse(&settings.topic, status, reason);
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let claim = verifier.claim(&headers, now).map_err(|reason| refuse(StatusCode::UNAUTHORIZED, reason))?;
    let body = context.body(&headers, body, usize::MAX).await?;
    if !verifier.accepts(&claim, &body) {
        return Err(refuse(StatusCode::UNAUTHORIZED, "has an invalid signature"));
    }

    let id = claim.id.map(str::to_owned);
    let id = id.or_else(|| serde_json::from_slice(&body).ok().map(|StripeEvent { id }| id));
    let id = id.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "is not a Stripe event with an id"))?;
    // The prefix keeps this unsigned header from naming one of the server's own types.
    let github_event = headers.get("x-github-event").filter(|_| verifier.scheme == Scheme::GitHub);
    let event_type = github_event.and_then(|name| Some(format!("github.{}", name.to_str().ok()?)));
    let peer = peer.to_string();
    let mut attributes = vec![(ID, &*id), (DATACONTENTTYPE, settings.content_type(&body)), (PEER, &*peer)];
    attributes.extend(event_type.as_deref().map(|event_type| (TYPE, event_type)));

    match context.publish(Command::publish(&settings.topic, &body).attributes(&attributes).once(&id)).await {
        Ok(_) => {}
        // Stripe's retries of an event differ in members such as `pending_webhooks`.
        Err(error) if error.status() == StatusCode::CONFLICT && verifier.scheme == Scheme::Stripe => {}
        Err(error) => return Err(error),
    }
    let answer = settings.answer.clone().unwrap_or_default();
    Ok(([(CONTENT_TYPE, content_type::detect(&answer))], answer))
}
