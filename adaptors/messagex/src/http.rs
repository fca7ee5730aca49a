//! The read-only HTTP API.
//!
//! | path | response |
//! |---|---|
//! | `GET /health` | `{"status":..}`: 200 `ok`, or 503 `stopping` or `failed`; no login |
//! | `GET /api/queues`, `/api/exchanges`, `/api/bindings`, `/api/connections` | `{"queues":[..]}` and so on, objects as in the list commands |
//! | `GET /api/overview` | `{"serverName":..,"totals":{..}}` |

use axum::Router;
use axum::extract::{Query as QueryString, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use framegate_adaptor_api::{HttpContext, LoginError};
use framegate_broker::{BrokerError, ConnectionInfo, Query, Reply, Request};
use serde_json::{Value, json};

use crate::commands::{binding_json, exchange_json, queue_entries, queue_entry_json, stats_json};
use crate::errors::{Code, Failure};

/// The routes of the listener `messagex-http`.
pub(crate) fn router(context: &HttpContext) -> Router {
    let list = |query: Query| {
        get(
            move |State(context): State<HttpContext>, token: QueryString<AccessToken>, headers: HeaderMap| async move {
                handle_query(&context, &headers, token.0, query).await
            },
        )
    };
    Router::new()
        .route("/health", get(|State(context): State<HttpContext>| async move { health(&context) }))
        .route("/api/queues", list(Query::Queues))
        .route("/api/exchanges", list(Query::Exchanges))
        .route("/api/bindings", list(Query::Bindings { exchange: None, queue: None }))
        .route("/api/connections", list(Query::Connections))
        .route("/api/overview", list(Query::Stats))
        .with_state(context.clone())
}

/// Credentials in the query, for clients that cannot set a header.
#[derive(Debug, serde::Deserialize)]
struct AccessToken {
    access_token: Option<String>,
}

fn health(context: &HttpContext) -> Response {
    let (status, state) = if context.broker.failure().borrow().is_some() {
        (StatusCode::SERVICE_UNAVAILABLE, "failed")
    } else if *context.stopping.borrow() {
        (StatusCode::SERVICE_UNAVAILABLE, "stopping")
    } else {
        (StatusCode::OK, "ok")
    };
    json(status, &json!({"status": state}))
}

async fn handle_query(
    context: &HttpContext,
    headers: &HeaderMap,
    token: AccessToken,
    query: Query,
) -> Response {
    let client = match context.client(headers, token.access_token.as_deref()).await {
        Ok(client) => client,
        Err(error) => return login_error(error),
    };
    match client.call(Request::Query(query)).await {
        Ok(Reply::Queues(queues)) => match client.queries().topics().await {
            Ok(topics) => response(
                StatusCode::OK,
                list_json("queues", &queue_entries(&queues, &topics), queue_entry_json),
            ),
            Err(error) => broker_error(error),
        },
        Ok(reply) => response(StatusCode::OK, reply_json(&reply)),
        Err(error) => broker_error(error),
    }
}

fn reply_json(reply: &Reply) -> String {
    match reply {
        Reply::Exchanges(exchanges) => list_json("exchanges", exchanges, exchange_json),
        Reply::Bindings(bindings) => list_json("bindings", bindings, binding_json),
        Reply::Connections(connections) => list_json("connections", connections, connection_json),
        Reply::Stats(stats) => json!({"serverName": "framegate", "totals": stats_json(stats)}).to_string(),
        _ => "{}".to_owned(),
    }
}

/// Serializes one item at a time, because a `Value` of a long list would be many times its size.
fn list_json<T>(name: &str, items: &[T], to_json: impl Fn(&T) -> Value) -> String {
    let items: Vec<String> = items.iter().map(|item| to_json(item).to_string()).collect();
    format!("{{\"{name}\":[{}]}}", items.join(","))
}

fn connection_json(connection: &ConnectionInfo) -> Value {
    json!({
        "connectionId": format!("c-{}", connection.id),
        "name": connection.label,
        "username": connection.user.as_str(),
        "vhost": connection.vhost.as_str(),
        "consumerCount": connection.consumers,
        "unackedCount": connection.unacked,
    })
}

fn login_error(error: LoginError) -> Response {
    if let LoginError::Broker(error) = error {
        return broker_error(error);
    }
    if error == LoginError::Unavailable {
        return failure(StatusCode::SERVICE_UNAVAILABLE, &error.into());
    }
    let mut response =
        failure(StatusCode::UNAUTHORIZED, &Failure::new(Code::Unauthorized, error.to_string()));
    let challenge = header::HeaderValue::from_static("Basic realm=\"framegate\"");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    response
}

fn broker_error(error: BrokerError) -> Response {
    let status = match error {
        BrokerError::Forbidden { .. } => StatusCode::FORBIDDEN,
        BrokerError::Limit { .. } => StatusCode::TOO_MANY_REQUESTS,
        BrokerError::Stopping | BrokerError::StorageFailed => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    failure(status, &error.into())
}

fn failure(status: StatusCode, failure: &Failure) -> Response {
    json(status, &json!({"error": failure.to_json()}))
}

fn json(status: StatusCode, body: &Value) -> Response {
    response(status, body.to_string())
}

fn response(status: StatusCode, json: String) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], json).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use framegate_broker::{ConnectionId, Name, Stats};

    fn serialized(reply: &Reply) -> Value {
        serde_json::from_str(&reply_json(reply)).unwrap()
    }

    #[test]
    fn lists_and_totals_are_json() {
        assert_eq!(serialized(&Reply::Exchanges(vec![])), json!({"exchanges": []}));
        let connection = ConnectionInfo {
            id: ConnectionId(4),
            label: "amqp 127.0.0.1:9".to_owned(),
            user: Name::from_static("guest"),
            vhost: Name::from_static("/"),
            consumers: 1,
            unacked: 2,
        };
        let object = json!({"connectionId": "c-4", "name": "amqp 127.0.0.1:9", "username": "guest", "vhost": "/",
            "consumerCount": 1, "unackedCount": 2});
        let two = Reply::Connections(vec![connection.clone(), connection]);
        assert_eq!(serialized(&two), json!({"connections": [object, object]}));
        let totals = json!({"connections": 1, "exchanges": 0, "queues": 0, "consumers": 0, "messages": 5});
        let stats = Reply::Stats(Stats { connections: 1, ready: 2, unacked: 3, ..Stats::default() });
        assert_eq!(serialized(&stats), json!({"serverName": "framegate", "totals": totals}));
    }

    #[test]
    fn failures_have_a_status_and_a_code() {
        assert_eq!(login_error(LoginError::Required).status(), StatusCode::UNAUTHORIZED);
        assert!(login_error(LoginError::Refused).headers().contains_key(header::WWW_AUTHENTICATE));
        assert_eq!(
            login_error(LoginError::Broker(BrokerError::Stopping)).status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
        assert_eq!(
            broker_error(BrokerError::Limit { what: "x", max: 1 }).status(),
            StatusCode::TOO_MANY_REQUESTS
        );
        assert_eq!(broker_error(BrokerError::ConsumerExists).status(), StatusCode::INTERNAL_SERVER_ERROR);
    }
}
