//! A relay loses nothing when its target refuses messages or either server is killed.

use harness::amqp_spec::{AUTO_DELETE, DURABLE, QUEUE_DECLARE_OK};
use harness::peers::amqp::Field;
use harness::{Gateway, Options, wait_until};
use serde_json::json;
use tokio::net::TcpSocket;

use super::{add, connect, contents, fill, numbered, publish, url, wait_for, wait_for_error};

/// Starts a server whose listener `fixed` keeps its address across a restart.
///
/// The socket reserves the port. Otherwise another test's server could take it, and receive the relay's messages.
pub(super) fn start_on_reserved_port() -> (Gateway, TcpSocket) {
    let port = TcpSocket::new_v4().expect("a socket");
    port.set_reuseaddr(true).expect("SO_REUSEADDR");
    port.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = port.local_addr().expect("an address");
    let config = format!("[listeners.fixed]\nkind = 'amqp'\naddr = '{address}'\n");
    (Gateway::start_with(Options::default().config(&config)), port)
}

#[test]
fn kills_of_either_server_lose_nothing_keep_the_order_and_repeat_at_most_the_window() {
    const COUNT: usize = 200;
    const PREFETCH: usize = 4;
    for (is_pull, kills_remote) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut gateway = Gateway::start();
        let (mut remote, _port) = start_on_reserved_port();
        let address = remote.address("fixed");
        fill(connect(if is_pull { &remote } else { &gateway }, "/"), "from", &numbered(COUNT));
        let mut route =
            json!({"from": "queue:from", "to": "queue:to", "prefetch": PREFETCH, "until_empty": true});
        route[if is_pull { "from_url" } else { "to_url" }] = json!(format!("amqp://{address}"));
        add(&gateway, route);
        wait_until("progress", || (gateway.admin().get("/routes/r")["forwarded"] != 0).then_some(()));
        if kills_remote {
            remote = remote.kill_and_restart();
        } else {
            gateway = gateway.kill_and_restart();
        }
        wait_for(&gateway, "state", "finished");

        let arrived = contents(connect(if is_pull { &gateway } else { &remote }, "/"), "to");
        let mut first_arrivals = Vec::new();
        for message in &arrived {
            if !first_arrivals.contains(message) {
                first_arrivals.push(message.clone());
            }
        }
        assert_eq!(first_arrivals, numbered(COUNT));
        // A killed source also forgets the acknowledgements that it has not written yet.
        let duplicates = arrived.len() - COUNT;
        let kills_source = is_pull == kills_remote;
        assert!(kills_source || duplicates <= PREFETCH, "{duplicates} duplicates");
    }
}

#[test]
fn a_full_target_blocks_the_route_without_using_up_the_delivery_limit() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "from", "delivery_limit": 1}));
    remote.admin().post("/queues", json!({"name": "to"}));
    let limit = json!({"pattern": "^to$", "definition": {"max-length": 2, "overflow": "reject-publish"}});
    remote.admin().ok("PUT /policies/full", &limit);
    publish(connect(&gateway, "/"), "", "from", &numbered(10));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": url(&remote)}));
    wait_for_error(&gateway, "target: the broker refused a message");
    assert_eq!(wait_for(&gateway, "pending", 8)["forwarded"], 2);

    remote.admin().delete("/policies/full");
    assert_eq!(wait_for(&gateway, "forwarded", 10)["state"], "running");
    assert_eq!(contents(connect(&remote, "/"), "to"), numbered(10));
}

