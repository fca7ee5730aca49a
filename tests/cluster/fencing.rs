//! A gateway that has lost its lease, its directory or its standby says nothing that is out of date.

mod clocks;
mod outages;
pub(crate) mod partition;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::sharding::log_in;
use harness::sse::Sse;
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use self::partition::Partition;
use crate::gateways::{options, start, wait_for_owner, wait_until_paused, with_short_lease};
use crate::jetstream::proxy::{Mode, Proxy};
use crate::nats::Nats;

const SHOP: &str = "shards = 2\n[placement]\nshop = 1\n";
const USERS: &str = "[[auth.users]]\nname = 'admin'\npassword = 'secret'\ntags = ['administrator']\n\
    permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
/// `admin:secret`.
const ADMIN: &str = "Basic YWRtaW46c2VjcmV0";
const LEASE_LOST: &str = "does not confirm this node's lease";
const PEEK_SHOP: &str = "GET /queues/q/messages?vhost=shop";

/// Creates a token with all rights, and returns its secret.
fn create_token(node: &Gateway, name: &str) -> String {
    let permissions = json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": ".*"}]);
    let token = json!({"name": name, "tags": ["administrator"], "permissions": permissions});
    node.admin().authorization(ADMIN).ok("POST /tokens", &token)["token"]
        .as_str()
        .expect("a secret")
        .to_owned()
}

fn bearer(token: &str) -> String {
    format!("Bearer {token}")
}

/// Sends a GET request to the admin API without waiting for the response.
fn begin_get(node: &Gateway, authorization: &str, path: &str) -> TcpStream {
    let mut socket = TcpStream::connect(node.address("http")).expect("connect failed");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set");
    let fields = format!("Host: localhost\r\nConnection: close\r\nAuthorization: {authorization}");
    write!(socket, "GET /admin/v1{path} HTTP/1.1\r\n{fields}\r\n\r\n").expect("write failed");
    socket
}

