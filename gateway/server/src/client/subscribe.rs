//! `framegate sub`: follows topics over Server-Sent Events and resumes at its cursor after a lost connection.

use std::io::{IsTerminal as _, Read};
use std::time::Duration;

use clap::Args;
use framegate_adaptor_api::http::sse::Parser;
use framegate_adaptor_api::payload::has_media_prefix;
use serde_json::Value;
use ureq::http::header::CONTENT_TYPE;

use super::api::{segment, with_query};
use super::input::parse_ms;
use super::output::print_warnings;
use super::{Api, VhostTarget, peek, print_line, queue};
use crate::exit::{Exit, FatalError};
use crate::terminal;

/// The name of the events that report the state of the stream.
const CONTROL_EVENT: &str = "framegate";
const EVENT_BYTES_MAX: usize = 256 * 1024 * 1024;
const READ_BYTES: usize = 16 * 1024;
const RETRY_MS_DEFAULT: u64 = 3000;
const RETRY_MS_MAX: u64 = 60_000;

/// `framegate sub`.
#[derive(Debug, Args)]
pub(crate) struct SubArgs {
    /// Topics; `*` matches one word, `#` zero or more.
    #[arg(required_unless_present = "queue", conflicts_with = "queue")]
    topics: Vec<String>,
    /// Consume from a queue instead, competing with its other consumers.
    #[arg(long, value_name = "QUEUE", conflicts_with = "from")]
    queue: Option<String>,
    /// Print the queue's messages without consuming them; needs the tag administrator or monitoring.
    #[arg(long, requires = "queue", conflicts_with = "topics")]
    peek: bool,
    /// Join this consumer group of the topic, which shares the events among its members; --from applies to a new group.
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["queue", "no_follow", "print_cursor"])]
    group: Option<String>,
    /// How a new group assigns events; `ordered` delivers the events of each partition key one at a time.
    #[arg(long, requires = "group", conflicts_with = "queue", value_parser = ["balanced", "sticky", "ordered"])]
    distribution: Option<String>,
    /// Where to start: latest, earliest, a cursor, offset:N, an RFC 3339 time, or a time ago such as 5m.
    #[arg(long, value_name = "POSITION", value_parser = start_position)]
    from: Option<String>,
    /// Exit at the end of the stored events, instead of waiting for new ones.
    #[arg(long, requires = "from", conflicts_with = "queue")]
    no_follow: bool,
    /// Add the member `framegatecursor` to each event; pass its value to --from to resume after that event.
    #[arg(long, conflicts_with = "queue")]
    print_cursor: bool,
    /// Exit after N events.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    target: VhostTarget,
}

fn start_position(text: &str) -> Result<String, &'static str> {
    // Accept an empty value, which scripts pass until they have saved a cursor.
    if text.is_empty() {
        return Ok("latest".to_owned());
    }
    let keyword = text.to_ascii_lowercase();
    if matches!(keyword.as_str(), "latest" | "earliest")
        || keyword.strip_prefix("offset:").is_some_and(|offset| offset.parse::<u64>().is_ok())
    {
        return Ok(keyword);
    }
    let valid =
        text.parse::<framegate_broker::feed::Cursor>().is_ok() || text.parse::<jiff::Timestamp>().is_ok();
    let ago = || {
        let age = Duration::from_millis(parse_ms(text).ok()?);
        Some(jiff::Timestamp::now().checked_sub(age).ok()?.to_string())
    };
    valid
        .then(|| text.to_owned())
        .or_else(ago)
        .ok_or("expected latest, earliest, a cursor, offset:N, an RFC 3339 time or a time ago such as 5m")
}

enum StreamEnd {
    /// The count was reached, standard output was closed, or the server asked the client not to reconnect.
    Finished,
    /// The connection was lost for the given reason.
    Disconnected(String),
}

/// The state that survives a reconnect.
struct Subscriber<'a> {
    api: &'a Api,
    args: &'a SubArgs,
    remaining: u64,
    last_event_id: String,
    retry_ms: u64,
    /// Errors are retried only after a first successful connection.
    has_connected: bool,
}

/// Prints events until `--count` is reached or the process is interrupted.
pub(super) fn subscribe(args: &SubArgs) -> Result<Exit, FatalError> {
    let api = &Api::for_vhost(&args.target)?;
    match &args.queue {
        Some(name) if args.peek => return peek::print_json_lines(api, name, args.count),
        Some(name) => {
            return queue::consume(api, &format!("/v1/queues/{}/events", segment(name)), args.count);
        }
        None => {}
    }
    if let Some(group) = &args.group {
        return queue::consume(api, &group_path(args, group)?, args.count);
    }
    let mut subscriber = Subscriber {
        api,
        args,
        remaining: args.count.unwrap_or(u64::MAX),
        last_event_id: String::new(),
        retry_ms: RETRY_MS_DEFAULT,
        has_connected: false,
    };
    while let StreamEnd::Disconnected(reason) = subscriber.follow()? {
        terminal::report(format_args!(
            "{}: {reason}; retrying in {} ms",
            api.display_url(),
            subscriber.retry_ms
        ));
        std::thread::park_timeout(Duration::from_millis(subscriber.retry_ms));
    }
    Ok(Exit::Success)
}

