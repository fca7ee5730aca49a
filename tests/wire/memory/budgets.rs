//! What a client makes the server hold is authorized first, counted, and refused past a budget.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use harness::amqp_spec::*;
use harness::matrix::with_optional_listeners;
use harness::peers::amqp::{Amqp, Args, Field, args};
use harness::peers::stomp::Stomp;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const HELD: &str = "framegate_client_held_bytes";
const HOLD_LIMIT: &str = "bytes of transactions, channels and management requests";
const DEFINITION_LIMIT: &str = "bytes of exchanges, bindings and queue arguments";
/// `nobody` may log in and use the management API, but has no permission.
const USERS: &str = "
[[auth.users]]
name = 'nobody'
password = 'nobody'
tags = ['management']
permissions = [{ vhost = '/', configure = '^$', write = '^$', read = '^$' }]
";

fn options(config: &str) -> Options {
    with_optional_listeners(Options::default())
        .config("listeners.amqp-http.addr = '127.0.0.1:0'\n")
        .config(config)
}

fn with_budget(bytes: usize) -> Gateway {
    Gateway::start_with(options(&format!("[limits]\nunfinished_bytes_max = {bytes}\n")))
}

fn amqp(gateway: &Gateway) -> Amqp {
    Amqp::connect(&gateway.address("amqp"))
}

fn call(client: &mut Amqp, (class, method): MethodId, arguments: Args) {
    client.send(1, class, method, arguments);
    client.expect(class, method + 1);
}

/// Expects `channel.close` or `connection.close`, and returns its text.
fn refusal(client: &mut Amqp, close: MethodId, code: u16) -> String {
    let received = client.expect_method(close);
    assert!(received.args.starts_with(&args().short(code).0), "{}", received.summary());
    received.text_at(2)
}

fn transaction(gateway: &Gateway, bytes: usize) -> Amqp {
    let mut client = amqp(gateway);
    call(&mut client, TX_SELECT, args());
    client.publish(1, "", "q", 0, NO_PROPERTIES, &vec![7; bytes]);
    client
}

fn wait_for_metric(gateway: &Gateway, name: &str, range: std::ops::Range<usize>) {
    let is_within = || range.contains(&(gateway.metric(name) as usize)).then_some(());
    wait_until(&format!("{name} in {range:?}"), is_within);
}

/// Checks that a limit's refusals are logged, counted and shown by `framegate status`.
fn assert_reported(gateway: &Gateway, limit: &str, count: u32) {
    wait_until("a warning", || gateway.log().contains(limit).then_some(()));
    let counted = gateway.metric(&format!("framegate_limit_refusals_total{{limit=\"{limit}\"}}"));
    assert_eq!(counted, f64::from(count));
    let url = gateway.address("http");
    let (code, output, _) = harness::gateway::run(&["status"], &[("FRAMEGATE_URL", &url)], gateway.home());
    assert_eq!(code, Some(0));
    assert!(output.contains(&format!("{count} ({limit})")), "{output}");
}

fn basic(user: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{user}")))
}

/// Returns a queue's definition whose arguments hold `count` tiny objects.
fn wide_json(count: usize) -> Vec<u8> {
    format!(r#"{{"arguments":{{"a":[{}0]}}}}"#, r#"{"a":0},"#.repeat(count)).into_bytes()
}

#[test]
fn transaction_holds_nothing_for_a_user_who_may_not_publish() {
    let gateway = Gateway::start_with(options(USERS));
    let mut client = Amqp::login_as(&gateway.address("amqp"), "/", b"\0nobody\0nobody");
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    call(&mut client, TX_SELECT, args());
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"x");
    assert!(refusal(&mut client, CHANNEL_CLOSE, 403).contains("refused for user 'nobody'"));

    let forbidden = ["/queue/q", "/topic/t", "/exchange/amq.direct/k", "/amq/queue/q"];
    let invalid = [("/topic/a.*", "has a wildcard"), ("/queue/framegate.webhooks", "is reserved")];
    for (destination, reason) in
        forbidden.map(|name| (name, "refused for user 'nobody'")).into_iter().chain(invalid)
    {
        let mut client = Stomp::open(&gateway.address("stomp"));
        client.send(
            "CONNECT",
            &[("accept-version", "1.2"), ("login", "nobody"), ("passcode", "nobody")],
            b"",
        );
        client.expect("CONNECTED");
        client.call("BEGIN", &[("transaction", "t")], b"");
        client.send("SEND", &[("destination", destination), ("transaction", "t"), ("receipt", "r")], b"x");
        let error = client.expect("ERROR");
        assert!(error.header("message").contains(reason), "{destination}: {error:?}");
    }
}