/// Returns what arrives until the server closes the connection.
fn read_rest(socket: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = socket.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "after {:?}", String::from_utf8_lossy(&bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn assert_silent(name: &str, socket: &TcpStream) {
    socket.set_nonblocking(true).expect("set");
    let mut bytes = [0; 200];
    let peeked = socket.peek(&mut bytes).map(|len| String::from_utf8_lossy(&bytes[..len]).into_owned());
    assert_eq!(peeked.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock), "{name}");
    socket.set_nonblocking(false).expect("set");
}

/// These round trips also give a node the time to handle the requests that were sent before.
fn assert_probes_answer(node: &Gateway) {
    assert!(node.http().fetch("/readyz").text().starts_with("paused: "));
    for path in ["/healthz", "/readyz", "/clusterz", "/metrics"] {
        assert_eq!(node.http().fetch(path).status, 200, "{path}");
    }
}

fn amqp(node: &Gateway, vhost: &str) -> Amqp {
    let mut client = Amqp::login_as(&node.address("amqp"), vhost, b"\0admin\0secret");
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

fn messagex(node: &Gateway, login: Value) -> MessageX {
    let mut client = MessageX::connect(&node.address("messagex"));
    client.ok("AUTH", login);
    client
}

/// AMQP clients whose next requests need no write.
struct Readers {
    publisher: Amqp,
    getter: Amqp,
    passive: Amqp,
    exclusive: Amqp,
}

impl Readers {
    fn connect(node: &Gateway) -> Self {
        let [mut publisher, mut getter, passive, exclusive] = [(); 4].map(|()| amqp(node, "/"));
        publisher.send_method(1, CONFIRM_SELECT, args().octet(0));
        publisher.expect_method(CONFIRM_SELECT_OK);
        getter.send_declare(1, "transient", 0, &[]);
        getter.expect_method(QUEUE_DECLARE_OK);
        publisher.publish(1, "", "transient", 0, TRANSIENT, b"body");
        publisher.expect_method(BASIC_ACK);
        Self { publisher, getter, passive, exclusive }
    }

    fn send_requests(&mut self) {
        self.publisher.publish(1, "amq.fanout", "", 0, PERSISTENT, b"unroutable");
        self.getter.send_method(1, BASIC_GET, args().short(0).text("transient").octet(1));
        self.passive.send_declare(1, "transient", PASSIVE, &[]);
        self.exclusive.send_declare(1, "lock", EXCLUSIVE, &[]);
    }

    /// Returns each client with the reply that it waits for.
    fn replies(&mut self) -> [(&mut Amqp, MethodId); 4] {
        [
            (&mut self.publisher, BASIC_ACK),
            (&mut self.getter, BASIC_GET_OK),
            (&mut self.passive, QUEUE_DECLARE_OK),
            (&mut self.exclusive, QUEUE_DECLARE_OK),
        ]
    }

    fn assert_closed_without_replies(mut self) {
        for (client, reply) in self.replies() {
            let close = client.method();
            assert_eq!(close.id, CONNECTION_CLOSE, "instead of {reply:?}: {}", close.summary());
        }
    }
}

#[test]
fn an_owner_holds_its_answers_while_its_lease_has_run_out_and_then_sends_them() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let owner = Gateway::start_with(partition.route(with_short_lease(options(&nats, "g0", USERS))));
    let login = json!({"username": "admin", "password": "secret"});
    let mut readers = Readers::connect(&owner);
    let mut pinger = messagex(&owner, login.clone());
    let mut newcomer = MessageX::connect(&owner.address("messagex"));
    newcomer.ok("PING", json!({}));

    partition.cut_all();
    wait_until_paused(&owner, LEASE_LOST);
    readers.send_requests();
    let login = newcomer.try_send("AUTH", login).expect("sent");
    let mut users = begin_get(&owner, ADMIN, "/users");
    pinger.ok("PING", json!({}));
    assert_probes_answer(&owner);
    readers
        .replies()
        .into_iter()
        .for_each(|(client, reply)| assert_silent(&format!("{reply:?}"), client.socket()));
    assert_silent("login", newcomer.socket());
    assert_silent("users", &users);

    partition.heal();
    for (client, reply) in readers.replies() {
        client.expect_method(reply);
    }
    newcomer.try_response(&login).expect("a response").expect("logged in");
    assert!(read_rest(&mut users).starts_with("HTTP/1.1 200 "));
    assert_eq!(owner.metric("framegate_cluster_takeovers_total"), 1.0);
}

#[test]
fn a_replaced_owner_confirms_nothing_and_accepts_no_revoked_token() {
    let nats = Nats::single();
    let proxy = Proxy::start(&nats);
    let servers = format!("{:?}", proxy.route(nats.options()).servers);
    let old = options(&nats, "g0", USERS).env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers);
    let old = Gateway::start_with(with_short_lease(old));
    let new = Gateway::start_with(with_short_lease(options(&nats, "g1", USERS)));
    let token = create_token(&old, "t");
    let mut readers = Readers::connect(&old);

    // The owner stays connected to NATS. Otherwise, it would notice that it is cut off, and close its clients.
    proxy.set(Mode::Stall);
    wait_for_owner(&new, 0, "g1");
    // The owner's own view of its lease has ended before the takeover.
    assert!(old.http().fetch("/readyz").text().contains(LEASE_LOST));
    new.admin().authorization(ADMIN).delete("/tokens/t");
    readers.send_requests();
    let mut peek = begin_get(&old, &bearer(&token), "/queues/transient/messages");
    let mut login = MessageX::connect(&old.address("messagex"));
    let request = login.try_send("AUTH", json!({"token": token})).expect("sent");
    assert_probes_answer(&old);
    let metrics = old.http().authorization(&bearer(&token)).fetch("/metrics");
    assert!(!metrics.text().contains("queue=\"transient\""));

    proxy.set(Mode::Forward);
    readers.assert_closed_without_replies();
    let response = read_rest(&mut peek);
    // A client that still waits after the step down is forwarded, and the new owner refuses it.
    assert!(
        ["HTTP/1.1 503 ", "HTTP/1.1 401 "].iter().any(|status| response.starts_with(status)),
        "{response}"
    );
    let response = login.try_response(&request);
    assert!(!matches!(response, Ok(Ok(_))), "{response:?}");
}

