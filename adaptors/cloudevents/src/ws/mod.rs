//! CloudEvents over WebSocket, with the subprotocols `framegate.v1.json` and `cloudevents.json`.

mod binding;
mod calls;
mod header;
mod op;
mod pipeline;
mod publish;
mod session;
mod source;
mod subscription;
mod subscriptions;
mod write;

use framegate_adaptor_api::session::{Credentials, Secret, Session, SessionContext, WebSocketRequest};

use self::binding::BindingSession;
use self::publish::Publisher;
use self::session::JsonSession;
use crate::http::input::Route;
use crate::http::query::Query;

pub(crate) const PATH: &str = "/v1/ws";
pub(crate) const ROUTE: Route = Route { method: "GET", path: PATH };
/// The operation-based subprotocol, which is also used if the client offers none.
const OPERATIONS: &str = "framegate.v1.json";
/// The standard CloudEvents WebSocket binding.
const BINDING: &str = "cloudevents.json";
/// In order of preference.
pub(crate) const SUBPROTOCOLS: &[&str] = &[OPERATIONS, BINDING];

/// Creates the session for an upgrade request. Fails if the query is invalid.
pub(crate) fn open(context: &SessionContext, request: &WebSocketRequest) -> Result<Box<dyn Session>, String> {
    let query = Query(request.query.iter().cloned().collect());
    ROUTE.check_query(&query).map_err(|problem| problem.detail)?;
    let publisher = Publisher::of(context);
    let codec = publisher.codec().with_accept(query.accept().map_err(|problem| problem.detail)?);
    let token = || query.get("access_token").map(|token| Credentials::Token(Secret(token.to_owned())));
    let credentials = request.credentials.clone().or_else(token);
    if request.subprotocol == Some(BINDING) {
        let session =
            BindingSession::new(context, codec, &query, credentials).map_err(|problem| problem.detail)?;
        return Ok(Box::new(session));
    }
    if let Some(name) = ROUTE.find_other(&query, &["accept"]) {
        return Err(format!(
            "query parameter {name} requires the subprotocol {BINDING}; or send the operation subscribe"
        ));
    }
    let vhost = query.vhost().map_err(|problem| problem.detail)?;
    Ok(Box::new(JsonSession::new(context, codec, credentials, vhost)))
}

#[cfg(test)]
mod tests;
