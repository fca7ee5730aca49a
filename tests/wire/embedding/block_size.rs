//! A backend's block size limits new input. It never makes stored data stop the server.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use framegate::Gateway;
use framegate::api::Client;
use framegate_broker::{
    AMQ_EVENT, Arguments, BindTarget, BindingSpec, BrokerError, ConsumerId, Define, Delivery, Effect, Fetch,
    JobOptions, JobRequest, Lease, Name, NewDependencies, NewJob, NewSchedule, Outcome, Overflow, Publish,
    QueueProperties, QueueSpec, Reply, Request, RequestId, Settle, StoreBatch, Timing,
};
use framegate_frame::{Frame, FrameKind, Limits};
use harness::http::{self};
use harness::wait::wait_until;
use serde_json::{Value, json};

use super::backends::{Minimal, declare, frame, name, to_queue};
use super::{http_address, with_http};

const LARGE_BLOCK_BYTES: usize = 64 * 1024;
const SMALL_BLOCK_BYTES: usize = 8 * 1024;
/// Fits only a large block.
const BODY_BYTES: usize = 40_000;

async fn start(store: &Arc<Minimal>, config: &str) -> (Gateway, Client) {
    let gateway = with_http().config(config).storage(store.clone()).start().await.expect("a start");
    let client = gateway.client("/").expect("a client");
    (gateway, client)
}

async fn restart_with_small_blocks(
    gateway: Gateway,
    store: &Arc<Minimal>,
    config: &str,
) -> (Gateway, Client) {
    gateway.shutdown().await.expect("a clean stop");
    store.set_block_bytes_max(SMALL_BLOCK_BYTES);
    start(store, config).await
}

async fn define(client: &Client, queue: &'static str, durable: bool, properties: QueueProperties) {
    let queue = QueueSpec { name: name(queue), durable, properties, ..QueueSpec::default() };
    client.call(Request::Define(Define::Queue(queue))).await.expect("a queue");
}

async fn fetch(client: &Client, queue: &'static str) -> Delivery {
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: name(queue),
        max: 1,
        wait_ms: 20_000,
        auto_ack: false,
        lease_ms: Some(60_000),
        tokens: true,
    };
    match client.call(Request::Fetch(fetch)).await {
        Ok(Reply::Fetched { mut messages, .. }) => messages.pop().expect("a message"),
        other => panic!("{other:?}"),
    }
}

