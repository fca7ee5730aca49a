//! The listeners' defaults, WebSocket, and the configuration.

use std::time::Duration;

use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::session::{Serve, WebSocketRequest};
use framegate_adaptor_api::testing::session_context;
use harness::gateway::run;
use harness::peers::mqtt::*;
use harness::{Gateway, Options};

use super::{RESTRICTED_USER, start, subscriber};
use crate::tls::authority::{Authority, tls_setting};

#[test]
fn http_serves_mqtt_only_while_a_tcp_listener_is_on() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tls = tls_setting(&Authority::new(dir.path(), "ours").certify("server"), None);
    let secure = format!("mqtts = {{ addr = '127.0.0.1:0', tls = {tls} }}");
    let plain = "mqtt.addr = '127.0.0.1:0'";
    let table: [(&str, &[&str], Option<&str>); 7] = [
        ("", &[], None),
        (plain, &["mqtt"], Some("http")),
        (&secure, &["mqtts"], Some("http")),
        ("mqtt-2 = { kind = 'mqtt', addr = '127.0.0.1:0' }", &["mqtt-2"], Some("http")),
        (&format!("{plain}\nmqtt-ws.addr = 'off'"), &["mqtt"], None),
        (&format!("{plain}\nmqtt-ws.addr = '127.0.0.1:0'"), &["mqtt", "mqtt-ws"], Some("mqtt-ws")),
        ("mqtt-ws.addr = '127.0.0.1:0'", &["mqtt-ws"], Some("mqtt-ws")),
    ];
    for (config, listeners, host) in table {
        let gateway = Gateway::start_with(Options::default().config(&format!("[listeners]\n{config}")));
        let started: Vec<_> = gateway.listeners().keys().filter(|name| name.starts_with("mqtt")).collect();
        assert_eq!(started, listeners, "{config}");
        if let Some(host) = host {
            v5("").over(websocket(&gateway.address(host), &[]).expect(config)).expect("accepted").ping();
        }
        for (host, path) in host.into_iter().flat_map(|host| [(host, "/"), (host, "/any/path?a=b")]) {
            match websocket_at(&gateway.address(host), path, &[]) {
                Ok(socket) if host == "mqtt-ws" => v5("").over(socket).expect("accepted").ping(),
                other => assert_eq!((host, other.is_err()), ("http", true), "{path}"),
            }
        }
        if host != Some("http") {
            assert_eq!(websocket(&gateway.address("http"), &[]).err(), Some(404), "{config}");
        }
    }
}

#[test]
fn page_of_another_origin_must_be_listed() {
    let gateway = start("protocols.mqtt.cors_origins = ['https://app.example']");
    let open = |origin| websocket(&gateway.address("http"), &[("Origin", origin)]);
    v5("").over(open("https://app.example").expect("an upgrade")).expect("accepted").ping();
    assert_eq!(open("https://other.example").err(), Some(403));
}

#[test]
fn any_origin_may_log_in_with_connect_unless_the_listener_admits_anonymous_clients() {
    let origin = ("Origin", "https://proxy.example:8443");
    let remembered = ("Authorization", "Basic dXNlcjp1c2Vy");
    let gateway = start(&format!("http.login_cookie = 'login'\n{RESTRICTED_USER}"));
    let open = |headers: &[_]| websocket(&gateway.address("http"), headers).expect("an upgrade");
    v5("").with_login("user", "user").over(open(&[origin])).expect("accepted").ping();
    assert_eq!(v5("").over(open(&[origin, remembered])).err().map(|refusal| refusal.code), Some(0x87));
    v5("").over(open(&[remembered])).expect("accepted").ping();

    let anonymous_user = "[listeners.mqtt-ws]\naddr = '127.0.0.1:0'\nanonymous_user = 'user'";
    for (config, listener) in [
        (String::new(), "http"),
        (format!("auth.allow_anonymous = true\n{RESTRICTED_USER}"), "http"),
        (format!("protocols.mqtt.cors_origins = ['https://app.example']\n{RESTRICTED_USER}"), "http"),
        (format!("{RESTRICTED_USER}{anonymous_user}"), "mqtt-ws"),
    ] {
        assert_eq!(websocket(&start(&config).address(listener), &[origin]).err(), Some(403), "{config}");
    }
}

#[test]
fn websocket_messages_may_split_and_join_packets() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "t", 1);
    let subscribe = framed(0x82, &[&[0, 1, 0], &string("t"), &[0]]);
    let body = "x".repeat(300);
    let input = [v5("").encode(), subscribe, message("t", &body).encode(true), vec![0xc0, 0]].concat();
    for size in [1, 2, 7, 200, input.len()] {
        let mut client = Mqtt::new(websocket(&gateway.address("http"), &[]).expect("an upgrade"), true);
        input.chunks(size).for_each(|chunk| client.write(chunk));
        let mut kinds = [(); 4].map(|()| client.reply().expect("a reply").kind);
        kinds.sort_unstable();
        assert_eq!(kinds, [CONNACK, PUBACK, SUBACK, PINGRESP], "{size}");
        assert_eq!([client.take().body(), watcher.take().body()], [body.as_str(); 2]);
        client.write(&[0, 0]);
        assert_eq!(client.closed().code, 0x81);
    }
}

#[test]
fn websocket_text_message_closes_the_connection() {
    let gateway = start("");
    let mut socket = websocket(&gateway.address("http"), &[]).expect("an upgrade");
    socket.send_text(str::from_utf8(&v3("c").encode()).expect("an ASCII packet"));
    assert_eq!(Mqtt::new(socket, false).reply(), None);
}

#[test]
fn invalid_setting_is_named() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (key, value) in [
        ("sessions_max", "0"),
        ("queued_messages_max", "0"),
        ("session_expiry_seconds_max", "4294967296"),
        ("keep_alive_seconds_max", "65536"),
        ("receive_max", "0"),
        ("inflight_max", "4097"),
        ("acknowledge_forbidden", "17"),
        ("history_topics", r#"["sensors.*"]"#),
        ("history_topics", r#"["sensors.#"]"#),
    ] {
        std::fs::write(dir.path().join("c.toml"), format!("protocols.mqtt.{key} = {value}")).expect("a file");
        let (code, _, error) = run(&["--config", "c.toml", "--check"], &[], dir.path());
        assert!(code != Some(0) && error.contains(key) && error.contains(value), "{key}: {error}");
    }
}

#[test]
fn an_idle_websocket_gets_no_ping() {
    let plugins = protocols().expect("protocols");
    let mount = plugins.iter().flat_map(|plugin| plugin.mounts).find(|mount| mount.name == "mqtt-ws");
    let Some(Serve::WebSocket { open, .. }) = mount.map(|mount| mount.serve) else {
        panic!("no WebSocket mount")
    };
    let context = session_context("mqtt-ws", serde_json::Value::Null).expect("a context");
    let session = open(&context, &WebSocketRequest::default()).expect("a session");
    // The longest Keep Alive closes an idle connection first.
    assert!(session.ping_interval() > Some(Duration::from_secs(u16::MAX.into()) * 2));
}
