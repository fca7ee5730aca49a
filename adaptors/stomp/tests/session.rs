//! Negotiation, receipts, timeouts and limits, with scripted time and broker replies.

use std::time::Duration;

use framegate_adaptor_api::Serve;
use framegate_adaptor_api::broker::{BrokerError, Effect, Reply};
use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::serde_json::Value;
use framegate_adaptor_api::testing::{SessionScript, session_context};

const BODY_BYTES_MAX: usize = 1000;

fn open() -> SessionScript {
    let mut context = session_context("stomp", Value::Null).expect("context");
    context.message_bytes_max = BODY_BYTES_MAX;
    let Serve::Stream(open) = protocols().expect("registry")[0].mounts[0].serve else {
        panic!("not a stream")
    };
    let mut script = SessionScript::new(open(&context));
    script.open();
    script
}

fn output(script: &mut SessionScript) -> String {
    String::from_utf8(script.take_output()).expect("UTF-8")
}

fn connected(headers: &str) -> (SessionScript, String) {
    let mut script = open();
    script.feed(format!("CONNECT\n{headers}\n\0").as_bytes());
    let reply = output(&mut script);
    script.take_requests();
    (script, reply)
}

#[test]
fn the_highest_common_version_is_selected() {
    for (header, expected) in [
        ("", "CONNECTED\nversion:1.0\n"),
        ("accept-version:1.0,1.1\n", "CONNECTED\nversion:1.1\n"),
        ("accept-version:1.1,1.2,2.0\n", "CONNECTED\nversion:1.2\n"),
        ("accept-version:2.0\n", "ERROR\nmessage:invalid accept-version \"2.0\""),
    ] {
        let (_, reply) = connected(header);
        assert!(reply.starts_with(expected), "{reply}");
    }
}

#[test]
fn heartbeats_are_sent_and_two_silent_intervals_close_the_connection() {
    let (mut script, reply) = connected("accept-version:1.2\nheart-beat:10,4000\n");
    assert!(reply.contains("\nheart-beat:4000,1000\n"), "{reply}");
    for ms in (0..=4000).step_by(500) {
        script.feed(b"\n");
        assert_eq!(script.tick(Duration::from_millis(ms)), Some(Duration::from_millis(500)));
    }
    assert_eq!(output(&mut script), "\n\n");
    script.tick(Duration::from_millis(5999));
    assert!(!script.has_ended());
    script.tick(Duration::from_millis(6000));
    assert!(script.has_ended() && output(&mut script).contains("no heart-beat received for 2000 ms"));
}

#[test]
fn a_client_must_connect_within_ten_seconds() {
    let mut script = open();
    assert_eq!(script.tick(Duration::from_secs(9)), Some(Duration::from_secs(1)));
    script.tick(Duration::from_secs(10));
    assert!(script.has_ended() && output(&mut script).contains("no CONNECT within 10 s"));
}

#[test]
fn receipts_wait_for_the_broker_and_for_earlier_commands() {
    let (mut script, _) = connected("accept-version:1.2\n");
    for receipt in 1..=3 {
        script.feed(format!("SEND\ndestination:/queue/q\nreceipt:{receipt}\n\n\0").as_bytes());
    }
    let ids: Vec<_> = script.take_requests().into_iter().map(|(id, _)| id).collect();
    script.effect(Effect::Reply(ids[2], Ok(Reply::Done)));
    script.effect(Effect::Reply(ids[1], Err(BrokerError::Conflict)));
    assert_eq!(output(&mut script), "");
    script.effect(Effect::Reply(ids[0], Ok(Reply::Done)));
    let output = output(&mut script);
    assert!(output.starts_with("RECEIPT\nreceipt-id:1\n\n\0ERROR\n"), "{output}");
    assert!(script.has_ended() && output.contains("receipt-id:2") && !output.contains("receipt-id:3"));
}

#[test]
fn reading_pauses_while_1024_commands_are_in_progress() {
    let (mut script, _) = connected("accept-version:1.2\n");
    script.feed("SEND\ndestination:/queue/q\n\n\0".repeat(1030).as_bytes());
    let requests = script.take_requests();
    assert_eq!(requests.len(), 1024);
    script.effect(Effect::Reply(requests[0].0, Ok(Reply::Done)));
    assert_eq!(script.take_requests().len(), 1);
}

