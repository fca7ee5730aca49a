//! Gateways that run inside the test process.

mod backends;
mod block_size;

use std::future::Future;
use std::net::TcpStream;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use framegate::api::{Authenticator, Client, Credentials, LoginError};
use framegate::store::{ShardStore, StoragePlugin, StorageSettings, StoreError};
use framegate::{Builder, ErrorKind, Gateway};
use framegate_broker::{FeedItem, Name, Principal, Publish, Query, Request, Subscribe, feed};
use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage_journal::{Journal, Options};
use framegate_storage_memory::MemoryStore;
use harness::http;
use harness::wait::wait_until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::{self, timeout};

const MEMORY: &str = "storage.backend = 'memory'";

inventory::submit! {
    StoragePlugin::new("subfolder", open_subfolder).with_check(|settings| {
        settings.options.contains_key("name").then_some(()).ok_or_else(|| "name is required".to_owned())
    })
}

fn open_subfolder(settings: &StorageSettings) -> Result<Arc<dyn ShardStore>, StoreError> {
    Ok(Arc::new(Journal::open(Options::new(settings.directory.join(&settings.options["name"])))?))
}

fn with_http() -> Builder {
    Gateway::builder().listen("http", "127.0.0.1:0")
}

fn http_address(gateway: &Gateway) -> String {
    gateway.address("http").expect("an HTTP listener").to_string()
}

async fn publish(client: &Client) {
    let frame =
        Frame::build(FrameKind::Event, [("type", "test")], b"hello", &Limits::GATEWAY).expect("a frame");
    client.publish(Publish::to_topic(Name::from_static("orders"), frame)).await.expect("a confirm");
}

