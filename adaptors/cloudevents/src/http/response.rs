//! Constructors for successful responses.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::http::{HttpContext, SegmentedBody};
use framegate_adaptor_api::session::Reservation;
use serde_json::Value;

use crate::codec::ChunkedEvent;
use crate::event::join_batch;

const EVENT: &str = "application/cloudevents+json";
pub(super) const BATCH: &str = "application/cloudevents-batch+json";

pub(crate) fn typed_response(content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

struct Charged {
    json: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Returns a JSON response that counts against the memory budget until it has been sent.
pub(crate) fn charged_json(http: &HttpContext, mut json: Vec<u8>) -> Response<Body> {
    json.shrink_to_fit();
    let mut reservation = http.budget.reservation();
    reservation.set(json.capacity());
    let bytes = Bytes::from_owner(Charged { json, _reservation: reservation });
    // The server would copy a single chunk at once, which ends the charge.
    typed_response("application/json", Body::new(SegmentedBody::new([bytes])))
}

/// Adds the loss notice of a response that is not a stream, if events from the requested start on may be missing.
pub(crate) fn with_loss_notice(mut response: Response<Body>, is_lost: bool) -> Response<Body> {
    if is_lost {
        response.headers_mut().insert("x-framegate-resume", HeaderValue::from_static("gap"));
    }
    response
}

pub(crate) fn json_response(status: StatusCode, body: &Value) -> Response<Body> {
    let mut response = typed_response("application/json", body.to_string());
    *response.status_mut() = status;
    response
}

/// Returns a 202 response with a JSON body. `headers` is an empty map, whose allocations are reused.
pub(crate) fn accepted_response(mut headers: HeaderMap, json: Bytes) -> Response<Body> {
    headers.insert(header::CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    let mut response = Response::new(json.into());
    *response.status_mut() = StatusCode::ACCEPTED;
    *response.headers_mut() = headers;
    response
}

/// Returns events in the JSON batch format. The body is streamed if any of them is large.
pub(crate) fn batch_response(events: Vec<ChunkedEvent>) -> Response<Body> {
    if events.iter().all(|event| event.rest.is_none()) {
        return typed_response(BATCH, join_batch(events.iter().map(|event| &event.head)));
    }
    let chunks = events.into_iter().enumerate().flat_map(|(index, event)| {
        let separator = Bytes::from(if index == 0 { "[" } else { "," });
        [separator, event.head].into_iter().chain(event.rest.into_iter().flatten())
    });
    typed_response(BATCH, streamed(chunks.chain([Bytes::from("]")])))
}

/// Returns one structured event. The body is streamed if it is large.
pub(crate) fn event_response(event: ChunkedEvent) -> Response<Body> {
    match event.rest {
        None => typed_response(EVENT, event.head),
        Some(rest) => typed_response(EVENT, streamed([event.head].into_iter().chain(rest))),
    }
}

fn streamed(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Body {
    Body::from_stream(futures_util::stream::iter(chunks.map(Ok::<_, Infallible>)))
}

/// Adds warnings as headers, for a response whose body has no place for them.
pub(crate) fn append_warnings(headers: &mut HeaderMap, warnings: &Warnings) {
    for warning in warnings.as_slice().iter().filter_map(|text| HeaderValue::from_str(text).ok()) {
        headers.append("framegate-warning", warning);
    }
}
