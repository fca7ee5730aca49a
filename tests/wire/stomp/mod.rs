//! STOMP against the server: acknowledgements, transactions, destinations and other protocols.

use harness::amqp_spec::{CONNECTION_OPEN_OK, property};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::stomp::{Packet, Stomp};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

fn start() -> (Gateway, Stomp, MessageX) {
    let gateway = Gateway::start_with(with_optional_listeners(Options::default()));
    let clients = (Stomp::connect(&gateway), MessageX::connect(&gateway.address("messagex")));
    (gateway, clients.0, clients.1)
}

fn send(client: &mut Stomp, destination: &str, body: &str) {
    client.call("SEND", &[("destination", destination), ("persistent", "true")], body.as_bytes());
}

fn subscribe(client: &mut Stomp, destination: &str, headers: &[(&str, &str)]) {
    client.call("SUBSCRIBE", &[&[("id", "1"), ("destination", destination)], headers].concat(), b"");
}

fn message(client: &mut Stomp, body: &str) -> Packet {
    let message = client.expect("MESSAGE");
    assert_eq!(String::from_utf8_lossy(&message.body), body);
    message
}

fn wait_for_counts(observer: &mut MessageX, queue: &str, ready: u64, unacked: u64) {
    wait_until(&format!("{ready} ready and {unacked} unacknowledged messages"), || {
        let info = observer.ok("QUEUE_GET", json!({"name": queue}));
        (info["messageCount"] == ready && info["unackedCount"] == unacked).then_some(())
    });
}

#[test]
fn client_mode_acknowledges_earlier_messages_and_individual_mode_does_not() {
    let (gateway, mut sender, mut observer) = start();
    for (mode, left) in [("client", 1), ("client-individual", 2)] {
        let destination = format!("/queue/{mode}");
        let mut client = Stomp::connect(&gateway);
        for body in ["a", "b", "c", "d"] {
            send(&mut sender, &destination, body);
        }
        subscribe(&mut client, &destination, &[("ack", mode), ("prefetch-count", "3")]);
        let [_, b, _] = ["a", "b", "c"].map(|body| message(&mut client, body));
        client.call("UNSUBSCRIBE", &[("id", "1")], b"");
        // Repeating an acknowledgement has no effect.
        for _ in 0..2 {
            client.call("ACK", &[("id", b.header("ack"))], b"");
        }
        wait_for_counts(&mut observer, mode, 1, left);
        client.call("DISCONNECT", &[], b"");
        wait_for_counts(&mut observer, mode, 1 + left, 0);
    }
}

#[test]
fn nack_requeues_or_dead_letters_in_a_queue_with_arguments() {
    let (gateway, mut client, mut observer) = start();
    let arguments = json!({"deadLetterExchange": "", "deadLetterRoutingKey": "dead"});
    observer.ok("QUEUE_DECLARE", json!({"name": "q", "arguments": arguments}));
    let mut dead = Stomp::connect(&gateway);
    subscribe(&mut dead, "/queue/dead", &[]);
    send(&mut client, "/amq/queue/q", "a");
    subscribe(&mut client, "/queue/q", &[("ack", "client-individual")]);
    let first = message(&mut client, "a");
    client.send("NACK", &[("id", first.header("ack"))], b"");
    let second = message(&mut client, "a");
    assert_eq!([first.header("redelivered"), second.header("redelivered")], ["false", "true"]);
    client.call("NACK", &[("id", second.header("ack")), ("requeue", "false")], b"");
    assert_eq!(message(&mut dead, "a").header("x-first-death-reason"), "rejected");

    observer.ok("QUEUE_DELETE", json!({"name": "q"}));
    assert!(client.expect("ERROR").header("message").contains("its queue was deleted"));
}

