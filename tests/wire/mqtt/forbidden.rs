//! Forbidden publishes and wills that are dropped without closing the connection.

use harness::peers::mqtt::*;

use super::{NONE, RESTRICTED_USER, VERSIONS, expect_log_line, start, subscriber};

const DROPPED: &str = "framegate_mqtt_dropped_forbidden_total";

#[test]
fn publish_with_qos_0_and_will_are_dropped_logged_and_counted() {
    let gateway = start(&format!("auth.allow_anonymous = true{RESTRICTED_USER}"));
    let mut watcher = subscriber(&gateway, &v5(""), "#", 1);
    for connect in VERSIONS.map(|version| version("plug").with_login("user", "user")) {
        let will = message("$SYS/broker/connection/plug/state", "0").retained();
        let mut device = connect.clone().with_will(will).open(&gateway);
        let forbidden = message("forbidden", "x").with_qos(0);
        let packets = [forbidden.clone(), forbidden.clone().retained(), message("input", "reading")];
        device.write(&packets.map(|packet| packet.encode(connect.is_v5)).concat());
        assert_eq!(device.expect(PUBACK).code, 0);
        // Like mosquitto_pub, the device does not wait before it disconnects.
        device.write(&[forbidden.encode(connect.is_v5), vec![0xe0, 0]].concat());
        assert_eq!(device.closed(), Packet::default());
        assert_eq!(watcher.bodies(), ["reading"]);
    }
    assert_eq!(gateway.metric(DROPPED), 8.0);
    expect_log_line(&gateway, &["forbidden MQTT will", "client_id=\"plug\"", "$SYS"]);
    expect_log_line(&gateway, &["forbidden MQTT publish", "client_id=\"plug\"", "'forbidden'"]);
}

#[test]
fn publish_is_counted_although_its_client_leaves_at_once() {
    let gateway = start(&format!("auth.allow_anonymous = true{RESTRICTED_USER}"));
    let mut watcher = subscriber(&gateway, &v5(""), "wills", 1);
    for retain in [false, true].repeat(20) {
        let mut device = v3("").with_login("user", "user").with_will(message("wills", "x")).open(&gateway);
        device.send(&Packet { qos: 0, retain, ..message("forbidden", "x") });
        device.write(&[0xe0, 0]);
    }
    harness::wait_until("every drop to be counted", || (gateway.metric(DROPPED) == 40.0).then_some(()));
    assert_eq!(watcher.bodies(), NONE);
}

#[test]
fn acknowledge_forbidden_keeps_a_device_of_3_1_1_connected() {
    let settings = "protocols.mqtt.acknowledge_forbidden = true\nauth.allow_anonymous = true";
    let gateway = start(&[settings, RESTRICTED_USER].concat());
    let mut watcher = subscriber(&gateway, &v5(""), "#", 1);
    let mut device = v3("plug").stored().with_login("user", "user").open(&gateway);
    for topic in ["tasmota/discovery/1/config", "$SYS/broker/uptime"] {
        for (qos, retain) in [(1, false), (2, false), (1, true), (2, true)] {
            device.publish(&Packet { qos, retain, ..message(topic, "x") });
            device.publish(&message("input", "reading").with_qos(qos));
        }
    }
    assert_eq!(watcher.bodies(), ["reading"; 8]);
    assert_eq!(subscriber(&gateway, &v5(""), "#", 1).bodies(), NONE);

    // No other refusal is hidden.
    assert_eq!(device.try_publish(&message(&"t".repeat(256), "x")), Err(Packet::default()));
    let mut modern = v5("").with_login("user", "user").open(&gateway);
    assert_eq!(modern.try_publish(&message("forbidden", "x")).expect_err("refused").code, 0x87);
    assert_eq!(gateway.metric(DROPPED), 8.0);
}
