//! The tokens of identity providers, their scopes, and refusals.

mod providers;
mod refusals;
mod scopes;
mod signing;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::util::now_ms;
use harness::http::Response;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options};
use jsonwebtoken::{Algorithm, EncodingKey};
use serde_json::{Value, json};

const SECRET: &str = "a-secret-that-has-at-least-32-bytes";
const ISSUER: &str = "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n";

/// Returns `[auth.jwt]` with the shared secret and further `settings`.
fn hmac_config(settings: &str) -> String {
    format!("{ISSUER}keys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}]\n{settings}\n")
}

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(config))
}

/// Applies `changes` to an object. A null value removes a member.
fn merged(mut object: Value, changes: &Value) -> Value {
    let members = object.as_object_mut().expect("an object");
    members.extend(changes.as_object().expect("an object").clone());
    members.retain(|_, value| !value.is_null());
    object
}

fn claims(changes: &Value) -> Value {
    merged(json!({"iss": "test", "aud": "framegate", "sub": "ann", "exp": now_ms() / 1000 + 3600}), changes)
}

/// Signs with any header, which `jsonwebtoken::Header` could not hold.
fn sign(header: &Value, claims: &Value, key: &EncodingKey, algorithm: Algorithm) -> String {
    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), key, algorithm).expect("a signature");
    format!("{signed}.{signature}")
}

fn hmac_token(header: &Value, changes: &Value, secret: &str) -> String {
    sign(header, &claims(changes), &EncodingKey::from_secret(secret.as_bytes()), Algorithm::HS256)
}

fn token(changes: &Value) -> String {
    hmac_token(&json!({"alg": "HS256"}), changes, SECRET)
}

fn whoami(gateway: &Gateway, token: &str) -> Response {
    gateway.admin().token(token).fetch("/whoami")
}

fn publish_keys(issuer: &Receiver, keys: &[Value]) {
    let body = json!({"keys": keys}).to_string().into_bytes();
    issuer.react(move |_| Reaction::Respond(200, String::new(), body.clone()));
}
