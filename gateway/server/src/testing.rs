//! Runs a plugin on a real server in memory, for the plugin's tests.

use std::future::poll_fn;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use framegate_adaptor_api::simple::Command;
use framegate_adaptor_api::{Client, DefaultListener, Protocol};
use framegate_broker::feed::From as Start;
use framegate_broker::{FeedItem, Name, SharedEvent, Subscribe};
use framegate_storage_memory::MemoryStore;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::gateway::Gateway;
use crate::listeners::HTTP;

const ANY_PORT: &str = "127.0.0.1:0";
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A server that keeps its data in memory, and stops when it is dropped.
///
/// Its methods block, so use it in a plain `#[test]`, and not in an async one. They panic if they fail. They act in the vhost `/`,
/// with every permission.
///
/// # Examples
///
/// ```
/// use std::io::Write as _;
///
/// let server = framegate::testing::TestServer::start("stomp", "");
/// let mut client = server.connect("stomp");
/// client.write_all(b"CONNECT\naccept-version:1.2\nhost:/\n\n\0SEND\ndestination:/topic/news\n\nhello\0")?;
/// assert_eq!(server.events("news", 1)[0].text(), "hello");
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct TestServer {
    gateway: Gateway,
    runtime: Runtime,
}

impl TestServer {
    /// Starts a server with the listeners of `protocol`, and the listener `http`, on free ports of 127.0.0.1.
    ///
    /// `config` has the format of the configuration file, and may be empty. It must give the address of a listener that needs TLS
    /// or [settings of its own](Protocol::listener_settings).
    #[must_use]
    #[track_caller]
    pub fn start(protocol: &str, config: &str) -> Self {
        let Some(plugin) = Protocol::find(protocol) else {
            panic!("the protocol {protocol:?} is not linked into this test; import its module or crate")
        };
        let mut builder =
            Gateway::builder().config(config).storage(Arc::new(MemoryStore::new())).listen(HTTP, ANY_PORT);
        for mount in plugin.mounts {
            if plugin.listener_check().is_none() && !matches!(mount.default, DefaultListener::Secure(_)) {
                builder = builder.listen(mount.name, ANY_PORT);
            }
        }
        let runtime = Runtime::new().expect("cannot start a runtime");
        let gateway = runtime.block_on(builder.start()).expect("cannot start the server");
        Self { gateway, runtime }
    }

    /// Returns the address of a TCP, UDP or HTTP listener, such as `syslog` or `syslog-http`.
    #[must_use]
    #[track_caller]
    pub fn address(&self, listener: &str) -> SocketAddr {
        let Some(address) = self.gateway.address(listener) else {
            panic!("the listener {listener:?} is off in {:?}", self.gateway)
        };
        address
    }

    /// Connects to a TCP listener. A read fails after 10 seconds without data.
    #[must_use]
    #[track_caller]
    pub fn connect(&self, listener: &str) -> TcpStream {
        let stream = TcpStream::connect(self.address(listener)).expect("cannot connect");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("cannot set the timeout");
        stream
    }

    /// Runs a [`Command::publish`] or a [`Command::enqueue`], and returns once the message is stored.
    #[track_caller]
    pub fn publish(&self, command: Command<'_>) {
        let shard =
            self.gateway.node().and_then(|node| node.shards.serving(0)).expect("the server has stopped");
        self.runtime.block_on(shard.context().publish_as(&self.client(), command)).expect("cannot publish");
    }

    /// Waits up to 10 seconds until the topics that match `pattern` have `count` events. Returns all of their events, oldest
    /// first, so the result is longer if there are more.
    #[must_use]
    #[track_caller]
    pub fn events(&self, pattern: &str, count: usize) -> Vec<StoredEvent> {
        let request = Subscribe::new([Name::declared(pattern).expect("invalid pattern")], Start::Earliest);
        let mut feed = self.runtime.block_on(self.client().subscribe(request)).expect("cannot subscribe");
        let mut events = Vec::new();
        let read = poll_fn(|context| {
            let mut items = Vec::new();
            while feed.poll_next(context, &mut items, 256) == Poll::Ready(true) {
                events.extend(items.drain(..).filter_map(|item| match item {
                    FeedItem::Event(event) => Some(StoredEvent(event)),
                    _ => None,
                }));
            }
            if events.len() >= count && feed.is_caught_up() { Poll::Ready(()) } else { Poll::Pending }
        });
        let is_complete = self.runtime.block_on(async { timeout(WAIT_MAX, read).await.is_ok() });
        assert!(is_complete, "expected {count} events in {pattern:?}, but found {}", events.len());
        events
    }

    #[track_caller]
    fn client(&self) -> Client {
        self.gateway.client("/").expect("the server has stopped")
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // Each request after the first cuts one wait short, so that a client which the test has left open delays nothing.
        (0..4).for_each(|_| self.gateway.request_stop("the end of the test"));
        let _ = self.runtime.block_on(self.gateway.stopped());
    }
}

/// An event of a topic, as [`TestServer::events`] returns it.
#[derive(Debug, Clone)]
pub struct StoredEvent(SharedEvent);

impl StoredEvent {
    /// Returns the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Returns the payload as it was published.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.0.frame.data()
    }

    /// Returns the payload as text, and panics if it is not UTF-8.
    #[must_use]
    #[track_caller]
    pub fn text(&self) -> &str {
        str::from_utf8(self.body()).expect("the payload is not text")
    }

    /// Returns an attribute that the publisher has set, such as `datacontenttype`.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.0.frame.attr(name)
    }
}
