//! Server-Sent Events: news to one client, those that it missed first. Holds a few for a client that takes none; then it misses some.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use framegate_adaptor_api::{Client, HttpContext};
use http_body::Frame;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::interval;
use uuid::Uuid;

use super::answer::{json as answer, text};
use super::caller::failure;
use crate::clock::stopped;
use crate::limits::{EVENTS_HELD_MAX, HEARTBEAT, LISTENERS_MAX};
use crate::measures::{MEASURES, Transport};
use crate::news::{Hub, Listener, News, Presence};

/// What a stream of events is of.
pub(crate) struct Wanted {
    /// Jobs of this queue only; None: of all.
    pub(crate) queue: Option<String>,
    /// The last event that the client has seen.
    pub(crate) after: Option<u64>,
}

/// Opens a stream.
pub(crate) async fn open(context: &HttpContext, client: Client, wanted: Wanted) -> Response {
    if MEASURES.connections(Transport::Events) >= LISTENERS_MAX {
        return text(StatusCode::SERVICE_UNAVAILABLE, "text/plain;charset=utf-8", "Too many SSE connections");
    }
    let hub = Hub::of(&context.vhost);
    let presence = Presence::new(Transport::Events, &hub);
    let listener = match hub.listen(context, wanted.after).await {
        Ok(listener) => listener,
        Err(error) => return answer(&failure(&error.to_string()), 503),
    };
    let (events, held) = mpsc::channel(EVENTS_HELD_MAX);
    let hello = json!({"connected": true, "clientId": Uuid::now_v7().to_string()});
    // the channel is new and has room
    let _ = events.try_send(Bytes::from(format!("retry: 3000\ndata: {hello}\n\n")));
    let stopping = context.stopping.clone();
    let queue = wanted.queue;
    let view = move |news: Arc<News>| news.view(queue.as_deref(), &client.principal, &client.vhost);
    tokio::spawn(async move {
        tokio::select! {
            () = follow(listener, view, &events) => {}
            () = events.closed() => {}
            () = stopped(stopping) => {}
        }
        drop(presence);
    });
    let mut response = Response::new(Body::new(Held(held)));
    for (name, value) in [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Until the client takes no more.
async fn follow(
    mut listener: Listener,
    view: impl Fn(Arc<News>) -> Option<Arc<News>>,
    events: &mpsc::Sender<Bytes>,
) {
    for news in listener.missed.into_iter().filter_map(&view) {
        if events.send(news.event()).await.is_err() {
            return;
        }
    }
    let mut beats = interval(HEARTBEAT);
    beats.reset();
    loop {
        let bytes = tokio::select! {
            news = listener.news.recv() => match news.map(&view) {
                Ok(Some(news)) => news.event(),
                Ok(None) | Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            },
            _ = beats.tick() => Bytes::from_static(b":heartbeat\n\n"),
        };
        if events.send(bytes).await.is_err() {
            return;
        }
    }
}

/// A body of what comes.
struct Held(mpsc::Receiver<Bytes>);

impl http_body::Body for Held {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_without_news_shows_that_it_lives() {
        let (_news, news) = broadcast::channel(1);
        let (events, mut held) = mpsc::channel(1);
        tokio::spawn(async move {
            let listener = Listener { news, missed: Vec::new() };
            follow(listener, Some, &events).await;
        });
        let start = Instant::now();
        for beat in 1..=2 {
            assert_eq!(held.recv().await.as_deref(), Some(&b":heartbeat\n\n"[..]));
            assert_eq!(start.elapsed().as_secs(), HEARTBEAT.as_secs() * beat);
        }
    }
}
