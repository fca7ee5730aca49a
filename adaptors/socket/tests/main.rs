//! The compliance suite, with each framing.

use framegate_adaptor_api::Protocol;
use framegate_adaptor_api::compliance::{Scenario, Transcripts, check_scenarios, check_sessions};
use framegate_adaptor_api::serde_json::{Value, json};
use framegate_socket as _;

/// Returns the settings of each framing, with a packet.
fn framings(has_replies: bool) -> [(Value, Vec<u8>); 3] {
    let body = Scenario::BODY.as_bytes();
    [
        (json!({}), [body, b"\r\n"].concat()),
        (json!({"start": [0x0b], "delimiter": [0x1c, 0x0d]}), [b"\x0b", body, b"\x1c\r"].concat()),
        (json!({"length_bytes": 2}), [&[0, body.len() as u8], body].concat()),
    ]
    .map(|(mut settings, packet)| {
        settings["topic"] = Scenario::TOPIC.into();
        settings["answer"] = "STORED".into();
        settings["replies"] = has_replies.into();
        (settings, packet)
    })
}

fn plugins() -> [&'static Protocol; 1] {
    [Protocol::find("socket").expect("a registered protocol")]
}

#[test]
fn sessions_do_not_depend_on_fragmentation() {
    // This check has no broker, which would have to open the reply address first.
    let transcripts = framings(false)
        .map(|(settings, packet)| Transcripts::new("socket", vec![packet.repeat(3)]).with_settings(settings));
    let settings = json!({"topic": "t", "framing": "lines", "answer": "OK"});
    let datagrams =
        Transcripts::new("socket-udp", vec![b"a:1|c\r\n\nb:2|g".to_vec()]).with_settings(settings);
    check_sessions(&plugins(), &[&transcripts[..], &[datagrams]].concat()).assert();
}

#[test]
fn sessions_comply_against_a_broker() {
    let scenarios = framings(true).map(|(settings, packet)| {
        Scenario::new("socket").with_settings(settings).publishes(packet, "STORED", "")
    });
    check_scenarios(&plugins(), &scenarios).assert();
}
