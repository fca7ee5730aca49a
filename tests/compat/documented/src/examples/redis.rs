//! Redis pub/sub in RESP2: `AUTH`, `PING`, `PUBLISH`, `SUBSCRIBE`, `PSUBSCRIBE`, their opposites and `QUIT`.
//!
//! A channel is a topic. The differences from Redis are:
//!
//! - `PUBLISH` answers 1 once the message is stored, because the broker does not count subscribers.
//! - A channel has 1 to 255 bytes of text, without `*`, `#` or control characters.
//! - A pattern is `*`, or ends with `.*` and has no other wildcard.
//! - `AUTH` with one argument takes a token, and a failed `AUTH` closes the connection.
//! - A subscriber may still publish.

use std::collections::BTreeSet;

use framegate_adaptor_api::prelude::*;

register_protocol!(Redis, name: "redis", tcp: 6379, websocket: 6380);

/// Redis's `*` spans words. Appending this to a topic pattern's `*` has the same effect.
const ANY_WORDS: &str = ".#";

#[derive(Default)]
struct Redis {
    channels: BTreeSet<String>,
    patterns: BTreeSet<String>,
}

/// How to answer a command that succeeds.
enum Answer {
    Plain(&'static str),
    Pong(Option<Vec<u8>>),
    /// A command such as `psubscribe`, and its channel or pattern.
    Change(&'static str, Option<String>),
}

type Batch<'a> = Commands<'a, Answer>;

const OK: Answer = Answer::Plain("+OK");

impl SimpleProtocol for Redis {
    type Context = Answer;
    const WEBSOCKET_FORMAT: MessageFormat = MessageFormat::Binary;

    fn parse(&mut self, input: &mut Input<'_>, commands: &mut Batch<'_>) -> Result<(), ParseError> {
        let words = read_words(input)?;
        let Some((verb, arguments)) = words.split_first() else { return Ok(()) };
        let verb = String::from_utf8_lossy(verb).to_lowercase();
        if let Err(reason) = self.execute(&verb, arguments, commands) {
            commands.push(Command::Fail(&reason), OK);
        }
        Ok(())
    }

    fn write(&mut self, event: Event<'_, Answer>, out: &mut Output<'_>) {
        match event {
            Event::Done { context, .. } => self.answer(context, out),
            Event::Failed { code, reason, .. } | Event::Closing { code, reason, .. } => {
                let prefix = match code {
                    "login_required" => "NOAUTH",
                    "login_refused" => "WRONGPASS",
                    "forbidden" => "NOPERM",
                    _ => "ERR",
                };
                write!(out, "-{prefix} {reason}\r\n");
            }
            Event::Message { message, .. } => {
                let channel = message.topic.as_bytes();
                let body = message.body;
                match message.subscription.strip_suffix(ANY_WORDS) {
                    Some(pattern) => put_array(out, &[b"pmessage", pattern.as_bytes(), channel, body]),
                    None => put_array(out, &[b"message", channel, body]),
                }
            }
            // Redis has no loss notice, so a subscriber that misses messages is disconnected, as in Redis.
            _ => {}
        }
    }
}

impl Redis {
    fn execute(&self, verb: &str, arguments: &[&[u8]], commands: &mut Batch<'_>) -> Result<(), String> {
        let login = |credentials| Command::Login { credentials, vhost: None };
        match (verb, arguments) {
            ("auth", [token]) => commands.push(login(Credentials::token(text(token)?)), OK),
            ("auth", [user, password]) => {
                commands.push(login(Credentials::password(text(user)?, text(password)?)), OK);
            }
            ("ping", [] | [_]) => {
                commands.push(Command::Flush, Answer::Pong(arguments.first().map(|echo| echo.to_vec())));
            }
            ("publish", [channel, body]) => {
                let publish = Command::Publish { topic: text(channel)?, body, attributes: &[] };
                commands.push(publish, Answer::Plain(":1"));
            }
            ("subscribe", [_, ..]) => self.change("subscribe", arguments, commands)?,
            ("psubscribe", [_, ..]) => self.change("psubscribe", arguments, commands)?,
            ("unsubscribe", _) => self.change("unsubscribe", arguments, commands)?,
            ("punsubscribe", _) => self.change("punsubscribe", arguments, commands)?,
            ("quit", _) => commands.push(Command::Close, OK),
            _ => return Err(format!("unknown command '{verb}', or wrong number of arguments")),
        }
        Ok(())
    }

    /// Pushes a command for each name, because Redis answers each. Without names, it ends all subscriptions.
    fn change(&self, verb: &'static str, names: &[&[u8]], commands: &mut Batch<'_>) -> Result<(), String> {
        let is_pattern = verb.starts_with('p');
        let mut names = names.iter().map(|name| text(name)).collect::<Result<Vec<_>, _>>()?;
        if names.is_empty() {
            names.extend(if is_pattern { &self.patterns } else { &self.channels }.iter().map(String::as_str));
        }
        let patterns: Result<Vec<_>, _> = names.iter().map(|name| topic_pattern(name, is_pattern)).collect();
        for (name, pattern) in names.iter().zip(&patterns?) {
            let command = match verb.contains("unsub") {
                true => Command::Unsubscribe { pattern },
                false => Command::Subscribe { pattern, after: None },
            };
            commands.push(command, Answer::Change(verb, Some((*name).to_owned())));
        }
        if names.is_empty() {
            commands.push(Command::Noop, Answer::Change(verb, None));
        }
        Ok(())
    }

    fn answer(&mut self, answer: Answer, out: &mut Output<'_>) {
        match answer {
            Answer::Plain(line) => write!(out, "{line}\r\n"),
            Answer::Pong(echo) if self.count() > 0 => put_array(out, &[b"pong", &echo.unwrap_or_default()]),
            Answer::Pong(Some(echo)) => put_bulk(out, &echo),
            Answer::Pong(None) => out.put(b"+PONG\r\n"),
            Answer::Change(verb, name) => {
                out.put(b"*3\r\n");
                put_bulk(out, verb.as_bytes());
                if let Some(name) = name {
                    put_bulk(out, name.as_bytes());
                    let set = if verb.starts_with('p') { &mut self.patterns } else { &mut self.channels };
                    _ = if verb.contains("unsub") { set.remove(&name) } else { set.insert(name) };
                } else {
                    out.put(b"$-1\r\n");
                }
                write!(out, ":{}\r\n", self.count());
            }
        }
    }

    fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }
}

/// Reads an array of bulk strings, or an inline command.
fn read_words<'a>(input: &mut Input<'a>) -> Result<Vec<&'a [u8]>, ParseError> {
    let line = input.line()?;
    if !line.starts_with('*') {
        return Ok(line.split_whitespace().map(str::as_bytes).collect());
    }
    let read_bulk = |_| {
        let len = length(input.line()?, '$')?;
        match (input.take(len)?, &input.array()?) {
            (word, b"\r\n") => Ok(word),
            _ => Err(format!("Protocol error: a bulk string is longer than {len} bytes").into()),
        }
    };
    (0..length(line, '*')?).map(read_bulk).collect()
}