async fn push_job(client: &Client, bytes: usize) -> Result<Reply, BrokerError> {
    let job = NewJob {
        queue: name("jobs"),
        id: None,
        frame: frame(bytes),
        delay_ms: 0,
        created_ms: None,
        options: JobOptions::default(),
        dependencies: NewDependencies::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    };
    client.call(Request::Job(Box::new(JobRequest::Push(vec![job])))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_leaves_a_body_that_no_longer_fits_a_block() {
    let store = Minimal::new(LARGE_BLOCK_BYTES);
    let (gateway, client) = start(&store, "").await;
    for (queue, bytes) in [("large", BODY_BYTES), ("small", 100), ("dropped", 100)] {
        declare(&gateway, "/", queue).await;
        client.publish(to_queue(queue, bytes)).await.expect("a confirm");
    }
    for _ in 0..40 {
        client.publish(to_queue("dropped", BODY_BYTES)).await.expect("a confirm");
    }
    client.call(Request::Define(Define::Purge(name("dropped")))).await.expect("a purge");

    let (gateway, client) =
        restart_with_small_blocks(gateway, &store, "limits.snapshot_every_ms = 100").await;
    let relocated = &client.broker.admin().metrics().relocated_bodies;
    wait_until("the relocation", || (relocated.load(Ordering::Relaxed) > 0).then_some(()));
    client.publish(to_queue("small", 100)).await.expect("a confirm");
    assert_eq!(fetch(&client, "large").await.frame.data().len(), BODY_BYTES);
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_share_a_body_that_no_longer_fits_a_block() {
    let forwards_to = |queue| QueueProperties {
        dead_letter_exchange: Some(Name::default()),
        dead_letter_key: Some(name(queue)),
        ..QueueProperties::default()
    };
    let full = QueueProperties {
        bytes_max: Some(1),
        overflow: Overflow::RejectPublishDeadLetter,
        ..forwards_to("end")
    };
    // The byte limit makes the broker read the body, which the small cache then has to evict.
    let limited = QueueProperties { bytes_max: Some(1 << 20), ..QueueProperties::default() };
    for (durable, properties, last) in [(true, full, "end"), (false, limited, "target")] {
        let store = Minimal::new(LARGE_BLOCK_BYTES);
        let (gateway, client) = start(&store, "").await;
        define(&client, "source", true, forwards_to("target")).await;
        declare(&gateway, "/", "end").await;
        client.publish(to_queue("source", BODY_BYTES)).await.expect("a confirm");

        let (gateway, client) =
            restart_with_small_blocks(gateway, &store, "limits.cache_bytes_max = 4096").await;
        define(&client, "target", durable, properties).await;
        let lease = Lease::Token(fetch(&client, "source").await.token.expect("a token"));
        let reject = Settle::new(lease, Outcome::Reject).with_reply();
        client.call(Request::Settle(reject)).await.expect("a rejection");
        let path = format!("/admin/v1/queues/{last}");
        wait_until("the dead letter", || {
            (http::Client::new(&http_address(&gateway)).fetch(&path).json()["ready"] == 1).then_some(())
        });
        assert_eq!(fetch(&client, last).await.frame.data().len(), BODY_BYTES);
        gateway.shutdown().await.expect("a clean stop");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_pushes_no_job_that_exceeds_a_block() {
    let store = Minimal::new(LARGE_BLOCK_BYTES);
    let (gateway, client) = start(&store, "").await;
    for (queue, bytes) in [("large", BODY_BYTES), ("small", 100)] {
        let what = Box::new(NewSchedule {
            queue: name(queue),
            frame: frame(bytes),
            delay_ms: 0,
            options: JobOptions::default(),
            timing: Timing::Every(100),
            runs_max: None,
            skips_missed: false,
            needs_worker: false,
        });
        let schedule = JobRequest::Schedule { name: queue.into(), what, at_once: true };
        client.call(Request::Job(Box::new(schedule))).await.expect("a schedule");
    }
    let (gateway, client) = restart_with_small_blocks(gateway, &store, "").await;
    let counters = client.broker.admin().message_counters();
    let before = counters.added();
    let mut failure = client.broker.failure();
    wait_until("further runs", || {
        assert!(failure.borrow_and_update().is_none(), "the store has failed");
        (counters.added() >= before + 3).then_some(())
    });
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_skips_a_job_whose_event_would_exceed_a_block() {
    let config = "[[routes]]\nfrom = 'jobs:jobs'\nto = 'topic:done'";
    let (gateway, client) = start(&Minimal::new(SMALL_BLOCK_BYTES), config).await;
    let Err(BrokerError::TooLarge { bytes, max }) = push_job(&client, SMALL_BLOCK_BYTES).await else {
        panic!("expected a refusal");
    };
    // The event also has the job's id and reply address.
    let largest = SMALL_BLOCK_BYTES - usize::try_from(bytes - max).expect("a size");
    for bytes in [largest, 100] {
        push_job(&client, bytes).await.expect("a job");
    }
    let count = |path| {
        http::Client::new(&http_address(&gateway)).fetch(path).json()["messages"]
            .as_array()
            .map_or(0, Vec::len)
    };
    wait_until("the small job", || (count("/admin/v1/topics/done/messages") == 1).then_some(()));
    assert_eq!(count("/admin/v1/queues/jobs/messages"), 1);
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_or_session_value_that_exceeds_a_block_is_refused() {
    let (gateway, client) = start(&Minimal::new(SMALL_BLOCK_BYTES), "").await;
    let put_policy = |bytes: usize| {
        // A quote takes two bytes in JSON.
        let policy = json!({"pattern": "\"".repeat(bytes / 2), "definition": {"max-length": 1}});
        http::Client::new(&http_address(&gateway)).admin().send("PUT /policies/p", &policy)
    };
    let refusal = put_policy(SMALL_BLOCK_BYTES);
    assert_eq!(refusal.status, 413, "{}", refusal.text());
    assert_eq!(http::Client::new(&http_address(&gateway)).admin().fetch("/policies/p").status, 404);
    assert_eq!(put_policy(SMALL_BLOCK_BYTES / 2).status, 201);

    let (connection, mut outbox) = client.connect("test").expect("a connection");
    for (id, bytes) in [(1, SMALL_BLOCK_BYTES), (2, SMALL_BLOCK_BYTES / 2)] {
        let mut batch = StoreBatch::default();
        batch.put("key", &vec![7; bytes]);
        connection.submit_commits("test", vec![(RequestId(id), batch)]).await.expect("a submission");
        let effects = tokio::time::timeout(Duration::from_secs(20), outbox.recv()).await.expect("a reply");
        match (id, effects.as_deref()) {
            (1, Some([Effect::Reply(_, Err(BrokerError::TooLarge { .. }))]))
            | (2, Some([Effect::Reply(_, Ok(_))])) => {}
            other => panic!("{other:?}"),
        }
    }
    drop((connection, outbox));
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_event_that_exceeds_a_block_is_counted() {
    let (gateway, client) = start(&Minimal::new(SMALL_BLOCK_BYTES), "").await;
    for queue in ["q", "events"] {
        declare(&gateway, "/", queue).await;
    }
    let binding = BindingSpec {
        exchange: name(AMQ_EVENT),
        target: BindTarget::Queue(name("events")),
        key: name("message.published"),
        arguments: Arguments::default(),
    };
    client.call(Request::Define(Define::Bind(binding))).await.expect("a binding");
    // An event has the message's id twice.
    for id in ["x".repeat(5000).as_str(), "short"] {
        let frame = Frame::build(FrameKind::Event, [("id", id)], b"", &Limits::GATEWAY).expect("a frame");
        client.publish(Publish::new(Name::default(), name("q"), frame)).await.expect("a confirm");
    }
    assert_eq!(fetch(&client, "events").await.frame.attr("subject"), Some("short"));
    let metrics = http::Client::new(&http_address(&gateway)).fetch("/metrics").text();
    let counter = metrics.lines().find(|line| line.starts_with("framegate_events_dropped_total"));
    assert!(counter.is_some_and(|line| line.ends_with(" 1")), "{counter:?}");
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_card_that_exceeds_a_block_is_refused_and_changes_nothing() {
    let (gateway, _) = start(&Minimal::new(SMALL_BLOCK_BYTES), "").await;
    let put = |description: &str| {
        http::Client::new(&http_address(&gateway))
            .send("PUT /a2a/agents/a/card", &json!({"name": "a", "description": description}))
            .status
    };
    let description = || {
        http::Client::new(&http_address(&gateway)).fetch("/a2a/agents").json()["agents"][0]["card"]["description"].clone()
    };
    let long = "x".repeat(SMALL_BLOCK_BYTES);
    assert_eq!((put(&long), description()), (400, Value::Null));
    assert_eq!(put("short"), 200);
    assert_eq!((put(&long), description()), (400, json!("short")));
    gateway.shutdown().await.expect("a clean stop");
}
