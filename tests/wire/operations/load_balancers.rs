//! The server behind a load balancer: the PROXY protocol, idle connections and draining.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use harness::messagex::MessageX;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const USERS: &str = "[[auth.tokens]]\nname = 'root'\ntoken = 'root-secret'\ntags = ['administrator']\n\
    permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
const V1: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 5678\r\n";
/// The same addresses as `V1`, and a padding extension.
const V2: &[u8] =
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x11\xc0\0\x02\x07\xc0\0\x02\x01\x0f\xa0\x16\x2e\x04\0\x02ab";
const V2_LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
const HEALTH: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n";

/// Starts a server on which the test is a trusted proxy for `messagex` and `proxied-http`, but not for `http`.
fn start_proxied() -> Gateway {
    let listeners = "[listeners.messagex]\nproxy_protocol.trusted_proxies = ['localhost']\n\
        [listeners.http]\nproxy_protocol.trusted_proxies = ['192.0.2.0/24']\n\
        [listeners.proxied-http]\nkind = 'http'\naddr = '127.0.0.1:0'\n\
        proxy_protocol.trusted_proxies = ['127.0.0.0/8']\n[http]\ntrusted_proxies = ['127.0.0.1']\n";
    Gateway::start_with(Options::default().config(USERS).config(listeners))
}

fn send(gateway: &Gateway, listener: &str, input: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    socket.write_all(input).expect("write");
    socket
}

/// Returns all output. Fails if the server keeps the connection open.
fn read_to_close(mut socket: TcpStream) -> String {
    let mut output = Vec::new();
    if let Err(error) = socket.read_to_end(&mut output) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    String::from_utf8_lossy(&output).into_owned()
}

fn wait_for_log(gateway: &Gateway, text: &str) {
    wait_until(text, || gateway.log().contains(text).then_some(()));
}

fn check(config: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("c.toml"), config).expect("a configuration file");
    let (_, output, errors) = harness::gateway::run(&["--config", "c.toml", "--check"], &[], dir.path());
    output + &errors
}

#[test]
fn a_proxy_header_gives_the_address_in_lists_and_logs() {
    let gateway = start_proxied();
    let mut clients = Vec::new();
    for (header, peer, local) in [
        (V1, "192.0.2.7:4000", json!("192.0.2.1:5678")),
        (V2, "192.0.2.7:4000", json!("192.0.2.1:5678")),
        (b"PROXY TCP6 2001:db8::7 2001:db8::1 1 2\r\n", "[2001:db8::7]:1", json!("[2001:db8::1]:2")),
        (b"PROXY UNKNOWN\r\n", "0.0.0.0:0", Value::Null),
    ] {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        header.iter().for_each(|byte| client.socket().write_all(&[*byte]).expect("write"));
        client.ok("AUTH", json!({"token": "root-secret"}));
        clients.push(client);
        let row = wait_until("the connection", || {
            let listed = gateway.admin().token("root-secret").get("/connections");
            let rows = listed["connections"].as_array()?.iter().filter(|row| row["listener"] == "messagex");
            let rows = Vec::from_iter(rows.cloned());
            let is_complete = rows.len() == clients.len();
            rows.into_iter().max_by_key(|row| row["log_id"].as_u64()).filter(|_| is_complete)
        });
        assert_eq!((&row["peer"], &row["local"]), (&json!(peer), &local), "{row}");
        wait_for_log(&gateway, &format!("peer={peer}"));
    }
}

#[test]
fn a_remote_client_of_a_local_proxy_is_not_local() {
    let gateway = start_proxied();
    let permissions = json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]);
    let guest = json!({"password": "guest", "permissions": permissions});
    gateway
        .admin()
        .token("root-secret")
        .header("Content-Type", "application/json")
        .send_text("PUT /users/guest", &guest.to_string())
        .expect_success();
    let request = b"GET /admin/v1/whoami HTTP/1.1\r\nHost: a\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\
        X-Forwarded-For: 127.0.0.1\r\nConnection: close\r\n\r\n";
    for (header, is_local) in [
        (V1, false),
        (V2, false),
        (b"PROXY UNKNOWN\r\n", false),
        (b"PROXY TCP4 127.0.0.5 127.0.0.1 1 2\r\n", true),
        (V2_LOCAL, true),
    ] {
        let response = read_to_close(send(&gateway, "proxied-http", &[header, request].concat()));
        assert!(response.starts_with(if is_local { "HTTP/1.1 200" } else { "HTTP/1.1 401" }), "{response}");
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.socket().write_all(header).expect("write");
        let login = client.call("AUTH", json!({"username": "guest", "password": "guest"}));
        assert_eq!(login.is_ok(), is_local, "{}: {login:?}", header.escape_ascii());
    }
}