#[test]
fn transactions_of_all_protocols_share_one_budget() {
    let gateway = with_budget(4 * MIB);
    amqp(&gateway).declare("q");
    let mut first = transaction(&gateway, MIB);
    let mut second = Stomp::connect(&gateway);
    second.call("BEGIN", &[("transaction", "t")], b"");
    let send = [("destination", "/queue/q"), ("transaction", "t")];
    second.call("SEND", &send, &vec![7; MIB]);
    wait_for_metric(&gateway, HELD, 2 * MIB - 64 * KIB..2 * MIB);

    let text = refusal(&mut transaction(&gateway, 200 * KIB), CONNECTION_CLOSE, 506);
    assert_eq!(text, format!("RESOURCE_ERROR - limit reached: at most 2097152 {HOLD_LIMIT}"));
    second.send("SEND", &send, &vec![7; 200 * KIB]);
    assert!(second.expect("ERROR").header("message").contains(HOLD_LIMIT));
    assert_reported(&gateway, HOLD_LIMIT, 2);

    call(&mut transaction(&gateway, KIB), TX_COMMIT, args());
    call(&mut first, TX_COMMIT, args());
    drop(second);
    wait_for_metric(&gateway, HELD, 0..1);
    let lengths: Vec<_> =
        std::iter::from_fn(|| first.get("q")).map(|(_, content)| content.body.len()).collect();
    assert_eq!(lengths, [KIB, MIB]);
}

#[test]
fn rollback_and_closing_a_channel_release_the_budget() {
    let gateway = Gateway::start();
    let close = args().short(200).text("").short(0).short(0);
    for (method, arguments) in [(TX_ROLLBACK, args()), (CHANNEL_CLOSE, close)] {
        let mut client = transaction(&gateway, MIB);
        wait_for_metric(&gateway, HELD, MIB - 32 * KIB..MIB);
        call(&mut client, method, arguments);
        assert_eq!(gateway.metric(HELD), 0.0);
    }
}

