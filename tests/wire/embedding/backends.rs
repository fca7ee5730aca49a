//! Backends from outside the repository, which keep the provided methods of `ShardStore`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use framegate::store::StoragePlugin;
use framegate::{ErrorKind, Gateway};
use framegate_broker::{
    BrokerError, Define, JobOptions, JobRequest, Name, NewDependencies, NewJob, Principal, Publish,
    QueueSpec, Request, inspect,
};
use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage::{
    Block, BodyRef, Caps, Claim, Lsn, Pos, ReportFn, ShardId, ShardStore, Snapshot, StoreError, StoredBlock,
    Usage,
};
use framegate_storage_memory::MemoryStore;
use harness::wait::wait_until;

const BLOCK_BYTES: usize = 64 * 1024;

/// A durable backend with small blocks and without extents.
pub(super) struct Minimal(MemoryStore, AtomicUsize);

impl Minimal {
    pub(super) fn new(block_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self(MemoryStore::new(), block_bytes_max.into()))
    }

    pub(super) fn set_block_bytes_max(&self, bytes: usize) {
        self.1.store(bytes, Ordering::Relaxed);
    }
}

impl ShardStore for Minimal {
    fn name(&self) -> &'static str {
        "minimal"
    }
    fn caps(&self) -> Caps {
        Caps { durable: true, block_bytes_max: self.1.load(Ordering::Relaxed), ..self.0.caps() }
    }
    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        self.0.claim(shard, report)
    }
    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        let len = block.len();
        let max = self.caps().block_bytes_max;
        if len > max { Err(StoreError::TooLarge { len, max }) } else { self.0.append(claim, block) }
    }
    fn read(&self, shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        self.0.read(shard, from, bytes_max)
    }
    fn next_pos(&self, shard: ShardId, pos: Pos) -> Result<Pos, StoreError> {
        self.0.next_pos(shard, pos)
    }
    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        self.0.fetch(shard, at)
    }
    fn release(&self, claim: &Claim, dead: &[Pos]) -> Result<(), StoreError> {
        ShardStore::release(&self.0, claim, dead)
    }
    fn trim(&self, claim: &Claim, before: Pos) -> Result<(), StoreError> {
        self.0.trim(claim, before)
    }
    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError> {
        self.0.put_snapshot(claim, upto, replay_from, parts)
    }
    fn snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StoreError> {
        self.0.snapshot(shard)
    }
    fn usage(&self, shard: ShardId) -> Usage {
        self.0.usage(shard)
    }
    fn shutdown(&self) -> Result<(), StoreError> {
        self.0.shutdown()
    }
}

/// The stores of the backend `remote`, which writes nothing to their directories.
static REMOTE: Mutex<BTreeMap<PathBuf, Arc<Minimal>>> = Mutex::new(BTreeMap::new());

inventory::submit! {
    StoragePlugin::new("remote", |settings| {
        let mut stores = REMOTE.lock().expect("a lock");
        Ok(stores.entry(settings.directory.clone()).or_insert_with(|| Minimal::new(BLOCK_BYTES)).clone())
    })
}

inventory::submit! {
    StoragePlugin::new("unreachable", |_| Err(StoreError::Unavailable { detail: "no answer".to_owned() }))
}

pub(super) fn frame(bytes: usize) -> Frame {
    Frame::build(FrameKind::Event, [("id", "1")], &vec![7; bytes], &Limits::GATEWAY).expect("a frame")
}

pub(super) fn name(text: &'static str) -> Name {
    Name::from_static(text)
}

pub(super) async fn declare(gateway: &Gateway, vhost: &str, queue: &'static str) {
    let queue = QueueSpec { name: name(queue), durable: true, ..QueueSpec::default() };
    let client = gateway.client(vhost).expect("a client");
    client.call(Request::Define(Define::Queue(queue))).await.expect("a queue");
}

pub(super) fn to_queue(queue: &'static str, bytes: usize) -> Publish {
    Publish { persistent: true, ..Publish::new(Name::default(), name(queue), frame(bytes)) }
}

