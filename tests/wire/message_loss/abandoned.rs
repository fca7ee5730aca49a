//! A client that has given up takes no session and no message, and its publishes are still stored.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{PUBREC, Packet, framed, message, string, tcp, v3};
use harness::wait::wait_until_stopped;
use harness::{Gateway, Options};
use nix::sys::signal::Signal;

use super::abandoned_clients::{
    check_consumers, check_half_closes, check_queues_are_kept, check_retained_order,
    check_shared_subscriptions, check_takeovers, freeze, read_to_close, retain_and_give_up, retained,
};

fn start() -> Gateway {
    Gateway::start_with(with_optional_listeners(Options::default()))
}

/// Sends MQTT packets on a connection that ends during a freeze, and waits until the server has closed it.
fn abandon(gateway: &Gateway, packets: &[Vec<u8>]) {
    let mut sockets = Vec::new();
    freeze(gateway, &mut || {
        let mut socket = tcp(&gateway.address("mqtt"));
        socket.write_all(&packets.concat()).expect("write");
        socket.shutdown(Shutdown::Write).expect("shut down");
        sockets.push(socket);
    });
    if let Err(error) = sockets[0].read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
}

#[test]
fn an_abandoned_connection_takes_no_message_of_a_shared_subscription() {
    let gateway = start();
    let connect = v3("worker").stored();
    let mut worker = connect.open(&gateway);
    worker.subscribe("$share/g/t", 1);
    worker.disconnect();
    let mut publisher = v3("publisher").open(&gateway);
    publisher.publish(&message("t", "waiting"));

    let subscribe = framed(0x82, &[&[0, 1], &string("$share/g/t"), &[0]]);
    abandon(&gateway, &[v3("gone").encode(), subscribe, message("t", "later").with_id(2).encode(false)]);
    let mut worker = connect.resume(&gateway);
    assert_eq!([(); 2].map(|()| worker.take().body()), ["waiting", "later"]);
}

#[test]
fn an_abandoned_connection_keeps_the_retained_message_of_its_successor() {
    let gateway = start();
    let connect = v3("c").stored();
    let mut successor = connect.open(&gateway);
    successor.publish(&message("t", "new").retained());
    successor.subscribe("t", 1);
    assert_eq!(successor.take().body(), "new");

    abandon(&gateway, &[connect.encode(), message("t", "old").retained().with_id(1).encode(false)]);
    assert_eq!(successor.take().body(), "old");
    successor.subscribe("t", 1);
    assert_eq!(successor.take().body(), "new");
}

#[test]
fn an_abandoned_connection_keeps_only_what_a_later_connection_of_its_client_has_retained() {
    let gateway = start();
    v3("c").open(&gateway).publish(&message("earlier", "kept").retained());
    let mut socket = tcp(&gateway.address("mqtt"));
    v3("other").open(&gateway).publish(&message("foreign", "kept").retained());
    let mut watcher = v3("watcher").open(&gateway);
    watcher.subscribe("will", 1);
    let mut successor = v3("c").with_will(message("will", "kept").retained()).open(&gateway);
    successor.publish(&message("later", "kept").retained());
    successor.publish(&message("cleared", "").retained());
    drop(successor);
    watcher.take();

    freeze(&gateway, &mut || {
        socket.write_all(&v3("c").encode()).expect("write");
        for (id, topic) in (1..).zip(["earlier", "later", "cleared", "will", "foreign"]) {
            socket.write_all(&message(topic, "late").retained().with_id(id).encode(false)).expect("write");
        }
        socket.shutdown(Shutdown::Write).expect("shut down");
    });
    let output = read_to_close(socket);
    assert_eq!(retained(&gateway, "#"), ["earlier=late", "foreign=late", "later=kept", "will=kept"]);
    assert_eq!(output, b"\x20\x02\0\0\x40\x02\0\x01", "no PUBACK from the first that is not retained");
}

#[test]
fn the_last_of_several_abandoned_connections_sets_the_retained_message() {
    let gateway = start();
    check_retained_order(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_client_that_connects_after_a_stall_replaces_retained_messages() {
    let gateway = start();
    freeze(&gateway, &mut || {});
    for (client_id, topic) in [("other", "foreign"), ("c", "own")] {
        v3(client_id).open(&gateway).publish(&message(topic, "old").retained());
    }

    // Stopping the server makes the end of the input arrive before the `CONNECT` is served.
    gateway.signal(Signal::SIGSTOP);
    wait_until_stopped(gateway.pid());
    let socket = retain_and_give_up(&gateway, "c", &[("foreign", "new"), ("own", "new")]);
    gateway.signal(Signal::SIGCONT);

    assert_eq!(read_to_close(socket), b"\x20\x02\0\0\x40\x02\0\x01\x40\x02\0\x02", "CONNACK and PUBACKs");
    assert_eq!(retained(&gateway, "#"), ["foreign=new", "own=new"]);
}

#[test]
fn an_abandoned_connection_gets_no_rights_from_the_client_id_of_another_user() {
    let users = ["ann", "bob"].map(|name| {
        format!(
            "[[auth.users]]\nname = '{name}'\npassword = '{name}'\n\
             permissions = [{{ vhost = '/', write = 'amq.topic', read = 'amq.topic' }}]\n\
             topic_permissions = [{{ write = '^{{client_id}}$', read = '^{{client_id}}$' }}]\n"
        )
    });
    let gateway = Gateway::start_with(with_optional_listeners(Options {
        config: users.concat(),
        ..Options::default()
    }));
    let mut device = v3("device").stored().with_login("ann", "ann").open(&gateway);
    device.subscribe("device", 1);

    let forged = message("device", "forged").with_id(1).encode(false);
    abandon(&gateway, &[v3("device").with_login("bob", "bob").encode(), forged]);
    device.publish(&message("device", "own"));
    assert_eq!(device.take().body(), "own");
}

#[test]
fn a_half_closing_client_is_served_without_a_stall() {
    check_half_closes(&start());
}

#[test]
fn a_connection_that_was_abandoned_during_a_freeze_takes_no_session() {
    let gateway = start();
    check_takeovers(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_request_that_was_abandoned_during_a_freeze_consumes_nothing() {
    let gateway = start();
    check_consumers(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_consumer_that_was_abandoned_during_a_freeze_deletes_no_queue() {
    let gateway = start();
    check_queues_are_kept(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_shared_subscription_that_was_abandoned_during_a_freeze_takes_no_message() {
    let gateway = start();
    check_shared_subscriptions(&gateway, &|meanwhile| freeze(&gateway, meanwhile));
}

#[test]
fn a_packet_id_that_an_earlier_connection_left_behind_hides_no_other_message() {
    let gateway = start();
    let connect = v3("c").stored();
    let mut watcher = v3("watcher").open(&gateway);
    watcher.subscribe("t", 1);
    let mut delayed = connect.open(&gateway);
    let packet = |body: &str, id| Packet { dup: true, ..message("t", body).with_qos(2).with_id(id) };
    for (body, id) in [("repeated", 1), ("old", 2)] {
        delayed.send(&packet(body, id));
        delayed.expect_reply(PUBREC, id);
    }
    let mut client = connect.resume(&gateway);
    client.publish(&packet("repeated", 1));
    client.publish(&packet("new", 2));
    assert_eq!(watcher.bodies(), ["repeated", "old", "new"]);
}