#[test]
fn management_request_is_refused_before_its_body_is_read() {
    let gateway = Gateway::start_with(options(USERS));
    for (listener, route, status) in [
        ("amqp-http", "PUT /api/queues/%2F/q", "401"),
        ("amqp-http", "PUT /api/exchanges/%2F/x", "401"),
        ("amqp-http", "POST /api/exchanges/%2F/amq.direct/publish", "401"),
        ("amqp-http", "POST /api/queues/%2F/q/get", "401"),
        ("amqp-http", "POST /api/bindings/%2F/e/amq.direct/q/q", "401"),
        ("amqp-http", "PUT /api/policies/%2F/p", "401"),
        ("amqp-http", "POST /api/definitions", "401"),
        ("amqp-http", "GET /api/whoami", "200"),
        ("http", "PUT /admin/v1/policies/p", "403"),
    ] {
        let address = gateway.address(listener);
        let authorization = basic("nobody");
        let mut socket = TcpStream::connect(&address).unwrap();
        socket.set_read_timeout(Some(harness::wait::WAIT_MAX)).unwrap();
        let headers =
            format!("Host: {address}\r\nAuthorization: {authorization}\r\nContent-Length: 15000000");
        write!(socket, "{route} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line).unwrap();
        assert_eq!(line.split(' ').nth(1), Some(status), "{route}");
    }
}

#[test]
fn wide_json_is_refused_before_it_is_parsed() {
    let gateway = with_budget(4 * MIB);
    let wide = wide_json(20_000);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&wide).unwrap();
    let gzip = gzip.finish().unwrap();
    let authorization = basic("guest");
    for (listener, method, path) in [
        ("amqp-http", "PUT", "/api/queues/%2F/q"),
        ("amqp-http", "POST", "/api/definitions"),
        ("http", "PUT", "/admin/v1/policies/p"),
        ("http", "POST", "/admin/v1/definitions"),
    ] {
        for (encoding, body) in [("identity", &wide), ("gzip", &gzip)] {
            let headers = [("Content-Encoding", encoding), ("Authorization", authorization.as_str())];
            let headers = if listener == "http" { &headers[..1] } else { &headers[..] };
            let response =
                gateway.http_on(listener).headers(headers).send_bytes(&format!("{method} {path}"), body);
            assert_eq!(response.status, 413, "{path} as {encoding}");
            assert!(response.text().contains("bytes of memory: the limit is 4194304"), "{}", response.text());
        }
    }
    assert_eq!(gateway.metric(HELD), 0.0);

    let mut socket = Ws::connect(&gateway.address("http"));
    for member in ["filters", "from"] {
        let reply =
            socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t", member: vec![0; 40_000]}));
        assert!(reply.to_string().contains(&format!("{member} has too many values")), "{reply}");
    }
}

#[test]
fn management_request_is_refused_while_transactions_hold_the_budget() {
    let gateway = with_budget(4 * MIB);
    let mut holder = transaction(&gateway, 2 * MIB);
    wait_for_metric(&gateway, HELD, MIB..2 * MIB);
    let large = json!({"queues": [], "unknown": "x".repeat(100 * KIB)}).to_string();
    let response = gateway.rabbitmq().send_bytes("POST /definitions", large.as_bytes());
    assert!(response.status == 503 && response.text().contains(HOLD_LIMIT), "{}", response.text());
    assert_eq!(gateway.rabbitmq().send_bytes("PUT /queues/%2F/q", b"{}").status, 201);
    call(&mut holder, TX_ROLLBACK, args());
    assert_eq!(gateway.rabbitmq().send_bytes("POST /definitions", large.as_bytes()).status, 204);
}

/// An index of 4 MiB, of which definitions may use a quarter.
fn small_index() -> Options {
    options("[limits]\nindex_bytes_max = 4194304\nlook_every_ms = 20\n")
}

fn large_binding(number: i32) -> Args {
    let table = [("n", Field::Int(number)), ("a", Field::Text("x".repeat(100_000).leak()))];
    args().short(0).text("q").text("amq.headers").text("").octet(0).table(&table)
}

#[test]
fn definitions_are_counted_and_refused_past_their_budget() {
    let gateway = Gateway::start_with(small_index());
    let mut client = amqp(&gateway);
    client.declare("q");
    call(&mut client, QUEUE_BIND, large_binding(0));
    wait_for_metric(&gateway, "framegate_definition_bytes", 500_000..510_000);
    wait_for_metric(&gateway, "framegate_index_bytes", 500_000..510_000);
    call(&mut client, QUEUE_BIND, large_binding(0));
    client.send_method(1, QUEUE_BIND, large_binding(1));
    assert!(client.method().summary().contains(DEFINITION_LIMIT));

    let mut client = amqp(&gateway);
    let declared = (0..2000).take_while(|n| {
        let declare = args().short(0).text(&format!("x{n}")).text("direct").octet(0).table(&[]);
        client.send_method(1, EXCHANGE_DECLARE, declare);
        !client.method().summary().contains(DEFINITION_LIMIT)
    });
    let declared = declared.count();
    assert!((700..720).contains(&declared), "{declared} exchanges");
    let arguments = json!({"arguments": {"a": "x".repeat(3000)}}).to_string();
    let response = gateway.rabbitmq().send_bytes("PUT /queues/%2F/large", arguments.as_bytes());
    assert!(response.status == 400 && response.text().contains(DEFINITION_LIMIT), "{}", response.text());
    assert_reported(&gateway, DEFINITION_LIMIT, 3);

    assert_eq!(gateway.rabbitmq().send_bytes("DELETE /queues/%2F/q", b"").status, 204);
    wait_for_metric(&gateway, "framegate_definition_bytes", declared * 768..declared * 773);
}

