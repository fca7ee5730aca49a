//! Gateways that share a log: forwarding, failover, handover and the link between nodes.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use harness::lines::Lines;
use harness::matrix::{check_all_pairs, for_matrix};
use harness::peers::amqp::{Amqp, args};
use harness::receiver::Receiver;
use harness::sharding::{TWO_SHARDS, check_vhost_selection, log_in};
use harness::sse::Sse;
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, http, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{hand_over, options, start, wait_for_owner, wait_until_unready, with_short_lease};
use crate::nats::Nats;
use crate::tls_authority::{self, Authority, tls_setting};

fn send_raw(gateway: &Gateway, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(gateway.address("http")).expect("connect failed");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set");
    socket.write_all(bytes).expect("write failed");
    socket
}

fn wait_for_no_links(standby: &Gateway) {
    wait_until("all links to close", || {
        (standby.metric("framegate_cluster_links_open") == 0.0).then_some(())
    });
}

#[test]
fn the_protocol_matrix_passes_through_a_standby() {
    let nats = Nats::single();
    let [owner, standby] = ["g0", "g1"].map(|node| Gateway::start_with(for_matrix(options(&nats, node, ""))));
    check_all_pairs(&standby, &owner);
    wait_for_no_links(&standby);
}

#[test]
fn the_owner_sees_the_client_and_applies_the_policy() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "[http]\nbody_bytes_max = 1024");
    let shards = json!([{"shard": 0, "owner": "g0", "epoch": 1}]);
    assert_eq!(
        standby.http().fetch("/clusterz").json(),
        json!({"node": "g1", "role": "standby", "shards": shards})
    );
    assert_eq!([&owner, &standby].map(|node| node.metric("framegate_cluster_shard_owned")), [1.0, 0.0]);

    let mut client = Amqp::connect(&standby.address("amqp"));
    let label = format!("amqp {}", client.socket().local_addr().expect("an address"));
    assert!(standby.admin().fetch("/connections").text().contains(&label));
    let address = standby.address("http");
    for path in ["/v1/sse?topic=t", "/clusterz"] {
        let response = http::Client::new(&address).header("Origin", "https://app.example").fetch(path);
        assert_eq!(response.json()["code"], "origin_refused");
    }
    assert_eq!(http::Client::new(&address).publish_bytes("t", &[0; 1025]).status, 413);
    let page = http::Client::new(&address).fetch("/");
    let head = http::open(&address, "HEAD", "/", &[], b"").expect("a response");
    assert!(head.headers.contains(&("content-length".to_owned(), page.body.len().to_string())));
}

