//! Large messages delay only their own publisher, and their bodies are not copied into the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::{Client, name};
use bytes::Bytes;
use framegate_broker::{
    Answer, BackoffStrategy, Broker, Config, ConsumerId, JobBackoff, JobChange, JobOptions, JobPull,
    JobReply, JobRequest, Limits, NewJob, Outcome, Publish, Query, Reply, Request, unreadable,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::{ShardId, ShardStore};
use framegate_storage_journal::{Journal, Options};

const MIB: usize = 1 << 20;
const LARGE_MESSAGES: usize = 10;

fn start(journal: &Arc<Journal>) -> Broker {
    let store: Arc<dyn ShardStore> = Arc::clone(journal) as Arc<dyn ShardStore>;
    // Snapshot often, so that space is reclaimed during the test.
    let limits = Limits { snapshot_every_ms: 100, disk_free_min_bytes: 0, ..Limits::default() };
    Broker::start(store, Config { limits, ..Config::default() }).expect("start failed")
}

fn frame_of_size(bytes: usize) -> Frame {
    let mut data = vec![0; bytes];
    data.iter_mut().enumerate().for_each(|(index, byte)| *byte = (index / 7) as u8);
    let attributes = [("datacontenttype", "application/octet-stream")];
    Frame::build(FrameKind::Event, attributes, &data, &FrameLimits::GATEWAY).expect("invalid frame")
}

async fn publish(broker: Broker, frame: Frame) {
    let mut client = Client::new(&broker);
    let publish = Publish::new(name(""), name("large"), frame);
    let publish = Publish { persistent: true, answer: Answer::Reply, ..publish };
    client.call(Request::Publish(publish)).await.expect("publish failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_publishes_do_not_delay_small_confirms() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let open = || Arc::new(Journal::open(Options::new(dir.path())).expect("open failed"));
    let journal = open();
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    client.declare("large").await;
    client.declare("small").await;
    let frame = frame_of_size(64 * MIB);
    let pending = Arc::new(AtomicUsize::new(LARGE_MESSAGES));
    for _ in 0..LARGE_MESSAGES {
        let broker = broker.clone();
        let frame = frame.clone();
        let pending = Arc::clone(&pending);
        tokio::spawn(async move {
            publish(broker, frame).await;
            pending.fetch_sub(1, Ordering::Release);
        });
    }
    // Measure how much the log grows between a small publish and its confirm.
    let log_size = || journal.usage(ShardId(0)).log_bytes;
    let mut max_growth = 0;
    let mut confirmed = 0;
    while pending.load(Ordering::Acquire) > 0 {
        let before = log_size();
        client.put("small", "a small one").await;
        max_growth = max_growth.max(log_size() - before);
        confirmed += 1;
    }
    println!("{confirmed} small confirms; the log grew by at most {max_growth} bytes during one");
    assert!(max_growth <= 4 * MIB as u64, "{max_growth} bytes");
    assert!(
        confirmed >= LARGE_MESSAGES,
        "{confirmed} confirms while {LARGE_MESSAGES} large messages were written"
    );
    let copied = journal.metrics().bytes_copied.load(Ordering::Relaxed);
    assert!(copied < MIB as u64, "{copied} bytes were copied for the log");

    // After a restart, each body is read once, into a single buffer.
    drop(client);
    broker.stop().await.expect("stop failed");
    drop((broker, journal));
    let journal = open();
    assert_eq!(unreadable(&*journal).expect("replay failed"), 0);
    let before = journal.usage(ShardId(0)).bytes_read;
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    client.consume(1, "large", Some(1)).await;
    for _ in 0..LARGE_MESSAGES {
        let delivery = client.delivery().await;
        assert!(delivery.frame.as_bytes() == frame.as_bytes(), "the body is corrupt");
        client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
    }
    let read = journal.usage(ShardId(0)).bytes_read - before;
    let bodies = (LARGE_MESSAGES * frame.as_bytes().len()) as u64;
    assert!(read < bodies + bodies / 100, "{read} bytes were read for {bodies}");

    // The space of the acknowledged messages is reclaimed.
    while journal.usage(ShardId(0)).disk_bytes > 100 * MIB as u64 {
        client.put("small", "triggers a snapshot").await;
        tokio::task::yield_now().await;
    }
    let Ok(Reply::Queue(info)) = client.call(Request::Query(Query::Queue(name("large")))).await else {
        panic!("expected queue info");
    };
    assert_eq!(info.ready, 0);
    drop(client);
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn bodies_near_the_blob_threshold_round_trip_and_corruption_is_detected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = Arc::new(Journal::open(Options::new(dir.path())).expect("open failed"));
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    client.declare("large").await;
    let overhead = frame_of_size(MIB).as_bytes().len() - MIB;
    let frames: Vec<Bytes> = [MIB - overhead - 1, MIB - overhead, 3 * MIB]
        .map(|bytes| frame_of_size(bytes).as_bytes().clone())
        .into();
    for frame in &frames {
        let frame = Frame::parse(frame.clone(), &FrameLimits::GATEWAY).expect("invalid frame");
        publish(broker.clone(), frame).await;
    }
    drop(client);
    broker.stop().await.expect("stop failed");
    drop((broker, journal));
    let blobs = || {
        let files = std::fs::read_dir(dir.path())
            .expect("failed to list the directory")
            .map(|entry| entry.expect("unreadable directory entry").path());
        let mut blobs: Vec<_> = files.filter(|path| path.to_string_lossy().contains("body-")).collect();
        blobs.sort();
        blobs
    };
    assert_eq!(blobs().len(), 2);
    // Flip one bit in the second message.
    let mut bytes = std::fs::read(&blobs()[0]).expect("read failed");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&blobs()[0], &bytes).expect("write failed");

    let journal = Arc::new(Journal::open(Options::new(dir.path())).expect("open failed"));
    assert_eq!(unreadable(&*journal).expect("replay failed"), 1);
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    client.consume(1, "large", None).await;
    assert!(client.delivery().await.frame.as_bytes() == &frames[0]);
    while broker.admin().alarms().unreadable == 0 {
        tokio::task::yield_now().await;
    }
    bytes[middle] ^= 1;
    std::fs::write(&blobs()[0], bytes).expect("restored");
    for expected in &frames[1..] {
        assert!(client.delivery().await.frame.as_bytes() == expected, "the damaged message was kept");
    }
    drop(client);
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn large_job_data_is_stored_in_blobs() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let open = || Arc::new(Journal::open(Options::new(dir.path())).expect("open failed"));
    let journal = open();
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    let frames = [frame_of_size(MIB), frame_of_size(10), frame_of_size(2 * MIB)];
    let job = |frame: &Frame, id: &str| NewJob { frame: frame.clone(), ..new_job(id) };
    let jobs = vec![job(&frames[0], "a"), job(&frames[1], "b")];
    job_call(&mut client, JobRequest::Push(jobs)).await;
    job_call(&mut client, JobRequest::PushFlow(vec![job(&frames[0], "c")])).await;
    job_call(&mut client, JobRequest::Change("b".into(), None, JobChange::Message(frames[2].clone()))).await;
    let logged = journal.usage(ShardId(0)).log_bytes;
    assert!(logged < MIB as u64 / 10, "{logged} bytes are in the log");
    assert_eq!(journal.body_files().len(), 3);
    drop(client);
    broker.stop().await.expect("stop failed");
    drop((broker, journal));

    let journal = open();
    let broker = start(&journal);
    let mut client = Client::new(&broker);
    let pull = JobPull {
        consumer: ConsumerId(1),
        queue: name("jobs"),
        max: 3,
        wait_ms: 60_000,
        lock_ms: None,
        detach: false,
        selector: Default::default(),
    };
    let mut pulled = Vec::new();
    while pulled.len() < 3 {
        let JobReply::Pulled(jobs) = job_call(&mut client, JobRequest::Pull(pull.clone())).await else {
            panic!("expected a pull reply")
        };
        for job in jobs {
            client.connection.written(job.window_bytes());
            let expected = if &*job.job.id == "b" { &frames[2] } else { &frames[0] };
            assert!(job.frame.as_bytes() == expected.as_bytes(), "job {} is corrupt", job.job.id);
            pulled.push(job.job.id);
        }
    }
    drop(client);
    broker.stop().await.expect("stop failed");
}

async fn job_call(client: &mut Client, request: JobRequest) -> JobReply {
    match client.call(Request::Job(Box::new(request))).await {
        Ok(Reply::Job(reply)) => reply,
        other => panic!("unexpected result: {other:?}"),
    }
}

fn new_job(id: &str) -> NewJob {
    let options = JobOptions {
        max_attempts: 1,
        backoff: JobBackoff { delay_ms: 0, growth: BackoffStrategy::Fixed },
        stack_lines_max: 0,
        ..JobOptions::default()
    };
    NewJob {
        queue: name("jobs"),
        id: Some(id.into()),
        frame: frame_of_size(0),
        delay_ms: 0,
        created_ms: None,
        options,
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}
