//! The Pusher app of the benchmarks, and the signed requests of its backend.

use std::fs;
use std::io;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::pubsub::Post;
use crate::subscriber::{Handshake, text_message, upgrade};
use crate::tools::output;

/// Enables the listener and one app. Without a prefix, a channel is the topic of the same name.
pub(crate) const ENVIRONMENT: &[(&str, &str)] = &[
    ("FRAMEGATE_LISTENERS__PUSHER__ADDR", "127.0.0.1:0"),
    ("FRAMEGATE_PROTOCOLS__PUSHER__APPS", "[{ id = '1', key = 'key', secret = 's', topic_prefix = '' }]"),
];
pub(crate) const SOCKET_PATH: &str = "/app/key?protocol=7";
pub(crate) const SUBSCRIBED: &str = "subscription_succeeded";
const EVENTS_PATH: &str = "/apps/1/events";

/// Returns the handshake of a client of a public channel.
pub(crate) fn handshake(channel: &str) -> Handshake {
    Handshake {
        head_marker: "pusher:connection_established",
        subscribe_message: text_message(&subscribe(channel)),
        ready_marker: SUBSCRIBED,
        ..Handshake::get(SOCKET_PATH, &upgrade(""))
    }
}

/// Returns the message that subscribes to a public channel.
pub(crate) fn subscribe(channel: &str) -> String {
    json!({"event": "pusher:subscribe", "data": {"channel": channel}}).to_string()
}

/// Returns the message that joins a presence channel.
pub(crate) fn join(channel: &str, socket_id: &str, user_id: u64) -> io::Result<String> {
    let member = json!({"user_id": user_id}).to_string();
    let auth = format!("key:{}", sign(&format!("{socket_id}:{channel}:{member}"))?);
    let data = json!({"channel": channel, "auth": auth, "channel_data": member});
    Ok(json!({"event": "pusher:subscribe", "data": data}).to_string())
}

/// Returns the request that triggers an event. Its signature is valid only for `data`, and for ten minutes.
pub(crate) fn trigger(channel: &str, data: &[u8]) -> io::Result<Post> {
    let start = format!(r#"{{"name":"bench","channel":"{channel}","data":""#);
    let after = "\"}";
    let body = format!("{start}{}{after}", String::from_utf8_lossy(data));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?.as_secs();
    let md5 = digest(&["-md5"], &body)?;
    let query = format!("auth_key=key&auth_timestamp={now}&auth_version=1.0&body_md5={md5}");
    let signature = sign(&format!("POST\n{EVENTS_PATH}\n{query}"))?;
    let before = format!(
        "POST {EVENTS_PATH}?{query}&auth_signature={signature} HTTP/1.1\r\nHost: bench\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{start}",
        body.len()
    );
    Ok(Post { before, after })
}

fn sign(text: &str) -> io::Result<String> {
    digest(&["-sha256", "-hmac", "s"], text)
}

/// Returns a digest in hexadecimal. A run needs only a few, so starting `openssl` for each is fast enough.
fn digest(options: &[&str], text: &str) -> io::Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, text)?;
    let line = output(Command::new("openssl").args(["dgst", "-r"]).args(options).arg(file.path()))?;
    Ok(line.chars().take_while(char::is_ascii_hexdigit).collect())
}
