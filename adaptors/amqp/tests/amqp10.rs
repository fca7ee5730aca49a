//! Runs the compliance suite and the fuzzing entry point on the AMQP 1.0 corpus.

use framegate_adaptor_api::adaptor::{Adaptors, WireMessage};
use framegate_adaptor_api::compliance::{self, Samples, Transcripts};
use framegate_adaptor_api::internal::protocols;
use framegate_amqp::fuzz_amqp10;

/// SASL, and then one frame of each other type.
const FRAMES: &[u8] = include_bytes!("../../../tests/fuzz/corpus/amqp10/frames");
const MESSAGES: [&[u8]; 3] = [
    include_bytes!("../../../tests/fuzz/corpus/amqp10/message-text"),
    include_bytes!("../../../tests/fuzz/corpus/amqp10/message-data"),
    include_bytes!("../../../tests/fuzz/corpus/amqp10/message-sequence"),
];

#[test]
fn messages_pass_the_compliance_suite() {
    let messages = MESSAGES.map(|body| WireMessage { head: Default::default(), body: body.into() });
    let samples = Samples { adaptor: "amqp10", messages: messages.to_vec() };
    compliance::check_adaptors(&Adaptors::collect().expect("the adaptor is registered"), &[samples]).assert();
}

#[test]
fn output_does_not_depend_on_input_fragmentation() {
    let (sasl, frames) = FRAMES.split_at(FRAMES[3].into());
    let inputs = vec![[b"AMQP\x03\x01\0\0", sasl, b"AMQP\0\x01\0\0", frames].concat()];
    let mut protocols = protocols().expect("the protocol is registered");
    protocols.retain(|protocol| protocol.name == "amqp");
    compliance::check_sessions(&protocols, &[Transcripts::new("amqp", inputs)]).assert();
}

#[test]
fn mutated_input_is_refused_or_delivered_whole() {
    let corpus = Vec::from_iter(MESSAGES.into_iter().chain([FRAMES]).map(<[u8]>::to_vec));
    crate::fuzz::run(&corpus, fuzz_amqp10);
}

#[test]
fn a_string_without_a_content_type_is_text_or_json_to_other_protocols() {
    let adaptor = Adaptors::collect().expect("the adaptor is registered").resolve("amqp10");
    for (text, expected) in [
        ("42", "text/plain; charset=utf-8"),
        ("[INFO] up", "text/plain; charset=utf-8"),
        (" {}", "application/json"),
    ] {
        let body = [b"\x00\x53\x77\xa1", &[text.len() as u8][..], text.as_bytes()].concat();
        let frame =
            adaptor.to_frame(WireMessage { head: Default::default(), body: body.into() }).unwrap().frame;
        assert_eq!((frame.data(), frame.attr("datacontenttype")), (text.as_bytes(), Some(expected)));
    }
}
