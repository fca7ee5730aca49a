//! Stored sessions, takeover, expiry and Keep Alive.

use harness::peers::mqtt::*;
use harness::wait_until;

use super::{NONE, VERSIONS, numbers, start, subscriber};

#[test]
fn offline_session_keeps_qos_1_and_2_until_a_clean_start() {
    let gateway = start("");
    for version in VERSIONS {
        let connect = version("c").stored();
        let client = subscriber(&gateway, &connect, "t", 2);
        assert!(!client.connack.session_present);
        client.disconnect();
        let mut publisher = v5("").open(&gateway);
        [0, 1, 2].iter().for_each(|qos| publisher.publish(&message("t", qos.to_string()).with_qos(*qos)));
        let mut client = connect.resume(&gateway);
        assert_eq!(client.bodies(), ["1", "2"]);
        client.disconnect();

        publisher.publish(&message("t", "discarded"));
        let mut client = version("c").open(&gateway);
        publisher.publish(&message("t", "not subscribed"));
        assert!(!client.connack.session_present);
        assert_eq!(client.bodies(), NONE);
        client.disconnect();
    }
}

#[test]
fn reconnect_repeats_unfinished_messages_in_order_with_their_ids() {
    let gateway = start("");
    for (version, id) in VERSIONS.into_iter().zip(["old", "new"]) {
        let connect = version(id).stored();
        let mut client = subscriber(&gateway, &connect, id, 2);
        let mut publisher = v5("").open(&gateway);
        [1, 2, 1, 2, 1].iter().for_each(|qos| publisher.publish(&message(id, "x").with_qos(*qos)));
        let sent: Vec<_> = (0..5).map(|_| client.expect(PUBLISH)).collect();
        assert!(sent.iter().all(|message| !message.dup));
        client.ack(PUBACK, sent[0].id);
        client.ack(PUBREC, sent[1].id);
        client.expect(PUBREL);
        drop(client);

        let mut client = connect.resume(&gateway);
        assert_eq!(client.expect(PUBREL).id, sent[1].id);
        client.ack(PUBCOMP, sent[1].id);
        let repeats: Vec<_> = sent[2..].iter().map(|m| Packet { dup: true, ..m.clone() }).collect();
        assert_eq!(client.take_all(), repeats);
        client.disconnect();
        assert_eq!(connect.resume(&gateway).bodies(), NONE);
    }
}

#[test]
fn early_or_unknown_pubrec_gets_pubrel() {
    let gateway = start("");
    let connect = v5("c").stored();
    let mut client = subscriber(&gateway, &connect, "t", 2);
    let mut publisher = v5("").open(&gateway);
    ["a", "b"].iter().for_each(|body| publisher.publish(&message("t", body).with_qos(2)));
    let sent = [(); 2].map(|()| client.expect(PUBLISH));
    drop(client);

    // The second message waits for the window.
    let mut client = connect.with_number(RECEIVE_MAX, 1).resume(&gateway);
    client.ack(PUBREC, sent[1].id);
    client.ack(PUBREC, 999);
    assert_eq!(client.expect_reply(PUBREL, 999).code, 0x92);
    assert_eq!(client.take().body(), "a");
    assert_eq!(client.expect_reply(PUBREL, sent[1].id).code, 0);
    client.ack(PUBCOMP, sent[1].id);
    assert_eq!(client.bodies(), NONE);
    client.disconnect();
    assert_eq!(v5("c").stored().resume(&gateway).bodies(), NONE);

    let mut client = v3("old").stored().open(&gateway);
    client.ack(PUBREC, 999);
    client.expect_reply(PUBREL, 999);
}

#[test]
fn delivery_is_completed_after_its_subscription_has_ended() {
    let gateway = start("");
    let connect = v5("c").stored();
    let mut client = subscriber(&gateway, &connect, "t", 2);
    v5("").open(&gateway).publish(&message("t", "x").with_qos(2));
    let sent = client.expect(PUBLISH);
    client.unsubscribe("t");
    client.subscribe("other", 0);
    drop(client);
    assert_eq!(connect.resume(&gateway).take_all(), [Packet { dup: true, ..sent }]);
}

#[test]
fn takeover_closes_the_holder_and_passes_on_its_messages() {
    let gateway = start("");
    let connect = v5("c").stored();
    let mut holder = subscriber(&gateway, &connect, "t", 1);
    v5("").open(&gateway).publish(&message("t", "x"));
    let sent = holder.expect(PUBLISH);
    let page = websocket(&gateway.address("http"), &[]).expect("an upgrade");
    let mut successor = v3("c").stored().over(page).expect("accepted");
    assert_eq!(holder.closed().code, 0x8e);
    assert_eq!(successor.take_all(), [Packet { dup: true, ..sent }]);
    connect.resume(&gateway);
    assert_eq!(successor.closed(), Packet::default());
}

