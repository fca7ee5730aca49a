//! A byte-stream session on a WebSocket mount.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use framegate_adaptor_api::broker::Effect;
use framegate_adaptor_api::compliance::{Transcripts, check_scenarios, check_sessions};
use framegate_adaptor_api::internal::websocket_router;
use framegate_adaptor_api::session::MessageFormat;
use framegate_adaptor_api::state::Views;
use framegate_adaptor_api::util::read_section;
use framegate_adaptor_api::{
    DefaultListener, HttpContext, LoginError, Mount, Outbound, Progress, Protocol, Session, SessionError,
    Welcome,
};
use serde_json::json;
use tungstenite::{Message, WebSocket};

use super::lines::{self, Bug, Server, administrator};

const OFF: DefaultListener = DefaultListener::Off(1);
static MOUNTS: [Mount; 1] =
    [Mount::websocket("lines-ws", OFF, "/lines", &[], |context, _| Ok(lines::open(context, Bug::None)))];
static PLUGIN: Protocol = Protocol::new("lines", &MOUNTS);

fn with_socket(test: impl FnOnce(WebSocket<TcpStream>)) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let deps = Server::start(administrator).deps;
    let session = deps.context;
    let context = HttpContext {
        broker: deps.broker,
        authenticator: deps.authenticator,
        adaptors: session.adaptors,
        state: session.state,
        budget: session.budget,
        vhost: session.vhost,
        anonymous: false,
        settings: session.settings,
        message_bytes_max: session.message_bytes_max,
        stopping: deps.stop,
        listener: Arc::default(),
        listeners: Arc::default(),
        views: Views::default(),
    };
    let router = websocket_router(&MOUNTS[0], &context, &deps.metrics).expect("a WebSocket mount");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("bound");
    let address: SocketAddr = listener.local_addr().expect("an address");
    runtime.spawn(async move { axum::serve(listener, router).await });
    test(
        tungstenite::client(format!("ws://{address}/lines"), TcpStream::connect(address).expect("connected"))
            .expect("upgraded")
            .0,
    );
}

fn receive(socket: &mut WebSocket<TcpStream>) -> Message {
    std::iter::repeat_with(|| socket.read().expect("a message"))
        .find(|message| !message.is_ping())
        .expect("a message")
}

#[test]
fn packets_may_share_and_span_messages_of_both_types() {
    with_socket(|mut socket| {
        // The subscription follows the login in one message, and the publish is cut within a character.
        socket.send(Message::text("LOGIN ann\nSUB t\nPU")).unwrap();
        assert_eq!(
            [receive(&mut socket), receive(&mut socket)],
            [Message::text("OK\n"), Message::text("OK\n")]
        );
        for part in [&b"B t \xc3"[..], b"", b"\xa9", b"\n"] {
            socket.send(Message::binary(part.to_vec())).unwrap();
        }
        let mut received = [receive(&mut socket), receive(&mut socket)].map(|message| message.to_string());
        received.sort();
        assert_eq!(received, ["EVENT \\xc3\\xa9\n", "OK\n"]);
    });
}

#[test]
fn each_packet_has_its_own_message_type() {
    with_socket(|mut socket| {
        socket.send(Message::binary(&b"ECHO \xc3\xa9\nECHO \xff\xfe\nBINARY ab\nECHO cd\n"[..])).unwrap();
        let binary = |bytes: &'static [u8]| Message::binary(bytes);
        for expected in [Message::text("é"), binary(b"\xff\xfe"), binary(b"ab"), Message::text("cd")] {
            assert_eq!(receive(&mut socket), expected);
        }
    });
}

#[test]
fn limit_before_login_applies_to_a_reassembled_packet() {
    with_socket(|mut socket| {
        for _ in 0..5 {
            socket.send(Message::text("x".repeat(16 * 1024))).unwrap();
        }
        assert!(matches!(receive(&mut socket), Message::Close(Some(frame)) if u16::from(frame.code) == 1009));
    });
}

#[test]
fn byte_stream_session_complies() {
    check_scenarios(&[&PLUGIN], &[super::plugin::scenario("lines-ws")]).assert();
}

/// Panics on one binary message, which is not UTF-8.
struct Binary;

impl Session for Binary {
    fn open(&mut self, _: &mut Outbound) {}

    fn read(&mut self, input: &[u8], _: &mut Outbound) -> Result<Progress, SessionError> {
        assert!(input != b"\xff\xfe", "this panic is intended");
        Ok(Progress { consumed: input.len(), need: 0 })
    }

    fn logged_in(&mut self, _: Result<Welcome, LoginError>, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn effect(&mut self, _: Effect, _: &mut Outbound) -> Result<(), SessionError> {
        Ok(())
    }

    fn tick(
        &mut self,
        _: std::time::Duration,
        _: &mut Outbound,
    ) -> Result<std::time::Duration, SessionError> {
        Ok(std::time::Duration::MAX)
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(1001, "");
    }

    fn message_format(&self) -> MessageFormat {
        MessageFormat::Binary
    }
}

#[test]
fn compliance_suite_passes_binary_input_unchanged() {
    static MOUNTS: [Mount; 1] = [Mount::websocket("binary", OFF, "/", &[], |_, _| Ok(Box::new(Binary)))];
    let transcripts = [Transcripts::new("binary", vec![b"\xff\xfe".to_vec()])];
    let report = check_sessions(&[&Protocol::new("binary", &MOUNTS)], &transcripts);
    assert!(
        report.violations.iter().any(|violation| violation.contains(r#""\xff\xfe": panicked"#)),
        "{report}"
    );
}

#[test]
fn server_owns_cors_origins_of_a_websocket_plugin() {
    let origins = json!({"cors_origins": ["https://app.example"]});
    assert_eq!(PLUGIN.validate(&origins), Ok(()));
    assert!(PLUGIN.session_settings(&Arc::new(origins.clone())).is_null());
    for (section, error) in [
        (json!({"cors_origins": "*"}), r#"cors_origins = "*": expected a list of strings"#),
        (
            json!({"cors_origins": ["app.example"]}),
            r#"cors_origins = "app.example": expected '*' or an origin"#,
        ),
        (json!({"cors_origins": [], "other": 1}), "other: unknown key"),
    ] {
        assert!(PLUGIN.validate(&section).unwrap_err().starts_with(error), "{section}");
    }

    let with_key = Protocol::new("lines", &MOUNTS)
        .check(|section| read_section("lines", &["size"], section, |_| Ok(())));
    let section = Arc::new(json!({"cors_origins": ["*"], "size": 1}));
    assert_eq!(with_key.validate(&section), Ok(()));
    assert_eq!(*with_key.session_settings(&section), json!({"size": 1}));
    assert!(Protocol::new("tcp-only", &[]).validate(&origins).is_err(), "the key would have no effect");
}
