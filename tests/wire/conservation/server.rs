//! The server under test, its users, and what an operator does with it.

use std::path::PathBuf;
use std::{env, fs};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::gateway::{binary, run_binary};
pub(crate) use harness::login::Login;
use harness::receiver::Receiver;
use harness::{Gateway, Options, http, pusher};
use serde_json::Value;

use super::ledger::{Id, Kind, Place};
use super::world::pool;
use crate::access::fixture::JWT_SECRET;
use crate::socket;

/// May do everything. Each user's name is also the password and the token.
pub(crate) const ROOT: &str = "root";
/// Has every permission on names, but topic permissions only for the keys `shop.*`.
pub(super) const KEY_USER: &str = "keys";
/// Has permissions only on the names `shop.*`.
pub(crate) const NAME_USER: &str = "names";
/// May write and read everything, but configure nothing.
pub(super) const NO_CONFIGURE_USER: &str = "writer";

/// The name of every topic's consumer group.
pub(super) const GROUP: &str = Login::GROUP;

/// Small segments and frequent snapshots let kills and backups coincide with compaction.
const CONFIG: &str = r#"
storage.segment_bytes = 65536
limits.snapshot_every_ms = 200
[http]
allowed_origins = ["https://app.example.org"]
login_cookie = "login"
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.1"]
[auth]
anonymous_read = ["page.#"]
[listeners]
mqtt.addr = "127.0.0.1:0"
stomp.addr = "127.0.0.1:0"
lines.addr = "127.0.0.1:0"
stateful.addr = "127.0.0.1:0"
amqp-http.addr = "127.0.0.1:0"
"#;

/// A reply in which the server declines a request.
pub(crate) type Refusal = String;

pub(crate) fn accepted_if(accepted: bool, reply: impl std::fmt::Debug) -> Result<(), Refusal> {
    if accepted { Ok(()) } else { Err(format!("{reply:?}")) }
}

/// Returns the name of the listener of this kind that publishes to a topic of the pool.
pub(super) fn socket_listener(kind: &str, topic: &Place) -> String {
    format!("{kind}-{}", topic.name.replace('.', "-"))
}

pub(crate) struct Server {
    /// It is absent only during a restart.
    gateway: Option<Gateway>,
    binary: PathBuf,
    /// Receives the spans of the events that have a `traceparent`.
    collector: Receiver,
}

impl Server {
    pub(crate) fn start() -> Self {
        let binary = env::var_os("CONSERVATION_BINARY").map_or_else(binary, PathBuf::from);
        let binary = fs::canonicalize(&binary).unwrap_or_else(|error| panic!("{binary:?}: {error}"));
        let mut options = Options { binary: Some(binary.clone()), ..Options::default() }.config(CONFIG);
        options = options.config(&format!(
            "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\n\
             keys = [{{ algorithm = 'HS256', secret = '{JWT_SECRET}' }}]\n"
        ));
        options = options.config(&pusher::options("topic_prefix = ''\n").config);
        for topic in pool().iter().filter(|place| place.is_topic()) {
            for (kind, settings) in [("socket", "answer = 'OK'"), ("socket-http", socket::GITHUB)] {
                let name = socket_listener(kind, topic);
                let user = format!("anonymous_user = '{ROOT}'");
                let settings = format!("topic = '{}'\n{settings}", topic.name);
                options = options.config(&socket::listener(&name, kind, &user, &settings));
            }
        }
        let collector = Receiver::start();
        options = options.env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", &collector.url());
        let shop = r"shop\..*";
        let keys = format!("topic_permissions = [{{ write = '{shop}', read = '{shop}' }}]");
        for (name, configure, access, extra) in [
            (ROOT, ".*", ".*", "tags = ['administrator']"),
            (KEY_USER, ".*", ".*", keys.as_str()),
            (NAME_USER, shop, shop, ""),
            (NO_CONFIGURE_USER, "", ".*", ""),
        ] {
            let grant =
                format!("vhost = '*', configure = '{configure}', write = '{access}', read = '{access}'");
            for (table, secret) in [("users", "password"), ("tokens", "token")] {
                options = options.config(&format!(
                    "[[auth.{table}]]\nname = '{name}'\n{secret} = '{name}'\npermissions = [{{ {grant} }}]\n{extra}\n"
                ));
            }
        }
        Self { gateway: Some(Gateway::start_with(options)), binary, collector }
    }

    pub(super) fn has_exported_spans(&self) -> bool {
        self.collector.try_post().is_some()
    }

    pub(crate) fn gateway(&self) -> &Gateway {
        self.gateway.as_ref().expect("a running server")
    }

    pub(crate) fn login(&self, user: &'static str) -> Login<'_> {
        Login { gateway: self.gateway(), user }
    }

    pub(crate) fn admin(&self) -> http::Client {
        self.login(ROOT).http("http").admin()
    }

    /// Reads the messages of a queue or topic without consuming them.
    pub(super) fn browse(&self, place: &Place) -> Vec<Id> {
        let collection = if place.kind == Kind::Topic { "topics" } else { "queues" };
        let mut ids = Vec::new();
        let mut after = String::new();
        loop {
            let route = format!("GET /{collection}/{}/messages?max=1000&data_max=32{after}", place.name);
            let page = self.admin().ok(&route, &Value::Null);
            for message in page["messages"].as_array().expect("messages") {
                let decoded = STANDARD.decode(message["data_base64"].as_str().unwrap_or_default());
                let binary = String::from_utf8_lossy(&decoded.expect("base64")).into_owned();
                ids.push(Id::find(message["data"].as_str().unwrap_or(&binary)));
                after = format!("&after={}", message["seq"]);
            }
            if page["more"] != true {
                return ids;
            }
        }
    }

    /// Returns how many events a topic's group has not settled.
    pub(super) fn lag(&self, topic: &str) -> usize {
        let group = self.admin().get(&format!("/topics/{topic}/groups/{GROUP}"));
        group["lag"].as_u64().expect("a lag") as usize
    }

    /// The counter starts again with the process, so call this before every stop.
    pub(super) fn assert_no_broken_invariant(&self) {
        assert_eq!(self.gateway().metric("framegate_invariant_violations_total"), 0.0);
    }

    /// Waits for the exit that a signal has caused, and starts the server on the same data.
    pub(crate) fn start_again(&mut self, is_graceful: bool) {
        let mut gateway = self.gateway.take().expect("a server");
        let status = gateway.wait();
        assert_eq!(status.success(), is_graceful, "{status}");
        // A failure prints the log, which would otherwise grow for the whole run.
        fs::remove_file(gateway.home().join("log")).expect("a log");
        self.gateway = Some(gateway.kill_and_restart());
    }

    pub(crate) fn back_up(&self) {
        self.run(&["backup", "backup.fgb", "--url", &self.gateway().address("http"), "--token", ROOT]);
    }

    /// Kills the server, deletes its data directory and starts it on a restored one.
    pub(crate) fn restore(&mut self) {
        self.assert_no_broken_invariant();
        self.gateway.as_mut().expect("a server").kill();
        fs::remove_dir_all(self.gateway().home().join("data")).expect("a data directory");
        self.run(&["restore", "backup.fgb", "--data-dir", "data"]);
        self.start_again(false);
    }

    fn run(&self, args: &[&str]) {
        let (code, _, error) = run_binary(&self.binary, args, &[], self.gateway().home());
        assert_eq!(code, Some(0), "{args:?}: {error}");
    }
}