#[test]
fn client_ids_are_assigned_or_refused() {
    let gateway = start("");
    let clients = [v5(""), v5("").stored()].map(|connect| connect.open(&gateway));
    let [first, second] = clients.each_ref().map(|c| c.connack.text(ASSIGNED_CLIENT_ID).expect("an id"));
    assert_ne!(first, second);
    assert_eq!(v5(second).stored().resume(&gateway).connack.text(ASSIGNED_CLIENT_ID), None);
    assert_eq!([v3(""), v3("").stored()].map(|connect| connect.code(&gateway)), [0, 2]);
    assert_eq!(VERSIONS.map(|version| version(&"i".repeat(1001)).code(&gateway)), [2, 0x85]);

    // The longest id, with the longest of everything that is stored under it.
    let topic = "t".repeat(255);
    let group = "g".repeat(255);
    let connect = v5(&"é".repeat(500)).stored().with_will(message(&topic, "will"));
    let mut client = subscriber(&gateway, &connect, &topic, 2);
    client.subscribe(&format!("$share/{group}/{topic}"), 1);
    client.publish(&message(&topic, "x").with_qos(2).with_id(u16::MAX));
    assert_eq!(client.bodies(), ["x", "x"]);
}

#[test]
fn session_expires_after_its_interval() {
    let gateway = start("[protocols.mqtt]\nsession_expiry_seconds_max = 1\nsessions_max = 2");
    let client = v5("new").stored().open(&gateway);
    assert_eq!(client.connack.numbers(SESSION_EXPIRY), [1]);
    client.disconnect();
    v3("old").stored().open(&gateway).disconnect();
    // Connecting with their ids would renew them, so the limit shows when they have gone.
    let _others = ["a", "b"].map(|id| wait_until("a free session", || v5(id).try_open(&gateway).ok()));
}

#[test]
fn disconnect_may_change_the_expiry_unless_it_was_zero() {
    let gateway = start("");
    let disconnect = |seconds: u32| framed(0xe0, &[&[0, 5, SESSION_EXPIRY], &seconds.to_be_bytes()]);
    for (seconds, is_kept) in [(0, false), (u32::MAX, true)] {
        let mut client = v5("c").stored().open(&gateway);
        client.write(&disconnect(seconds));
        client.closed();
        assert_eq!(v5("c").stored().open(&gateway).connack.session_present, is_kept);
    }
    v5("c").expiring(0).resume(&gateway).disconnect();
    let mut client = v5("c").expiring(0).open(&gateway);
    assert!(!client.connack.session_present);
    client.write(&disconnect(10));
    assert_eq!(client.closed().code, 0x82);
}

#[test]
fn takeover_of_a_session_that_ends_with_its_connection_starts_a_new_one() {
    let gateway = start("");
    let _holder = subscriber(&gateway, &v3("c"), "t", 1);
    let mut successor = v3("c").stored().open(&gateway);
    assert!(!successor.connack.session_present);
    successor.subscribe("t", 1);
    v3("c").stored().resume(&gateway.kill_and_restart());
}

#[test]
fn full_queue_drops_its_oldest_messages_and_delays_nobody() {
    let gateway = start("protocols.mqtt.queued_messages_max = 5");
    let absent = v5("absent").stored();
    let member = v5("member").stored();
    subscriber(&gateway, &absent, "t", 1).disconnect();
    subscriber(&gateway, &member, "$share/g/t", 1).disconnect();
    let mut slow = subscriber(&gateway, &v5("slow").with_number(RECEIVE_MAX, 1), "t", 1);
    let mut fast = subscriber(&gateway, &v5(""), "t", 1);
    let mut publisher = v3("").open(&gateway);
    for body in numbers(0..20) {
        publisher.publish(&message("t", &body));
        assert_eq!(fast.take().body(), body);
    }
    // QoS 0 does not displace what was acknowledged.
    (0..5).for_each(|_| publisher.publish(&message("t", "transient").with_qos(0)));
    (0..5).for_each(|_| assert_eq!(fast.take().body(), "transient"));
    for connect in [absent, member] {
        let mut client = connect.resume(&gateway);
        assert_eq!([(); 5].map(|()| client.take().body())[..], numbers(15..20));
        assert_eq!(client.bodies(), NONE);
    }
    assert_eq!(slow.take().body(), "0");
    assert_eq!([(); 5].map(|()| slow.take().body())[..], numbers(15..20));
    assert!(gateway.log().contains("queue is full; dropping"));
}

#[test]
fn silent_client_is_closed_and_its_will_is_published() {
    let gateway = start("protocols.mqtt.keep_alive_seconds_max = 1");
    let mut watcher = subscriber(&gateway, &v3(""), "wills", 1);
    let mut clients = [0, 60, 1].map(|keep_alive| {
        let client = Connect { keep_alive, ..v5("") }.with_will(message("wills", "gone")).open(&gateway);
        assert_eq!(client.connack.numbers(SERVER_KEEP_ALIVE), Vec::from_iter((keep_alive != 1).then_some(1)));
        client
    });
    let mut old = Connect { keep_alive: 1, ..v3("") }.open(&gateway);
    for client in &mut clients {
        let disconnect = client.closed();
        assert_eq!((disconnect.code, disconnect.reason()), (0x8d, "no packet for 1500 ms"));
        assert_eq!(watcher.take().body(), "gone");
    }
    old.closed();
    // 3.1.1 cannot be told of the maximum, so this client has no Keep Alive.
    watcher.ping();
}

#[test]
fn deleting_a_session_is_an_administrative_action() {
    let gateway = start("");
    let mut client = v5("c").stored().open(&gateway);
    gateway.admin().delete("/sessions?protocol=mqtt&id=c");
    let farewell = client.closed();
    assert_eq!((farewell.code, farewell.reason()), (0x98, "the session was deleted"));
}