fn length(line: &str, marker: char) -> Result<usize, String> {
    let len = line.strip_prefix(marker).and_then(|digits| digits.parse().ok());
    len.ok_or_else(|| format!("Protocol error: expected '{marker}' and a length, got {line:?}"))
}

fn text(word: &[u8]) -> Result<&str, String> {
    str::from_utf8(word).map_err(|error| format!("an argument is not UTF-8: {error}"))
}

fn topic_pattern(name: &str, is_pattern: bool) -> Result<String, String> {
    let prefix = name.strip_suffix('*').filter(|prefix| prefix.is_empty() || prefix.ends_with('.'));
    match (is_pattern, prefix) {
        (false, _) if !name.contains(['*', '#']) => Ok(name.to_owned()),
        (false, _) => Err(format!("channel '{name}' must not contain * or #")),
        (true, Some(prefix)) if !prefix.contains(['*', '#', '?', '[', '\\']) => {
            Ok(format!("{name}{ANY_WORDS}"))
        }
        (true, _) => Err(format!("pattern '{name}' is not supported: expected * or PREFIX.*")),
    }
}

fn put_array(out: &mut Output<'_>, items: &[&[u8]]) {
    write!(out, "*{}\r\n", items.len());
    items.iter().for_each(|item| put_bulk(out, item));
}

fn put_bulk(out: &mut Output<'_>, bytes: &[u8]) {
    write!(out, "${}\r\n", bytes.len());
    out.put(bytes);
    out.put(b"\r\n");
}