#[test]
fn a_transaction_takes_effect_as_a_whole_or_not_at_all() {
    let (gateway, mut client, mut observer) = start();
    observer.declare("out");
    send(&mut client, "/queue/in", "a");
    subscribe(&mut client, "/queue/in", &[("ack", "client")]);
    let input = message(&mut client, "a");
    let transaction = ("transaction", "t");
    for (end, committed) in [("ABORT", 0), ("COMMIT", 1)] {
        client.call("BEGIN", &[transaction], b"");
        client.call("SEND", &[transaction, ("destination", "/queue/out")], b"b");
        client.call("ACK", &[transaction, ("id", input.header("ack"))], b"");
        wait_for_counts(&mut observer, "out", 0, 0);
        client.call(end, &[transaction], b"");
        wait_for_counts(&mut observer, "out", committed, 0);
        wait_for_counts(&mut observer, "in", 0, 1 - committed);
    }

    let mut client = Stomp::connect(&gateway);
    client.call("BEGIN", &[transaction], b"");
    for destination in ["/queue/out", "/amq/queue/missing"] {
        client.call("SEND", &[transaction, ("destination", destination)], b"c");
    }
    client.send("COMMIT", &[transaction, ("receipt", "commit")], b"");
    assert_eq!(client.expect("ERROR").header("receipt-id"), "commit");
    wait_for_counts(&mut observer, "out", 1, 0);
}

#[test]
fn topic_and_exchange_subscriptions_receive_matching_messages() {
    let (gateway, mut sender, mut observer) = start();
    observer.ok("EXCHANGE_DECLARE", json!({"name": "a/b", "type": "direct"}));
    for (pattern, ack, other, destination) in [
        ("/topic/x.*", "auto", "/topic/y.1", "/topic/x.1"),
        ("/topic/x.*", "client", "/topic/y.1", "/topic/x.1"),
        ("/exchange/a%2Fb/k", "client", "/exchange/a%2Fb/other", "/exchange/a%2Fb/k"),
    ] {
        let mut client = Stomp::connect(&gateway);
        subscribe(&mut client, pattern, &[("ack", ack)]);
        send(&mut sender, other, "no");
        send(&mut sender, destination, "yes");
        let received = message(&mut client, "yes");
        assert_eq!(received.header("destination"), destination);
        client.call("UNSUBSCRIBE", &[("id", "1")], b"");
        client.call("ACK", &[("id", received.header("message-id"))], b"");
    }
    wait_until("the private queues to be deleted", || {
        (!observer.ok("QUEUE_LIST", json!({})).to_string().contains("stomp-subscription-")).then_some(())
    });
}

#[test]
fn a_durable_subscription_keeps_confirmed_messages_across_a_kill() {
    let (gateway, mut client, _) = start();
    let durable = [("durable", "true"), ("auto-delete", "false")];
    subscribe(&mut client, "/topic/news", &durable);
    client.call("UNSUBSCRIBE", &[("id", "1")], b"");
    send(&mut client, "/topic/news", "kept");

    let gateway = gateway.kill_and_restart();
    let mut client = Stomp::connect(&gateway);
    subscribe(&mut client, "/topic/news", &durable);
    assert_eq!(message(&mut client, "kept").header("persistent"), "true");
    client.call("UNSUBSCRIBE", &[("id", "1"), durable[0]], b"");
    let queues = MessageX::connect(&gateway.address("messagex")).ok("QUEUE_LIST", json!({})).to_string();
    assert!(!queues.contains("stomp-subscription-"), "{queues}");
}

#[test]
fn another_protocol_sees_the_headers_and_replies_to_a_temporary_queue() {
    let (_gateway, mut client, mut responder) = start();
    let headers = [
        ("destination", "/queue/rpc"),
        ("reply-to", "/temp-queue/a"),
        ("correlation-id", "7"),
        ("a\\cb", "x\\ny"),
    ];
    client.call("SEND", &headers, b"question");
    responder.consume("rpc", 1);
    let request = responder.delivery();
    assert_eq!(request["headers"], json!({"a:b": "x\ny"}));
    assert_eq!(request["properties"]["correlationId"], "7");

    // Headers must not be able to forge a part of the packet.
    let headers =
        json!({"n": 1, "text": "a\n\nb:c", "nul": "\0", "content-length": "0", "subscription": "other"});
    responder.ok(
        "PUBLISH",
        json!({"queueName": request["properties"]["replyTo"], "body": "answer", "headers": headers}),
    );
    let reply = message(&mut client, "answer");
    assert_eq!(["n", "text", "nul"].map(|name| reply.header(name)), ["1", "a\n\nb:c", ""]);
    let subscriptions: Vec<_> = reply.headers.iter().filter(|(name, _)| name == "subscription").collect();
    assert_eq!(subscriptions, [&("subscription".to_owned(), "/temp-queue/a".to_owned())]);
}