#[tokio::test]
async fn whatever_exceeds_a_block_is_refused() {
    let gateway = Gateway::builder().storage(Minimal::new(BLOCK_BYTES)).start().await.expect("a start");
    let client = gateway.client("/").expect("a client");
    declare(&gateway, "/", "q").await;
    let store = client.broker.kv_store(&name("/"), "plugin");
    let job = JobRequest::Push(vec![NewJob {
        queue: name("jobs"),
        id: None,
        frame: frame(BLOCK_BYTES),
        delay_ms: 0,
        created_ms: None,
        options: JobOptions::default(),
        dependencies: NewDependencies::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }]);
    let mut batch = store.batch();
    batch.put("key", &vec![7; BLOCK_BYTES]);
    let errors = [
        client.publish(to_queue("q", BLOCK_BYTES)).await.err(),
        client.call(Request::Job(Box::new(job))).await.err(),
        store.commit(&Principal::unrestricted(name("test")), batch).await.err(),
    ];
    let [
        Some(BrokerError::TooLarge { bytes, max }),
        Some(BrokerError::TooLarge { .. }),
        Some(BrokerError::TooLarge { .. }),
    ] = errors
    else {
        panic!("{errors:?}");
    };
    // A message of the size that the error names is stored.
    let largest = BLOCK_BYTES - usize::try_from(bytes - max).expect("a size");
    client.publish(to_queue("q", largest)).await.expect("a confirm");
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn a_backend_with_tiny_blocks_is_refused() {
    let error = Gateway::builder().storage(Minimal::new(4096)).start().await.expect_err("a refusal");
    assert!(error.to_string().contains("block_bytes_max = 4096"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_without_extents_frees_the_space_behind_an_old_message() {
    let store = Minimal::new(BLOCK_BYTES);
    let builder = Gateway::builder().config("limits.snapshot_every_ms = 100").storage(store.clone());
    let gateway = builder.start().await.expect("a start");
    let client = gateway.client("/").expect("a client");
    for queue in ["kept", "dropped"] {
        declare(&gateway, "/", queue).await;
        client.publish(to_queue(queue, 100)).await.expect("a confirm");
    }
    for _ in 0..100 {
        client.publish(to_queue("dropped", 50_000)).await.expect("a confirm");
    }
    let log_bytes = || store.usage(ShardId(0)).log_bytes;
    assert!(log_bytes() > 5_000_000);
    client.call(Request::Define(Define::Purge(name("dropped")))).await.expect("a purge");
    wait_until("the space is freed", || (log_bytes() < 100_000).then_some(()));
    gateway.shutdown().await.expect("a clean stop");
    // This also reads every body.
    assert_eq!(framegate_broker::unreadable(&*store).expect("a log"), 0);
    let queues = inspect(&*store).expect("a log").queues;
    assert!(queues.iter().any(|queue| queue.name == "kept" && queue.messages == 1), "{queues:?}");
}

async fn start_remote(dir: &Path, config: &str) -> Result<Gateway, framegate::Error> {
    let config = format!("storage.backend = 'remote'\nvhosts = ['/', 'shop']\n{config}");
    Gateway::builder().config(&config).data_dir(dir).start().await
}

#[tokio::test]
async fn fewer_shards_are_refused_only_if_they_hide_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let gateway = start_remote(dir.path(), "shards = 3\nplacement.shop = 1").await.expect("a start");
    declare(&gateway, "shop", "q").await;
    gateway.shutdown().await.expect("a clean stop");
    for (config, advice) in [("", "restore shards"), ("shards = 2", "restore the placement")] {
        let error = start_remote(dir.path(), config).await.expect_err("a refusal");
        assert_eq!(error.kind(), ErrorKind::Configuration);
        let text = error.to_string();
        assert!(text.contains("vhost \"shop\" has data in shard 1") && text.contains(advice), "{text}");
    }
    let gateway = start_remote(dir.path(), "shards = 2\nplacement.shop = 1").await.expect("a start");
    let passive = Request::Define(Define::QueuePassive(name("q")));
    gateway.client("shop").expect("a client").call(passive).await.expect("the queue");
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn a_vanished_shard_is_refused_until_its_marker_is_deleted() {
    const CONFIG: &str = "shards = 2\nplacement.shop = 1";
    for (shard, config) in [(0, CONFIG), (1, CONFIG), (1, "")] {
        let dir = tempfile::tempdir().expect("a directory");
        let start = |config| start_remote(dir.path(), config);
        start(CONFIG).await.expect("a start").shutdown().await.expect("a clean stop");
        let directory = if shard == 0 { dir.path().to_owned() } else { dir.path().join("shard-1") };
        REMOTE.lock().expect("a lock").remove(&directory).expect("a store");
        std::fs::remove_dir(dir.path().join("shard-1")).expect("an empty directory");

        let marker = dir.path().join(format!("shard-{shard}.used"));
        // A refused start must not make the next one succeed.
        for _ in 0..2 {
            let error = start(config).await.expect_err("a refusal").to_string();
            assert!(error.contains(&format!("shard {shard} has existed")), "{error}");
            assert!(error.contains(&marker.display().to_string()), "{error}");
        }
        std::fs::remove_file(marker).expect("a marker");
        start(config).await.expect("a start").shutdown().await.expect("a clean stop");
    }
}

#[tokio::test]
async fn a_shard_that_was_given_up_or_has_other_options_starts_empty() {
    let dir = tempfile::tempdir().expect("a directory");
    for config in ["shards = 2", ""] {
        start_remote(dir.path(), config).await.expect("a start").shutdown().await.expect("a clean stop");
    }
    REMOTE.lock().expect("a lock").remove(&dir.path().join("shard-1")).expect("a store");
    start_remote(dir.path(), "shards = 2").await.expect("a start").shutdown().await.expect("a clean stop");

    for name in ["first", "second"] {
        let config = format!("storage.backend = 'subfolder'\nstorage.options.name = '{name}'");
        let gateway = Gateway::builder().config(config).data_dir(dir.path().join("local")).start().await;
        gateway.expect("a start").shutdown().await.expect("a clean stop");
    }
}

#[tokio::test]
async fn errors_name_the_backend_and_no_other() {
    let error =
        Gateway::builder().config("storage.backend = 'unreachable'").start().await.expect_err("a failure");
    assert!(
        error.to_string().ends_with("no answer; check the storage backend \"unreachable\" and its options"),
        "{error}"
    );

    let store = Minimal::new(BLOCK_BYTES);
    let gateway = Gateway::builder().storage(store.clone()).start().await.expect("a start");
    declare(&gateway, "/", "q").await;
    store.0.fail_next_sync();
    gateway.client("/").expect("a client").publish(to_queue("q", 1)).await.expect_err("a failure");
    let error = gateway.stopped().await.expect_err("a failure");
    assert!(error.to_string().ends_with("check the storage backend \"minimal\" and its options"), "{error}");
}
