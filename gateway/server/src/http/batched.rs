//! Parses and authorizes a publish on the node that receives it, whose mirror passes it to the owner in a batch.
//!
//! If the owner does not take the publish, the HTTP request is forwarded. The owner therefore decides on every
//! refusal, such as that of a token which this node does not know yet. Forwarding also holds the request during a
//! takeover or an election.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request};
use axum::http::StatusCode;
use axum::response::Response;
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_broker::mirror::{Attempt, attempt_publish};

use super::middleware::{Handler, SpareTimer};
use super::recorded_body::RecordedBody;
use crate::mirror::select_for_publish;
use crate::node::{Listener, Node};

/// A larger body is forwarded at once. A request keeps a copy of its body, and only bodies up to this size are exempt
/// from the input budget.
const BODY_BYTES_MAX: u64 = 32 * 1024;

/// Serves a publish, or returns the request if it must be forwarded. The error is a message for the client.
pub(super) async fn try_publish(
    node: &Arc<Node>,
    listener: &Listener,
    index: u16,
    request: Request,
) -> ControlFlow<Result<Response, String>, Request> {
    let mirror = if is_batched(listener, &request) { select_for_publish(node, index) } else { None };
    let direct = mirror.as_ref().and_then(|mirror| mirror.routes(listener.plan.name)?.find_direct(&request));
    let Some((middleware, route)) = direct else { return ControlFlow::Continue(request) };
    let (head, body) = request.into_parts();
    let peer = head.extensions.get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0);
    let body = RecordedBody::new(body);
    let timer = SpareTimer::default();
    let request = Request::from_parts(head.clone(), Body::new(body.clone()));
    let served = pin!(middleware.run(request, peer, Handler::Direct(route, &timer)));
    let (response, attempt) = attempt_publish(node.users_version(), served).await;
    if attempt == Attempt::NotTaken
        && let Some(body) = body.rewind()
    {
        return ControlFlow::Continue(Request::from_parts(head, body));
    }
    if attempt == Attempt::Unanswered && response.status() == StatusCode::SERVICE_UNAVAILABLE {
        let reason =
            format!("no response from the owner of shard {index}; the request may have taken effect");
        return ControlFlow::Break(Err(reason));
    }
    ControlFlow::Break(Ok(response))
}

fn is_batched(listener: &Listener, request: &Request) -> bool {
    let mut routes = listener.plan.mounts().iter().filter_map(|http| VhostRoutes::find(http.mount.name));
    request.body().size_hint().exact().is_some_and(|bytes| bytes <= BODY_BYTES_MAX)
        && routes.any(|routes| routes.is_batched(request))
}
