//! Framing, content types, answers and refusals over TCP.

use std::io::{Read as _, Write as _};

use harness::lines::Lines;
use harness::{Gateway, Options};
use serde_json::json;

use super::{
    bodies, connect, events, history, listener, rest, send, start, wait_for_problem, with_listeners,
};
use crate::tls::authority::{self, Authority, tls_setting};

const MLLP: &str = "start = [0x0b]\ndelimiter = \"\\u001c\\r\"";

#[test]
fn each_listener_splits_its_input_by_its_own_framing() {
    let cases: [(&str, &str, &[u8], &[&str]); 9] = [
        ("text", "", b"a\nb\r\n\n\r\n\xff\0\ncut", &["a", "b", r"\xff\x00"]),
        ("only", "", b"21.5", &["21.5"]),
        ("json", "", b"[1]\n[2]", &["[1]", "[2]"]),
        ("strict", "delimiter = \"\\n\"", b"a\r\ncut", &[r"a\r"]),
        (
            "mllp",
            MLLP,
            b"\x0ba\rb\x1c\x1c\r\n\x0bc\x1c\rno start\x1c\r\x0bd\x1c\r\n",
            &[r"a\rb\x1c", "c", "d"],
        ),
        ("merged", MLLP, b"\x0bcut\x0ba\x1c\r\x0bb\x1c\r", &["b"]),
        ("byte", "length_bytes = 1", b"\x01a\0\x02b\n\x05cut", &["a", r"b\n"]),
        ("big", "length_bytes = 2", b"\0\x02ab\0\x01c\0", &["ab", "c"]),
        ("little", "length_bytes = 4\nlittle_endian = true", b"\x02\0\0\0ab\x01\0\0\0c", &["ab", "c"]),
    ];
    let gateway = start("socket", &cases.map(|(name, settings, ..)| (name, settings)));
    for (name, _, input, expected) in cases {
        assert_eq!(send(&gateway, name, input), b"", "{name}");
        assert_eq!(bodies(&events(&gateway, name, expected.len())), expected, "{name}");
    }
    for name in ["text", "strict", "mllp", "merged", "byte", "big"] {
        let problem = json!({"reason": "invalid", "kind": "listener", "destination": name});
        wait_for_problem(&gateway.admin(), &problem);
    }
}

#[test]
fn a_subscriber_gets_json_as_json_and_other_packets_unchanged() {
    let gateway = start("socket", &[("any", ""), ("csv", "content_type = 'text/csv'")]);
    let mut subscriber = gateway.http().subscribe("topic=any&control=false");
    let mut device = connect(&gateway, "any");
    let forged =
        json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "peer": "x", "replyto": "y"});
    device.write_all(format!("{{\"temp\":21.5}}\n{forged}\n1.50\n{{cut\n").as_bytes()).unwrap();
    device.write_all(b"\xff\xfe\n").unwrap();
    for (content_type, member, data) in [
        ("application/json", "data", json!({"temp": 21.5})),
        ("application/json", "data", forged),
        ("text/plain", "data", json!("1.50")),
        ("text/plain", "data", json!("{cut")),
        ("application/octet-stream", "data_base64", json!("//4=")),
    ] {
        let event = subscriber.next_event().json();
        assert_eq!((&event["datacontenttype"], &event[member]), (&json!(content_type), &data), "{event}");
        assert_eq!(event["peer"], device.local_addr().unwrap().to_string());
        assert_eq!(event["type"], "framegate.message");
        assert!(event["replyto"].as_str().unwrap().starts_with("framegate.reply."), "{event}");
    }
    send(&gateway, "csv", b"[1,2]\n");
    assert_eq!(events(&gateway, "csv", 1)[0]["datacontenttype"], "text/csv");
}

#[test]
fn a_sender_that_half_closes_has_all_its_lines_stored() {
    let gateway = start("socket", &[("many", "")]);
    let lines = Vec::from_iter((0..20_000).map(|number| number.to_string()));
    send(&gateway, "many", (lines.join("\n") + "\n").as_bytes());
    let newest = gateway.http().get("/v1/topics/many/history?from=latest&limit=1");
    assert_eq!([&newest[0]["data"], &newest[0]["framegateoffset"]], ["19999", "19999"]);
}

