//! Revocation, connection limits and large tokens on every protocol.

use framegate_adaptor_api::broker::Revocation;
use framegate_adaptor_api::session::CREDENTIAL_BYTES_MAX;
use framegate_adaptor_api::util::now_ms;
use harness::http;
use harness::messagex::MessageX;
use harness::websocket::Ws;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::clients::{
    ADMIN_TOKEN, all_permissions, assert_farewells, connect_all, create_app, start, wait_for_connections,
};

const JWT_SECRET: &str = "a-secret-that-has-at-least-32-bytes";

fn start_with_jwt() -> harness::Gateway {
    start(&format!(
        "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n\
         keys = [{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]"
    ))
}

fn jwt(scope: &str, padding: usize) -> String {
    let claims = json!({
        "iss": "test", "aud": "framegate", "sub": "app", "exp": now_ms() / 1000 + 3600, "scope": scope,
        "padding": "x".repeat(padding),
    });
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(JWT_SECRET.as_bytes()))
        .expect("a token")
}

#[test]
fn deleting_credentials_closes_every_kind_of_client() {
    let gateway = start("");
    let clients = connect_all(&gateway, &create_app(&gateway));
    wait_for_connections(&gateway, "app", clients.len());
    gateway.admin().token(ADMIN_TOKEN).delete("/tokens/app");
    gateway.admin().token(ADMIN_TOKEN).delete("/users/app");
    assert_farewells(clients, &Revocation::Deleted.to_string());
}

#[test]
fn revoking_a_jwt_user_closes_every_kind_of_client() {
    let gateway = start_with_jwt();
    let clients = connect_all(&gateway, &jwt("configure:vhost:/ write:vhost:/ read:vhost:/", 0));
    wait_for_connections(&gateway, "jwt:app", clients.len());
    // The caller revokes itself too.
    let url = gateway.address("http");
    let token = jwt("tag:revoker write:topic:t", 0);
    let args = ["jwt", "revoke", "jwt:app", "--ttl", "1h", "--url", &url, "--token", &token];
    let (code, _, error) = harness::gateway::run(&args, &[], gateway.home());
    assert_eq!(code, Some(0), "{error}");
    assert_farewells(clients, &Revocation::TokenRevoked.to_string());
}

#[test]
fn every_kind_of_client_can_present_a_jwt_of_the_largest_size() {
    let gateway = start_with_jwt();
    let scope = "configure:vhost:/ write:vhost:/ read:vhost:/";
    let fits = |token: &String| token.len() <= CREDENTIAL_BYTES_MAX;
    // Base64 turns three bytes of padding into four.
    let padding = (CREDENTIAL_BYTES_MAX - jwt(scope, 0).len()) * 3 / 4 - 4;
    let token = (padding..).map(|padding| jwt(scope, padding)).take_while(fits).last().unwrap();
    let clients = connect_all(&gateway, &token);
    for row in wait_for_connections(&gateway, "jwt:app", clients.len()) {
        super::clients::close(&gateway, &row);
    }
    assert_farewells(clients, "maintenance");

    let bearer = format!("Bearer {token}");
    for (listener, path) in [("http", "/a2a/agents"), ("messagex-http", "/api/queues")] {
        let response = gateway.http_on(listener).header("Authorization", &bearer).fetch(path);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
    }
}

#[test]
fn narrower_token_does_not_prolong_a_subscription() {
    let gateway = start_with_jwt();
    let mut socket = Ws::connect(&gateway.address("http"));
    socket.call(json!({"op": "hello", "token": jwt("read:topic:orders", 0)}));
    socket.subscribe("s", "orders");
    let wider = jwt("read:vhost:/", 0);
    assert_eq!(socket.call(json!({"op": "refresh", "token": wider}))["op"], "ok");
    assert_eq!(socket.call(json!({"op": "refresh", "token": jwt("read:topic:news", 0)}))["status"], 403);
    assert_eq!(socket.message()["closing"], true);
    assert_eq!(socket.receive(), Err(4403));
}

#[test]
fn connection_limit_spans_sessions_and_event_streams() {
    let gateway = start("");
    let user = json!({"password": "secret", "connections_max": 1, "permissions": all_permissions()});
    gateway.admin().token(ADMIN_TOKEN).ok("PUT /users/ann", &user);
    let log_in = || {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.call("AUTH", json!({"username": "ann", "password": "secret"})).map(|_| client)
    };
    let basic = [("Authorization", "Basic YW5uOnNlY3JldA==")];
    let open_stream = || http::open(&gateway.address("http"), "GET", "/v1/sse?topic=t", &basic, b"").unwrap();

    let session = log_in().expect("the first connection");
    assert_eq!(open_stream().status, 429);
    drop(session);
    wait_for_connections(&gateway, "ann", 0);
    let stream = open_stream();
    assert_eq!(stream.status, 200);
    let refusal = log_in().err().expect("the limit");
    assert!(refusal.message.contains("at most 1 connections per user"), "{}", refusal.message);
}
