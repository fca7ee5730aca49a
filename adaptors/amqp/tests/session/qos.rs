//! The order of `basic.qos-ok` and the errors of earlier publishes.

use framegate_broker::{Answer, BrokerError, Effect, Kind, Request};

use super::method_ids::*;
use super::{broker_reply, frame, method, methods, open_channel, opened, script_answering};

fn publish_then_qos() -> Vec<u8> {
    let header = frame(2, 1, &[&[0, 60][..], &[0; 12]].concat());
    [method(1, BASIC_PUBLISH, b"\0\0\x01x\0\0"), header, method(1, BASIC_QOS, &[0; 7])].concat()
}

#[test]
fn qos_after_an_accepted_publish_succeeds() {
    let mut script = opened();
    script.feed(&publish_then_qos());
    assert_eq!(methods(&script.take_output()), [(1, BASIC_QOS_OK)]);
}

#[test]
fn qos_after_a_rejected_publish_gets_the_channel_error() {
    for confirms in [false, true] {
        let mut script = script_answering(|id, request| {
            let Request::Publish(publish) = request else { return broker_reply(id, request) };
            let error = BrokerError::Reserved { kind: Kind::Exchange, name: publish.exchange.clone() };
            match publish.answer {
                Answer::Cumulative => vec![Effect::Refused { id, error }],
                _ => vec![Effect::Reply(id, Err(error))],
            }
        });
        open_channel(&mut script);
        if confirms {
            script.feed(&method(1, CONFIRM_SELECT, b"\x01"));
        }
        script.feed(&publish_then_qos());
        assert_eq!(methods(&script.take_output()), [(1, CHANNEL_CLOSE)], "confirms: {confirms}");
    }
}