#[test]
fn a_frozen_owner_does_not_answer_the_requests_that_it_finds_when_it_resumes() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let old = Gateway::start_with(partition.route(with_short_lease(options(&nats, "g0", USERS))));
    let new = Gateway::start_with(with_short_lease(options(&nats, "g1", USERS)));
    let mut readers = Readers::connect(&old);
    old.signal(Signal::SIGSTOP);
    wait_for_owner(&new, 0, "g1");
    readers.send_requests();
    // The owner must handle the requests before NATS tells it of its successor.
    partition.cut_all();
    old.signal(Signal::SIGCONT);
    assert_probes_answer(&old);
    partition.heal();
    readers.assert_closed_without_replies();
}

#[test]
fn a_read_that_fails_with_the_lease_raises_no_alarm() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let options =
        partition.route(options(&nats, "g0", "")).env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "5000");
    let owner = Gateway::start_with(with_short_lease(options));
    let mut client = log_in(&owner, "/");
    client.declare("q");
    client.publish("q", &json!("stored"));
    // More than the store caches, so that a read of the first message needs NATS after the restart.
    for _ in 0..10 {
        client.publish("q", &json!("x".repeat(1_000_000)));
    }
    drop(client);
    let owner = owner.restart();
    partition.cut_all();
    let peek = owner.admin().fetch("/queues/q/messages?max=1");
    assert_eq!(peek.status, 503, "{}", peek.text());
    // The node polls as a standby only after its broker has stopped, and with it the read.
    wait_until("the step down", || owner.log().contains("cannot read the shard's owner").then_some(()));
    assert!(!owner.log().contains("repair"), "{}", owner.log());
}

/// Adds the vhost `shop` with one message in its queue `q`, and returns a token that can read it.
fn open_shop(node: &Gateway) -> String {
    node.admin().authorization(ADMIN).put("/vhosts/shop", json!({}));
    let token = create_token(node, "old");
    let mut client = messagex(node, json!({"token": token, "vhost": "shop"}));
    client.declare("q");
    client.publish("q", &json!("private"));
    assert!(
        node.admin().authorization(&bearer(&token)).send(PEEK_SHOP, &Value::Null).text().contains("private")
    );
    token
}

#[test]
fn a_node_that_has_lost_shard_0_follows_later_changes_of_tokens() {
    let nats = Nats::single();
    let config = format!("{SHOP}{USERS}");
    let first = Gateway::start_with(with_short_lease(options(&nats, "g0", &config)));
    let second = Gateway::start_with(with_short_lease(options(&nats, "g1", &config)));
    let old = open_shop(&first);
    first.signal(Signal::SIGSTOP);
    (0..2).for_each(|shard| wait_for_owner(&second, shard, "g1"));
    first.signal(Signal::SIGCONT);
    (0..2).for_each(|shard| wait_for_owner(&first, shard, "g1"));
    second.admin().authorization(ADMIN).post("/shards/1/handover?node=g0", Value::Null);

    second.admin().authorization(ADMIN).delete("/tokens/old");
    let new = create_token(&second, "new");
    for node in [&first, &second] {
        let statuses = [&old, &new]
            .map(|token| node.admin().authorization(&bearer(token)).send(PEEK_SHOP, &Value::Null).status);
        assert_eq!(statuses, [401, 200], "{}", first.log());
    }
    assert!(!second.log().contains("not yet applied everywhere"), "{}", first.log());
}

#[test]
fn a_node_that_cannot_follow_shard_0_serves_no_client_once_a_revocation_has_succeeded() {
    let nats = Nats::single();
    let config = format!("{SHOP}{USERS}");
    let partition = Partition::new(&nats);
    let first = Gateway::start_with(options(&nats, "g0", &config));
    let stale = Gateway::start_with(partition.route(options(&nats, "g1", &config)));
    first.admin().authorization(ADMIN).post("/shards/1/handover?node=g1", Value::Null);
    wait_for_owner(&first, 1, "g1");
    let token = open_shop(&first);
    let mut revoked = messagex(&stale, json!({"token": token, "vhost": "shop"}));
    let mut innocent = amqp(&stale, "shop");

    partition.cut_shard_0();
    first.admin().authorization(ADMIN).delete("/tokens/old");
    assert!(stale.http().fetch("/readyz").text().contains("the users and vhosts of node g1 are stale"));
    revoked.try_send("QUEUE_PURGE", json!({"name": "q"})).expect("sent");
    innocent.send_declare(1, "q", PASSIVE, &[]);
    let peeks =
        [&first, &stale].map(|node| begin_get(node, &bearer(&token), "/queues/q/messages?vhost=shop"));
    assert_probes_answer(&stale);
    assert_silent("revoked", revoked.socket());
    assert_silent("innocent", innocent.socket());

    partition.heal();
    for mut peek in peeks {
        let response = read_rest(&mut peek);
        assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
    }
    let farewell = read_rest(revoked.socket());
    assert!(!farewell.contains("\"success\":true"), "{farewell}");
    innocent.expect_method(QUEUE_DECLARE_OK);
    assert!(
        first
            .admin()
            .authorization(ADMIN)
            .send(PEEK_SHOP, &Value::Null)
            .expect_success()
            .text()
            .contains("private")
    );
    stale.wait_until_ready();
}

