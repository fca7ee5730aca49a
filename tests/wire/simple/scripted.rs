//! The generic session with scripted time and replies.

use std::time::Duration;

use framegate_adaptor_api::broker::{BrokerError, ConnectionId, Credit, Kind, PublishKind};
use framegate_adaptor_api::internal::open_simple;
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::testing::{SessionScript, session_context};
use framegate_adaptor_api::{Serve, WireField};
use serde_json::Value;

fn context(anonymous: bool) -> SessionContext {
    SessionContext { anonymous, ..session_context("lines", Value::Null).expect("the registry") }
}

fn lines(anonymous: bool) -> SessionScript {
    let Serve::Stream(open) = Protocol::find("lines").expect("lines").mounts[0].serve else {
        panic!("expected a stream listener")
    };
    let mut script = SessionScript::new(open(&context(anonymous)));
    script.open();
    script
}

fn output(script: &mut SessionScript) -> String {
    String::from_utf8(script.take_output()).expect("text")
}

#[test]
fn replies_keep_the_order_of_commands_and_precede_the_last_message() {
    let mut script = lines(true);
    script.feed(b"PUB a 1\nPING\nPUB b 2\nWHAT\nACK x\nPING\n");
    let ids: Vec<_> = script.take_requests().into_iter().map(|(id, _)| id).collect();
    script.effect(Effect::Reply(ids[1], Err(BrokerError::Stopping)));
    assert_eq!(output(&mut script), "");
    script.effect(Effect::Reply(ids[0], Ok(Reply::Done)));
    assert_eq!(
        output(&mut script),
        "OK\nPONG\nERR unavailable the broker is shutting down\n\
         ERR invalid unknown command or wrong arguments: WHAT\nBYE protocol_error tag \"x\" is not a number\n"
    );
    assert!(script.has_ended());
}

#[test]
fn a_client_has_ten_seconds_to_log_in_unless_it_needs_no_login() {
    let mut script = lines(false);
    script.feed(b"PING\nPUB a 1\n");
    assert_eq!(output(&mut script), "PONG\nERR login_required credentials are required\n");
    assert_eq!(script.tick(Duration::from_secs(9)), Some(Duration::from_secs(1)));
    assert_eq!(script.tick(Duration::from_secs(10)), None);
    assert_eq!(output(&mut script), "BYE login_required no login within 10 s\n");
    assert!(script.requests.is_empty() && script.logins.is_empty());

    let mut script = lines(true);
    script.tick(Duration::from_secs(10));
    assert!(script.logins.len() == 1 && !script.has_ended());
}

#[test]
fn reading_pauses_at_the_limit_of_unanswered_commands() {
    for (packet_bytes, limit) in [(512, 8192), (513, 1024)] {
        let mut script = lines(true);
        script.feed(format!("PUB a {}\n", "x".repeat(packet_bytes - 7)).repeat(limit + 6).as_bytes());
        assert_eq!(script.take_requests().len(), limit);
        script.effect(Effect::Reply(RequestId(1), Ok(Reply::Done)));
        assert_eq!(script.take_requests().len(), 1);
    }
}

#[test]
fn a_blocked_publish_waits_unless_that_would_hold_up_acknowledgements() {
    let mut script = lines(true).answering(|id, _| vec![Effect::Reply(id, Ok(Reply::Done))]);
    script.feed(b"PUB a 1\nCONSUME q\nPUB a 2\nCANCEL q\nPUB a 3\n");
    let refusals = script.requests.iter().filter_map(|(_, request)| match request {
        Request::Publish(publish) => Some(publish.refuse_held),
        _ => None,
    });
    assert_eq!(refusals.collect::<Vec<_>>(), [false, true, false]);
}

/// Makes a mistake for each first byte of a packet, and never reports a failure.
#[derive(Default)]
struct Careless;

impl SimpleProtocol for Careless {
    type Context = u8;

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, u8>) -> Result<(), ParseError> {
        if input.peek()? == b'0' {
            return Ok(());
        }
        let [kind] = input.array()?;
        match kind {
            b'e' => {
                commands.push(Command::Noop, kind);
                drop(input.take(2));
            }
            b'm' => (0..2000).for_each(|_| commands.push(Command::Noop, kind)),
            b'b' => commands.atomic(std::iter::repeat_with(|| Command::publish("t", b"")), kind),
            b'n' => commands.atomic([], kind),
            b'o' => commands.atomic([Command::publish("t", b"").once("1"), Command::publish("t", b"")], kind),
            b'r' => {
                commands.push(Command::Publish { topic: "t", body: b"", attributes: &[("~a", "")] }, kind);
            }
            _ => commands.push(Command::Fail("two\nlines"), kind),
        }
        Ok(())
    }

    fn write(&mut self, event: Event<'_, u8>, out: &mut Output<'_>) {
        match event {
            Event::Opened { .. } => out.put(b">"),
            Event::Done { context, .. } => out.put(&[context]),
            Event::Closing { reason, .. } => out.put(reason.as_bytes()),
            _ => {}
        }
    }
}

