//! Streams dashboard events as Server-Sent Events, starting with those that a reconnecting client missed.

use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::connections::Tracked;
use framegate_adaptor_api::http::{Client, Clocks, HttpContext, sse};
use framegate_adaptor_api::sharding::client_stopping;
use futures_util::stream::{self, Stream, StreamExt as _};
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use uuid::Uuid;

use super::response::{json, text};
use super::runner::failure;
use crate::events::{DashboardEvent, Presence, Subscription};
use crate::limits::{HEARTBEAT, SUBSCRIBERS_MAX};
use crate::metrics::Transport;
use crate::services::Services;

const RETRY_MS: u64 = 3000;

/// Opens a stream. `queue` restricts job events to one queue.
pub(super) async fn open(
    context: &HttpContext,
    services: &Services,
    client: Client,
    tracked: Tracked,
    queue: Option<String>,
    last_event_id: Option<u64>,
) -> Response {
    if services.metrics.connections(Transport::Events) >= SUBSCRIBERS_MAX {
        return text(StatusCode::SERVICE_UNAVAILABLE, "text/plain;charset=utf-8", "Too many SSE connections");
    }
    let presence = Presence::new(Transport::Events, services);
    let subscription = match services.hub.subscribe(context, last_event_id).await {
        Ok(subscription) => subscription,
        Err(error) => return json(&failure(&error.to_string()), 503),
    };
    let events = event_stream(subscription, presence).filter_map(move |event| {
        ready(event.view(queue.as_deref(), &client.principal, &client.vhost).map(|event| event.to_sse()))
    });
    tracked.stream(sse::response(
        with_heartbeat(stream::iter([greeting()]).chain(events), client_stopping(&context.stopping)),
        "no-cache",
    ))
}

fn greeting() -> Bytes {
    let data = json!({"connected": true, "clientId": Uuid::now_v7().to_string()});
    let mut buffer = BytesMut::new();
    sse::put_retry(&mut buffer, RETRY_MS);
    sse::Event::new().put(&mut buffer, data.to_string().as_bytes());
    buffer.freeze()
}

/// Returns the missed events followed by live ones. The stream owns `presence`, so the client counts as
/// connected until the response is dropped.
fn event_stream(subscription: Subscription, presence: Presence) -> impl Stream<Item = Arc<DashboardEvent>> {
    let live = stream::unfold((subscription.receiver, presence), |(mut receiver, presence)| async move {
        loop {
            match receiver.recv().await {
                Ok(event) => return Some((event, (receiver, presence))),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    });
    stream::iter(subscription.missed).chain(live)
}

fn with_heartbeat(
    events: impl Stream<Item = Bytes> + Send + 'static,
    stopping: watch::Receiver<bool>,
) -> Body {
    sse::keep_alive(events, Clocks::new(Some(HEARTBEAT), None, stopping), b":heartbeat\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_heartbeats() {
        let (_stop, stopping) = watch::channel(false);
        let mut body = with_heartbeat(stream::pending(), stopping).into_data_stream();
        let start = tokio::time::Instant::now();
        for count in 1..=2 {
            assert_eq!(body.next().await.unwrap().unwrap(), ":heartbeat\n\n");
            assert_eq!(start.elapsed().as_secs(), HEARTBEAT.as_secs() * count);
        }
    }
}