#[test]
fn end_of_input_cancels_long_polls_but_not_other_requests() {
    let nats = Nats::single();
    let [_owner, standby] = start(&nats, "");
    let half_close = |request: &str| {
        let mut socket = send_raw(&standby, request.as_bytes());
        let mut response = String::new();
        socket.shutdown(Shutdown::Write).expect("half-closed");
        socket.read_to_string(&mut response).expect("the server closes the connection");
        response
    };
    let post = |length| {
        format!("POST /v1/topics/u/events HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n")
    };
    for length in [0, 1, 200_000] {
        let response = half_close(&(post(length) + &"x".repeat(length)).repeat(3));
        assert_eq!(response.matches("HTTP/1.1 202 ").count(), 3, "{response}");
    }
    assert!(half_close(&(post(2) + "x")).starts_with("HTTP/1.1 400 "));

    let poll = "/v1/topics/t/events?group=g&ack=auto";
    assert_eq!(standby.http().fetch(poll).status, 200);
    let response = half_close(&format!("GET {poll}&wait=25 HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    let id = standby.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
    assert_eq!(standby.http().fetch(&format!("{poll}&wait=25")).json()[0]["id"], id);
}

/// The preface and empty settings (RFC 9113).
const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Encodes a `GET` on an HTTP/2 stream (RFC 7541).
fn http2_get(stream: u8, path: &str) -> Vec<u8> {
    let fields = [&[0x82, 0x86, 4, path.len() as u8], path.as_bytes(), b"\x01\x09localhost"].concat();
    [&[0, 0, fields.len() as u8, 1, 5, 0, 0, 0, stream][..], &fields].concat()
}

fn read_http2_frame(socket: &mut TcpStream) -> ([u8; 9], Vec<u8>) {
    let mut head = [0; 9];
    socket.read_exact(&mut head).expect("a frame");
    let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
    socket.read_exact(&mut payload).expect("a payload");
    (head, payload)
}

#[test]
fn http2_streams_share_one_link() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut socket = send_raw(&standby, HTTP2_OPENING);
    let mut waiting = vec![1, 3, 5];
    for stream in &waiting {
        // The standby would serve a stream without explicit acks itself.
        let path = format!("/v1/sse?topic=t&group=g{stream}&ack=explicit&from=earliest");
        socket.write_all(&http2_get(*stream, &path)).expect("write failed");
    }
    let id = owner.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take().to_string();
    while !waiting.is_empty() {
        let (head, payload) = read_http2_frame(&mut socket);
        waiting.retain(|stream| *stream != head[8] || !String::from_utf8_lossy(&payload).contains(&id));
    }
    assert_eq!(standby.metric("framegate_cluster_links_open"), 1.0);
    drop(socket);
    wait_for_no_links(&standby);
}

#[test]
fn a_stopping_standby_waits_for_the_http2_reader_of_a_poll_with_automatic_acks() {
    /// Adds 1 MiB to the windows of the connection and of stream 1.
    const WINDOW_UPDATES: &[u8] = b"\0\0\x04\x08\0\0\0\0\0\0\x10\0\0\0\0\x04\x08\0\0\0\0\x01\0\x10\0\0";
    const DATA: u8 = 0;
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    log_in(&owner, "/").declare("q");
    // The event exceeds the initial window of 64 KiB.
    let path = "/v1/queues/q/events";
    let headers = [("Content-Type", "text/plain")];
    let body = "x".repeat(100_000);
    assert_eq!(
        owner.http().headers(&headers).send_bytes(&format!("POST {path}"), body.as_bytes()).status,
        202
    );
    let request = http2_get(1, &format!("{path}?ack=auto"));
    let mut socket = send_raw(&standby, &[HTTP2_OPENING, &request].concat());
    while read_http2_frame(&mut socket).0[3] != DATA {}

    standby.signal(Signal::SIGTERM);
    // A stop closes other stalled connections within two seconds.
    socket.set_read_timeout(Some(Duration::from_secs(3))).expect("a timeout");
    let stalled = socket.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(stalled, Err(ErrorKind::WouldBlock), "the connection was closed");

    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    socket.write_all(WINDOW_UPDATES).expect("window updates");
    let mut rest = Vec::new();
    while !rest.ends_with(b"}]") {
        if let ([_, _, _, DATA, ..], payload) = read_http2_frame(&mut socket) {
            rest.extend(payload);
        }
    }
}

#[test]
fn a_frozen_owner_is_replaced_and_becomes_a_standby() {
    let nats = Nats::single();
    let first = Gateway::start_with(with_short_lease(options(&nats, "g0", "")));
    let mut direct = log_in(&first, "/");
    direct.declare("q");
    direct.publish("q", &json!("confirmed"));
    let mut second = Gateway::start_with(options(&nats, "g1", ""));
    let mut forwarded = log_in(&second, "/");
    forwarded.consume("q", 1);
    forwarded.delivery();
    let _streams = (Sse::open(&second.address("http"), "topic=t", &[]), Ws::connect(&second.address("http")));

    first.signal(Signal::SIGSTOP);
    // This client waits for the takeover.
    assert_eq!(log_in(&second, "/").get("q").expect("the unsettled message")["body"], "confirmed");
    forwarded.socket().read_to_end(&mut Vec::new()).expect("the standby closes its links");
    wait_for_no_links(&second);

    first.signal(Signal::SIGCONT);
    wait_for_owner(&first, 0, "g1");
    direct.socket().read_to_end(&mut Vec::new()).expect("the fenced owner closes its connections");
    let id = first.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
    second.terminate();
    assert!(second.wait().success());
    assert_eq!(Sse::open(&first.address("http"), "topic=t&from=earliest", &[]).next_event().json()["id"], id);
    assert_eq!(first.metric("framegate_cluster_takeovers_total"), 2.0);
}

#[test]
fn an_owner_without_its_store_steps_down_and_recovers() {
    let mut nats = Nats::single();
    let options =
        with_short_lease(options(&nats, "g0", "")).env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "5000");
    let owner = Gateway::start_with(options);
    let id = owner.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
    nats.kill(0);
    wait_until_unready(&owner, "it has no owner");
    assert_eq!(owner.http().fetch("/healthz").status, 200);
    assert_eq!(owner.http().fetch("/clusterz").json()["shards"][0]["owner"], Value::Null);
    nats.restart(0);
    owner.wait_until_ready();
    assert_eq!(Sse::open(&owner.address("http"), "topic=t&from=earliest", &[]).next_event().json()["id"], id);
}

