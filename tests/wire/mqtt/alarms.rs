//! What a connection can still do while an alarm blocks its publishes.

use std::fs;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::*;
use harness::{Gateway, Options, wait_until};

use super::{NONE, RESTRICTED_USER, numbers, subscriber};

/// Starts a server, and returns it with a function that raises or clears its disk alarm.
pub(super) fn start_with_alarm(config: &str) -> (Gateway, impl Fn(&Gateway, bool) + use<>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let faults = format!("low-when={}", dir.path().join("low").display());
    let config = format!("limits.look_every_ms = 10\n{config}");
    let options = Options::default().env("FRAMEGATE_FAULTS", &faults).config(&config);
    let set_alarm = move |gateway: &Gateway, is_raised: bool| {
        let file = dir.path().join("low");
        if is_raised { fs::write(file, "") } else { fs::remove_file(file) }.expect("the fault's file");
        wait_until("the alarm", || {
            ((gateway.metric("framegate_held_disk_low") > 0.0) == is_raised).then_some(())
        });
    };
    (Gateway::start_with(with_optional_listeners(options)), set_alarm)
}

#[test]
fn blocked_publisher_still_acknowledges_subscribes_and_pings() {
    let (gateway, set_alarm) = start_with_alarm("");
    let connect = v5("device").stored().with_number(RECEIVE_MAX, 2);
    subscriber(&gateway, &connect, "commands", 2).disconnect();
    let mut watcher = subscriber(&gateway, &v5(""), "status", 1);
    numbers(0..10).iter().for_each(|body| watcher.publish(&message("commands", body).with_qos(2)));

    set_alarm(&gateway, true);
    let mut device = connect.resume(&gateway);
    for qos in 0..3 {
        device.send(&message("status", qos.to_string()).with_qos(qos).with_id(qos.into()));
    }
    device.send(&message("status", "3").with_id(3).retained());
    assert_eq!(numbers(0..10), [(); 10].map(|()| device.take().body()));
    device.subscribe("other", 1);
    device.ping();

    set_alarm(&gateway, false);
    for (kind, id) in [(PUBACK, 1), (PUBREC, 2), (PUBACK, 3)] {
        assert_eq!(device.expect_reply(kind, id).code, 0);
    }
    assert_eq!(watcher.bodies(), numbers(0..4));
}

#[test]
fn blocked_publisher_keeps_its_keep_alive_and_will() {
    let (gateway, set_alarm) = start_with_alarm("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 1);
    set_alarm(&gateway, true);
    let open = |id: &str, keep_alive| {
        let mut client = Connect { keep_alive, ..v5(id) }.with_will(message("wills", id)).open(&gateway);
        client.send(&message("status", "online"));
        client
    };
    open("polite", 0).write(&[0xe0, 0]);
    assert_eq!(open("silent", 1).closed().code, 0x8d);
    assert_eq!(watcher.take().body(), "silent");
    set_alarm(&gateway, false);
    v5("polite").open(&gateway).disconnect();
    assert_eq!(watcher.bodies(), NONE);
}

#[test]
fn publishes_beyond_the_limit_wait_in_the_socket() {
    let (gateway, set_alarm) = start_with_alarm("");
    let mut watcher = subscriber(&gateway, &v5(""), "t", 1);
    let mut device = v5("").open(&gateway);
    set_alarm(&gateway, true);
    for id in 1..=21 {
        device.send(&message("t", [id as u8; 50_000]).with_id(id));
        if id == 20 {
            device.ping();
        }
    }
    device.write(&[0xc0, 0]);
    set_alarm(&gateway, false);
    let replies = std::iter::repeat_with(|| device.reply().expect("an open connection")).take(22);
    let acknowledged: Vec<_> = replies.filter(|reply| reply.kind == PUBACK).map(|reply| reply.id).collect();
    assert_eq!(acknowledged, Vec::from_iter(1..=21));
    (1..=21).for_each(|id| assert_eq!(watcher.take().payload[0], id));
}

#[test]
fn no_packet_overtakes_a_blocked_publish_that_will_close_the_connection() {
    let (gateway, set_alarm) = start_with_alarm(&format!("[auth]\nallow_anonymous = true{RESTRICTED_USER}"));
    let mut watcher = subscriber(&gateway, &v5("").with_login("user", "user"), "wills", 1);
    let login = v3("relay").stored().with_login("user", "user");
    let mut relay = subscriber(&gateway, &login.clone().with_will(message("wills", "gone")), "input", 1);
    watcher.publish(&message("input", "first"));
    let ack = framed(PUBACK << 4, &[&relay.expect(PUBLISH).id.to_be_bytes()]);

    set_alarm(&gateway, true);
    relay.write(&[vec![0xc0, 0], message("forbidden", "").encode(false), ack, vec![0xe0, 0]].concat());
    // The reply to the ping shows that the server has read the packets during the alarm.
    relay.expect(PINGRESP);
    set_alarm(&gateway, false);
    while relay.receive().is_some() {}

    let mut relay = login.resume(&gateway);
    watcher.publish(&message("input", "second"));
    assert_eq!(relay.expect(PUBLISH).body(), "first");
    assert_eq!(watcher.bodies(), ["gone"]);
}

#[test]
fn disconnect_does_not_overtake_an_invalid_blocked_publish_at_qos_1() {
    let (gateway, set_alarm) = start_with_alarm("");
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 1);
    for invalid in [message("", "").with_number(TOPIC_ALIAS, 1), message("a/+", ""), message("", "")] {
        let mut device = v5("device").with_will(message("wills", "gone")).open(&gateway);
        set_alarm(&gateway, true);
        device.write(&[vec![0xc0, 0], invalid.with_qos(1).encode(true), vec![0xe0, 0]].concat());
        device.expect(PINGRESP);
        set_alarm(&gateway, false);
        while device.receive().is_some() {}

        // This waits for the end of the previous connection.
        v5("device").open(&gateway).disconnect();
        assert_eq!(watcher.bodies(), ["gone"]);
    }
}

#[test]
fn blocked_publish_through_a_forbidden_alias_does_not_pause_reading() {
    let (gateway, set_alarm) = start_with_alarm(&format!("[auth]\nallow_anonymous = true{RESTRICTED_USER}"));
    let mut device = v5("device").with_login("user", "user").open(&gateway);
    let aliased =
        |topic, qos, alias| message(topic, "").with_qos(qos).with_number(TOPIC_ALIAS, alias).encode(true);
    device.write(&aliased("forbidden", 1, 1));
    assert_eq!(device.expect(PUBACK).code, 0x87);

    set_alarm(&gateway, true);
    device.write(&[aliased("", 0, 1), aliased("forbidden", 0, 2), aliased("", 0, 2)].concat());
    device.ping();
    set_alarm(&gateway, false);
    device.publish(&message("input", "x"));
    assert_eq!(gateway.metric("framegate_mqtt_dropped_forbidden_total"), 3.0);
}
