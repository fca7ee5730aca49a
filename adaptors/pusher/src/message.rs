//! The JSON messages of the WebSocket protocol, and its error codes.

use std::borrow::Cow;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// After a close code below 4100, a client gives up. Below 4200 it backs off, and below 4300 it reconnects at once.
pub(crate) mod code {
    pub(crate) const UNKNOWN_APP: u16 = 4001;
    pub(crate) const UNSUPPORTED_VERSION: u16 = 4007;
    pub(crate) const UNAUTHORIZED: u16 = 4009;
    pub(crate) const RECONNECT_LATER: u16 = 4100;
    pub(crate) const CLIENT_EVENT_REJECTED: u16 = 4301;
}

/// A message from a client.
#[derive(Deserialize)]
pub(crate) struct ClientMessage<'a> {
    pub(crate) event: String,
    pub(crate) channel: Option<String>,
    #[serde(borrow)]
    pub(crate) data: Option<&'a RawValue>,
}

/// Returns the content of a JSON string, or the text of any other value. Libraries send `data` in either form.
pub(crate) fn unquote(value: &RawValue) -> Cow<'_, str> {
    serde_json::from_str::<String>(value.get()).map_or(Cow::Borrowed(value.get()), Cow::Owned)
}

/// Encodes an event of a channel. The server's `data` is a string, which usually contains JSON.
pub(crate) fn channel_event(event: &str, channel: &str, data: &str) -> Bytes {
    json!({"event": event, "channel": channel, "data": data}).to_string().into()
}

pub(crate) fn send(message: Bytes, out: &mut Outbound) {
    out.put_bytes(message);
    out.end_packet();
}

/// Sends an event that belongs to no channel.
pub(crate) fn send_event(event: &str, data: &Value, out: &mut Outbound) {
    send(json!({"event": event, "data": data.to_string()}).to_string().into(), out);
}

/// The content of a `pusher:error`.
pub(crate) struct ClientError {
    pub(crate) code: Option<u16>,
    pub(crate) message: String,
}

impl ClientError {
    pub(crate) fn new(code: u16, message: impl Into<String>) -> Self {
        Self { code: Some(code), message: message.into() }
    }

    /// Logs the error, and sends it to the client. Unlike in other events, `data` is an object.
    pub(crate) fn report(&self, out: &mut Outbound) {
        out.log_error(&self.message);
        let event = json!({"event": "pusher:error", "data": {"code": self.code, "message": self.message}});
        send(event.to_string().into(), out);
    }
}

impl From<String> for ClientError {
    fn from(message: String) -> Self {
        Self { code: None, message }
    }
}

impl From<serde_json::Error> for ClientError {
    fn from(error: serde_json::Error) -> Self {
        // The text may quote a value of any length.
        let reason = error.to_string();
        format!("invalid message: {reason:.200}").into()
    }
}
