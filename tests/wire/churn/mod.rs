//! Counts the server's live heap bytes, which show a leak that resident memory would hide.
//!
//! The rounds avoid three tables that take too long to fill or expire: the ids of the last 10,000 jobs that were
//! removed on completion, the last 65,536 changes of retained messages, and the ten minutes of deduplication keys.

mod connections;
mod jwt_cache;
mod objects;
mod rounds;

use framegate_adaptor_api::util::now_ms;
use harness::{Gateway, Options};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

const SECRET: &str = "a-secret-that-has-at-least-32-bytes";

/// Accepts anonymous clients, and the tokens of [`token`]. The configuration ends in `[auth.jwt]`.
fn options() -> Options {
    Options::default().config(&format!(
        "[auth]
allow_anonymous = true
[auth.jwt]
issuer = 'test'
audience = 'framegate'
keys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}]
"
    ))
}

/// Signs a token that is valid for an hour, unless `claims` has `exp`.
fn token(user: &str, mut claims: Value) -> String {
    let now_s = now_ms() / 1000;
    claims["iss"] = json!("test");
    claims["aud"] = json!("framegate");
    claims["sub"] = json!(user);
    claims["iat"] = json!(now_s);
    claims["exp"] = json!(claims["exp"].as_u64().unwrap_or(now_s + 3600));
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()))
        .expect("a token")
}

/// Returns the live heap bytes. The lowest of several readings includes the least background work.
fn idle_bytes(gateway: &Gateway) -> f64 {
    let bytes =
        (0..5).map(|_| gateway.metric("framegate_allocator_live_bytes_total")).fold(f64::MAX, f64::min);
    assert!(bytes > 0.0, "the server does not count its heap");
    bytes
}
