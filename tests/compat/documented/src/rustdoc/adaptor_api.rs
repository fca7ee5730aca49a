//! The rustdoc examples of `framegate_adaptor_api`, named after their source files.

fn connections_http() {
    use axum::{body::Body, extract::Request, response::Response};
    use framegate_adaptor_api::connections::{HttpPeer, Transport};
    use framegate_adaptor_api::{Client, HttpContext, broker::BrokerError, http::sse};

    fn open(context: &HttpContext, client: &Client, request: &Request) -> Result<Response, BrokerError> {
        let peer = HttpPeer::new("example", request.headers(), request.extensions());
        let tracked = peer.track(context.state(), client, Transport::EventStream)?;
        Ok(tracked.stream(sse::response(Body::from("data: hello\n\n"), "no-store")))
    }
}

#[test]
fn connections() {
    use framegate_adaptor_api::ServerState;
    use framegate_adaptor_api::connections::{Connections, Disconnect, DisconnectCause};

    let state = ServerState::default();
    let disconnect = Disconnect::new(DisconnectCause::Operator, "maintenance");
    let closed = state.get::<Connections>().close_where(|c| c.endpoint.listener == "http", &disconnect);
    assert_eq!(closed, 0);
}

#[test]
fn http_cors() {
    use axum::http::{HeaderMap, HeaderValue};
    use framegate_adaptor_api::http::cors::Cors;

    let cors = Cors::new(&["https://app.example"]);
    let mut response = HeaderMap::new();
    cors.apply(Some(&HeaderValue::from_static("https://app.example")), &mut response);
    assert_eq!(response["access-control-allow-origin"], "https://app.example");
}

#[test]
fn http_openapi() {
    use framegate_adaptor_api::openapi::{Document, Operation};

    let mut document = Document::new("Example", "An example API.");
    document.add("GET", "/ping", Operation::new("ping", "Check liveness"));
    assert_eq!(document.json()["paths"]["/ping"]["get"]["operationId"], "ping");
}

#[test]
fn http_query() {
    use framegate_adaptor_api::http::Query;

    let query = Query::parse(Some("topic=a%2Fb&topic=x+y&&flag&percent=%2525"));
    assert_eq!(query.all("topic").collect::<Vec<_>>(), ["a/b", "x y"]);
    assert_eq!(query.get("flag"), Some(""));
    assert_eq!(query.get("percent"), Some("%25"));
}

#[test]
fn http_sse() {
    use framegate_adaptor_api::http::sse::{Event, Parser};

    let bytes = Event::new().id("7").encode(b"one\ntwo");
    assert_eq!(bytes, "id: 7\ndata: one\ndata: two\n\n");

    let events = Parser::new(1024).push(&bytes).unwrap();
    assert_eq!(events[0].data, b"one\ntwo");
}

#[cfg(not(test))]
mod root {
    use framegate_adaptor_api::prelude::*;

    #[derive(Default)]
    struct Chat;

    register_protocol!(Chat, name: "chat", tcp: 7000, websocket: 7001);

    impl SimpleProtocol for Chat {
        type Context = ();

        fn parse(
            &mut self,
            input: &mut Input<'_>,
            commands: &mut Commands<'_, ()>,
        ) -> Result<(), ParseError> {
            let words: Vec<&str> = input.line()?.splitn(3, ' ').collect();
            let command = match words[..] {
                ["AUTH", token] => Command::Login { credentials: Credentials::token(token), vhost: None },
                ["PUB", topic, text] => Command::Publish { topic, body: text.as_bytes(), attributes: &[] },
                ["SUB", pattern] => Command::Subscribe { pattern, after: None },
                _ => Command::Fail("expected AUTH, PUB or SUB"),
            };
            commands.push(command, ());
            Ok(())
        }

        fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
            match event {
                Event::Done { .. } => writeln!(out, "OK"),
                Event::Failed { reason, .. } | Event::Closing { reason, .. } => writeln!(out, "ERR {reason}"),
                Event::Message { message, .. } => writeln!(out, "MSG {}", message.body.escape_ascii()),
                _ => {}
            }
        }
    }
}