#[test]
fn nodes_stop_cleanly_although_their_clients_stay() {
    let nats = Nats::single();
    let [owner, standby, last] = start(&nats, "[shutdown]\ngrace_ms = 60000");
    for mut node in [standby, owner] {
        let address = node.address("http");
        let _clients = (
            Amqp::connect(&node.address("amqp")),
            Sse::open(&address, "topic=t", &[]),
            Ws::connect(&address),
        );
        node.terminate();
        assert!(node.wait().success());
    }
    wait_for_owner(&last, 0, "g2");
}

#[test]
fn handover_spreads_shards_and_every_node_reaches_every_vhost() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] = start(&nats, TWO_SHARDS);
    let mut unaffected = log_in(&nodes[1], "/");
    let error = hand_over(&nodes[2], "1", "g7").expect_err("refused");
    assert!(
        error.contains(r#"node "g7" is not a connected standby: expected one of ["g1", "g2"]"#),
        "{error}"
    );
    for _ in 0..2 {
        assert_eq!(hand_over(&nodes[2], "1", "g1").as_deref(), Ok("shard 1 is owned by g1\n"));
    }
    assert_eq!(nodes[1].metric("framegate_cluster_takeovers_total"), 1.0);
    unaffected.declare("q");
    for (n, node) in nodes.iter().enumerate() {
        wait_for_owner(node, 1, "g1");
        check_vhost_selection(node, &format!("via-{n}"));
    }
    // A login to another shard does not need the owner of the listener's vhost.
    nodes[0].signal(Signal::SIGSTOP);
    Amqp::login(&nodes[2].address("amqp"), "billing").expect(10, 41);
}

#[test]
fn webhooks_move_with_their_shard() {
    let nats = Nats::single();
    let config = "[protocols.cloudevents.webhooks]\nplain_http = true\nhandshake_required = false\nallow_addresses = ['127.0.0.1']";
    let [first, second] = start(&nats, config);
    let receiver = Receiver::start();
    let body = json!({"sink": receiver.url(), "config": {"topic": "t"}, "handshake": false}).to_string();
    assert_eq!(second.http().send_bytes("POST /v1/subscriptions", body.as_bytes()).status, 201);
    for owner in ["g1", "g0"] {
        hand_over(&first, "0", owner).expect("handed over");
        let id = first.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
        // The previous event may be repeated, if its delivery was not yet acknowledged.
        assert!((0..2).any(|_| receiver.post().json()["id"] == id));
    }
}

#[test]
fn a_mismatched_node_names_the_cause_and_claims_nothing() {
    let nats = Nats::single();
    let [owner] = start(&nats, "");
    let node = |config| options(&nats, "g1", config);
    for (options, cause) in [
        (node("").env("FRAMEGATE_CLUSTER__SECRET", "another secret"), "cluster.secret differs"),
        (node("auth.allow_anonymous = true"), "auth.allow_anonymous must be equal"),
        (node("vhosts = ['/', 'b']\nlisteners.amqp.vhost = 'b'"), "listeners.amqp must be equal"),
    ] {
        let standby = Gateway::spawn(options);
        wait_until_unready(&standby, cause);
        let response = standby.http().publish_bytes("t", b"");
        assert_eq!((response.status, response.text().contains(cause)), (503, true));
        wait_until("both nodes to log the cause", || {
            (standby.log().contains(cause) && owner.log().contains(cause)).then_some(())
        });
        assert_eq!(standby.metric("framegate_cluster_takeovers_total"), 0.0);
    }
    assert_eq!(owner.metric("framegate_messages_added_total"), 0.0);
}

