//! STOMP on imported definitions. The names and values are those of RabbitMQ 4.2.5.

use harness::peers::stomp::{Packet, Stomp};
use serde_json::{Value, json};

use super::{Server, column};

const DURABLE: [(&str, &str); 2] = [("durable", "true"), ("auto-delete", "false")];
/// The queue of the subscription 1 to `/topic/news`, in RabbitMQ and in release 0.1.1.
const IMPORTED: &str = "stomp-subscription-7whgzwrHHBdP6lXLi09vXA";
const EARLIER: &str = "stomp-subscription-1/topic/news";

fn start() -> (Server, Stomp) {
    let server = Server::start_with("listeners.stomp.addr = '127.0.0.1:0'\n");
    let client = Stomp::connect(&server.0);
    (server, client)
}

fn subscribe(server: &Server, id: &str, destination: &str, headers: &[(&str, &str)]) -> Stomp {
    let mut client = Stomp::connect(&server.0);
    client.call("SUBSCRIBE", &[&[("id", id), ("destination", destination)], headers].concat(), b"");
    client
}

fn send(client: &mut Stomp, destination: &str, body: &str) {
    client.call("SEND", &[("destination", destination)], body.as_bytes());
}

#[track_caller]
fn message(client: &mut Stomp, body: &str) -> Packet {
    let message = client.expect("MESSAGE");
    assert_eq!(String::from_utf8_lossy(&message.body), body);
    message
}

fn error(mut client: Stomp, destination: &str, headers: &[(&str, &str)]) -> String {
    client.send(
        "SUBSCRIBE",
        &[&[("id", "1"), ("destination", destination), ("receipt", "1")], headers].concat(),
        b"",
    );
    client.expect("ERROR").header("message").to_owned()
}

/// Imports a queue that is bound to the topic `news`, and gives it one message.
fn import_backlog(server: &Server, name: &str, auto_delete: bool) {
    let binding = json!({"source": "amq.topic", "destination": name, "destination_type": "queue", "routing_key": "news"});
    let definitions = json!({"queues": [{"name": name, "auto_delete": auto_delete}], "bindings": [binding]});
    server.0.rabbitmq().expect(204, "POST /definitions/%2F", &definitions);
    server.0.rabbitmq().expect(
        200,
        "POST /exchanges/%2F/amq.default/publish",
        &json!({"routing_key": name, "payload": name}),
    );
}

fn subscription_queues(server: &Server, member: &str) -> Vec<Value> {
    column(
        &server.0.rabbitmq().expect(200, "GET /queues?page=1&name=stomp-subscription", &Value::Null)["items"],
        member,
    )
}

#[test]
fn durable_subscriptions_have_rabbitmqs_queue_names() {
    let (server, _) = start();
    for (id, destination, digest) in [
        ("1", "/topic/news", "7whgzwrHHBdP6lXLi09vXA"),
        ("sub-0", "/topic/a%2Fb.*", "38MaCGauxWaGP0pge52IKw"),
        ("é", "/topic/é€", "JYTTvtaLlXE1lrOaVKP6bQ"),
        ("4", "/exchange/amq.fanout", "Qth9-n-Rs7soDzCAypyN1A"),
    ] {
        subscribe(&server, id, destination, &[DURABLE[0], DURABLE[1], ("exclusive", "false")]);
        assert_eq!(
            server.0.rabbitmq().expect(
                200,
                &format!("GET /queues/%2F/stomp-subscription-{digest}"),
                &Value::Null
            )["durable"],
            true
        );
    }
}

#[test]
fn a_durable_subscription_finds_its_imported_or_earlier_backlog() {
    for (name, auto_delete, headers) in
        [(IMPORTED, false, &DURABLE[..]), (IMPORTED, true, &DURABLE[..1]), (EARLIER, false, &DURABLE[..])]
    {
        let (server, mut sender) = start();
        import_backlog(&server, name, auto_delete);
        let mut client = subscribe(&server, "1", "/topic/news", headers);
        message(&mut client, name);
        send(&mut sender, "/topic/news", "new");
        message(&mut client, "new");
        assert_eq!(subscription_queues(&server, "name"), [name]);
        client.call("UNSUBSCRIBE", &[("id", "1"), DURABLE[0]], b"");
        assert_eq!(subscription_queues(&server, "name"), [""; 0]);
    }
}

#[test]
fn a_subscription_with_both_queues_gets_both_backlogs_and_new_messages_once() {
    let (server, mut sender) = start();
    import_backlog(&server, IMPORTED, false);
    import_backlog(&server, EARLIER, false);
    let mut client = Stomp::connect(&server.0);
    let headers = [("id", "1"), ("destination", "/topic/news"), ("ack", "client"), DURABLE[0], DURABLE[1]];
    client.send("SUBSCRIBE", &headers, b"");
    message(&mut client, IMPORTED);
    assert_eq!(message(&mut client, EARLIER).header("subscription"), "1");
    send(&mut sender, "/topic/news", "new");
    let last = message(&mut client, "new");
    client.call("ACK", &[("id", last.header("ack"))], b"");
    assert_eq!(subscription_queues(&server, "messages"), [0, 0]);
    client.call("UNSUBSCRIBE", &[("id", "1"), DURABLE[0]], b"");
    assert_eq!(subscription_queues(&server, "name"), [""; 0]);
}

