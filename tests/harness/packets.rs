//! A WebSocket-only protocol whose packets are JSON arrays. It logs in with the password in its URL.

use framegate_adaptor_api::prelude::*;
use framegate_adaptor_api::serde_json::{self, json};

register_protocol!(Packets, name: "packets", websocket: 7201);

#[derive(Default)]
struct Packets;

impl SimpleProtocol for Packets {
    type Context = ();

    const WHOLE_MESSAGES: bool = true;

    fn on_open(&mut self, opening: &Opening, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        let (name, key) =
            opening.query("name").zip(opening.query("key")).ok_or("expected a name and a key")?;
        commands.push(Command::Login { credentials: Credentials::password(name, key), vhost: None }, ());
        Ok(())
    }

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Commands<'_, ()>) -> Result<(), ParseError> {
        let words: Vec<&str> = serde_json::from_slice(input.rest()?).unwrap_or_default();
        let command = match words[..] {
            ["join", topic, group] => Command::ConsumeGroup { topic, group, prefetch: 1 },
            ["leave", topic, group] => Command::CancelGroup { topic, group },
            ["ack", tag] => Command::Ack(tag.parse()?),
            _ => Command::Fail("unknown packet"),
        };
        commands.push(command, ());
        Ok(())
    }

    fn write(&mut self, event: Event<'_, ()>, out: &mut Output<'_>) {
        let packet = match event {
            Event::Done { .. } => json!("ok"),
            Event::Failed { code, .. } | Event::Closing { code, .. } => json!(code),
            Event::Delivery { message, .. } => json!([message.group, String::from_utf8_lossy(message.body)]),
            _ => return,
        };
        write!(out, "{packet}");
    }
}