#[test]
fn msgpack() {
    use bytes::BytesMut;
    use framegate_adaptor_api::msgpack;

    let mut packed = BytesMut::new();
    assert!(msgpack::from_json(br#"{"id": 7}"#, &mut packed));
    assert_eq!(msgpack::to_json(&packed).unwrap(), br#"{"id":7}"#);
}

#[test]
fn payload() -> Result<(), impl std::fmt::Debug> {
    use framegate_adaptor_api::payload::{Accept, Converter, MSGPACK};
    use framegate_frame::{Frame, FrameKind, Limits};

    let job =
        Frame::build(FrameKind::Event, [("datacontenttype", MSGPACK)], b"\x81\xa1a\x01", &Limits::GATEWAY)?;
    assert_eq!(Converter::default().convert(&job, Accept::Json).data(), br#"{"a":1}"#);
    Ok::<(), framegate_frame::FrameError>(())
}

#[test]
fn plugin_adaptor() -> Result<(), impl std::fmt::Debug> {
    use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};
    use framegate_frame::{Frame, FrameKind, Limits};

    struct Text;

    impl FrameAdaptor for Text {
        fn name(&self) -> &'static str {
            "text"
        }

        fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
            let attributes = [("datacontenttype", "text/plain")];
            Ok(Inbound::new(Frame::build(FrameKind::Event, attributes, &message.body, &Limits::GATEWAY)?))
        }

        fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
            Ok(WireMessage { body: message.frame.data_bytes(), ..WireMessage::default() })
        }
    }

    assert_eq!(Text.decode(WireRef::new(b"", b"hello"))?.frame.data(), b"hello");

    let mut partial = Text.begin_decode(WireRef::default(), 5)?;
    partial.push(b"hel")?;
    partial.push(b"lo")?;
    assert_eq!(Text.finish_decode(partial)?.frame.data(), b"hello");
    Ok::<(), AdaptError>(())
}

#[test]
fn plugin_protocol() {
    use framegate_adaptor_api::prelude::*;
    use framegate_adaptor_api::{axum, http::HttpContext};

    const MOUNTS: &[Mount] = &[Mount::http("ping", DefaultListener::Off(7200), routes)];

    inventory::submit! {
        Protocol::new("ping", MOUNTS).counters(|_| vec![("pings", 0)], &[("pings", "Pings answered.")])
    }

    fn routes(_: &HttpContext) -> axum::Router {
        axum::Router::new().route("/ping", axum::routing::get(async || "pong"))
    }
    assert!(ProtocolPlugin::find("ping").is_some());
}

#[test]
fn plugin_state() {
    use framegate_adaptor_api::ServerState;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    #[derive(Default)]
    struct Logins(AtomicU64);

    let state = ServerState::default();
    state.get::<Logins>().0.fetch_add(1, Relaxed);
    assert_eq!(state.get::<Logins>().0.load(Relaxed), 1);
}

#[test]
fn plugin_warnings() {
    use framegate_adaptor_api::serde_json::{json, to_value};
    use framegate_adaptor_api::{ServerState, Warnings};

    let mut warnings = Warnings::default();
    warnings.push("write orders.* instead of orders*");
    warnings.log(&ServerState::default());
    let reply = to_value(warnings.attach(json!({"ok": true}))).unwrap();
    assert_eq!(reply, json!({"ok": true, "warnings": ["write orders.* instead of orders*"]}));
}