#[test]
fn the_listeners_are_off_by_default() {
    assert!(Gateway::start().listeners().keys().all(|name| !name.starts_with("stomp")));
}

#[test]
fn user_id_is_only_ever_the_authenticated_publisher() {
    let config = "auth.allow_anonymous = true\n[[auth.users]]\nname = 'ann'\npassword = 'p'\n\
                  permissions = [{ vhost = '/', configure = '.*', write = '.*', read = '.*' }]\n";
    let gateway = Gateway::start_with(with_optional_listeners(Options::default().config(config)));
    let ann = || {
        let mut client = Stomp::open(&gateway.address("stomp"));
        client.send("CONNECT", &[("accept-version", "1.2"), ("login", "ann"), ("passcode", "p")], b"");
        client.expect("CONNECTED");
        client
    };
    let mut consumer = Stomp::connect(&gateway);
    for destination in ["/queue/q", "/topic/t"] {
        consumer.call("SUBSCRIBE", &[("id", destination), ("destination", destination)], b"");
        let mut forger = ann();
        forger.send("SEND", &[("destination", destination), ("user-id", "admin")], b"forged");
        let error = forger.expect("ERROR");
        assert!(error.header("message").contains("authenticated user"), "{error:?}");
        ann().call("SEND", &[("destination", destination), ("user-id", "ann")], b"own");
        assert_eq!(message(&mut consumer, "own").header("user-id"), "ann");
    }

    let mut amqp = Amqp::login_as(&gateway.address("amqp"), "/", b"\0ann\0p");
    amqp.expect_method(CONNECTION_OPEN_OK);
    amqp.open(1);
    let genuine = args().short(property::USER_ID).text("ann").0;
    amqp.publish(1, "", "q", 0, &genuine, b"property");
    assert_eq!(message(&mut consumer, "property").header("user-id"), "ann");
    let posing = args().short(property::HEADERS).table(&[("user-id", Field::Text("admin"))]).0;
    amqp.publish(1, "", "q", 0, &posing, b"header");
    assert_eq!(message(&mut consumer, "header").header("user-id"), "");

    ann().call("SEND", &[("destination", "/queue/other"), ("user-id", "ann")], b"");
    let (_, content) = amqp.get("other").expect("a message");
    assert_eq!(content.text(property::USER_ID).as_deref(), Some("ann"));
}

#[test]
fn the_timestamp_of_an_amqp_message_is_a_header_unless_the_publisher_set_one() {
    let (gateway, mut client, _) = start();
    subscribe(&mut client, "/queue/q", &[]);
    let mut publisher = Amqp::login(&gateway.address("amqp"), "/");
    publisher.expect_method(CONNECTION_OPEN_OK);
    publisher.open(1);
    let with_header = args().short(0x2040).table(&[("timestamp", Field::Tiny(7))]);
    for (properties, expected) in [(args().short(0x0040), "1700000000"), (with_header, "7")] {
        publisher.publish(1, "", "q", 0, &properties.longlong(1_700_000_000).0, b"m");
        let headers = message(&mut client, "m").headers;
        let values = headers.iter().filter(|(name, _)| name == "timestamp").map(|(_, value)| value.as_str());
        assert_eq!(Vec::from_iter(values), [expected]);
    }
}

#[test]
fn message_of_another_stomp_client_is_converted_only_on_request() {
    let (gateway, mut sender, _) = start();
    for (accept, body) in [(&[][..], &b"\x91\x01"[..]), (&[("accept", "application/json")], b"[1]")] {
        let destination = format!("/queue/q{}", accept.len());
        sender.call(
            "SEND",
            &[("destination", &destination), ("content-type", "application/msgpack")],
            b"\x91\x01",
        );
        let mut client = Stomp::connect(&gateway);
        subscribe(&mut client, &destination, accept);
        assert_eq!(client.expect("MESSAGE").body, body);
    }
}
