//! The compliance suite, with MQTT's samples and scenarios.

use framegate_adaptor_api::adaptor::{Adaptors, WireMessage};
use framegate_adaptor_api::compliance::{
    Samples, Scenario, Transcripts, check_adaptors, check_scenarios, check_sessions,
};
use framegate_adaptor_api::internal::protocols;
use harness::peers::mqtt::*;

#[test]
fn adaptor_complies() {
    // A head has the QoS and the retain flag, the publisher's client id, and the properties.
    let sample = |flags: u8, properties: &[&[u8]], body: &'static [u8]| WireMessage {
        head: [&[0x40 | flags, 0, 0], &properties.concat()[..]].concat().into(),
        body: body.into(),
    };
    let pair = |name, value| [vec![USER_PROPERTY], string(name), string(value)].concat();
    let event =
        [pair("specversion", "1.0"), pair("id", "1"), pair("source", "/s"), pair("type", "t")].concat();
    let messages = vec![
        sample(0, &[], b""),
        sample(1, &[&[CONTENT_TYPE], &string("text/plain"), &event], b"text"),
        sample(6, &[&[CORRELATION_DATA], &string([0xff, 0]), &[RESPONSE_TOPIC], &string("a/b.c")], b"\0\xff"),
        sample(1, &[&pair("a", "1"), &pair("a", "2")], b"x"),
    ];
    check_adaptors(&Adaptors::collect().expect("adaptors"), &[Samples::new("mqtt", messages)]).assert();
}

#[test]
fn sessions_do_not_depend_on_fragmentation() {
    let inputs = [v3("c"), v5("c").stored()].map(|connect| {
        let is_v5 = connect.is_v5;
        let sent = message("a/b", "x".repeat(200)).with_pair("k", "v");
        let publishes = [0, 1, 2].map(|qos| sent.clone().with_qos(qos).encode(is_v5)).concat();
        [connect.with_will(sent).encode(), publishes, vec![0x62, 2, 0, 1, 0xc0, 0, 0xe0, 0]].concat()
    });
    check_sessions(&protocols().expect("protocols"), &[Transcripts::new("mqtt", inputs.to_vec())]).assert();
}

/// The suite's checks of consumers look into a named queue or a feed, and a session's queue is neither.
#[test]
fn sessions_comply_against_a_broker() {
    let scenarios = [("mqtt", 1), ("mqtt", 2), ("mqtt-ws", 1)].map(|(listener, qos)| {
        let publish = message(Scenario::TOPIC, Scenario::BODY).with_qos(qos).encode(true);
        let confirmation = [(PUBLISH + qos) << 4, 2, 0, 1];
        let scenario = Scenario::new(listener).handshake(v5("c").stored().encode(), [CONNACK << 4]);
        scenario.publishes(publish, confirmation, [0, 1, 0x87])
    });
    check_scenarios(&protocols().expect("protocols"), &scenarios).assert();
}
