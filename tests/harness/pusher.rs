//! A client of Pusher's WebSocket protocol, and a backend that signs subscriptions and API requests.

use std::time::UNIX_EPOCH;

use md5::Md5;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::http::{self, Response};
use crate::receiver::Receiver;
use crate::websocket::Ws;
use crate::{Gateway, Options};

/// The configuration of the app that these helpers use. Further keys of the app may follow it.
pub const APP: &str =
    "[[protocols.pusher.apps]]\nid = '1'\nkey = 'app-key'\nsecret = 'app-secret'\nclient_events = true\n";
/// The app's key.
pub const KEY: &str = "app-key";
const SECRET: &[u8] = b"app-secret";

/// Enables the listener and the app. `extra` continues the app's table.
#[must_use]
pub fn options(extra: &str) -> Options {
    Options::default().config("[listeners.pusher]\naddr = '127.0.0.1:0'\n").config(APP).config(extra)
}

/// Returns the HMAC-SHA256 of `text` under the app's secret, in hexadecimal.
#[must_use]
pub fn sign(text: &str) -> String {
    let mut key = [0_u8; 64];
    key[..SECRET.len()].copy_from_slice(SECRET);
    let keyed = |pad: u8| Sha256::new().chain_update(key.map(|byte| byte ^ pad));
    format!("{:x}", keyed(0x5c).chain_update(keyed(0x36).chain_update(text).finalize()).finalize())
}

/// Returns the signed path and query of a request. `path` follows `/apps/1`, and `query` overrides the usual parameters.
#[must_use]
pub fn signed_path(method: &str, path: &str, query: &[(&str, &str)], body: &str) -> String {
    let now = UNIX_EPOCH.elapsed().expect("the time").as_secs().to_string();
    let digest = format!("{:x}", Md5::digest(body));
    let mut pairs = query.to_vec();
    pairs.extend([("auth_key", KEY), ("auth_timestamp", now.as_str()), ("auth_version", "1.0")]);
    if !body.is_empty() {
        pairs.push(("body_md5", digest.as_str()));
    }
    pairs.sort_by_key(|pair| pair.0);
    pairs.dedup_by_key(|pair| pair.0);
    let query = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&");
    let signature = sign(&format!("{method}\n/apps/1{path}\n{query}"));
    format!("/apps/1{path}?{query}&auth_signature={signature}")
}

/// Sends a [signed](signed_path) request.
#[must_use]
pub fn api(gateway: &Gateway, method: &str, path: &str, query: &[(&str, &str)], body: &str) -> Response {
    let path = signed_path(method, path, query, body);
    let headers = [("Content-Type", "application/json")];
    http::request(&gateway.address("pusher"), method, &path, &headers, body.as_bytes())
}

/// Publishes an event, and expects its confirmation.
pub fn trigger(gateway: &Gateway, channel: &str, event: &str, data: &str) {
    let body = json!({"name": event, "channels": [channel], "data": data});
    let response = api(gateway, "POST", "/events", &[], &body.to_string());
    assert_eq!((response.status, response.json()), (200, json!({})));
}

/// Waits for at least `count` webhook events, and checks the signatures of their requests.
#[must_use]
pub fn webhook_events(receiver: &Receiver, count: usize) -> Vec<Value> {
    let mut events = Vec::new();
    while events.len() < count {
        let request = receiver.post();
        assert_eq!(request.header("x-pusher-key"), KEY);
        assert_eq!(request.header("x-pusher-signature"), sign(&String::from_utf8_lossy(&request.body)));
        let body = request.json();
        assert!(body["time_ms"].is_u64(), "{body}");
        events.extend_from_slice(body["events"].as_array().expect("a list of events"));
    }
    events
}

/// Parses the JSON in a message's `data` string.
#[must_use]
pub fn data(message: &Value) -> Value {
    serde_json::from_str(message["data"].as_str().expect("data is a string")).expect("data contains JSON")
}

/// An established connection.
pub struct Pusher {
    /// The WebSocket.
    pub ws: Ws,
    /// The id that the server has assigned.
    pub socket_id: String,
}

impl Pusher {
    /// Connects to the app.
    #[must_use]
    pub fn connect(gateway: &Gateway) -> Self {
        Self::connect_with_key(gateway, KEY)
    }

    /// Connects to any app.
    #[must_use]
    pub fn connect_with_key(gateway: &Gateway, key: &str) -> Self {
        let ws = Ws::try_open(&gateway.address("pusher"), &format!("/app/{key}?protocol=7"), "")
            .expect("a WebSocket");
        let mut client = Self { ws, socket_id: String::new() };
        let greeting = data(&client.expect("pusher:connection_established"));
        client.socket_id = greeting["socket_id"].as_str().expect("a socket id").to_owned();
        client
    }

    /// Sends an event without a channel.
    pub fn send(&mut self, event: &str, data: Value) {
        self.ws.send_text(&json!({"event": event, "data": data}).to_string());
    }

    /// Sends a client event, whose name must include `client-`.
    pub fn whisper(&mut self, channel: &str, event: &str, data: Value) {
        self.ws.send_text(&json!({"event": event, "channel": channel, "data": data}).to_string());
    }

    /// Returns the next message, which must be this event.
    #[track_caller]
    pub fn expect(&mut self, event: &str) -> Value {
        let message = self.ws.message();
        assert_eq!(message["event"], event, "{message}");
        message
    }

    /// Sends a ping, and expects the pong next.
    #[track_caller]
    pub fn ping(&mut self) {
        self.send("pusher:ping", json!({}));
        self.expect("pusher:pong");
    }

    /// Returns the `auth` that signs `SOCKET_ID:text`.
    #[must_use]
    pub fn auth(&self, text: &str) -> String {
        format!("{KEY}:{}", sign(&format!("{}:{text}", self.socket_id)))
    }

    /// Subscribes without `channel_data`, and returns the confirmation's data.
    #[track_caller]
    pub fn subscribe(&mut self, channel: &str) -> Value {
        let is_signed = channel.starts_with("private-") || channel.starts_with("presence-");
        let auth = if is_signed { self.auth(channel) } else { String::new() };
        self.send("pusher:subscribe", json!({"channel": channel, "auth": auth}));
        data(&self.expect("pusher_internal:subscription_succeeded"))
    }

    /// Joins a presence channel with the `user_info` `{"name": user}`. Returns its `count`, `ids` and `hash`.
    #[track_caller]
    pub fn join(&mut self, channel: &str, user: &str) -> Value {
        let member = json!({"user_id": user, "user_info": {"name": user}}).to_string();
        let auth = self.auth(&format!("{channel}:{member}"));
        self.send("pusher:subscribe", json!({"channel": channel, "auth": auth, "channel_data": member}));
        data(&self.expect("pusher_internal:subscription_succeeded"))["presence"].take()
    }

    /// Signs in with the `user_info` `{"name": user}`.
    #[track_caller]
    pub fn sign_in(&mut self, user: &str) {
        let user_data = json!({"id": user, "user_info": {"name": user}}).to_string();
        let auth = self.auth(&format!(":user::{user_data}"));
        self.send("pusher:signin", json!({"auth": auth, "user_data": user_data}));
        assert_eq!(data(&self.expect("pusher:signin_success"))["user_data"], user_data);
    }
}