#[test]
fn a_deleted_target_queue_is_declared_again_and_a_missing_exchange_or_source_blocks() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    add(&gateway, json!({"from": "queue:q", "to": "queue:to", "to_url": url(&remote)}));
    publish(connect(&gateway, "/"), "", "q", &numbered(1));
    wait_for(&gateway, "forwarded", 1);
    remote.admin().delete("/queues/to");
    publish(connect(&gateway, "/"), "", "q", &numbered(3));
    wait_for(&gateway, "forwarded", 4);
    assert_eq!(contents(connect(&remote, "/"), "to"), numbered(3));

    add(&gateway, json!({"from": "queue:q", "to": "exchange:missing", "to_url": url(&remote)}));
    publish(connect(&gateway, "/"), "", "q", &numbered(2));
    wait_for_error(&gateway, "target: NOT_FOUND");
    add(
        &gateway,
        json!({"from": "queue:typo", "from_url": url(&remote), "to": "queue:q", "until_empty": true}),
    );
    wait_for_error(&gateway, "source: NOT_FOUND");
    gateway.admin().wait_for_ready("q", 2);
}

#[test]
fn a_deleted_route_from_an_exchange_first_forwards_its_backlog() {
    let gateway = Gateway::start();
    let (mut remote, _port) = start_on_reserved_port();
    let address = remote.address("fixed");
    remote.kill();
    add(
        &gateway,
        json!({"from": "exchange:amq.fanout", "to": "queue:to", "to_url": format!("amqp://{address}")}),
    );
    publish(connect(&gateway, "/"), "amq.fanout", "", &numbered(5));
    gateway.admin().delete("/routes/r");
    let gateway = gateway.restart();
    assert_eq!(wait_for(&gateway, "state", "draining")["pending"], 5);
    let remote = remote.kill_and_restart();
    wait_until("the route to end", || (gateway.admin().get("/routes")["routes"] == json!([])).then_some(()));
    assert_eq!(contents(connect(&remote, "/"), "to"), numbered(5));
}

#[test]
fn an_implicit_topic_does_not_replace_the_target_queue_but_a_stream_does() {
    for is_pull in [true, false] {
        let gateway = Gateway::start();
        let remote = Gateway::start();
        let (source, target) = if is_pull { (&remote, &gateway) } else { (&gateway, &remote) };
        let relay = |from: &str, to: &str| {
            fill(connect(source, "/"), from, &numbered(2));
            let mut route = json!({"from": format!("queue:{from}"), "to": format!("queue:{to}")});
            route[if is_pull { "from_url" } else { "to_url" }] = json!(url(&remote));
            add(&gateway, route);
            wait_for(&gateway, "forwarded", 2);
        };
        let event = json!({"specversion": "1.0", "id": "e1", "source": "/s", "type": "t"});
        assert!(harness::http::publish(&target.address("http"), "b", &event).status < 300);
        relay("a", "b");
        target.admin().wait_for_ready("b", 2);
        if is_pull {
            target.admin().delete("/queues/b");
            publish(connect(source, "/"), "", "a", &numbered(3));
            wait_for(&gateway, "forwarded", 5);
            assert_eq!(contents(connect(target, "/"), "b"), numbered(3));
            // Adding a route refuses a stream of its own vhost as a target queue.
            continue;
        }

        let mut client = connect(target, "/");
        let mut declare_stream = || {
            client.send_declare(1, "log", DURABLE, &[("x-queue-type", Field::Text("stream"))]);
            client.expect_method(QUEUE_DECLARE_OK).long_at(1 + "log".len())
        };
        assert_eq!(declare_stream(), 0);
        relay("c", "log");
        assert_eq!(declare_stream(), 2);
    }
}

#[test]
fn deleting_a_relay_keeps_the_backlog_of_an_auto_delete_source() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let mut client = connect(&gateway, "/");
    client.send_declare(1, "from", DURABLE | AUTO_DELETE, &[]);
    client.expect_method(QUEUE_DECLARE_OK);
    publish(client, "", "from", &numbered(5));
    let mut client = connect(&remote, "/");
    let limit = [("x-max-length", Field::Int(2)), ("x-overflow", Field::Text("reject-publish"))];
    client.send_declare(1, "to", DURABLE, &limit);
    client.expect_method(QUEUE_DECLARE_OK);
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": url(&remote)}));
    wait_for(&gateway, "forwarded", 2);
    gateway.admin().delete("/routes/r");
    gateway.admin().wait_for_ready("from", 3);
}
