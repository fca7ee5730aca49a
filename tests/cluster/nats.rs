//! Starts real NATS servers on loopback. The conformance suite and the broker's model test include this file.

#![allow(dead_code, reason = "each test binary uses a subset")]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use framegate_storage::conformance::wait_until;
use framegate_storage_jetstream::{JetStreamStore, Options};
use serde_json::{Value, json};
use tempfile::TempDir;

static BINARY: LazyLock<String> = LazyLock::new(|| {
    let mut scripts =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("tests/cluster/install-nats"));
    let output = Command::new(scripts.find(|path| path.exists()).expect("installer"))
        .output()
        .expect("installer runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
});

/// Returns whether `FRAMEGATE_TEST_STORE` asks the backend-independent suites to run on JetStream.
pub(crate) fn is_selected() -> bool {
    let store = std::env::var("FRAMEGATE_TEST_STORE");
    store.inspect(|store| assert_eq!(store, "jetstream", "invalid FRAMEGATE_TEST_STORE")).is_ok()
}

#[derive(Default)]
struct Node {
    process: Option<Child>,
    /// The server chooses both addresses at its first start.
    client: Option<String>,
    route: Option<String>,
}

/// One or three servers, which are killed on drop.
pub(crate) struct Nats {
    dir: TempDir,
    config: String,
    nodes: Vec<Node>,
    /// A clustered server needs a route to start, but the first one has no peer yet.
    placeholder_route: TcpListener,
}

impl Nats {
    pub(crate) fn single() -> Self {
        Self::with_config("")
    }

    /// Starts one server with additional configuration.
    pub(crate) fn with_config(config: &str) -> Self {
        Self::start(1, config)
    }

    /// Starts three servers and waits until they can hold a replicated stream.
    pub(crate) fn cluster() -> Self {
        let nats = Self::start(3, "");
        let mut probe = nats.options();
        probe.name = "probe".to_owned();
        JetStreamStore::open(probe).expect("the cluster forms");
        nats
    }

    fn start(count: usize, config: &str) -> Self {
        let mut nats = Self {
            dir: tempfile::tempdir().expect("temporary directory"),
            config: config.to_owned(),
            nodes: (0..count).map(|_| Node::default()).collect(),
            placeholder_route: TcpListener::bind("127.0.0.1:0").expect("free port"),
        };
        (0..count).for_each(|index| nats.restart(index));
        nats
    }

    pub(crate) fn address(&self, index: usize) -> &str {
        self.nodes[index].client.as_ref().expect("started")
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        (0..self.nodes.len()).map(|index| format!("nats://{}", self.address(index))).collect()
    }

