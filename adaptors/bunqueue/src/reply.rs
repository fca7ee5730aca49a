//! Encodes reply packets of the form `{ok, ..., reqId}` and converts them to JSON for HTTP and WebSocket
//! clients.

use bytes::{BufMut as _, Bytes};
use framegate_adaptor_api::{Chunk, Outbound};
use serde_json::json;

use crate::adaptor::fields_of;
use crate::codec::{Cut, MapWriter, Packet, Raw, json_text, next_packet, small_json, whole};
use crate::limits::{ERROR_BYTES_MAX, JSON_BYTES_MAX};

/// A request's optional `reqId`. It can be any value and is echoed verbatim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ReqId(Option<Box<[u8]>>);

impl ReqId {
    pub(crate) fn of(raw: Option<Raw<'_>>) -> Self {
        Self(raw.map(|raw| raw.bytes().into()))
    }

    fn put(&self, map: &mut MapWriter<'_>) {
        if let Some(bytes) = &self.0 {
            map.name("reqId").put_slice(bytes);
        }
    }
}

/// Writes a successful reply with the fields that `payload` writes.
pub(crate) fn put_ok(req_id: &ReqId, out: &mut Outbound, payload: impl FnOnce(&mut MapWriter<'_>)) {
    let buffer = out.buffer();
    let packet = Packet::begin(buffer);
    let mut map = MapWriter::begin(buffer);
    map.bool("ok", true);
    payload(&mut map);
    req_id.put(&mut map);
    map.end();
    if packet.end(out.buffer()) {
        out.end_packet();
    } else {
        put_error(req_id, "Reply exceeds maximum frame size", out);
    }
}

/// Writes a reply without a payload.
pub(crate) fn put_done(req_id: &ReqId, out: &mut Outbound) {
    put_ok(req_id, out, |_| ());
}

/// Writes a successful reply whose payload is the map `data`.
pub(crate) fn put_data(req_id: &ReqId, out: &mut Outbound, payload: impl FnOnce(&mut MapWriter<'_>)) {
    put_ok(req_id, out, |map| {
        let mut data = map.map("data");
        payload(&mut data);
        data.end();
    });
}

/// Writes an error reply.
pub(crate) fn put_error(req_id: &ReqId, error: &str, out: &mut Outbound) {
    let buffer = out.buffer();
    let packet = Packet::begin(buffer);
    let mut map = MapWriter::begin(buffer);
    map.bool("ok", false);
    map.text("error", &error[..error.floor_char_boundary(ERROR_BYTES_MAX)]);
    req_id.put(&mut map);
    map.end();
    // The text and the request id are bounded far below the limit.
    let _ = packet.end(out.buffer());
    out.end_packet();
}

/// Writes an event: it has neither `ok` nor `reqId`.
pub(crate) fn put_event(out: &mut Outbound, event: impl FnOnce(&mut MapWriter<'_>)) {
    let buffer = out.buffer();
    let packet = Packet::begin(buffer);
    let mut map = MapWriter::begin(buffer);
    map.text("type", "event");
    let mut inner = map.map("event");
    event(&mut inner);
    inner.end();
    map.end();
    let _ = packet.end(out.buffer());
    out.end_packet();
}

/// Drains `out` and returns the payload of each packet.
pub(crate) fn take_payloads(out: &mut Outbound) -> Vec<Bytes> {
    let mut all = Vec::new();
    for chunk in out.take_chunks() {
        let Chunk::Bytes(chunk) = chunk else { continue };
        let mut rest = &chunk[..];
        while let Cut::Whole { payload, bytes } = next_packet(rest) {
            all.push(chunk.slice_ref(payload));
            rest = rest.get(bytes..).unwrap_or_default();
        }
    }
    all
}

/// Converts a reply to JSON text. The error is the failure reply to send in its place.
pub(crate) fn reply_json(payload: &[u8]) -> Result<String, String> {
    let error = match whole(payload).map(|found| json_text(found.raw, JSON_BYTES_MAX)) {
        Some(Some(text)) => return Ok(text),
        Some(None) => format!("Reply too large: maximum is {JSON_BYTES_MAX} bytes of JSON"),
        None => "Internal server error".to_owned(),
    };
    let mut failure = json!({"ok": false, "error": error});
    if let Some(id) = fields_of(payload).raw("reqId").and_then(small_json) {
        failure["reqId"] = id;
    }
    Err(failure.to_string())
}