#[test]
fn stored_definitions_load_above_the_budget_and_block_no_publisher() {
    let gateway = Gateway::start();
    let mut client = amqp(&gateway);
    client.declare("q");
    (0..10).for_each(|number| call(&mut client, QUEUE_BIND, large_binding(number)));
    let gateway = gateway.kill_and_restart_with(small_index());
    wait_for_metric(&gateway, "framegate_definition_bytes", 5_000_000..5_100_000);
    let mut client = amqp(&gateway);
    client.publish(1, "", "q", 0, NO_PROPERTIES, b"x");
    assert_eq!(client.get("q").unwrap().1.body, b"x");
}

#[test]
fn messages_that_a_route_skips_count_towards_the_index() {
    let gateway = Gateway::start_with(options("[limits]\nlook_every_ms = 20\n"));
    let mut client = amqp(&gateway);
    client.declare("in");
    (0..2000).for_each(|_| client.publish(1, "", "in", 0, NO_PROPERTIES, b"x"));
    wait_for_metric(&gateway, "framegate_index_bytes", 2000 * 32..2000 * 64);
    let route = json!({"from": "queue:in", "to": "queue:out", "filter": "type = 'none'"}).to_string();
    assert_eq!(gateway.admin().send_bytes("POST /routes", route.as_bytes()).status, 201);
    wait_for_metric(&gateway, "framegate_index_bytes", 2000 * 250..2000 * 400);
    assert_eq!(gateway.rabbitmq().send_bytes("DELETE /queues/%2F/in/contents", b"").status, 204);
    wait_for_metric(&gateway, "framegate_index_bytes", 0..2000 * 64);
}

#[test]
fn consumers_of_all_connections_are_limited_together() {
    let gateway = Gateway::start_with(small_index());
    let mut client = amqp(&gateway);
    client.declare("q");
    (0..1024).for_each(|number| client.consume("q", &format!("c{number}"), 0));
    client.send_method(1, BASIC_CONSUME, args().short(0).text("q").text("last").octet(0).table(&[]));
    assert!(client.method().summary().contains("consumers per shard"));
    amqp(&gateway).consume("q", "first", 0);
}

#[test]
fn large_message_waits_while_unread_deliveries_fill_the_budget() {
    let gateway = with_budget(24 * MIB);
    let mut client = amqp(&gateway);
    for (queue, bytes) in [("stalled", 16 * MIB), ("waiting", 5 * MIB), ("small", MIB)] {
        client.declare(queue);
        client.publish(1, "", queue, 0, NO_PROPERTIES, &vec![7; bytes]);
    }
    let mut stalled = amqp(&gateway);
    let mut waiting = amqp(&gateway);
    stalled.consume("stalled", "c", 0);
    wait_for_metric(&gateway, "framegate_unread_bytes", 16 * MIB..18 * MIB);
    assert_eq!(client.get("small").unwrap().1.body.len(), MIB);
    waiting.consume("waiting", "c", 0);
    wait_until("a warning", || gateway.log().contains("bytes of unread deliveries").then_some(()));
    assert_eq!(gateway.metric("framegate_delivered_total"), 2.0);
    assert_eq!(stalled.delivery().2.body.len(), 16 * MIB);
    assert_eq!(waiting.delivery().2.body.len(), 5 * MIB);
    wait_for_metric(&gateway, "framegate_unread_bytes", 0..1);
}

