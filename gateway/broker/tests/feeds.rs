//! Topic visibility and resumption, admission control and storage failure, through the public API.

use crate::support::{Client, anyone, frame, name, start_on, text};
use framegate_broker::feed::From;
use framegate_broker::{
    BindTarget, BindingSpec, Broker, BrokerError, Define, FeedItem, Limits, Publish, Query, QueueSpec, Reply,
    Request, RequestId, Subscribe, Subscription,
};
use framegate_storage_memory::MemoryStore;

async fn subscribe(broker: &Broker, from: From) -> Subscription {
    let request = Subscribe { patterns: vec![name("orders.*")], from };
    broker.subscribe(&anyone(), &name("/"), request).await.expect("subscribe failed")
}

async fn next_texts(feed: &mut Subscription, count: usize) -> Vec<String> {
    let mut texts = Vec::new();
    while texts.len() < count {
        let mut items = Vec::new();
        assert!(feed.next(&mut items, count - texts.len()).await);
        for item in items {
            match item {
                FeedItem::Event(event) => texts.push(text(&event.frame)),
                lost => panic!("{lost:?}"),
            }
        }
    }
    texts
}

fn event(topic: &str, body: &str) -> Request {
    Request::Publish(Publish::to_topic(name(topic), frame(body)))
}

#[tokio::test]
async fn a_feed_resumes_after_its_cursor_when_the_broker_was_restarted() {
    let store = MemoryStore::new();
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    for n in 0..5 {
        client.call(event(&format!("orders.{}", n % 2), &n.to_string())).await.expect("publish failed");
    }
    let mut feed = subscribe(&broker, From::Earliest).await;
    assert_eq!(next_texts(&mut feed, 3).await, ["0", "1", "2"]);
    let cursor = feed.cursor().to_string();
    drop((feed, client));
    broker.stop().await.expect("stop failed");
    drop(broker);
    let broker = start_on(&store, Limits::default());
    let mut feed = subscribe(&broker, From::After(cursor)).await;
    assert!(feed.resumed_exactly());
    assert_eq!(next_texts(&mut feed, 2).await, ["3", "4"]);
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn event_is_visible_only_once_durable() {
    let store = MemoryStore::paused();
    let broker = start_on(&store, Limits::default());
    let mut feed = subscribe(&broker, From::Latest).await;
    let mut client = Client::new(&broker);
    let id = client.send(event("orders.1", "a")).await;
    broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await.expect("stats query failed");
    let mut items = Vec::new();
    {
        let mut next = std::pin::pin!(feed.next(&mut items, 1));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(next.as_mut().poll(&mut context).is_pending(), "not durable yet");
    }
    assert_eq!(client.pending(), 0);
    let _flusher = Flusher::start(&store);
    assert_eq!(next_texts(&mut feed, 1).await, ["a"]);
    assert!(matches!(client.reply(id).await, Ok(Reply::Published(p)) if p.offset.is_some()));
}

#[tokio::test]
async fn admission_budget_blocks_only_publishes() {
    let store = MemoryStore::paused();
    let limits = Limits { admission_bytes_max: 16 * 1024, ..Limits::default() };
    let broker = start_on(&store, limits);
    let first = Client::new(&broker);
    let second = Client::new(&broker);
    let body = "x".repeat(12 * 1024);
    let publish =
        || Request::Publish(Publish { persistent: true, ..Publish::new(name(""), name("q"), frame(&body)) });
    let query = || Request::Query(Query::Stats);
    let with_ids = |requests: Vec<Request>| (1..).map(RequestId).zip(requests).collect::<Vec<_>>();
    first.connection.submit(with_ids(vec![declare_queue("q"), publish()])).await.expect("submit failed");
    {
        let requests = with_ids(vec![publish()]);
        let mut waiting = std::pin::pin!(second.connection.submit(requests));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(waiting.as_mut().poll(&mut context).is_pending(), "the budget is used up");
        first.connection.submit(with_ids(vec![query()])).await.expect("queries bypass admission");
        let _flusher = Flusher::start(&store);
        waiting.await.expect("submit failed");
    }
}

#[tokio::test]
async fn wide_fanout_of_empty_messages_uses_up_the_admission_budget() {
    let store = MemoryStore::paused();
    let broker = start_on(&store, Limits { admission_bytes_max: 16 * 1024, ..Limits::default() });
    let first = Client::new(&broker);
    let second = Client::new(&broker);
    let publish = || {
        Request::Publish(Publish {
            persistent: true,
            ..Publish::new(name("amq.topic"), name("k"), frame(""))
        })
    };
    let mut requests = Vec::new();
    for queue in (0..200).map(|n| format!("q{n}")) {
        let target = BindTarget::Queue(name(&queue));
        let binding = BindingSpec {
            exchange: name("amq.topic"),
            target,
            key: name("k"),
            arguments: Default::default(),
        };
        requests.extend([declare_queue(&queue), Request::Define(Define::Bind(binding))]);
    }
    requests.push(publish());
    first.connection.submit((1..).map(RequestId).zip(requests).collect()).await.expect("submit failed");
    // Resets tokio's cooperative budget, which could also leave the next future pending.
    tokio::task::yield_now().await;

    let mut waiting = std::pin::pin!(second.connection.submit(vec![(RequestId(1), publish())]));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(waiting.as_mut().poll(&mut context).is_pending(), "the budget is used up");
    let _flusher = Flusher::start(&store);
    waiting.await.expect("submit failed");
}

/// Makes writes durable in the background until dropped.
struct Flusher(#[expect(dead_code, reason = "its drop ends the thread")] std::sync::Arc<()>);

impl Flusher {
    fn start(store: &MemoryStore) -> Self {
        let alive = std::sync::Arc::new(());
        let store = store.clone();
        let weak = std::sync::Arc::downgrade(&alive);
        std::thread::spawn(move || {
            while weak.strong_count() > 0 {
                store.release(1);
                std::thread::yield_now();
            }
        });
        Self(alive)
    }
}

fn declare_queue(queue: &str) -> Request {
    let spec = QueueSpec { name: name(queue), durable: true, ..Default::default() };
    Request::Define(Define::Queue(spec))
}

#[tokio::test]
async fn storage_failure_is_reported_and_fails_requests() {
    let store = MemoryStore::paused();
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.send(declare_queue("q")).await;
    broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await.expect("stats query failed");
    let mut failure = broker.failure();
    store.fail_next_sync();
    let _flusher = Flusher::start(&store);
    failure.changed().await.expect("failure is reported");
    assert!(failure.borrow().is_some());
    let query = vec![(RequestId(9), Request::Query(Query::Stats))];
    assert!(matches!(client.connection.submit(query).await, Err(BrokerError::StorageFailed)));
    assert!(broker.stop().await.is_err());
}
