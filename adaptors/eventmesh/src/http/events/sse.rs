//! Serves `GET /events/stream` as Server-Sent Events.
//!
//! Each event has a single `data:` line, because the SDKs parse line by line.

use axum::body::Body;
use axum::http::Response;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::http::sse::Event;
use futures_util::stream::{StreamExt as _, iter, unfold};

use crate::http::response::event_stream;
use crate::http::state::HttpState;
use crate::subscriptions::stream::Stream;

pub(super) fn serve(state: &HttpState, stream: Stream) -> Response<Body> {
    let events = unfold(stream, |mut stream| async { Some((next_batch(&mut stream).await?, stream)) });
    event_stream(&state.context, iter([Bytes::from_static(b": subscribed\n\n")]).chain(events))
}

async fn next_batch(stream: &mut Stream) -> Option<Bytes> {
    let mut out = BytesMut::new();
    while out.is_empty() {
        let event = stream.next().await;
        for delivery in stream.handle_event(event).await.ok()? {
            Event::new().id(delivery.id.as_str()).put(&mut out, delivery.json.as_bytes());
        }
    }
    Some(out.freeze())
}