#[test]
fn the_mistakes_of_a_protocol_are_harmless_or_close_the_connection() {
    let context = context(true);
    for (input, expected, ends) in [
        ("e..e..", ">ee", false),
        ("0", ">the protocol's parser read no input", true),
        ("m", ">a packet has more than 1024 commands", true),
        ("b", ">a packet has more than 1024 commands", true),
        ("n", ">n", false),
        ("o", ">either all messages of a batch need the option once, or none", true),
        ("r", ">attribute: \"~a\" is reserved", true),
        ("f", ">two lines", true),
    ] {
        let mut script = SessionScript::new(open_simple::<Careless>("lines", &context, None));
        script.open();
        input.bytes().for_each(|byte| script.feed_eagerly(&[byte]));
        assert_eq!((output(&mut script).as_str(), script.has_ended()), (expected, ends));
    }
}

/// Greets with what it knows, logs in without credentials on `l`, and skips every failure.
#[derive(Default)]
struct Quiet;

impl SimpleProtocol for Quiet {
    type Context = ();

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        let command = match input.array()? {
            [b'l'] => Command::Login { credentials: Credentials::Anonymous, vhost: None },
            [b'f'] => Command::Fail("unknown"),
            [b'e'] => Command::PublishEphemeral { topic: "t", body: b"", attributes: &[] },
            _ => Command::Noop,
        };
        commands.push(command, ());
        Ok(())
    }

    fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
        match event {
            Event::Opened { login_required, body_bytes_max, .. } => {
                write!(out, "{login_required} {body_bytes_max}");
            }
            Event::Failed { .. } => out.skip(),
            _ => out.put(b"."),
        }
    }
}

#[test]
fn a_greeting_knows_the_limits_and_a_skipped_event_closes_nothing() {
    for (anonymous, expected) in [(true, "false 986."), (false, "true 986.")] {
        let context = SessionContext { message_bytes_max: 1000, ..context(anonymous) };
        let mut script = SessionScript::new(open_simple::<Quiet>("lines", &context, None));
        script.open();
        script.feed_eagerly(b"fn");
        assert_eq!((output(&mut script).as_str(), script.has_ended()), (expected, false));
    }
}

#[test]
fn a_login_without_credentials_uses_those_of_the_connection() {
    let mut session = open_simple::<Quiet>("lines", &context(false), Some(Credentials::token("secret")));
    let mut out = Outbound::default();
    session.read(b"l", &mut out).expect("a valid packet");
    assert_eq!(out.login.map(|login| login.credentials), Some(Credentials::token("secret")));
}

#[test]
fn the_announced_body_limit_is_that_of_a_message_without_attributes() {
    let context = SessionContext { message_bytes_max: 1000, ..context(true) };
    let mut script = SessionScript::new(open_simple::<Quiet>("lines", &context, None));
    script.open();
    let body = vec![0; output(&mut script)["false ".len()..].parse().expect("a number")];
    let inbound = context.adaptors.resolve("lines").decode(WireRef::new(b"", &body)).expect("a message");
    assert_eq!(inbound.frame.as_bytes().len(), 1000);
}

#[test]
fn a_publisher_cannot_set_the_topic_attribute() {
    let fields = [("framegatetopic", WireField::Text("other")), ("region", WireField::Text("eu"))];
    let message = WireRef::new(b"", b"x").with_fields(&fields);
    let inbound = context(true).adaptors.resolve("lines").decode(message).expect("a message");
    assert_eq!(inbound.frame.attrs().collect::<Vec<_>>(), [("region", "eu")]);
}

#[test]
fn consuming_a_queue_again_changes_its_prefetch_limit() {
    let mut script = lines(true).answering(|id, _| vec![Effect::Reply(id, Ok(Reply::Done))]);
    script.feed(b"CONSUME q\nCONSUME q\nPING\n");
    assert_eq!(output(&mut script), "OK\nOK\nPONG\n");
    let requests = script.take_requests();
    let [_, (_, Request::Consume(consume)), (_, Request::Credit(credit))] = &requests[..] else {
        panic!("{requests:?}")
    };
    assert!(matches!(credit, Credit::Consumer(consumer, Some(1000)) if *consumer == consume.consumer));
}

#[test]
fn a_second_login_explains_that_its_vhost_may_be_on_another_shard() {
    let vhost = Name::from_static("other");
    let mut logins = 0;
    let mut script = lines(false).admitting(move |_| {
        logins += 1;
        if logins > 1 {
            let error =
                BrokerError::NotFound { kind: Kind::Vhost, name: vhost.clone(), vhost: vhost.clone() };
            return Err(error.into());
        }
        Ok(Welcome {
            connection: ConnectionId(1),
            user: Name::from_static("ann"),
            account: 0,
            vhost: Name::from_static("/"),
        })
    });
    script.feed(b"AUTH one\nAUTH two\n");
    assert_eq!(
        output(&mut script),
        "OK\nERR not_found vhost 'other' does not exist on this shard; try a new connection\n"
    );
}

#[test]
fn a_protocol_can_publish_an_ephemeral_event() {
    let mut script = SessionScript::new(open_simple::<Quiet>("lines", &context(true), None));
    script.open();
    script.feed(b"e");
    let Some((_, Request::Publish(publish))) = script.take_requests().pop() else {
        panic!("expected a publish")
    };
    assert_eq!((publish.exchange.as_str(), publish.kind), ("amq.topic", PublishKind::Ephemeral));
}