#[test]
fn a_placement_changes_only_after_all_nodes_have_stopped() {
    let nats = Nats::single();
    // Without a cluster listener, the new node can detect the different placement only from the stored
    // claims.
    let mut old =
        Gateway::start_with(options(&nats, "g0", "").env("FRAMEGATE_LISTENERS__CLUSTER__ADDR", "off"));
    let mut new = Gateway::spawn(options(&nats, "g1", TWO_SHARDS).env("FRAMEGATE_CLUSTER__LEASE_MS", "1000"));
    old.http().publish_bytes("t", b"x").expect_status(202);
    assert_eq!(new.wait().code(), Some(2));
    assert!(new.log().contains("[placement] differ from those of the running node g0"));
    assert!(!new.log().contains("serving the shard"));
    old.terminate();
    assert!(old.wait().success());
    log_in(&new.kill_and_restart(), "billing").declare("q");
}

#[test]
fn a_tls_link_carries_the_certificate_name_of_the_client_only() {
    let nats = Nats::single();
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "ours");
    let [_owner, standby] = ["g0", "g1"].map(|node| {
        let tls = tls_setting(&authority.certify(node), Some(&authority.file));
        let config = format!(
            "auth.users = [{{ name = 'CN=shop,O=Tests', permissions = [{{ vhost = '/' }}] }},\n\
             {{ name = 'CN=g1,O=Tests', permissions = [{{ vhost = '/' }}] }}]\n\
             [protocols.amqp]\nlogin_refusal_delay_ms = 0\n\
             [listeners.cluster]\ntls = {tls}\n[listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {tls}"
        );
        Gateway::start_with(options(&nats, node, &config))
    });
    // A known name gets `connection.tune` (10.30), and an unknown one `connection.close` (10.50).
    for (name, reply) in [("shop", (10, 30)), ("nobody", (10, 50))] {
        let mut client =
            tls_authority::connect(&standby.address("amqps"), &authority, Some(&authority.certify(name)));
        assert_eq!(tls_authority::log_in(&mut client).1, reply, "{name}");
    }
    // A plaintext client that asks for EXTERNAL must not inherit the name in the link's certificate.
    let mut plain = Amqp::raw(&standby.address("amqp"));
    plain.expect(10, 10);
    plain.send(0, 10, 11, args().table(&[]).text("EXTERNAL").long_text(b"").text("en_US"));
    assert_eq!(plain.next_frame(), None);
    assert_eq!(standby.admin().fetch("/queues").status, 401);
}

#[test]
fn the_anonymous_user_of_a_listener_applies_through_a_link() {
    let nats = Nats::single();
    let config = "shards = 2\n\
        auth.users = [{ name = 'devices', permissions = [{ vhost = '/', configure = '^logs$', write = '^logs$' }] }]\n\
        [listeners.lines]\naddr = '127.0.0.1:0'\nanonymous_user = 'devices'";
    for gateway in &start::<2>(&nats, config) {
        let mut device = Lines::open(&gateway.address("lines"));
        device.ok("PUB logs x");
        assert!(device.call("PUB other x").starts_with("ERR forbidden"));
    }
}

#[test]
fn a_tls_link_needs_a_trusted_or_shared_certificate() {
    let nats = Nats::single();
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::new(dir.path(), "unlisted");
    let config = |name| format!("[listeners.cluster]\ntls = {}", tls_setting(&authority.certify(name), None));
    let [_owner, standby] = start(&nats, &config("shared"));
    standby.http().publish_bytes("t", b"x").expect_status(202);
    wait_until_unready(&Gateway::spawn(options(&nats, "g2", &config("other"))), "invalid peer certificate");
    wait_until_unready(
        &Gateway::spawn(options(&nats, "g2", "")),
        "listeners.cluster.tls on all nodes or on none",
    );
}

#[test]
fn a_plugins_route_publishes_once_as_its_listeners_user_through_any_node() {
    let nats = Nats::single();
    let config = "listeners.syslog-http = { addr = '127.0.0.1:0', anonymous_user = 'devices' }\n\
                  auth.users = [{ name = 'devices', scopes = ['write:topic:syslog'] }]\n\
                  auth.anonymous_read = ['syslog']\n";
    let [owner, standby] = start(&nats, config);
    for (node, text) in [(&standby, "first"), (&owner, "first"), (&standby, "last")] {
        let client = node.http_on("syslog-http").header("idempotency-key", text);
        client.send_bytes("POST /messages", text.as_bytes()).expect_status(202);
    }
    let mut events = standby.http().subscribe("topic=syslog&from=earliest");
    for text in ["first", "last"] {
        assert_eq!(events.next_event().json()["data"], text);
    }
}
