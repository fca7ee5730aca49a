//! A line protocol over UDP, whose clients choose how much it answers.

use framegate_adaptor_api::prelude::*;

register_protocol!(Datagrams, name: "datagrams", tcp: 7202, udp: 7202);

#[derive(Default)]
struct Datagrams {
    packets: usize,
}

impl SimpleProtocol for Datagrams {
    /// The answer, if it is not empty.
    type Context = String;

    fn parse(
        &mut self,
        input: &mut Input<'_>,
        commands: &mut Commands<'_, String>,
    ) -> Result<(), ParseError> {
        let words: Vec<&str> = input.line()?.split(' ').collect();
        self.packets += 1;
        match words[..] {
            ["PUSH", queue, text] => commands.push(Command::enqueue(queue, text.as_bytes()), String::new()),
            ["CONSUME", queue] => commands.push(Command::Consume { queue, prefetch: 1 }, "OK".to_owned()),
            ["COUNT"] => commands.push(Command::Noop, self.packets.to_string()),
            ["FILL", len, ..] => commands.push(Command::Noop, "x".repeat(len.parse()?)),
            ["CLOSE"] => commands.push(Command::Close, String::new()),
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }

    fn write(&mut self, event: Event<'_, String>, out: &mut Output<'_>) {
        match event {
            Event::Done { context, .. } => out.put(context.as_bytes()),
            Event::Failed { code, .. } => out.put(code.as_bytes()),
            Event::Delivery { message, .. } => out.put(message.body),
            _ => {}
        }
    }
}
