//! A line protocol for topics and queues, over TCP and WebSocket.

use framegate_adaptor_api::prelude::*;

register_protocol!(Lines, name: "lines", tcp: 7000, websocket: 7001);

const TEXT: &[(&str, &str)] = &[("datacontenttype", "text/plain")];

/// The state of one connection. This protocol needs none.
#[derive(Default)]
struct Lines;

impl SimpleProtocol for Lines {
    /// The reply to a command that succeeds.
    type Context = &'static str;

    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, Self::Context>,
    ) -> Result<(), ParseError> {
        // `?` waits for the rest of the line. Other errors, such as a bad tag, close the connection.
        let mut words = input.line()?.splitn(3, ' ');
        let verb = words.next().unwrap_or_default();
        let name = words.next();
        let rest = words.next();
        let command = match (verb, name, rest) {
            ("", None, _) => return Ok(()),
            ("AUTH", Some(user), Some(password)) => {
                Command::Login { credentials: Credentials::password(user, password), vhost: None }
            }
            ("AUTH", Some(token), None) => {
                Command::Login { credentials: Credentials::token(token), vhost: None }
            }
            ("PUB", Some(topic), Some(text)) => {
                Command::Publish { topic, body: text.as_bytes(), attributes: TEXT }
            }
            ("SUB", Some(pattern), after) => Command::Subscribe { pattern, after },
            ("UNSUB", Some(pattern), None) => Command::Unsubscribe { pattern },
            ("PUSH", Some(queue), Some(text)) => {
                Command::Enqueue { queue, body: text.as_bytes(), attributes: TEXT }
            }
            ("CONSUME", Some(queue), None) => Command::Consume { queue, prefetch: 1000 },
            ("CANCEL", Some(queue), None) => Command::Cancel { queue },
            ("ACK", Some(tag), None) => Command::Ack(tag_of(tag)?),
            ("NACK", Some(tag), None) => Command::Requeue(tag_of(tag)?),
            ("REJECT", Some(tag), None) => Command::Reject(tag_of(tag)?),
            ("PING", None, _) => Command::Noop,
            ("FLUSH", None, _) => Command::Flush,
            ("QUIT", None, _) => Command::Close,
            _ => Command::Fail(&format!("unknown command or wrong arguments: {verb}")),
        };
        commands.push(command, if verb == "PING" { "PONG" } else { "OK" });
        Ok(())
    }

    fn write(&mut self, event: Event<'_, Self::Context>, out: &mut Output<'_>) {
        match event {
            Event::Done { context, .. } => writeln!(out, "{context}"),
            Event::Failed { code, reason, .. } => writeln!(out, "ERR {code} {reason}"),
            Event::Message { message, cursor, .. } if fits(message) && !message.topic.contains(' ') => {
                write!(out, "MSG {} {cursor} ", message.topic);
                out.put(message.body);
                out.put(b"\n");
            }
            Event::Delivery { message, tag, .. } if fits(message) => {
                write!(out, "JOB {} {tag} ", message.subscription);
                out.put(message.body);
                out.put(b"\n");
            }
            Event::Lost { pattern, .. } => writeln!(out, "LOST {pattern}"),
            Event::Closing { code, reason, .. } => writeln!(out, "BYE {code} {reason}"),
            // Without output, a message is reported as lost, and a delivery stays in the broker.
            _ => {}
        }
    }
}

fn tag_of(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("tag {text:?} is not a number"))
}

/// Another protocol may have published a body with a line break.
fn fits(message: Message<'_>) -> bool {
    !message.body.contains(&b'\n') && !message.body.contains(&b'\r')
}