/// Returns the number of events that were published to `orders`, or `None` if the topic does not exist.
async fn events(gateway: &Gateway) -> Option<u64> {
    let client = gateway.client("/").expect("a client");
    client.queries().topic(&Name::from_static("orders")).await.ok().map(|topic| topic.next.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_gateways_in_one_process_share_no_state() {
    let first = with_http().config(MEMORY).start().await.expect("a start");
    let second = with_http().config(MEMORY).start().await.expect("a start");
    assert_eq!(http::Client::new(&http_address(&first)).publish_bytes("orders", b"hello").status, 202);
    assert_eq!((events(&first).await, events(&second).await), (Some(1), None));

    first.shutdown().await.expect("a clean stop");
    assert_eq!(http::Client::new(&http_address(&second)).publish_bytes("orders", b"hello").status, 202);
    assert_eq!(events(&second).await, Some(1));
    second.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn only_configured_listeners_open() {
    let gateway =
        Gateway::builder().config(MEMORY).listen("amqp", "127.0.0.1:0").start().await.expect("a start");
    assert_eq!(gateway.addresses().map(|(name, _)| name).collect::<Vec<_>>(), ["amqp"]);
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn data_directory_reopens_after_a_shutdown_on_a_single_threaded_runtime() {
    let dir = tempfile::tempdir().expect("a directory");
    for count in 1..=3 {
        let gateway = with_http().data_dir(dir.path()).start().await.expect("a start");
        let client = gateway.client("/").expect("a client");
        publish(&client).await;
        assert_eq!(events(&gateway).await, Some(count));
        gateway.shutdown().await.expect("a clean stop");
        assert!(client.call(Request::Query(Query::Topics)).await.is_err());
    }
}

#[test]
fn dropping_the_handle_stops_the_gateway() {
    let runtime = Runtime::new().expect("a runtime");
    let dir = tempfile::tempdir().expect("a directory");
    let start = || runtime.block_on(with_http().data_dir(dir.path()).start());
    let gateway = start().expect("a start");
    TcpStream::connect(http_address(&gateway)).expect("a connection");
    assert_eq!(start().expect_err("a locked directory").kind(), ErrorKind::Configuration);
    drop(gateway);
    let gateway = wait_until("the data directory is released", || start().ok());
    runtime.block_on(gateway.shutdown()).expect("a clean stop");
}

#[tokio::test]
async fn supplied_store_holds_the_data() {
    let store = Arc::new(MemoryStore::new());
    let gateway = Gateway::builder().storage(store.clone()).start().await.expect("a start");
    publish(&gateway.client("/").expect("a client")).await;
    gateway.shutdown().await.expect("a clean stop");
    let topics = framegate_broker::inspect(&*store).expect("a log").topics;
    assert!(topics.iter().any(|topic| topic.name == "orders" && topic.events == 1), "{topics:?}");
}

#[test]
fn stopped_gateway_keeps_no_reference_to_its_store() {
    let runtime = Runtime::new().expect("a runtime");
    let store = Arc::new(MemoryStore::new());
    let listeners =
        ["amqp", "amqp-http", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http", "messagex"];
    let builder =
        listeners.into_iter().fold(with_http(), |builder, name| builder.listen(name, "127.0.0.1:0"));
    let gateway = runtime.block_on(builder.storage(store.clone()).start()).expect("a start");
    assert_eq!(http::Client::new(&http_address(&gateway)).publish_bytes("orders", b"hello").status, 202);
    runtime.block_on(gateway.shutdown()).expect("a clean stop");
    wait_until("the store is released", || (Arc::strong_count(&store) == 1).then_some(()));
}

#[tokio::test]
async fn registered_backend_is_selected_by_name_and_gets_its_options() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = "shards = 2\n[storage]\nbackend = 'subfolder'\noptions.name = 'log'";
    for count in 1..=2 {
        let gateway = Gateway::builder().config(config).data_dir(dir.path()).start().await.expect("a start");
        publish(&gateway.client("/").expect("a client")).await;
        assert_eq!(events(&gateway).await, Some(count));
        gateway.shutdown().await.expect("a clean stop");
    }
    assert!(dir.path().join("log/MANIFEST").exists() && dir.path().join("shard-1/log/MANIFEST").exists());
}

struct OneToken;

impl Authenticator for OneToken {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        _anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        let is_valid = matches!(credentials, Credentials::Token(token) if token.0 == "open-sesame");
        let principal = Principal::unrestricted(Name::from_static("app"));
        Box::pin(std::future::ready(is_valid.then_some(principal).ok_or(LoginError::Refused)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn supplied_authenticator_decides_every_login() {
    let gateway =
        with_http().config(MEMORY).authenticator(Arc::new(OneToken)).start().await.expect("a start");
    assert_eq!(http::Client::new(&http_address(&gateway)).publish_bytes("orders", b"hello").status, 401);
    assert_eq!(
        http::Client::new(&http_address(&gateway))
            .header("authorization", "Bearer other")
            .publish_bytes("orders", b"hello")
            .status,
        401
    );
    assert_eq!(
        http::Client::new(&http_address(&gateway))
            .header("authorization", "Bearer open-sesame")
            .publish_bytes("orders", b"hello")
            .status,
        202
    );
    gateway.shutdown().await.expect("a clean stop");
}

/// Announces each login, and never answers it.
struct Silent(Notify);

impl Authenticator for Silent {
    fn authenticate<'a>(
        &'a self,
        _credentials: &'a Credentials,
        _anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        self.0.notify_one();
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn login_fails_if_the_supplied_authenticator_does_not_answer() {
    let silent = Arc::new(Silent(Notify::new()));
    let deadline = Duration::from_secs(10);
    let builder = Gateway::builder().config(MEMORY).listen("stomp", "127.0.0.1:0");
    let gateway = builder.authenticator(silent.clone()).start().await.expect("a start");
    let address = gateway.address("stomp").expect("a listener").to_string();
    let mut socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
    socket.write_all(b"CONNECT\naccept-version:1.2\nlogin:a\npasscode:b\n\n\0").await.expect("a write");
    timeout(deadline, silent.0.notified()).await.expect("a login");
    time::pause();
    time::advance(Duration::from_secs(31)).await;
    time::resume();
    let mut answer = String::new();
    timeout(deadline, socket.read_to_string(&mut answer)).await.expect("a close").expect("a read");
    assert!(answer.starts_with("ERROR") && answer.contains("try again later"), "{answer}");
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn a_frame_that_a_plugin_builds_cannot_describe_its_own_delivery() {
    let gateway = Gateway::builder().config(MEMORY).start().await.expect("a start");
    let client = gateway.client("/").expect("a client");
    let topic = Name::from_static("orders");
    let subscribe = Subscribe::new([topic.clone()], feed::From::Latest);
    let mut subscription = client.subscribe(subscribe).await.expect("a subscription");
    let attributes = [("framegatetopic", "other"), ("region", "eu"), ("framegatecursor", "1")];
    let frame = Frame::build(FrameKind::Event, attributes, b"x", &Limits::GATEWAY).expect("a frame");
    client.publish(Publish::to_topic(topic, frame)).await.expect("a confirm");
    let mut items = Vec::new();
    timeout(Duration::from_secs(10), subscription.next(&mut items, 1)).await.expect("an event");
    let [FeedItem::Event(event)] = &items[..] else { panic!("expected one event") };
    assert_eq!(Vec::from_iter(event.frame.attrs()), [("region", "eu")]);
    gateway.shutdown().await.expect("a clean stop");
}

#[tokio::test]
async fn invalid_settings_are_refused_by_name() {
    let config = |toml: &str| Gateway::builder().config(toml);
    let store = || Arc::new(MemoryStore::new());
    for (builder, expected) in [
        (config("storage.backend = 'mine'"), "`subfolder`"),
        (config("storage.backend = 'subfolder'"), "name is required"),
        (config("storage.options.name = 'x'"), "takes no options"),
        (config("shards = 2").storage(store()), "shards = 2"),
        (config(MEMORY).storage(store()), "storage.backend"),
        (
            config("auth.tokens = [{ name = 'a', token = 'a-long-secret', tags = ['monitoring'] }]")
                .authenticator(Arc::new(OneToken)),
            "[auth]",
        ),
        (config("shards ="), "configuration:1:"),
        (config(MEMORY).listen("nope", "127.0.0.1:0"), "nope"),
    ] {
        let error = builder.start().await.expect_err(expected);
        assert_eq!(error.kind(), ErrorKind::Configuration);
        assert!(error.to_string().contains(expected), "{error}");
    }
}
