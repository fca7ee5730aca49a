//! Queue arguments in the headers of STOMP.

use harness::peers::stomp::Stomp;
use harness::wait_until;
use serde_json::json;

use super::{over_amqp, put_queue, queue, start};

#[test]
fn send_creates_a_queue_with_its_arguments() {
    let gateway = start();
    let mut client = Stomp::connect(&gateway);
    let headers =
        [("destination", "/queue/q"), ("x-max-length", "2"), ("x-trace", "1"), ("reply-to", "/temp-queue/r")];
    (0..4).for_each(|_| client.send("SEND", &headers, b"x"));
    client.call("SEND", &headers, b"x");
    wait_until("the length limit", || (queue(&gateway, "q")["messages"] == 2).then_some(()));
    assert_eq!(queue(&gateway, "q")["arguments"], json!({"x-max-length": 2}));
    assert_eq!(over_amqp(&gateway, "q", &json!({"x-max-length": 2})), Ok(()));
}

#[test]
fn send_uses_an_existing_queue_or_stream_whatever_its_headers() {
    let gateway = start();
    put_queue(&gateway, "q", &json!({}));
    put_queue(&gateway, "log", &json!({"x-queue-type": "stream"}));
    let mut client = Stomp::connect(&gateway);
    for (destination, length) in
        [("/queue/q", "1"), ("/queue/q", "many"), ("/queue/log", "1"), ("/queue/log", "1")]
    {
        client.call("SEND", &[("destination", destination), ("x-max-length", length)], b"x");
    }
    assert_eq!(["q", "log"].map(|name| queue(&gateway, name)["messages"].clone()), [2, 2]);
    assert_eq!(queue(&gateway, "log")["type"], "stream");
}

#[test]
fn an_invalid_argument_creates_no_queue() {
    let gateway = start();
    for command in ["SEND", "SUBSCRIBE"] {
        let mut client = Stomp::connect(&gateway);
        client.send(command, &[("id", "1"), ("destination", "/queue/q"), ("x-expires", "0")], b"");
        assert_eq!(
            client.expect("ERROR").header("message"),
            "invalid x-expires \"0\": expected an integer from 1"
        );
        assert_eq!(gateway.rabbitmq().fetch("/queues/%2F/q").status, 404);
    }
}

#[test]
fn subscribe_applies_queue_arguments_and_ignores_unknown_headers() {
    let gateway = start();
    let mut client = Stomp::connect(&gateway);
    for destination in ["/queue/q", "/topic/t", "/exchange/amq.direct/k"] {
        let arguments = [("x-expires", "60000"), ("x-single-active-consumer", "true"), ("x-auth-token", "t")];
        client.call(
            "SUBSCRIBE",
            &[&[("id", destination), ("destination", destination)], &arguments[..]].concat(),
            b"",
        );
    }
    let queues = gateway.rabbitmq().get("/queues");
    let queues = queues.as_array().expect("an array").iter().filter(|queue| queue["type"] == "classic");
    let expected = json!({"x-expires": 60_000, "x-single-active-consumer": true});
    assert_eq!(queues.map(|queue| &queue["arguments"]).collect::<Vec<_>>(), [&expected; 3]);
}