#[test]
fn replay_of_a_large_event_waits_while_unread_events_fill_the_budget() {
    let gateway = with_budget(24 * MIB);
    let mut client = amqp(&gateway);
    call(&mut client, CONFIRM_SELECT, args().octet(0));
    for (topic, bytes) in [("stalled", 16 * MIB), ("waiting", 5 * MIB)] {
        client.send_declare(1, topic, 2, &[("x-queue-type", Field::Text("stream"))]);
        client.expect(50, 11);
        client.publish(1, "", topic, 0, NO_PROPERTIES, &vec![7; bytes]);
        client.expect_method(BASIC_ACK);
    }
    let replay = |topic: &str| {
        let mut consumer = amqp(&gateway);
        call(&mut consumer, BASIC_QOS, args().long(0).short(10).octet(0));
        let from_start = [("x-stream-offset", Field::Text("first"))];
        call(&mut consumer, BASIC_CONSUME, args().short(0).text(topic).text("c").octet(0).table(&from_start));
        consumer
    };
    let mut stalled = replay("stalled");
    wait_for_metric(&gateway, "framegate_unread_bytes", 16 * MIB..18 * MIB);
    let mut waiting = replay("waiting");
    wait_until("a warning", || gateway.log().contains("bytes of unread deliveries").then_some(()));
    assert!(gateway.metric("framegate_unread_bytes") < (18 * MIB) as f64);
    assert_eq!(stalled.delivery().2.body.len(), 16 * MIB);
    assert_eq!(waiting.delivery().2.body.len(), 5 * MIB);
}

#[test]
fn uploads_that_fill_the_budget_together_still_finish() {
    let gateway = with_budget(4 * MIB);
    std::thread::scope(|scope| {
        for _ in 0..24 {
            scope.spawn(|| {
                Stomp::connect(&gateway).call("SEND", &[("destination", "/queue/q")], &vec![7; 900 * KIB]);
            });
        }
    });
    wait_for_metric(&gateway, "framegate_unfinished_bytes", 0..1);
}

#[test]
fn uploads_of_several_frames_finish_although_their_first_reads_exceed_the_budget() {
    let gateway = with_budget(2 * MIB);
    amqp(&gateway).declare("q");
    let clients: Vec<_> = (0..80).map(|_| amqp(&gateway)).collect();
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                call(&mut client, CONFIRM_SELECT, args().octet(0));
                client.publish(1, "", "q", 0, NO_PROPERTIES, &vec![7; 500 * KIB]);
                client.expect_method(BASIC_ACK);
            });
        }
    });
    wait_for_metric(&gateway, "framegate_unfinished_bytes", 0..1);
}

#[test]
fn upload_that_is_larger_than_the_budget_finishes() {
    let gateway = with_budget(MIB);
    let mut client = amqp(&gateway);
    client.declare("q");
    call(&mut client, CONFIRM_SELECT, args().octet(0));
    client.publish(1, "", "q", 0, NO_PROPERTIES, &vec![7; 4 * MIB]);
    client.expect_method(BASIC_ACK);
    wait_for_metric(&gateway, "framegate_unfinished_bytes", 0..1);
}

#[test]
fn unfinished_websocket_message_is_charged() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let (socket, _) =
        tungstenite::client(format!("ws://{address}/v1/ws"), TcpStream::connect(&address).unwrap()).unwrap();
    // A masked text frame that announces 1,000,000 bytes.
    let header = [&[0x81, 0xff][..], &1_000_000_u64.to_be_bytes(), &[0; 4]].concat();
    socket.get_ref().write_all(&[header, vec![b' '; 900_000]].concat()).unwrap();
    wait_for_metric(&gateway, "framegate_unfinished_bytes", MIB..MIB + 1);
    drop(socket);
    wait_for_metric(&gateway, "framegate_unfinished_bytes", 0..1);
}
