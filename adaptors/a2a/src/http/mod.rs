//! HTTP routing and authentication for `/a2a` and the well-known card paths.

mod agents;
mod body;
mod cards;
mod mesh;
mod rest;
mod rest_v03;
mod route;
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
use framegate_adaptor_api::connections::{HttpPeer, Transport};
use framegate_adaptor_api::http::cors::{self, Cors};
use framegate_adaptor_api::http::{Query, credentials_of, preferred_wait, sse};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::{Credentials, HttpContext, LoginError};

use crate::agents::Agent;
use crate::jsonrpc::{Fault, FaultKind, Method as RpcMethod};
use crate::service::{self, Caller, Gateway, Operation, Output};
use route::Route;
use rpc::Target;

/// Builds the router for the shared HTTP listener.
pub(crate) fn router(http: &HttpContext) -> Router {
    let routes = ["/a2a", "/a2a/{*rest}", "/.well-known/agent-card.json", "/.well-known/agent.json"];
    let router = routes.into_iter().fold(Router::new(), |router, path| router.route(path, any(handle)));
    router.with_state(Gateway::for_vhost(http))
}

/// Builds the router for the `eventmesh-a2a` listener, which also serves JSON-RPC at `/` and lists agents in
/// EventMesh's format.
pub(crate) fn mesh_router(http: &HttpContext) -> Router {
    let extra = Router::new().route("/", any(handle)).route("/a2a/agents", any(mesh_agents));
    extra.with_state(Gateway::for_vhost(http)).merge(router(http))
}

async fn mesh_agents(State(gateway): State<Arc<Gateway>>, request: Request) -> Response<Body> {
    serve(&gateway, Some(Route::Mesh("agents".to_owned())), request).await
}

async fn handle(State(gateway): State<Arc<Gateway>>, request: Request) -> Response<Body> {
    let route = Route::parse(request.uri().path());
    serve(&gateway, route, request).await
}

async fn serve(gateway: &Arc<Gateway>, route: Option<Route>, request: Request) -> Response<Body> {
    let mut response = match route {
        _ if request.method() == Method::OPTIONS => {
            cors::preflight("GET, POST, PUT, DELETE, OPTIONS", "*, Authorization", 600)
        }
        Some(route) => dispatch(gateway, route, request).await,
        None => fault(&Fault::new(FaultKind::Method, "No such route")),
    };
    // Allowing every origin is safe, because browsers authenticate with a token and never with cookies.
    Cors::new(&["*"]).apply(None, response.headers_mut());
    response
}

async fn dispatch(gateway: &Arc<Gateway>, route: Route, request: Request) -> Response<Body> {
    if let Err(error) = gateway.ready().await {
        return fault(&error);
    }
    match route {
        Route::Card(agent) => cards::card(gateway, agent.as_deref(), &request),
        Route::TopicCard(topic) => cards::topic_card(gateway, &topic, &request),
        // A GET on the endpoint returns its card, for discovery.
        Route::Rpc(agent) if request.method() == Method::GET => {
            cards::card(gateway, agent.as_deref(), &request)
        }
        route => {
            let caller = match caller(gateway, request.headers()).await {
                Ok(caller) => caller,
                Err(response) => return response,
            };
            let continues = |account| caller.client.principal.continues_account(account);
            gateway.tasks.inherit(caller.owner(), &continues);
            let peer = HttpPeer::new("a2a", request.headers(), request.extensions());
            let track = || peer.track(gateway.http.state(), &caller.client, Transport::EventStream);
            // Admit a client that asks for a stream first, so that a refusal leaves no task running.
            let accept = request.headers().get(header::ACCEPT);
            let admitted = match accept
                .is_some_and(|accept| accept.as_bytes().eq_ignore_ascii_case(b"text/event-stream"))
                .then(track)
            {
                Some(Err(error)) => return fault(&error.into()),
                admitted => admitted,
            };
            let response = match route {
                Route::Rpc(agent) => {
                    rpc::handle(gateway, &caller, agent.map_or(Target::Unspecified, Target::Agent), request)
                        .await
                }
                Route::Rest(agent, rest) => rest::handle(gateway, &caller, &agent, &rest, request).await,
                Route::Topic(topic) => rpc::handle(gateway, &caller, Target::Topic(topic), request).await,
                Route::Mesh(path) => mesh::handle(gateway, &caller, &path, request).await,
                route => agents::handle(gateway, &caller, route, request).await,
            };
            // Only the response shows whether a JSON-RPC request opened a stream.
            if !sse::is_event_stream(response.headers()) {
                return response;
            }
            match admitted.unwrap_or_else(track) {
                Ok(tracked) => tracked.stream(response),
                Err(error) => fault(&error.into()),
            }
        }
    }
}

async fn caller(gateway: &Gateway, headers: &HeaderMap) -> Result<Caller, Response<Body>> {
    match gateway.http.client(headers, None).await {
        Ok(client) => match client.check_vhost() {
            Ok(()) => {
                let trace = TraceContext::from_http(headers).map(TraceContext::into_owned);
                let account = client.principal.session_account();
                let caller = Caller { client, account, trace, has_legacy_tasks: false };
                let deleted_ms = || caller.client.principal.predecessor_deleted_ms();
                let has_legacy_tasks = gateway.tasks.resolve_legacy_tasks(caller.owner(), &deleted_ms);
                Ok(Caller { has_legacy_tasks, ..caller })
            }
            Err(error) => Err(fault(&error.into())),
        },
        Err(error) => {
            let detail = if error == LoginError::Required {
                "credentials are required"
            } else {
                "invalid credentials"
            };
            Err(framegate_adaptor_api::http::login_problem(&error, "unauthorized", &error.explain(detail)))
        }
    }
}

/// Executes an operation with the options in `headers`.
async fn execute(
    gateway: &Arc<Gateway>,
    caller: &Caller,
    agent: &Agent,
    headers: &HeaderMap,
    operation: Operation,
) -> Result<Output, Fault> {
    if operation.method == RpcMethod::ExtendedCard {
        gateway.admit(caller, &agent.name)?;
        let card = cards::extended(gateway, agent, headers)?;
        // The extended card needs credentials even where anonymous access is allowed.
        if matches!(credentials_of(headers, None), Credentials::Anonymous) {
            return Err(Fault::new(
                FaultKind::Forbidden,
                "The extended card is for clients with credentials",
            ));
        }
        return Ok(card);
    }
    let text = |name: &str| rpc::header_str(headers, name);
    let last_event = text("last-event-id").and_then(|number| number.trim().parse().ok());
    let extensions = text("a2a-extensions").or_else(|| text("x-a2a-extensions")).map(str::to_owned);
    let wait = preferred_wait(headers);
    service::execute(gateway, caller, agent, Operation { last_event, wait, extensions, ..operation }).await
}

fn json_response(status: u16, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Renders an error for the HTTP+JSON binding.
fn fault(fault: &Fault) -> Response<Body> {
    json_response(fault.status(), fault.to_rest_json())
}

/// Parses a query string, ignoring parameters that have no `=`.
fn parse_query(query: Option<&str>) -> Query {
    let pairs: Vec<_> = query.unwrap_or_default().split('&').filter(|pair| pair.contains('=')).collect();
    Query::parse(Some(&pairs.join("&")))
}