    /// Returns store options with one replica per server.
    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new(self.urls());
        options.replicas = self.nodes.len();
        options.timeout = Duration::from_secs(60);
        options
    }

    pub(crate) fn pid(&self, index: usize) -> u32 {
        self.nodes[index].process.as_ref().expect("running").id()
    }

    /// Restarts a server after destroying the oldest file of its copy of the default stream, and half of the
    /// second. The stream must have a third file, so that its end stays intact.
    pub(crate) fn damage(&mut self, index: usize) {
        self.wait_until_replicated();
        // After a kill, the server might restore the messages from its Raft log.
        let mut process = self.nodes[index].process.take().expect("running");
        let stop = Command::new("sh").args(["-c", &format!("kill -INT {}", process.id())]).status();
        assert!(stop.is_ok_and(|status| status.success()) && process.wait().is_ok(), "n{index} did not stop");
        let dir = format!("n{index}/jetstream/$G/streams/{}/msgs", self.options().stream_name());
        let file = |number: u32| self.dir.path().join(&dir).join(format!("{number}.blk"));
        // Without its index, the server also forgets where the stream began.
        fs::remove_file(file(1).with_file_name("index.db")).expect("an index");
        assert!(file(3).exists(), "the stream is too short");
        for (number, divisor) in [(1, 1 << 20), (2, 2)] {
            let file = fs::File::options().write(true).open(file(number)).expect("a block file");
            file.set_len(file.metadata().expect("its size").len() / divisor).expect("truncated");
        }
        self.restart(index);
        self.wait_until_replicated();
    }

    /// Restarts a single server after copying its data.
    pub(crate) fn save_disk(&mut self) {
        self.copy_disk("n0", "saved");
    }

    /// Restarts a single server with the data that [`Self::save_disk`] copied.
    pub(crate) fn restore_disk(&mut self) {
        self.copy_disk("saved", "n0");
    }

    fn copy_disk(&mut self, from: &str, to: &str) {
        self.kill(0);
        let [from, to] = [from, to].map(|name| self.dir.path().join(name));
        let _ = fs::remove_dir_all(&to);
        assert!(Command::new("cp").arg("-R").args([from, to]).status().expect("cp runs").success());
        self.restart(0);
    }

    /// Waits until every follower of the default stream is current.
    fn wait_until_replicated(&self) {
        let subject = format!("$JS.API.STREAM.INFO.{}", self.options().stream_name());
        let replicated = wait_until("the followers are current", || {
            let info = self.poll(&subject, b"").unwrap_or_default();
            let followers = info["cluster"]["replicas"].as_array();
            info["cluster"]["leader"].is_string()
                && followers.is_some_and(|all| all.iter().all(|follower| follower["current"] == true))
        });
        assert!(replicated.is_ok(), "a follower stays behind");
    }

    /// Makes a server the leader of the default stream.
    pub(crate) fn elect(&self, index: usize) {
        let stream = self.options().stream_name();
        let request = json!({ "placement": { "preferred": format!("n{index}") } }).to_string();
        let elected = wait_until("the server leads the stream", || {
            let is_leader = self.leader(&stream) == index;
            if !is_leader {
                self.poll(&format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}"), request.as_bytes());
            }
            is_leader
        });
        assert!(elected.is_ok(), "n{index} was not elected");
    }

    pub(crate) fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.nodes[index].process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Restarts a single server with other additional configuration.
    pub(crate) fn reconfigure(&mut self, config: &str) {
        config.clone_into(&mut self.config);
        self.restart(0);
    }

    /// Starts a server with its previous addresses and data.
    pub(crate) fn restart(&mut self, index: usize) {
        self.kill(index);
        let config = self.write_config(index);
        let dir = self.dir.path();
        let node = &mut self.nodes[index];
        let log = dir.join(format!("n{index}.log"));
        let started = wait_until("nats-server listens", || {
            // The server exits while an outgoing connection occupies its previous port.
            node.process.take_if(|process| matches!(process.try_wait(), Ok(Some(_))));
            let process = node.process.get_or_insert_with(|| {
                let log = fs::File::create(&log).expect("log file");
                Command::new(&*BINARY)
                    .arg("-c")
                    .arg(&config)
                    .stdin(Stdio::null())
                    .stderr(log)
                    .spawn()
                    .expect("nats-server starts")
            });
            let Some(ports) = read_ports(dir, process.id()) else { return false };
            let address = |kind: &str| Some(ports[kind][0].as_str()?.split_once("://")?.1.to_owned());
            node.client = address("nats");
            node.route = address("cluster");
            true
        });
        assert!(
            started.is_ok(),
            "nats-server did not start:\n{}",
            fs::read_to_string(log).unwrap_or_default()
        );
    }

    fn write_config(&self, index: usize) -> PathBuf {
        let dir = self.dir.path().display();
        let node = &self.nodes[index];
        let [client, route] =
            [&node.client, &node.route].map(|address| address.as_deref().unwrap_or("127.0.0.1:-1"));
        let mut config = format!(
            "server_name: n{index}\nlisten: {client:?}\nports_file_dir: \"{dir}\"\n\
             jetstream {{ store_dir: \"{dir}/n{index}\", sync_interval: always }}\n{}\n",
            self.config
        );
        if self.nodes.len() > 1 {
            let peers = self.nodes.iter().filter_map(|peer| peer.route.as_ref());
            let mut routes: Vec<_> = peers.map(|address| format!("nats://{address}")).collect();
            if routes.is_empty() {
                routes.push(format!("nats://{}", self.placeholder_route.local_addr().expect("address")));
            }
            config += &format!("cluster {{ name: test, listen: {route:?}, routes: {routes:?} }}\n");
        }
        let path = self.dir.path().join(format!("n{index}.conf"));
        fs::write(&path, config).expect("configuration written");
        path
    }

    /// Waits until the stream has a leader, and returns its index.
    pub(crate) fn leader(&self, stream: &str) -> usize {
        let mut leader = None;
        let elected = wait_until("the stream has a leader", || {
            let info = self.poll(&format!("$JS.API.STREAM.INFO.{stream}"), b"");
            leader =
                info.and_then(|info| info["cluster"]["leader"].as_str()?.strip_prefix('n')?.parse().ok());
            leader.is_some()
        });
        elected.ok().and(leader).expect("a stream leader")
    }

    /// Calls an endpoint such as `INFO` for the default stream, and expects success.
    pub(crate) fn stream_api(&self, endpoint: &str, request: &Value) -> Value {
        let subject = format!("$JS.API.STREAM.{endpoint}.{}", self.options().stream_name());
        let reply = self.request(&subject, request.to_string().as_bytes()).expect("a reply");
        assert!(reply["error"].is_null(), "{subject}: {reply}");
        reply
    }

    /// Changes one setting of the default stream.
    pub(crate) fn configure_stream(&self, key: &str, value: impl Into<Value>) {
        let mut config = self.stream_api("INFO", &json!({}))["config"].take();
        config[key] = value.into();
        self.stream_api("UPDATE", &config);
    }

    /// Sends a request without credentials to a running server, and returns its JSON reply.
    pub(crate) fn request(&self, subject: &str, payload: &[u8]) -> Option<Value> {
        self.request_with_headers(subject, "", payload)
    }

    /// Like [`Self::request`], but gives up sooner, because NATS drops requests during an election.
    pub(crate) fn poll(&self, subject: &str, payload: &[u8]) -> Option<Value> {
        self.exchange(subject, "", payload, Duration::from_secs(2))
    }

    /// Does the same as [`Self::request`] with a header block in NATS's wire format, unless it is empty.
    pub(crate) fn request_with_headers(&self, subject: &str, headers: &str, payload: &[u8]) -> Option<Value> {
        self.exchange(subject, headers, payload, Duration::from_secs(20))
    }

    fn exchange(&self, subject: &str, headers: &str, payload: &[u8], wait: Duration) -> Option<Value> {
        let index = self.nodes.iter().position(|node| node.process.is_some())?;
        let mut socket = TcpStream::connect(self.address(index)).ok()?;
        socket.set_read_timeout(Some(wait)).ok()?;
        let inbox = format!("_INBOX.test.{}", socket.local_addr().ok()?.port());
        let header_len = headers.len();
        let len = headers.len() + payload.len();
        let (options, publish) = match headers {
            "" => ("{}", format!("PUB {subject} {inbox} {len}")),
            _ => (r#"{"headers":true}"#, format!("HPUB {subject} {inbox} {header_len} {len}")),
        };
        let head = format!("CONNECT {options}\r\nSUB {inbox} 1\r\n{publish}\r\n{headers}");
        socket.write_all(&[head.as_bytes(), payload, b"\r\n"].concat()).ok()?;
        let lines = BufReader::new(socket).lines().map_while(Result::ok);
        serde_json::from_str(&lines.skip_while(|line| !line.starts_with("MSG ")).nth(1)?).ok()
    }
}

impl Drop for Nats {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.kill(index));
    }
}

fn read_ports(dir: &Path, pid: u32) -> Option<Value> {
    let program = Path::new(&*BINARY).file_name()?.display();
    serde_json::from_slice(&fs::read(dir.join(format!("{program}_{pid}.ports"))).ok()?).ok()
}