#[test]
fn session_consume() {
    use framegate_adaptor_api::broker::{Consume, ConsumerId, Effect, Name, QueueSpec, Reply, RequestId};
    use framegate_adaptor_api::{ConsumeOrDeclare, Outbound};

    let mut consumers = ConsumeOrDeclare::default();
    let mut out = Outbound::default();
    let consume = Consume::new(ConsumerId(1), Name::from_static("orders"));
    consumers.start(RequestId(1), consume, QueueSpec { durable: true, ..QueueSpec::default() }, &mut out);

    // `Session::effect` passes every effect through the filter, which takes the declaration's reply.
    assert!(consumers.filter(Effect::Reply(RequestId(1), Ok(Reply::Done))).is_none());
    assert!(consumers.filter(Effect::Reply(RequestId(1), Ok(Reply::Done))).is_some());
}

#[test]
fn session() -> Result<(), impl std::fmt::Debug> {
    use framegate_adaptor_api::{LoginError, Outbound, Progress, Session, SessionError, Welcome};
    use framegate_broker::Effect;
    use std::time::Duration;

    type Result<T, E = SessionError> = std::result::Result<T, E>;

    struct Echo;

    impl Session for Echo {
        fn open(&mut self, _: &mut Outbound) {}

        fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress> {
            let consumed = input.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            out.put(&input[..consumed]);
            Ok(Progress { consumed, need: 0 })
        }

        fn logged_in(&mut self, _: Result<Welcome, LoginError>, _: &mut Outbound) -> Result<()> {
            Ok(())
        }

        fn effect(&mut self, _: Effect, _: &mut Outbound) -> Result<()> {
            Ok(())
        }

        fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration> {
            Ok(Duration::MAX)
        }

        fn drain(&mut self, out: &mut Outbound) {
            out.close(1001, "shutting down");
        }
    }

    let mut out = Outbound::default();
    assert_eq!(Echo.read(b"hello\nwor", &mut out)?.consumed, 6);
    assert_eq!(&out.buffer()[..], b"hello\n");
    Ok::<(), SessionError>(())
}

#[test]
fn simple() {
    use framegate_adaptor_api::{Serve, prelude::*};
    #[derive(Default)]
    struct Chat;
    impl SimpleProtocol for Chat {
        type Context = ();
        fn parse(&mut self, input: &mut Input<'_>, _: &mut Commands<'_, ()>) -> Result<(), ParseError> {
            input.line().map(drop)
        }
        fn write(&mut self, _: Event<'_, ()>, _: &mut Output<'_>) {}
    }
    register_protocol!(Chat, name: "chat", tcp: 7000, websocket: 7001, path: "/", subprotocols: ["chat.v1"]);

    let mount = &ProtocolPlugin::find("chat").expect("a registered plugin").mounts[1];
    assert!(matches!(mount.serve, Serve::WebSocket { path: "/", subprotocols: ["chat.v1"], .. }));
}

fn testing_compliance_scenario() {
    use framegate_adaptor_api::compliance::Scenario;

    let scenario = Scenario::new("lines")
        .handshake("HELLO\n", "WELCOME")
        .publishes(format!("PUB {} {}\n", Scenario::TOPIC, Scenario::BODY), "OK", "ERR")
        .consumes(format!("CONSUME {}\n", Scenario::QUEUE), "OK", |_| Some(b"ACK 1\n".to_vec()))
        .subscribes(format!("SUB {}\n", Scenario::TOPIC), "OK", "LOST");
}

fn webhook_retry() {
    use framegate_adaptor_api::webhook::{RetryPolicy, Verdict};
    use std::time::Duration;

    let policy = RetryPolicy::new(|status| if status < 300 { Verdict::Delivered } else { Verdict::Retry })
        .delays([1, 2].map(Duration::from_secs))
        .attempts_max(3)
        .retry_after(|status| status == 429, Duration::from_secs(60));
}

#[test]
fn webhook_ssrf() -> Result<(), impl std::fmt::Debug> {
    use framegate_adaptor_api::webhook::AddressFilter;

    let filter = AddressFilter::new(vec!["10.1.0.0/16".parse()?]);
    assert!(filter.check([10, 1, 2, 3].into()).is_ok());
    assert!(filter.check([10, 2, 0, 1].into()).is_err());
    Ok::<(), String>(())
}