/// Returns the path from which a member of `group` polls.
fn group_path(args: &SubArgs, group: &str) -> Result<String, FatalError> {
    let [topic] = &args.topics[..] else {
        return Err(FatalError::usage(format!("--group requires one topic, not {:?}", args.topics)));
    };
    let options = [
        ("group", Some(group)),
        ("distribution", args.distribution.as_deref()),
        ("from", args.from.as_deref()),
    ];
    Ok(with_query(&format!("/v1/topics/{}/events", segment(topic)), &options))
}

impl Subscriber<'_> {
    /// Connects once and prints events until the stream ends.
    fn follow(&mut self) -> Result<StreamEnd, FatalError> {
        let api = self.api;
        let mut request = api.get("/v1/sse");
        request = request.query_pairs(self.args.topics.iter().map(|topic| ("topic", topic.as_str())));
        if !self.last_event_id.is_empty() {
            request = request.header("last-event-id", &self.last_event_id);
        } else if let Some(from) = &self.args.from {
            request = request.query("from", from);
        }
        if self.args.no_follow {
            request = request.query("live", "true");
        }
        let response = match request.header("accept", "text/event-stream").call() {
            Ok(response) => response,
            Err(error) if self.has_connected => return Ok(StreamEnd::Disconnected(error.to_string())),
            Err(error) => return Err(api.transport_error(&error)),
        };
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_stream = content_type.is_some_and(|value| has_media_prefix(value, "text/event-stream"));
        match response.status().as_u16() {
            200 if is_stream => {
                // Otherwise, someone at a terminal could not tell a quiet topic from a command that hangs.
                if !self.has_connected && !self.args.no_follow && std::io::stderr().is_terminal() {
                    terminal::report(format_args!(
                        "subscribed to {}; press Ctrl+C to stop",
                        self.args.topics.join(", ")
                    ));
                }
                self.has_connected = true;
            }
            204 => return Ok(StreamEnd::Finished),
            status @ 500.. if self.has_connected => {
                return Ok(StreamEnd::Disconnected(format!("status {status}")));
            }
            _ => return Err(api.response_error(response)),
        }
        let mut parser = Parser::new(EVENT_BYTES_MAX);
        let end = self.print_events(response.into_body().into_reader(), &mut parser);
        if let Some(id) = parser.last_event_id() {
            id.clone_into(&mut self.last_event_id);
        }
        self.retry_ms = parser.retry_ms().unwrap_or(self.retry_ms).clamp(1, RETRY_MS_MAX);
        end
    }

    fn print_events(&mut self, mut body: impl Read, parser: &mut Parser) -> Result<StreamEnd, FatalError> {
        let mut buffer = [0; READ_BYTES];
        loop {
            let len = match body.read(&mut buffer) {
                Ok(0) => return Ok(StreamEnd::Disconnected("the stream ended".to_owned())),
                Ok(len) => len,
                Err(error) => return Ok(StreamEnd::Disconnected(error.to_string())),
            };
            // The events of one read are printed with one write.
            let mut lines = Vec::new();
            for event in parser.push(&buffer[..len]).map_err(FatalError::failed)? {
                let data = String::from_utf8_lossy(&event.data);
                if event.name == CONTROL_EVENT {
                    if !flush(&mut lines)? {
                        return Ok(StreamEnd::Finished);
                    }
                    let control: Value = serde_json::from_str(&data).unwrap_or_default();
                    if control["live"] == true {
                        return Ok(StreamEnd::Finished);
                    }
                    report_control_event(&control)?;
                    continue;
                }
                self.remaining -= 1;
                // JSON has line breaks only between tokens, so joining the lines is safe.
                let mut line = data.replace('\n', " ");
                if self.args.print_cursor
                    && let Some(cursor) = event.id
                    && let Some(members) = line.strip_suffix('}')
                {
                    line = format!("{members},\"framegatecursor\":{}}}", Value::from(cursor));
                }
                lines.push(line);
                if self.remaining == 0 {
                    break;
                }
            }
            if !flush(&mut lines)? || self.remaining == 0 {
                return Ok(StreamEnd::Finished);
            }
        }
    }
}

/// Prints and removes the lines. Returns whether output is still open.
fn flush(lines: &mut Vec<String>) -> Result<bool, FatalError> {
    Ok(lines.is_empty() || print_line(&std::mem::take(lines).join("\n"))?)
}

/// Prints warnings, loss notices and errors to standard error. Fails if the error is not retryable.
fn report_control_event(event: &Value) -> Result<(), FatalError> {
    print_warnings(event);
    if event["lost"] == true {
        terminal::report(format_args!("events were lost: {event}"));
    }
    let Some(error) = event.get("detail").or_else(|| event.get("error")) else { return Ok(()) };
    let message = error.as_str().map_or_else(|| error.to_string(), str::to_owned);
    if event["retryable"] == false {
        return Err(FatalError::failed(message));
    }
    terminal::report(message);
    Ok(())
}
