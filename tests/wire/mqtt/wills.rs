//! Wills, and their delays.

use std::io::{Read as _, Write as _};

use harness::peers::mqtt::*;

use super::{NONE, RESTRICTED_USER, VERSIONS, start, subscriber};

#[test]
fn will_is_published_on_every_end_but_a_normal_disconnect() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 2);
    for version in VERSIONS {
        let open = |body: &str| version("c").with_will(message("wills", body)).open(&gateway);
        open("normal").disconnect();
        drop(open("dropped"));
        assert_eq!(watcher.take().body(), "dropped");
        let mut client = open("malformed");
        client.write(&[0, 0]);
        assert_eq!(watcher.take().body(), "malformed");
        let _holder = open("taken over");
        open("normal").disconnect();
        assert_eq!(watcher.bodies(), ["taken over"]);
    }
    for code in [0x04, 0x80] {
        let mut client = v5("c").stored().with_will(message("wills", [code])).open(&gateway);
        client.write(&[0xe0, 1, code]);
        assert_eq!(watcher.take().payload, [code]);
    }
    assert_eq!(watcher.bodies(), NONE);
}

#[test]
fn disconnect_behind_a_publish_that_closes_the_connection_keeps_the_will() {
    let gateway = start(RESTRICTED_USER);
    let mut watcher = subscriber(&gateway, &v5("").with_login("user", "user"), "wills", 1);
    // QoS 0 is dropped, and 5.0 refuses QoS 1 without closing the connection.
    let cases = [(false, 0, 0), (false, 1, 1), (true, 0, 0), (true, 1, 0)];
    for ((is_v5, qos, wills), retain) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let forbidden = message("forbidden", "x").with_qos(qos);
        let forbidden = if retain { forbidden.retained() } else { forbidden };
        let login = if is_v5 { v5("c") } else { v3("c") }.with_login("user", "user");
        let mut client = login.clone().with_will(message("wills", "gone")).open(&gateway);
        client.write(&[forbidden.encode(is_v5), vec![0xe0, 0]].concat());
        while client.receive().is_some() {}
        // This waits for the end of the previous connection.
        login.open(&gateway).disconnect();
        assert_eq!(watcher.bodies().len(), wills, "5.0: {is_v5}, QoS {qos}, retain: {retain}");
    }
}

#[test]
fn disconnect_behind_a_forbidden_publish_suppresses_no_earlier_reply() {
    let gateway = start(RESTRICTED_USER);
    for (is_v5, qos) in [(false, 0), (false, 1), (true, 0)] {
        let mut client = if is_v5 { v5("c") } else { v3("c") }.with_login("user", "user").open(&gateway);
        let forbidden = message("forbidden", "x").with_id(2).with_qos(qos);
        client.write(&[message("input", "x").encode(is_v5), forbidden.encode(is_v5), vec![0xe0, 0]].concat());
        client.expect_reply(PUBACK, 1);
        assert_eq!(client.closed(), Packet::default());
    }
}

#[test]
fn will_keeps_its_qos_properties_and_retain_flag() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 2 | RETAIN_AS_PUBLISHED);
    let will = message("wills", "gone").with_qos(2).retained().with_text(CONTENT_TYPE, "text/plain");
    let will = will.with_pair("a", "1").with_text(RESPONSE_TOPIC, "r");
    drop(v5("").with_will(will.clone().with_number(WILL_DELAY, 0)).open(&gateway));
    assert_eq!(watcher.take().with_id(1), will);
    assert_eq!(subscriber(&gateway, &v5(""), "wills", 2).take().with_id(1), will);

    drop(v3("").with_will(message("wills", "").retained()).open(&gateway));
    assert_eq!(watcher.take().body(), "");
    assert_eq!(subscriber(&gateway, &v5(""), "wills", 2).bodies(), NONE);
}