#[test]
fn trusted_proxies_must_send_a_header_and_other_peers_must_not() {
    let mut gateway = start_proxied();
    let stalled = send(&gateway, "proxied-http", b"PROXY TCP4 ");
    let oversized = [&b"PROXY UNKNOWN "[..], &[b'x'; 200], b"\r\n", HEALTH].concat();
    for (listener, input) in [
        ("proxied-http", HEALTH),
        ("proxied-http", &oversized),
        ("proxied-http", b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff"),
        ("http", &[V1, HEALTH].concat()),
        ("http", &[V2, HEALTH].concat()),
    ] {
        assert_eq!(read_to_close(send(&gateway, listener, input)), "", "{}", input.escape_ascii());
    }
    wait_for_log(&gateway, "expected a PROXY header, but the input starts with \"G\"");
    wait_for_log(&gateway, "is not in listeners.http.proxy_protocol.trusted_proxies");

    gateway.terminate();
    assert!(gateway.wait().success(), "an incomplete header must not hold up the shutdown");
    drop(stalled);
}

#[test]
fn the_health_listener_serves_only_probes_and_metrics_without_a_proxy_header() {
    let listeners =
        "[listeners]\nhttp.proxy_protocol.trusted_proxies = ['127.0.0.1']\nhealth.addr = '127.0.0.1:0'\n";
    let gateway = Gateway::spawn(Options::default().config(USERS).config(listeners));
    let headers = [("Authorization", "Bearer root-secret")];
    let status = |path: &str| gateway.http_on("health").headers(&headers).fetch(path).status;
    wait_until("readiness", || (status("/readyz") == 200).then_some(()));
    assert_eq!(
        ["/healthz", "/metrics", "/", "/admin/v1/whoami", "/v1/sse"].map(status),
        [200, 200, 404, 404, 404]
    );
    assert_eq!(read_to_close(send(&gateway, "http", HEALTH)), "");
}

#[test]
fn proxy_settings_are_validated() {
    for (listener, list, message) in [
        (
            "amqp",
            "['10.0.0.0/33']",
            "listeners.amqp.proxy_protocol.trusted_proxies = \"10.0.0.0/33\": expected",
        ),
        ("amqp", "[]", "at least one proxy"),
        ("amqp", "['127.0.0.1']", "amqp: proxy_protocol admits remote clients and no credentials"),
        ("a2a", "['127.0.0.1']", "is served by the listener 'http'"),
    ] {
        let output = check(&format!("listeners.{listener}.proxy_protocol.trusted_proxies = {list}"));
        assert!(output.contains(message), "{output}");
    }
    let output = check(&format!("listeners.amqp.proxy_protocol.trusted_proxies = ['10.0.0.0/8']\n{USERS}"));
    assert!(
        output.contains("[listeners.amqp.proxy_protocol]\ntrusted_proxies = [\"10.0.0.0/8\"]"),
        "{output}"
    );
}

/// Completes one request, and leaves the connection idle.
fn check_health(socket: &mut TcpStream) {
    socket.write_all(HEALTH).expect("write");
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\nok\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("the connection is open");
        response.extend(byte);
    }
}

fn idle_connection(gateway: &Gateway) -> TcpStream {
    let mut socket = send(gateway, "http", b"");
    check_health(&mut socket);
    socket
}

#[test]
fn idle_http_connections_outlast_the_head_timeout_unless_the_server_is_full() {
    let config = "http.head_timeout_ms = 1500\nlimits.connections_max = 16\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut idle = idle_connection(&gateway);
    // Each of these waits lasts one head timeout.
    let mut started = idle_connection(&gateway);
    started.write_all(b"GET /hea").expect("write");
    assert_eq!(read_to_close(started), "");
    assert_eq!(read_to_close(send(&gateway, "http", b"")), "");
    check_health(&mut idle);

    // The last of these are served only because earlier ones make room.
    let mut crowd = Vec::from_iter((0..28).map(|_| idle_connection(&gateway)));
    check_health(&mut crowd[27]);
}

#[test]
fn idle_http_connections_close_after_their_own_timeout() {
    let gateway = Gateway::start_with(
        Options::default().config("[http]\nhead_timeout_ms = '1h'\nidle_timeout_ms = 50"),
    );
    assert_eq!(read_to_close(idle_connection(&gateway)), "");
    assert!(check("").contains("idle_timeout_ms = 75000\n"));
    assert!(check("http.head_timeout_ms = '2m'").contains("idle_timeout_ms = 120000\n"));
}

#[test]
fn a_draining_server_is_unready_and_serves_new_clients_until_a_second_signal() {
    let mut gateway = Gateway::start_with(Options::default().config("shutdown.drain_ms = '1h'"));
    let status = |path| gateway.http().fetch(path).status;
    gateway.terminate();
    wait_until("503", || (status("/readyz") == 503).then_some(()));
    assert_eq!(status("/healthz"), 200);
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("late");
    client.publish("late", &json!("teapot"));
    assert!(client.get("late").is_some());
    drop(client);
    gateway.terminate();
    assert!(gateway.wait().success());
}

#[test]
fn the_shutdown_begins_when_draining_ends() {
    let mut gateway = Gateway::start_with(Options::default().config("shutdown.drain_ms = 50"));
    gateway.terminate();
    assert!(gateway.wait().success());
    let log = gateway.log();
    let (_, after) = log.split_once("SIGTERM: draining").expect("a log line");
    assert!(after.contains("SIGTERM: stopping"), "{log}");
}