#[test]
fn an_answered_packet_of_a_megabyte_survives_a_kill() {
    let gateway = start("socket", &[("hl7", &format!("{MLLP}\nanswer = 'ACK'"))]);
    let message = "x".repeat(1 << 20);
    assert_eq!(send(&gateway, "hl7", format!("\x0b{message}\x1c\r").as_bytes()), b"\x0bACK\x1c\r");
    let gateway = gateway.kill_and_restart();
    assert!(bodies(&history(&gateway.http(), "hl7")) == [message]);
}

#[test]
fn packets_after_an_oversized_one_are_stored() {
    let large = vec![b'x'; 300_000];
    let cases: [(&str, &str, [&[u8]; 3]); 3] = [
        ("text", "", [b"a\n", &large, b"\nb\n"]),
        ("mllp", MLLP, [b"\x0ba\x1c\r\x0b", &large, b"\x1c\r\x0bb\x1c\r"]),
        ("length", "length_bytes = 4", [b"\0\0\0\x01a\0\x04\x93\xe0", &large, b"\0\0\0\x01b"]),
    ];
    let options = Options::default().config("[limits]\nmessage_bytes_max = 65536\n");
    let gateway = Gateway::start_with(with_listeners(
        options,
        "socket",
        &cases.map(|(name, settings, _)| (name, settings)),
    ));
    for (name, _, input) in cases {
        send(&gateway, name, &input.concat());
        assert_eq!(bodies(&events(&gateway, name, 2)), ["a", "b"], "{name}");
    }
    wait_for_problem(&gateway.admin(), &json!({"reason": "too_large"}));
}

#[test]
fn a_packet_that_a_schema_refuses_is_listed_and_gets_no_answer() {
    let gateway = start("socket", &[("silent", ""), ("answered", "answer = 'OK'")]);
    gateway.admin().put("/schemas/lists", json!({"pattern": "#", "schema": {"type": "array"}}));

    send(&gateway, "silent", b"[1]\nbad\n[2]\n");
    assert_eq!(bodies(&events(&gateway, "silent", 2)), ["[1]", "[2]"]);
    wait_for_problem(&gateway.admin(), &json!({"reason": "schema_violation", "destination": "silent"}));

    // The server closes the connection, or the third packet's answer would look like that of the second.
    let mut device = connect(&gateway, "answered");
    device.write_all(b"[1]\nbad\n[2]\n").unwrap();
    assert_eq!(rest(device), b"OK\n");
    assert_eq!(Lines::open(&gateway.address("answered")).call("[3]"), "OK");
}

#[test]
fn a_device_logs_in_with_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let tls = format!("tls = {}", tls_setting(&authority.certify("server"), Some(&authority.file)));
    let users = "[[auth.users]]\nname = 'CN=sensor,O=Tests'\nscopes = ['write:topic:secure']\n\
                 [[auth.tokens]]\nname = 'root'\ntoken = 'root'\nscopes = ['read:topic:secure']\n";
    let secure = listener("secure", "socket", &tls, "topic = 'secure'\nanswer = 'OK'");
    let gateway = Gateway::start_with(Options::default().config(users).config(&secure));

    let mut device =
        authority::connect(&gateway.address("secure"), &authority, Some(&authority.certify("sensor")));
    device.write_all(b"hello\n").unwrap();
    let mut answer = [0; 3];
    device.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"OK\n");
    assert_eq!(bodies(&history(&gateway.http().token("root"), "secure")), ["hello"]);
}

#[test]
fn a_listener_without_a_user_is_a_problem_on_a_secured_server() {
    let root =
        "[[auth.tokens]]\nname = 'root'\ntoken = 'root'\nscopes = ['tag:administrator', 'read:vhost:/']\n";
    let listeners = [("unset", ""), ("misspelt", "anonymous_user = 'devcies'")];
    let options = listeners.iter().fold(Options::default().config(root), |options, (name, keys)| {
        options.config(&listener(name, "socket", keys, "topic = 't'"))
    });
    let gateway = Gateway::start_with(options);
    for (name, _) in listeners {
        assert_eq!(rest(connect(&gateway, name)), b"", "{name}");
        let problem = json!({"reason": "write_forbidden", "kind": "listener", "destination": name});
        wait_for_problem(&gateway.admin().token("root"), &problem);
    }
}
