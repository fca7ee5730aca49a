//! Tests of the topic stream over a channel instead of a broker.

use std::pin::Pin;
use std::task::ready;
use std::time::Duration;

use framegate_adaptor_api::http::Clocks;
use framegate_adaptor_api::internal::LastEventsDeadline;
use framegate_broker::{Envelope, FeedEvent, Name, Offset, Origin, TopicId};
use framegate_frame::{Frame as Message, FrameKind, Limits};
use http_body::Body as _;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::*;
use crate::sse::body::{StreamBody, StreamOptions};
use crate::sse::encode::tests::parse;

/// A feed that ends, as at broker shutdown, when its sender is dropped.
struct ChannelFeed(mpsc::UnboundedReceiver<FeedItem>);

impl Feed for ChannelFeed {
    fn poll_next(&mut self, context: &mut Context<'_>, into: &mut Vec<FeedItem>, max: usize) -> Poll<bool> {
        match ready!(self.0.poll_recv(context)) {
            None => return Poll::Ready(false),
            Some(item) => into.push(item),
        }
        while into.len() < max {
            let Ok(item) = self.0.try_recv() else { break };
            into.push(item);
        }
        Poll::Ready(true)
    }
}

struct Stream {
    body: StreamBody<TopicSource<ChannelFeed>>,
    items: Option<mpsc::UnboundedSender<FeedItem>>,
    stop: watch::Sender<bool>,
    last_events: Arc<LastEventsDeadline>,
}

fn open(heartbeat: Option<u64>, lifetime: Option<u64>) -> Stream {
    let (items, receiver) = mpsc::unbounded_channel();
    let (stop, stopping) = watch::channel(false);
    let last_events = Arc::default();
    let options = StreamOptions {
        opening: Bytes::from_static(b"retry: 3000\n:\n"),
        last_events: Arc::clone(&last_events),
        id: "1".into(),
        broker: None,
        has_control: true,
        clocks: Clocks::new(heartbeat.map(Duration::from_secs), lifetime.map(Duration::from_secs), stopping),
    };
    let format = Format { is_typed: true, is_bare: false };
    let source =
        TopicSource::new(ChannelFeed(receiver), "a.0:0".parse().unwrap(), format, Codec::for_tests());
    let user = Principal::unrestricted(Name::from_static("ann"));
    Stream { body: StreamBody::new(source, &user, options), items: Some(items), stop, last_events }
}

impl Stream {
    fn send(&self, item: FeedItem) {
        self.items.as_ref().unwrap().send(item).unwrap();
    }

    async fn next(&mut self) -> Option<Bytes> {
        std::future::poll_fn(|context| Pin::new(&mut self.body).poll_frame(context))
            .await
            .map(|frame| frame.unwrap().into_data().unwrap())
    }

    async fn text(&mut self) -> String {
        String::from_utf8(self.next().await.unwrap().to_vec()).unwrap()
    }
}

fn event(n: u64, data: &[u8]) -> Arc<FeedEvent> {
    let attributes =
        [("id", "x"), ("source", "/t"), ("type", "com.x"), ("datacontenttype", "application/json")];
    let frame = Message::build(FrameKind::Event, attributes, data, &Limits::GATEWAY).unwrap();
    let origin = Origin { vhost: Name::from_static("/"), name: Name::from_static("t"), id: 1, seq: n };
    let cursor: Cursor = format!("a.0:{n}").parse().unwrap();
    Arc::new(FeedEvent::new(
        Name::from_static("t"),
        Some((TopicId(1), Offset(n))),
        cursor,
        Envelope::default(),
        frame,
        origin,
    ))
}

#[tokio::test]
async fn single_events_are_shared_and_bursts_are_coalesced() {
    let mut a = open(None, None);
    let mut b = open(None, None);
    assert_eq!(a.text().await, "retry: 3000\n:\n");
    b.next().await;
    let first = event(1, b"1");
    a.send(FeedItem::Event(Arc::clone(&first)));
    b.send(FeedItem::Event(Arc::clone(&first)));
    let bytes_a = a.next().await.unwrap();
    let bytes_b = b.next().await.unwrap();
    assert_eq!(bytes_a.as_ptr(), bytes_b.as_ptr(), "encoded once, written twice");
    for n in 2..=4 {
        a.send(FeedItem::Event(event(n, b"{\r\n\"a\":\r1}")));
    }
    let events = parse(&a.text().await);
    assert_eq!(events.len(), 3);
    assert_eq!((events[0].0.as_str(), events[2].2.as_str()), ("com.x", "a.0:4"));
    assert!(serde_json::from_str::<serde_json::Value>(&events[0].1).is_ok(), "{events:?}");
}

