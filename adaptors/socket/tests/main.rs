//! The compliance suite, with each framing, and what a session leaves unread.

use framegate_adaptor_api::compliance::{Scenario, Transcripts, check_scenarios, check_sessions};
use framegate_adaptor_api::serde_json::{Value, json};
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::testing::{SessionScript, session_context};
use framegate_adaptor_api::{Protocol, Serve};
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

/// Opens a session of the listener kind `kind`, with the smallest message limit.
fn open(kind: &'static str, settings: Value) -> SessionScript {
    let context = session_context(kind, settings).expect("the registry");
    let context = SessionContext { message_bytes_max: 4096, ..context };
    let open = plugins()[0].mounts.iter().find_map(|mount| match (kind, &mount.serve) {
        ("socket", Serve::Stream(open)) | ("socket-udp", Serve::Datagram(open)) => Some(*open),
        _ => None,
    });
    let mut script = SessionScript::new(open.expect("a mount")(&context));
    script.open();
    script
}

#[test]
fn an_oversized_line_ends_with_its_datagram() {
    for len in [5000, 40_000] {
        let mut script = open("socket-udp", json!({"topic": "t", "framing": "lines"}));
        script.datagram(&vec![b'x'; len]);
        script.datagram(b"next");
        assert_eq!(script.take_requests().len(), 1, "{len}");
    }
}

#[test]
fn a_line_break_after_a_packet_does_not_start_an_unfinished_one() {
    for start in ["\x0b", "\t"] {
        let settings = json!({"topic": "t", "start": start, "delimiter": "\x1c\r", "replies": false});
        let mut script = open("socket", settings);
        script.feed(format!("{start}a\x1c\r\r\n").repeat(2).as_bytes());
        assert_eq!(script.take_requests().len(), 2, "{start:?}");
        assert_eq!(script.rest(), b"", "{start:?}");
    }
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
