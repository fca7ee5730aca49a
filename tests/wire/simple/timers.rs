//! Timers, with scripted time.

use std::time::Duration;

use framegate_adaptor_api::internal::open_simple;
use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::testing::{SessionScript, session_context};
use framegate_broker::Request;
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

/// Each packet is a letter and a number of seconds. The timer `beat` publishes and repeats, and `last` closes and publishes.
#[derive(Default)]
struct Clock;

impl SimpleProtocol for Clock {
    type Context = ();

    fn on_open(&mut self, _: &Opening, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        commands.push(Command::Login { credentials: Credentials::Anonymous, vhost: None }, ());
        Ok(())
    }

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        let [kind, digit] = input.array()?;
        let after = SECOND * u32::from(digit - b'0');
        match kind {
            b'a' => commands.timer(after, "a"),
            b'b' => commands.timer(after, "beat"),
            b'c' => commands.cancel_timer("a"),
            b'i' => commands.idle_timer(after, "idle"),
            b'l' => commands.timer(after, "last"),
            b'u' => {
                commands.timer(after, "unfinished");
                input.take(1)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
        if let Event::Timer { name, .. } = event {
            write!(out, "{name} ");
            if name == "last" {
                out.close();
            }
        }
    }

    fn on_timer(&mut self, name: &'static str, commands: &mut Commands<'_, ()>) {
        if name == "beat" {
            commands.push(Command::publish("t", b""), ());
            commands.timer(SECOND, name);
        } else if name == "last" {
            commands.push(Command::publish("t", b"timed out"), ());
        }
    }
}

fn open() -> SessionScript {
    let context = session_context("lines", Value::Null).expect("the registry");
    let mut script = SessionScript::new(open_simple::<Clock>("lines", &context, None));
    script.open();
    script
}

#[test]
fn timers_fire_once_unless_they_are_replaced_cancelled_or_restarted() {
    // One input for each second. `-` stands for a second in which the server does not read.
    for (inputs, expected) in [
        (&["a2"][..], "2:a "),
        (&["a2i1"], "1:idle 2:a "),
        (&["a2", "a3"], "4:a "),
        (&["a2", "c0"], ""),
        (&["a2i2", "x0", "", "x0"], "2:a 5:idle "),
        (&["a2i2", "-", "-"], "2:a 4:idle "),
        (&["a0"], "0:a "),
        (&["u1"], ""),
    ] {
        let mut script = open();
        let mut fired = String::new();
        for second in 0..9_u8 {
            match inputs.get(usize::from(second)).copied().unwrap_or_default() {
                "-" => script.session().unread(),
                input => script.feed(input.as_bytes()),
            }
            script.tick(SECOND * u32::from(second));
            let output = String::from_utf8(script.take_output()).expect("text");
            if !output.is_empty() {
                fired += &format!("{second}:{output}");
            }
        }
        assert_eq!(fired, expected, "{inputs:?}");
    }
}

#[test]
fn a_tick_asks_to_be_called_at_the_first_deadline() {
    let mut script = open();
    assert_eq!(script.tick(Duration::ZERO), Some(Duration::MAX));
    script.feed(b"a5i3");
    assert_eq!(
        [1, 4, 6].map(|second| script.tick(SECOND * second)),
        [3 * SECOND, 2 * SECOND, Duration::MAX].map(Some)
    );
}

#[test]
fn a_repeating_timer_pauses_while_the_broker_answers_nothing() {
    let mut script = open();
    script.feed(b"b0");
    for second in 0..10_000 {
        script.tick(SECOND * second);
    }
    let requests = script.take_requests();
    assert_eq!(requests.len(), 9 * 1024);
    script.effect(Effect::Reply(requests[0].0, Ok(Reply::Done)));
    script.tick(SECOND * 10_000);
    assert_eq!(script.take_requests().len(), 1);
}

#[test]
fn a_timer_that_closes_the_connection_still_publishes() {
    let mut script = open();
    script.feed(b"l0");
    script.tick(Duration::ZERO);
    assert!(script.has_ended());
    let requests = script.take_requests();
    assert!(
        matches!(&requests[..], [(_, Request::Publish(publish))] if publish.frame.data() == b"timed out")
    );
}