#[tokio::test]
async fn large_events_are_not_coalesced() {
    let mut stream = open(None, None);
    stream.next().await;
    let large = format!("\"{}\"", "x".repeat(70_000));
    stream.send(FeedItem::Event(event(1, b"1")));
    stream.send(FeedItem::Event(event(2, large.as_bytes())));
    stream.send(FeedItem::Event(event(3, b"3")));
    let mut all = String::new();
    let mut sizes = Vec::new();
    for _ in 0..3 {
        let text = stream.text().await;
        sizes.push(text.len());
        all.push_str(&text);
    }
    assert!(sizes[0] < 1000 && sizes[1] > 70_000 && sizes[2] < 1000, "{sizes:?}");
    assert_eq!(
        parse(&all).iter().map(|event| event.2.clone()).collect::<Vec<_>>(),
        ["a.0:1", "a.0:2", "a.0:3"]
    );
}

#[tokio::test]
async fn loss_notice_carries_the_resume_cursor() {
    let mut stream = open(None, None);
    stream.next().await;
    let resumed_from: Cursor = "a.0:9".parse().unwrap();
    stream.send(FeedItem::Lost { requested: Some("old\n".to_owned()), resumed_from });
    stream.send(FeedItem::Event(event(10, b"1")));
    let events = parse(&stream.text().await);
    assert_eq!((events[0].0.as_str(), events[0].2.as_str()), ("framegate", "a.0:9"));
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&events[0].1).unwrap(),
        json!({"lost": true, "requested": "old\n", "resumedFrom": "a.0:9"})
    );
    assert_eq!(events[1].0, "com.x");
}

#[tokio::test]
async fn undeliverable_events_are_skipped() {
    let mut stream = open(None, None);
    stream.next().await;
    let chunk = event(1, b"1");
    let frame = Message::build(FrameKind::StreamChunk, [("sid", "x")], b"", &Limits::GATEWAY).unwrap();
    let chunk = FeedEvent::new(
        chunk.topic.clone(),
        chunk.kept,
        chunk.cursor,
        Envelope::default(),
        frame,
        chunk.origin.clone(),
    );
    stream.send(FeedItem::Event(Arc::new(chunk)));
    stream.send(FeedItem::Event(event(2, b"2")));
    assert_eq!(parse(&stream.text().await).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn idle_stream_sends_heartbeats_until_its_lifetime_ends() {
    let mut stream = open(Some(20), Some(50));
    stream.next().await;
    let start = Instant::now();
    assert_eq!(stream.text().await, ": heartbeat\n");
    assert_eq!(stream.text().await, ": heartbeat\n");
    assert_eq!(start.elapsed().as_secs(), 40);
    let end = parse(&stream.text().await);
    assert_eq!(end[0].0, "framegate");
    assert!(end[0].1.contains("lifetime_over"), "{end:?}");
    assert_eq!(stream.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn stream_with_a_backlog_ends_with_its_lifetime() {
    let mut stream = open(None, Some(50));
    stream.next().await;
    stream.send(FeedItem::Event(event(1, b"1")));
    tokio::time::advance(Duration::from_secs(50)).await;
    let end = parse(&stream.text().await);
    assert!(end[0].1.contains("lifetime_over"), "{end:?}");
    assert_eq!(stream.next().await, None);
}

#[tokio::test]
async fn shutdown_sends_a_closing_event() {
    let mut stream = open(None, None);
    stream.next().await;
    stream.stop.send(true).unwrap();
    let text = stream.text().await;
    assert!(text.ends_with("\n\n") && text.contains("draining"), "{text}");
    assert_eq!(stream.next().await, None);
    let mut stream = open(None, None);
    stream.next().await;
    stream.items = None;
    assert!(stream.text().await.contains("draining"), "the broker has stopped");
    assert_eq!(stream.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_stop_sends_the_waiting_events_for_a_limited_time() {
    let count = 3 * STREAM_ITEMS_MAX;
    for (pause_s, expected) in [(0, count), (7, count), (9, STREAM_ITEMS_MAX)] {
        let mut stream = open(None, None);
        stream.next().await;
        for n in 1..=count {
            stream.send(FeedItem::Event(event(n as u64, b"1")));
        }
        stream.last_events.set(tokio::time::Instant::now() + Duration::from_secs(8));
        stream.stop.send(true).unwrap();
        let mut text = stream.text().await;
        tokio::time::advance(Duration::from_secs(pause_s)).await;
        while let Some(bytes) = stream.next().await {
            text.push_str(std::str::from_utf8(&bytes).unwrap());
        }
        let mut events = parse(&text);
        assert!(events.pop().unwrap().1.contains("draining"));
        assert_eq!(events.len(), expected);
    }
}