#[test]
fn a_shutdown_waits_for_the_commands_in_progress() {
    let (mut script, _) = connected("accept-version:1.2\n");
    script.feed(b"SEND\ndestination:/queue/q\nreceipt:1\n\n\0");
    script.drain();
    assert!(!script.has_ended());
    let (id, _) = script.take_requests().remove(0);
    script.effect(Effect::Reply(id, Ok(Reply::Done)));
    assert!(
        output(&mut script).starts_with("RECEIPT\nreceipt-id:1\n\n\0ERROR\nmessage:the server is shutting")
    );
    assert!(script.has_ended());
}

#[test]
fn invalid_input_gets_an_error_that_names_it() {
    let send = |rest: &str| format!("SEND\ndestination:/queue/q\n{rest}\n\n\0");
    let subscribe = |rest: &str| format!("SUBSCRIBE\nid:1\ndestination:/queue/q\n{rest}\n\n\0");
    let begin = |name: usize| format!("BEGIN\ntransaction:{name}\n\n\0");
    for (input, expected) in [
        ("send\n\n\0".to_owned(), "invalid command \"send\""),
        ("CONNECT\n\n\0".to_owned(), "already connected"),
        ("SEND\n\n\0".to_owned(), "missing header \"destination\""),
        ("SEND\ndestination:/q\n\n\0".to_owned(), "invalid destination \"/q\""),
        ("SEND\ndestination:/queue/\n\n\0".to_owned(), "invalid destination \"/queue/\""),
        ("ACK\nid:7\n\n\0".to_owned(), "invalid id \"7\""),
        ("UNSUBSCRIBE\nid:7\n\n\0".to_owned(), "unknown subscription"),
        (send("no colon"), "invalid header 2"),
        (send("a:\\t"), "undefined escape sequence"),
        (send("priority:high"), "invalid priority \"high\""),
        (send("persistent:yes"), "invalid persistent \"yes\""),
        (send("message-id:1"), "use amqp-message-id"),
        (send("transaction:t"), "unknown transaction \"t\""),
        (send("content-length:-1"), "invalid content-length \"-1\""),
        (send("content-length:1001"), "from 0 to 1000"),
        (send("content-length:1\n\nab"), "expected NUL after the body"),
        (send(&format!("\n{}", "x".repeat(BODY_BYTES_MAX))), "body too large"),
        (send(&format!("a:{}", "x".repeat(65_536))), "headers too large"),
        (send(&"a:b\n".repeat(256)), "too many headers"),
        (subscribe("ack:never"), "invalid ack \"never\""),
        (subscribe("prefetch-count:65536"), "invalid prefetch-count \"65536\""),
        (subscribe("selector:a = 1"), "invalid header \"selector\""),
        (subscribe("x-stream-offset:5"), "invalid x-stream-offset \"5\""),
        (subscribe("x-stream-offset:first"), "the destination is not a stream"),
        (begin(1).repeat(2), "has already begun"),
        ((0..101).map(begin).collect(), "too many open transactions"),
        (begin(1) + &send("transaction:1").repeat(10_001), "transactions too large"),
    ] {
        let (mut script, _) = connected("accept-version:1.2\n");
        script.feed(input.as_bytes());
        let output = output(&mut script);
        assert!(output.starts_with("ERROR\n") && output.contains(expected), "{expected}: {output}");
        assert!(script.has_ended() && script.take_requests().is_empty(), "{expected}");
    }
}

#[test]
fn errors_do_not_repeat_a_password() {
    for input in
        ["CONNECT\npasscode secret\n\n\0", "SEND\npasscode:\\secret\n\n\0", "CONNECT\rpasscode:secret\n\n\0"]
    {
        let mut script = open();
        script.feed(input.as_bytes());
        let output = output(&mut script);
        assert!(output.starts_with("ERROR\n") && !output.contains("secret"), "{output}");
    }
}