#[test]
fn a_login_through_a_standby_finds_a_vhost_and_a_user_that_were_just_added() {
    let nats = Nats::single();
    let [_owner, standby] = start(&nats, &format!("{SHOP}{USERS}"));
    for name in ["shop", "a", "b", "c"] {
        // This client connects before its vhost exists.
        let mut early = MessageX::connect(&standby.address("messagex"));
        early.ok("PING", json!({}));
        standby.admin().authorization(ADMIN).put(&format!("/vhosts/{name}"), json!({}));
        amqp(&standby, name);
        early.ok("AUTH", json!({"token": create_token(&standby, name), "vhost": name}));
    }
}

#[test]
fn the_clients_of_a_hung_standby_lose_their_messages_and_locks() {
    let nats = Nats::single();
    let [owner, hung, healthy] =
        ["g0", "g1", "g2"].map(|node| Gateway::start_with(with_short_lease(options(&nats, node, ""))));
    let mut holder = Amqp::connect(&hung.address("amqp"));
    let mut other = log_in(&healthy, "/");
    other.declare("q");
    other.publish("q", &json!("held"));
    holder.get("q").expect("a message");
    holder.send_declare(1, "lock", EXCLUSIVE, &[]);
    holder.expect_method(QUEUE_DECLARE_OK);
    let mut socket = Ws::connect(&hung.address("http"));
    socket.subscribe("s", "t");
    let _stream = Sse::open(&hung.address("http"), "topic=t", &[]);
    let connections = || {
        let list = owner.admin().fetch("/connections").json()["connections"].take();
        list.as_array().expect("a list").iter().filter(|row| row["peer"].is_string()).count()
    };
    assert_eq!(connections(), 4);

    hung.signal(Signal::SIGSTOP);
    wait_until("only the client of the healthy standby", || (connections() == 1).then_some(()));
    assert_eq!(wait_until("the message", || other.get("q"))["body"], "held");
    let mut successor = Amqp::connect(&owner.address("amqp"));
    successor.send_declare(1, "lock", EXCLUSIVE, &[]);
    successor.expect_method(QUEUE_DECLARE_OK);
}

#[test]
fn a_stopping_standby_closes_its_clients_as_an_owner_does() {
    let nats = Nats::single();
    let [owner, mut standby, other] = start(&nats, "");
    let mut amqp = Amqp::connect(&standby.address("amqp"));
    let mut messagex = log_in(&standby, "/");
    let mut socket = Ws::connect(&standby.address("http"));
    let mut stream = Sse::open(&standby.address("http"), "topic=t", &[]);
    socket.subscribe("s", "t");
    let bystanders = [&owner, &other].map(|node| log_in(node, "/"));

    standby.terminate();
    let close = amqp.method().summary();
    assert!(close.starts_with("connection 320 "), "{close}");
    amqp.send_method(0, CONNECTION_CLOSE_OK, args());
    assert!(messagex.event().to_string().contains("SERVER_SHUTDOWN"));
    let notice = socket.message();
    assert_eq!([&notice["code"], &notice["detail"]], ["draining", "the server is stopping"]);
    let events: Vec<_> = std::iter::from_fn(|| stream.try_next().expect("a complete stream")).collect();
    assert!(events.last().is_some_and(|event| event.data.contains("draining")), "{events:?}");
    drop((amqp, messagex, socket));
    assert!(standby.wait().success());
    bystanders.into_iter().for_each(|mut client| client.declare("q"));
}
