//! Encodes reply packets of the form `{ok, ..., reqId}` and converts them to JSON for HTTP and WebSocket
//! clients.

mod event;
pub(crate) mod job;

use bytes::{BufMut as _, Bytes};
pub(crate) use event::{EventFilter, previous_state, put_job_event};
use framegate_adaptor_api::session::{Chunk, Outbound};
use serde_json::json;

use crate::adaptor::parse_fields;
use crate::codec::{Framing, MapWriter, Packet, Raw, next_packet, to_bounded_json, to_json_lossy};
use crate::limits::{ERROR_BYTES_MAX, JSON_BYTES_MAX, REQ_ID_BYTES_MAX};

/// A request's optional `reqId`. It can be any value and is echoed verbatim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ReqId(Option<Box<[u8]>>);

impl ReqId {
    pub(crate) fn new(raw: Option<Raw<'_>>) -> Self {
        Self(raw.filter(|raw| raw.bytes().len() <= REQ_ID_BYTES_MAX).map(|raw| raw.bytes().into()))
    }

    fn put(&self, map: &mut MapWriter<'_>) {
        if let Some(bytes) = &self.0 {
            map.name("reqId").put_slice(bytes);
        }
    }
}

/// Writes a successful reply with the fields that `payload` writes.
pub(crate) fn put_ok(req_id: &ReqId, out: &mut Outbound, payload: impl FnOnce(&mut MapWriter<'_>)) {
    put_ok_spliced(req_id, out, |map, _| payload(map));
}

/// Bytes that belong at `offset` of the output buffer but are sent without being copied into it.
pub(crate) struct Splice {
    offset: usize,
    bytes: Bytes,
}

/// Like `put_ok`, but `payload` may also add splices, in order.
pub(crate) fn put_ok_spliced(
    req_id: &ReqId,
    out: &mut Outbound,
    payload: impl FnOnce(&mut MapWriter<'_>, &mut Vec<Splice>),
) {
    let mut splices = Vec::new();
    let buffer = out.buffer();
    let packet = Packet::begin(buffer);
    let mut map = MapWriter::begin(buffer);
    map.bool("ok", true);
    payload(&mut map, &mut splices);
    req_id.put(&mut map);
    map.end();
    end_spliced(req_id, out, packet, splices);
}

/// The part of [`put_ok_spliced`] that is compiled only once.
fn end_spliced(req_id: &ReqId, out: &mut Outbound, packet: Packet, splices: Vec<Splice>) {
    let buffer = out.buffer();
    if !packet.end(buffer, splices.iter().map(|splice| splice.bytes.len()).sum()) {
        return put_error(req_id, "Reply exceeds maximum frame size", out);
    }
    let tails: Vec<_> = splices.iter().rev().map(|splice| buffer.split_off(splice.offset)).collect();
    for (splice, tail) in splices.into_iter().zip(tails.into_iter().rev()) {
        out.put_bytes(splice.bytes);
        out.buffer().unsplit(tail);
    }
    out.end_packet();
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
    // This cannot fail: the error text and the request id are much smaller than the packet limit.
    let _ = packet.end(out.buffer(), 0);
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
    let _ = packet.end(out.buffer(), 0);
    out.end_packet();
}

/// Drains `out` and returns the payload of each packet.
pub(crate) fn take_payloads(out: &mut Outbound) -> Vec<Bytes> {
    let chunks = out.take_chunks().into_iter();
    let chunks: Vec<_> =
        chunks.filter_map(|chunk| if let Chunk::Bytes(bytes) = chunk { Some(bytes) } else { None }).collect();
    // A packet with splices spans several chunks.
    let output = if let [chunk] = &chunks[..] { chunk.clone() } else { chunks.concat().into() };
    let mut payloads = Vec::new();
    let mut rest = &output[..];
    while let Framing::Complete { payload, bytes } = next_packet(rest) {
        payloads.push(output.slice_ref(payload));
        rest = &rest[bytes..];
    }
    payloads
}

/// Converts a reply to JSON text. The error is the failure reply to send in its place.
pub(crate) fn reply_json(payload: &[u8]) -> Result<String, String> {
    let error = match Raw::parse(payload).map(|raw| to_json_lossy(raw, JSON_BYTES_MAX)) {
        Some(Some(text)) => return Ok(text),
        Some(None) => format!("Reply too large: maximum is {JSON_BYTES_MAX} bytes of JSON"),
        None => "Internal server error".to_owned(),
    };
    let mut failure = json!({"ok": false, "error": error});
    if let Some(id) = parse_fields(payload).raw("reqId").and_then(to_bounded_json) {
        failure["reqId"] = id;
    }
    Err(failure.to_string())
}
