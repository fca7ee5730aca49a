//! A `get` of the management APIs whose client has given up removes no message, whatever its outcome.

use std::io::Write as _;
use std::net::Shutdown;

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field};
use harness::peers::mqtt::tcp;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::abandoned_clients::{freeze, read_to_close};

#[test]
fn a_get_that_was_abandoned_during_a_freeze_neither_rejects_nor_requeues() {
    let config = "[listeners.amqp-http]\naddr = '127.0.0.1:0'\n".to_owned();
    let gateway = Gateway::start_with(Options { config, ..Options::default() });
    // Each outcome has a queue of its name.
    let gets = [
        ("http", "/admin/v1/queues", "outcome", "reject"),
        ("http", "/admin/v1/queues", "outcome", "requeue"),
        ("amqp-http", "/api/queues/%2F", "ackmode", "reject_requeue_false"),
        ("amqp-http", "/api/queues/%2F", "ackmode", "ack_requeue_true"),
    ];
    let has_message = |queue: &str| {
        !gateway.admin().fetch(&format!("/queues/{queue}/messages")).json()["messages"][0].is_null()
    };
    let mut publisher = Amqp::connect(&gateway.address("amqp"));
    let limit = [("x-queue-type", Field::Text("quorum")), ("x-delivery-limit", Field::Int(0))];
    for (.., queue) in gets {
        publisher.send_declare(1, queue, DURABLE, &limit);
        publisher.expect_method(QUEUE_DECLARE_OK);
        publisher.publish(1, "", queue, 0, PERSISTENT, b"kept");
        wait_until(queue, || has_message(queue).then_some(()));
    }

    let mut sockets = Vec::new();
    freeze(&gateway, &mut || {
        for (listener, path, member, outcome) in gets {
            let body = json!({member: outcome}).to_string();
            // RabbitMQ's API needs a login, which is `guest:guest` on a server without users.
            let login = if listener == "http" { "" } else { "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n" };
            let request = format!(
                "POST {path}/{outcome}/get HTTP/1.1\r\nHost: localhost\r\n{login}\
                 Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            let mut socket = tcp(&gateway.address(listener));
            socket.write_all(request.as_bytes()).expect("write");
            socket.shutdown(Shutdown::Write).expect("shut down");
            sockets.push(socket);
        }
    });

    let responses: Vec<_> = sockets.into_iter().map(read_to_close).collect();
    assert_eq!(gets.map(|(.., queue)| (queue, has_message(queue))), gets.map(|(.., queue)| (queue, true)));
    for response in responses {
        assert_eq!(String::from_utf8_lossy(&response), "");
    }
}
