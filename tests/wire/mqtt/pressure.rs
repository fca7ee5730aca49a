//! What sessions keep when their queues or budgets are full, and what they leave for others.

use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::amqp_spec::property::CORRELATION_ID;
use harness::matrix::with_optional_listeners;
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt::*;
use harness::{Gateway, Options, wait_until};

use super::{NONE, numbers, start, subscriber};

#[test]
fn sent_message_neither_expires_nor_makes_room() {
    for is_killed in [false, true] {
        let mut gateway = start("protocols.mqtt.queued_messages_max = 3");
        let connect = v5("c").stored();
        let mut client = subscriber(&gateway, &connect, "t", 2);
        v5("").open(&gateway).publish(&message("t", "sent").with_qos(2).with_number(MESSAGE_EXPIRY, 2));
        let sent = client.expect(PUBLISH);
        if is_killed {
            gateway = gateway.kill_and_restart();
        } else {
            client.disconnect();
        }

        let mut publisher = v5("").open(&gateway);
        numbers(0..10).iter().for_each(|body| publisher.publish(&message("t", body)));
        publisher.publish(&message("clock", "x").retained().with_number(MESSAGE_EXPIRY, 2));
        wait_until("the retained message to expire", || {
            subscriber(&gateway, &v5(""), "clock", 0).take_all().is_empty().then_some(())
        });
        let mut client = connect.resume(&gateway);
        let repeat = client.take();
        assert_eq!((repeat.id, repeat.dup, repeat.body()), (sent.id, true, sent.body()));
        assert_eq!(client.bodies(), ["8", "9"]);
    }
}

#[test]
fn absent_clients_leave_room_in_the_index() {
    let gateway = start("limits.index_bytes_max = 1048576");
    for id in numbers(0..100) {
        subscriber(&gateway, &v5(&id).stored(), "t", 1).disconnect();
    }
    let mut publisher = v5("").open(&gateway);
    // Without a limit, the copies would take twice the index.
    (0..700).for_each(|_| publisher.publish(&message("t", "x")));
    assert!(gateway.log().contains("their half of limits.index_bytes_max; dropping messages"));

    let mut client = subscriber(&gateway, &v5("present").stored(), "t", 1);
    publisher.publish(&message("t", "live"));
    assert_eq!(client.take().body(), "live");
    assert_eq!(client.bodies(), NONE);
}

#[test]
fn drained_sessions_free_their_share_of_the_index() {
    let gateway = start("limits.look_every_ms = 20");
    let connects = ["a", "b", "c", "d"].map(|id| v5(id).stored());
    for connect in &connects {
        subscriber(&gateway, connect, "t", 1).disconnect();
    }
    let mut publisher = v5("").open(&gateway);
    (0..300).for_each(|_| publisher.publish(&message("t", "x")));
    let index_bytes = || gateway.metric("framegate_index_bytes");
    wait_until("the backlog to be counted", || (index_bytes() > 4.0 * 300.0 * 32.0).then_some(()));

    for connect in &connects {
        let mut client = connect.resume(&gateway);
        for _ in 0..300 {
            client.take();
        }
        client.disconnect();
    }
    wait_until("the index to shrink", || (index_bytes() < 4.0 * 2048.0).then_some(()));
}

#[test]
fn subscriptions_of_readers_leave_room_for_writers() {
    let gateway = start(
        "limits.index_bytes_max = 1048576\n\
         [[auth.tokens]]\nname = 'r'\ntoken = 'reader'\npermissions = [{ vhost = '/', read = '.*' }]\n\
         [[auth.tokens]]\nname = 'w'\ntoken = 'writer'\npermissions = [{ vhost = '/', read = '.*', write = '.*' }]",
    );
    let mut reader = v5("").with_login("", "reader").open(&gateway);
    let mut codes =
        (0..2000).map(|index| reader.try_subscribe(&[(&format!("{index:0>250}"), 1)], &[]).payload);
    assert_eq!(codes.find(|codes| *codes != [1]), Some(vec![0x97]));
    subscriber(&gateway, &v5("").with_login("", "writer"), &"w".repeat(250), 1);
}

#[test]
fn reply_to_a_session_needs_the_permission_on_its_topic() {
    let gateway = start(
        "[[auth.users]]\nname = 'u'\npassword = 'u'\n\
         permissions = [{ vhost = '/', read = '.*', write = 'amq\\.default|allowed' }]",
    );
    let mut requester = subscriber(&gateway, &v5("").with_login("u", "u"), "forbidden", 1);
    requester.subscribe("allowed", 1);
    let mut responder = Amqp::login_as(&gateway.address("amqp"), "/", b"\0u\0u");
    responder.expect_method(CONNECTION_OPEN_OK);
    responder.open(1);
    for key in ["forbidden", "allowed"] {
        responder.publish(1, "", key, 0, &args().short(CORRELATION_ID).text("c1").0, key.as_bytes());
    }
    assert_eq!(requester.take().body(), "allowed");
}

fn restart_with_limit(gateway: Gateway, max: u32) -> Gateway {
    let config = format!("protocols.mqtt.queued_messages_max = {max}");
    gateway.kill_and_restart_with(with_optional_listeners(Options::default().config(&config)))
}

#[test]
fn changed_queue_limit_applies_once_the_backlog_fits() {
    for filter in ["t", "$share/g/t"] {
        let gateway = start("");
        let connect = v5("c").stored().with_number(RECEIVE_MAX, 1);
        let publish = |gateway: &Gateway, range| {
            let mut publisher = v5("").open(gateway);
            numbers(range).iter().for_each(|body| publisher.publish(&message("t", body)));
        };
        let take = |client: &mut Mqtt, range| {
            numbers(range).iter().for_each(|body| assert_eq!(client.take().body(), *body, "{filter}"));
        };
        subscriber(&gateway, &connect, filter, 1).disconnect();
        publish(&gateway, 0..10);

        let gateway = restart_with_limit(gateway, 3);
        let mut client = connect.resume(&gateway);
        publish(&gateway, 10..12);
        take(&mut client, 0..12);
        client.disconnect();
        connect.resume(&gateway).disconnect();
        publish(&gateway, 12..20);
        let mut client = connect.resume(&gateway);
        take(&mut client, 17..20);
        client.disconnect();
        connect.resume(&gateway).disconnect();

        let gateway = restart_with_limit(gateway, 8);
        connect.resume(&gateway).disconnect();
        publish(&gateway, 20..28);
        take(&mut connect.resume(&gateway), 20..28);
    }
}
