//! The routes under `/a2a` and the well-known places of cards.

mod agents;
mod body;
mod cards;
mod mesh;
mod place;
mod rest;
mod rest_v03;
mod rpc;
mod stream;
mod topic;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use axum::routing::any;
use bytes::Bytes;
use framegate_adaptor_api::http::KnownParameters;
use framegate_adaptor_api::{Credentials, HttpContext, LoginError, credentials_of, preferred_wait};
use serde_json::Value;

use crate::desk::Agent;
use crate::rpc::{Fault, Method as Operation, Wrong};
use crate::serve::{Asked, Caller, Done, Gateway};
use crate::shape::Version;
use place::Place;
use rpc::To;

/// The query parameters of all routes.
static PARAMETERS: KnownParameters = KnownParameters::new(
    "a2a",
    &[
        "A2A-Version",
        "a2a-version",
        "agent_id",
        "contextId",
        "historyLength",
        "hook",
        "includeArtifacts",
        "limit",
        "mode",
        "offset",
        "org_id",
        "pageSize",
        "pageToken",
        "q",
        "skill",
        "state",
        "status",
        "statusTimestampAfter",
        "tag",
        "tenant",
        "timeout",
        "unit_id",
        "via",
    ],
);

/// The routes.
pub(crate) fn router(http: &HttpContext) -> Router {
    let routes = ["/a2a", "/a2a/{*rest}", "/.well-known/agent-card.json", "/.well-known/agent.json"];
    let router = routes.into_iter().fold(Router::new(), |router, path| router.route(path, any(answer)));
    router.with_state(Gateway::of(http))
}

/// The same for a listener that clients of EventMesh look for: there a list of agents is theirs, and the root has no console.
pub(crate) fn mesh_router(http: &HttpContext) -> Router {
    let own = Router::new().route("/", any(answer)).route("/a2a/agents", any(mesh_agents));
    own.with_state(Gateway::of(http)).merge(router(http))
}

async fn mesh_agents(State(gateway): State<Arc<Gateway>>, request: Request) -> Response<Body> {
    reply(&gateway, Some(Place::Mesh("agents".to_owned())), request).await
}

async fn answer(State(gateway): State<Arc<Gateway>>, request: Request) -> Response<Body> {
    let place = Place::read(request.uri().path());
    reply(&gateway, place, request).await
}

async fn reply(gateway: &Arc<Gateway>, place: Option<Place>, request: Request) -> Response<Body> {
    PARAMETERS.warn_about_query(request.uri().query());
    if request.method() == Method::OPTIONS {
        return options();
    }
    let mut response = match place {
        Some(place) => at(gateway, place, request).await,
        None => fault(&Fault::new(Wrong::Method, "No such route")),
    };
    let any_origin = HeaderValue::from_static("*");
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, any_origin);
    response
}

async fn at(gateway: &Arc<Gateway>, place: Place, request: Request) -> Response<Body> {
    if let Err(refusal) = gateway.loaded().await {
        return fault(&refusal);
    }
    match place {
        Place::Card(agent) => cards::card(gateway, agent.as_deref(), &request),
        Place::TopicCard(topic) => cards::topic_card(gateway, &topic, &request),
        // who looks at the address finds out what it is
        Place::Rpc(agent) if request.method() == Method::GET => {
            cards::card(gateway, agent.as_deref(), &request)
        }
        place => {
            let caller = match caller(gateway, request.headers()).await {
                Ok(caller) => caller,
                Err(refused) => return refused,
            };
            match place {
                Place::Rpc(agent) => {
                    rpc::answer(gateway, &caller, agent.map_or(To::Named, To::Agent), request).await
                }
                Place::Rest(agent, rest) => rest::answer(gateway, &caller, &agent, &rest, request).await,
                Place::Topic(topic) => rpc::answer(gateway, &caller, To::Topic(topic), request).await,
                Place::Mesh(path) => mesh::answer(gateway, &caller, &path, request).await,
                place => agents::answer(gateway, &caller, place, request).await,
            }
        }
    }
}

async fn caller(gateway: &Gateway, headers: &HeaderMap) -> Result<Caller, Response<Body>> {
    match gateway.http.client(headers, None).await {
        Ok(client) => match client.check_vhost() {
            Ok(()) => Ok(Caller { client }),
            Err(error) => Err(fault(&error.into())),
        },
        Err(error) => {
            let word = if error == LoginError::Required {
                "credentials are required"
            } else {
                "credentials are refused"
            };
            let mut response = framegate_adaptor_api::problem(StatusCode::UNAUTHORIZED, "unauthorized", word);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            Err(response)
        }
    }
}

/// A page may call agents with a token; cookies are not used.
fn options() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE, OPTIONS"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "*, Authorization"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Does what a request asks of an agent, with what its headers say about it. `body`: the request, when the agent can be given that.
async fn operate(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &Agent,
    headers: &HeaderMap,
    (method, version, params): (Operation, Version, Value),
    body: Option<Bytes>,
) -> Result<Done, Fault> {
    if method == Operation::ExtendedCard {
        gateway.admit(caller, &agent.name)?;
        let card = cards::extended(gateway, agent, headers)?;
        // a gateway that lets everybody in still does not know who asks
        if matches!(credentials_of(headers, None), Credentials::Anonymous) {
            return Err(Fault::new(Wrong::Forbidden, "The extended card is for clients with credentials"));
        }
        return Ok(card);
    }
    let text = |name: &str| rpc::text(headers, name);
    let last_event = text("last-event-id").and_then(|number| number.trim().parse().ok());
    let extensions = text("a2a-extensions").or_else(|| text("x-a2a-extensions")).map(str::to_owned);
    let wait = preferred_wait(headers);
    let asked = Asked { method, version, params, body, last_event, wait, extensions };
    gateway.operate(caller, agent, asked).await
}

/// A JSON answer.
fn json(status: u16, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// A fault in the shape of the HTTP+JSON binding.
fn fault(fault: &Fault) -> Response<Body> {
    json(fault.status(), fault.rest())
}