#[test]
fn subscriptions_with_the_same_id_do_not_share_a_queue() {
    let (server, mut sender) = start();
    let transient = [("auto-delete", "false"), ("ack", "client")];
    let mut clients = [(); 2].map(|()| subscribe(&server, "0", "/topic/a", &transient));
    for body in ["1", "2"] {
        send(&mut sender, "/topic/a", body);
        clients.iter_mut().for_each(|client| drop(message(client, body)));
    }
    let exchanges = ["/exchange/amq.direct/k", "/exchange/amq.fanout/k"];
    let mut clients = exchanges.map(|exchange| subscribe(&server, "0", exchange, &DURABLE));
    for exchange in exchanges.into_iter().rev() {
        send(&mut sender, exchange, exchange);
    }
    clients.iter_mut().zip(exchanges).for_each(|(client, exchange)| drop(message(client, exchange)));
}

#[test]
fn new_queues_get_the_default_type_of_the_vhost() {
    let (server, mut client) = start();
    server.0.rabbitmq().expect(204, "PUT /vhosts/%2F", &json!({"default_queue_type": "quorum"}));
    for destination in ["/queue/sent", "/queue/sent", "plain"] {
        send(&mut client, destination, "x");
    }
    client.call("SEND", &[("destination", "/queue/temporary"), ("auto-delete", "true")], b"x");
    let _subscribers =
        [subscribe(&server, "1", "/queue/read", &[]), subscribe(&server, "1", "/topic/news", &DURABLE)];
    let row = |name, kind, messages| json!({"name": name, "type": kind, "messages": messages});
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /queues?columns=name,type,messages", &Value::Null),
        json!([
            row("plain", "quorum", 1),
            row("read", "quorum", 0),
            row("sent", "quorum", 2),
            row(IMPORTED, "quorum", 0),
            row("temporary", "classic", 1),
        ])
    );
}

#[test]
fn the_consumer_with_the_higher_priority_is_served_first() {
    let (server, mut sender) = start();
    let _low = subscribe(&server, "1", "/queue/q", &[]);
    let mut high = subscribe(&server, "1", "/queue/q", &[("x-priority", "5")]);
    for body in ["1", "2"] {
        send(&mut sender, "/queue/q", body);
        message(&mut high, body);
    }
    assert!(
        column(&server.0.rabbitmq().expect(200, "GET /consumers", &Value::Null), "arguments")
            .contains(&json!({"x-priority": 5}))
    );
}

#[test]
fn a_stream_is_read_from_an_offset_with_a_filter_and_a_prefetch_limit() {
    let (server, mut sender) = start();
    for value in ["a", "b", "c"] {
        let headers =
            [("destination", "/queue/log"), ("x-queue-type", "stream"), ("x-stream-filter-value", value)];
        sender.call("SEND", &headers, value.as_bytes());
    }
    send(&mut sender, "/amq/queue/log", "d");
    let first = ("x-stream-offset", "first");
    for (destination, headers, expected) in [
        ("/amq/queue/log", &[first][..], "abcd"),
        ("/amq/queue/log", &[("x-stream-offset", "offset=2")], "cd"),
        ("/amq/queue/log", &[("x-stream-offset", "timestamp=1")], "abcd"),
        ("/queue/log", &[("x-stream-offset", "last"), ("x-queue-type", "stream")], "d"),
        ("/amq/queue/log", &[first, ("x-stream-filter", "c,a")], "ac"),
        ("/amq/queue/log", &[first, ("x-stream-filter", "b"), ("x-stream-match-unfiltered", "true")], "bd"),
    ] {
        let paced = [("ack", "client"), ("prefetch-count", "1")];
        let mut client = subscribe(&server, "1", destination, &[headers, &paced].concat());
        for body in expected.bytes() {
            let message = message(&mut client, &char::from(body).to_string());
            assert_eq!(message.header("x-stream-offset"), (body - b'a').to_string());
            // This receipt would follow the next message if that did not wait for the acknowledgement.
            client.call("BEGIN", &[("transaction", "t")], b"");
            client.send("ACK", &[("id", message.header("ack")), ("transaction", "t")], b"");
            client.send("COMMIT", &[("transaction", "t")], b"");
        }
    }
    let mut client = subscribe(&server, "1", "/amq/queue/log", &[("ack", "client-individual")]);
    send(&mut sender, "/queue/log", "e");
    let last = message(&mut client, "e");
    client.call("UNSUBSCRIBE", &[("id", "1")], b"");
    client.call("ACK", &[("id", last.header("ack"))], b"");
    assert_eq!(server.0.rabbitmq().expect(200, "GET /queues/%2F/log", &Value::Null)["messages"], 5);
}

