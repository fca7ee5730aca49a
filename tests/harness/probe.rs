//! A line protocol with a command for each of the simple API's features for devices.
//!
//! A message may be followed by the options `once=ID`, `delay=MS`, `priority=N`, `request=MS`, `answers=ID` and `address`.

use std::time::Duration;

use framegate_adaptor_api::prelude::*;

register_protocol!(Probe, name: "probe", tcp: 7210, udp: 7210, websocket: 7211);

#[derive(Default)]
struct Probe {
    place: String,
    /// The queue, the number and the size of the messages that `on_close` publishes.
    will: Option<(String, usize, usize)>,
}

impl SimpleProtocol for Probe {
    type Context = String;

    fn on_open(&mut self, opening: &Opening, _: &mut Commands<'_, String>) -> Result<(), ParseError> {
        self.place = format!("{} {:?}", opening.listener(), opening.transport());
        Ok(())
    }

    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, String>,
    ) -> Result<(), ParseError> {
        let words: Vec<&str> = input.line()?.split(' ').collect();
        let correlation =
            words.iter().find_map(|word| Some(("emcorrelationid", word.strip_prefix("answers=")?)));
        let attributes = correlation.as_slice();
        let mut reply = "OK".to_owned();
        let command = match words[..] {
            ["AUTH", token] => Command::Login { credentials: Credentials::token(token), vhost: None },
            ["ID", id] => Command::identify(id),
            ["PUB", topic, body, ref options @ ..] => {
                with_options(Command::publish(topic, body.as_bytes()).attributes(attributes), options)?
            }
            ["PUSH", queue, body, ref options @ ..] => {
                with_options(Command::enqueue(queue, body.as_bytes()), options)?
            }
            ["BATCH", queue, bodies, ref options @ ..] => {
                let messages = bodies
                    .split(',')
                    .map(|body| with_options(Command::enqueue(queue, body.as_bytes()), options));
                commands.atomic(messages.collect::<Result<Vec<_>, _>>()?, reply);
                return Ok(());
            }
            ["BODY", queue] => Command::enqueue(queue, input.body_until(b"\x1c\r")?),
            ["CONSUME", queue] => Command::Consume { queue, prefetch: 10 },
            ["ACK", tag, ref options @ ..] => with_options(Command::Ack(tag.parse()?), options)?,
            ["NACK", tag, ref options @ ..] => with_options(Command::Requeue(tag.parse()?), options)?,
            ["IDLE", ms] => {
                commands.idle_timer(millis(ms)?, "idle");
                Command::Noop
            }
            ["WILL", queue, count, bytes] => {
                self.will = Some((queue.to_owned(), count.parse()?, bytes.parse()?));
                Command::Noop
            }
            ["WHERE", ..] => {
                reply.clone_from(&self.place);
                Command::Noop
            }
            _ => Command::Fail("unknown command"),
        };
        commands.push(command, reply);
        Ok(())
    }

    fn write(&mut self, event: Event<'_, String>, out: &mut Output<'_>) {
        match event {
            Event::Done { context, .. } => writeln!(out, "{context}"),
            Event::Failed { code, reason, .. } => writeln!(out, "ERR {code} {reason}"),
            Event::Closing { code, .. } => writeln!(out, "BYE {code}"),
            Event::Delivery { message, tag, .. } => {
                write!(out, "JOB {tag} {}", message.body.escape_ascii());
                for value in
                    ["replyto", "emcorrelationid"].into_iter().filter_map(|name| message.attribute(name))
                {
                    write!(out, " {value}");
                }
                writeln!(out);
            }
            Event::Reply { message, .. } => writeln!(out, "REPLY {}", message.body.escape_ascii()),
            Event::Direct { message, .. } => match message.body {
                b"skip" => out.skip(),
                b"close" => out.close(),
                body => writeln!(out, "DIRECT {}", body.escape_ascii()),
            },
            Event::Timer { name, .. } => writeln!(out, "TIMER {name}"),
            _ => {}
        }
    }

    fn on_timer(&mut self, _: &'static str, commands: &mut Commands<'_, String>) {
        commands.push(Command::Close, "CLOSED".to_owned());
    }

    fn on_close(&mut self, _: &str, commands: &mut Commands<'_, String>) {
        let Some((queue, count, bytes)) = &self.will else { return };
        for _ in 0..*count {
            commands.push(Command::enqueue(queue, &b"w".repeat(*bytes)), String::new());
        }
    }
}

fn with_options<'a>(command: Command<'a>, options: &[&'a str]) -> Result<Command<'a>, ParseError> {
    options.iter().try_fold(command, |command, &option| {
        Ok(match option.split_once('=').unwrap_or((option, "")) {
            ("once", id) => command.once(id),
            ("delay", ms) => command.delay(millis(ms)?),
            ("priority", priority) => command.priority(priority.parse()?),
            ("request", ms) => command.request(millis(ms)?),
            ("address", _) => command.with_reply_address(),
            _ => command,
        })
    })
}

fn millis(text: &str) -> Result<Duration, ParseError> {
    Ok(Duration::from_millis(text.parse()?))
}