#[test]
fn retained_message_outlasts_a_replacement_that_exceeds_the_budget() {
    let gateway = start("limits.index_bytes_max = 1048576");
    let replacement = message("status", [7; 30_000]).retained();
    let mut watcher = subscriber(&gateway, &v5(""), "status", 1);
    let mut publisher = v5("").open(&gateway);
    publisher.publish(&message("status", "earlier").retained());
    assert_eq!(watcher.take().body(), "earlier");
    let mut filler = (0..100).map(|n| message(&format!("t/{n}"), [7; 20_000]).retained());
    assert!(filler.any(|message| publisher.try_publish(&message).is_err()));
    let retained = |gateway: &harness::Gateway| subscriber(gateway, &v5(""), "status", 1).bodies();

    assert!(publisher.try_publish(&replacement).is_err());
    drop(v5("").with_will(replacement.clone()).open(&gateway));
    assert_eq!(watcher.take().payload.len(), 30_000);
    assert_eq!(retained(&gateway), ["earlier"]);

    // A stored session, which asks for no retained messages, shows when the restored will is published.
    v5("watcher").stored().open(&gateway).try_subscribe(&[("status", 1 | 0x20)], &[]);
    let _client = v5("").with_will(replacement).open(&gateway);
    let restarted = gateway.kill_and_restart();
    assert_eq!(v5("watcher").stored().resume(&restarted).take().payload.len(), 30_000);
    assert_eq!(retained(&restarted), ["earlier"]);
}

#[test]
fn delayed_will_waits_for_its_delay_or_the_end_of_its_session() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 1);
    let leave = |connect: Connect, delay| {
        let will = message("wills", &connect.client_id).with_number(WILL_DELAY, delay);
        let mut client = connect.with_will(will).open(&gateway);
        client.write(&[0xe0, 1, 0x04]);
        client.closed();
    };
    leave(v5("resumed").stored(), 1000);
    leave(v5("replaced").stored(), 1000);
    leave(v5("delayed").stored(), 1);
    assert_eq!(watcher.take().body(), "delayed");
    leave(v5("expired").expiring(1), 1000);
    assert_eq!(watcher.take().body(), "expired");
    leave(v5("not stored"), 1000);
    assert_eq!(watcher.take().body(), "not stored");

    v5("resumed").stored().resume(&gateway).disconnect();
    for id in ["resumed", "replaced", "delayed"] {
        v5(id).open(&gateway).disconnect();
    }
    assert_eq!(watcher.bodies(), ["replaced"]);
}

#[test]
fn invalid_will_refuses_the_connection_and_spares_the_holder() {
    let gateway = start("");
    let mut holder = v5("c").open(&gateway);
    for (topic, code) in [("a/+", 0x82), ("", 0x82), (&"t".repeat(256), 0x90)] {
        assert_eq!(v5("c").with_will(message(topic, "x")).code(&gateway), code, "{topic}");
    }
    holder.ping();
}

#[test]
fn will_without_a_subscriber_is_no_routing_failure_after_a_crash() {
    let gateway = start("");
    let _client = v5("c").with_will(message("unheard", "gone")).open(&gateway);
    let gateway = gateway.kill_and_restart();
    let removed =
        |reason: &str| gateway.metric(&format!("framegate_messages_removed_total{{reason=\"{reason}\"}}"));
    harness::wait_until("the will", || {
        (removed("moved") + removed("no_route") > removed("purged")).then_some(())
    });
    assert!(removed("moved") > removed("no_route"));
}

#[test]
fn packets_behind_a_subscription_change_are_handled_after_the_socket_has_closed() {
    let gateway = start("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 1);
    let connect = v3("c").stored().with_will(message("wills", "will"));
    let changes = [framed(0x82, &[&[0, 1], &string("t"), &[1]]), framed(0xa2, &[&[0, 2], &string("t")])];
    let packets = [changes.concat().repeat(3), message("wills", "last").encode(false)].concat();
    for (end, rest) in [(&[0xe0, 0][..], &NONE[..]), (&[][..], &["will"][..])] {
        for is_websocket in [true, false] {
            let input = [&packets[..], end].concat();
            if is_websocket {
                let mut socket = websocket(&gateway.address("http"), &[]).expect("an upgrade");
                socket.write_all(&connect.encode()).expect("CONNECT");
                socket.read_exact(&mut [0; 4]).expect("CONNACK");
                socket.close_after(input);
            } else {
                connect.open(&gateway).write(&input);
            }
            assert_eq!(watcher.take().body(), "last", "WebSocket: {is_websocket}");
            // This waits for the end of the previous connection.
            v3("c").open(&gateway).disconnect();
            assert_eq!(watcher.bodies(), rest, "WebSocket: {is_websocket}");
        }
    }
}