#[test]
fn a_subscription_can_declare_and_bind_a_stream() {
    let (server, mut sender) = start();
    let headers = [DURABLE[0], DURABLE[1], ("x-queue-type", "stream"), ("x-queue-name", "all")];
    let mut bound = subscribe(&server, "1", "/exchange/amq.direct/k", &headers);
    let mut declared = subscribe(&server, "1", "/queue/log", &[("x-queue-type", "stream")]);
    for (client, destination) in [(&mut bound, "/exchange/amq.direct/k"), (&mut declared, "/queue/log")] {
        send(&mut sender, destination, "x");
        assert_eq!(message(client, "x").header("x-stream-offset"), "0");
    }
    bound.call("UNSUBSCRIBE", &[("id", "1"), DURABLE[0]], b"");
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "name"), ["log"]);
}

#[test]
fn only_a_declared_stream_that_the_user_may_read_is_a_stream() {
    let (server, mut sender) = start();
    send(&mut sender, "/topic/topic", "x");
    send(&mut sender, "/queue/queue", "x");
    let first = [("x-stream-offset", "first")];
    let refusal = |destination| error(Stomp::connect(&server.0), destination, &first);
    assert!(refusal("/amq/queue/topic").contains("queue"), "{}", refusal("/amq/queue/topic"));
    assert!(refusal("/amq/queue/queue").contains("not a stream"));

    let definitions = json!({
        "users": [{"name": "root", "password": "root", "tags": "administrator"}, {"name": "ann", "password": "ann"}],
        "permissions": [{"user": "ann", "vhost": "/", "configure": "", "write": ".*", "read": "^own$"}],
        "queues": [{"vhost": "/", "name": "log", "arguments": {"x-queue-type": "stream"}}],
    });
    server.0.rabbitmq().expect(204, "POST /definitions", &definitions);
    for headers in [&first[..], &[]] {
        let mut ann = Stomp::open(&server.0.address("stomp"));
        ann.send("CONNECT", &[("accept-version", "1.2"), ("login", "ann"), ("passcode", "ann")], b"");
        ann.expect("CONNECTED");
        let error = error(ann, "/amq/queue/log", headers);
        assert!(error.contains("no read permission"), "{error}");
    }
}

#[test]
fn only_the_redeliveries_of_a_quorum_queue_have_a_count() {
    let (server, mut sender) = start();
    let quorum = ("x-queue-type", "quorum");
    for name in ["a", "b"] {
        let queue = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}});
        server.0.rabbitmq().expect(201, &format!("PUT /queues/%2F/{name}"), &queue);
    }
    for (destination, headers, counts) in [
        ("/queue/a", &[][..], ["", "1", "2"]),
        ("/amq/queue/b", &[], ["", "1", "2"]),
        ("/queue/new", &[quorum], ["", "1", "2"]),
        ("/topic/t", &[quorum, DURABLE[0], DURABLE[1]], ["", "1", "2"]),
        ("/queue/classic", &[], ["", "", ""]),
    ] {
        let headers = [&[("ack", "client-individual")], headers].concat();
        let mut client = subscribe(&server, "1", destination, &headers);
        send(&mut sender, destination, "x");
        for count in counts {
            let message = message(&mut client, "x");
            assert_eq!(message.header("x-delivery-count"), count, "{destination}");
            client.send("NACK", &[("id", message.header("ack"))], b"");
        }
    }
}

#[test]
fn a_dead_letter_names_its_first_and_its_last_death() {
    let (server, mut sender) = start();
    let to = |key| [("x-dead-letter-exchange", "amq.topic"), ("x-dead-letter-routing-key", key)];
    let mut dead = subscribe(&server, "1", "/topic/dead", &[]);
    let headers = [&to("dead")[..], &[("ack", "client"), ("x-queue-name", "second")]].concat();
    let mut second = subscribe(&server, "1", "/topic/retry", &headers);
    let headers = [("destination", "/queue/first"), ("expiration", "0"), ("x-last-death-queue", "forged")];
    sender.call("SEND", &[&to("retry")[..], &headers].concat(), b"x");
    let retried = message(&mut second, "x");
    second.send("NACK", &[("id", retried.header("ack")), ("requeue", "false")], b"");
    let letter = message(&mut dead, "x");
    for (death, expected) in
        [("first", ["expired", "first", ""]), ("last", ["rejected", "second", "amq.topic"])]
    {
        let values =
            ["reason", "queue", "exchange"].map(|name| letter.header(&format!("x-{death}-death-{name}")));
        assert_eq!(values, expected);
    }
    assert!(!format!("{letter:?}").contains("forged"), "{letter:?}");
}
