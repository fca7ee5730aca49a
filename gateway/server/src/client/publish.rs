//! `framegate pub`: publishes one CloudEvent, or one for each line of standard input.

use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use framegate_adaptor_api::internal::decode_text;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ureq::RequestBuilder;
use ureq::typestate::WithBody;

use super::api::segment;
use super::event_data::{is_json, mistake};
use super::input::parse_pair;
use super::publish_lines::publish_lines;
use super::{Api, VhostTarget, print_line};
use crate::exit::{Exit, FatalError};
use crate::terminal;

const DEFAULT_TYPE: &str = "framegate.cli";
const DEFAULT_SOURCE: &str = "/framegate/cli";
pub(super) const EMPTY_INPUT: &str = "standard input is empty";
/// Characters that a CloudEvents header value escapes.
const HEADER: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

/// `framegate pub`.
#[derive(Debug, Args)]
#[command(override_usage = "framegate pub [OPTIONS] <TOPIC> [DATA]
       framegate pub [OPTIONS] --queue <QUEUE> [DATA]
       framegate pub [OPTIONS] --exchange <EXCHANGE> <KEY> [DATA]")]
pub(crate) struct PubArgs {
    /// Topic, which is created if it does not exist; with --exchange, the routing key.
    #[arg(required_unless_present = "queue", allow_negative_numbers = true)]
    topic: Option<String>,
    /// Data of the event; `-` reads standard input.
    #[arg(allow_negative_numbers = true)]
    data: Option<String>,
    /// Publish each line of standard input as an event, and skip blank lines. The line's number is appended to
    /// the id.
    #[arg(long)]
    lines: bool,
    /// Publish to a queue instead of a topic.
    #[arg(long, conflicts_with = "exchange")]
    queue: Option<String>,
    /// Publish to an exchange instead of a topic.
    #[arg(long)]
    exchange: Option<String>,
    /// Send the event only to the topic's current subscribers, without storing it or creating the topic.
    #[arg(long, conflicts_with_all = ["queue", "exchange"])]
    ephemeral: bool,
    /// Also keep the event as the topic's retained message. An event without data clears that message.
    #[arg(long, conflicts_with_all = ["queue", "exchange", "ephemeral"])]
    retain: bool,
    #[command(flatten)]
    message: Message,
    #[command(flatten)]
    target: VhostTarget,
}

// The options that describe an event, which `explain` and `request` share.
#[derive(Debug, Args)]
pub(super) struct Message {
    /// Header of the message. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    pub(super) header: Vec<(String, String)>,
    /// CloudEvents `type` [default: framegate.cli].
    #[arg(long = "type", value_name = "TYPE")]
    event_type: Option<String>,
    /// CloudEvents `source` [default: /framegate/cli].
    #[arg(long)]
    source: Option<String>,
    /// CloudEvents `id`; events with the same id and source are deduplicated [default: generated].
    #[arg(long)]
    id: Option<String>,
    /// CloudEvents `partitionkey`; an ordered group or webhook delivers the events of a key one at a time.
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    partition_key: Option<String>,
    /// Media type of the data [default: application/json for JSON, else text/plain or
    /// application/octet-stream].
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
}

/// Where an event goes.
pub(super) enum Destination<'a> {
    Topic(&'a str),
    Queue(&'a str),
    Exchange { name: &'a str, key: &'a str },
}

impl<'a> Destination<'a> {
    /// Also returns the data argument. With `--queue`, the data is the only positional argument.
    pub(super) fn parse(
        queue: Option<&'a str>,
        exchange: Option<&'a str>,
        [first, second]: [Option<&'a str>; 2],
    ) -> Result<(Self, Option<&'a str>), FatalError> {
        match (queue, exchange, second) {
            (Some(_), _, Some(extra)) => Err(FatalError::usage(format!(
                "unexpected argument {extra:?}: --queue takes the place of the topic"
            ))),
            (Some(queue), ..) => Ok((Self::Queue(queue), first)),
            (_, Some(name), _) => Ok((Self::Exchange { name, key: first.unwrap_or_default() }, second)),
            (None, None, _) => Ok((Self::Topic(first.unwrap_or_default()), second)),
        }
    }
}

impl Message {
    /// Returns the given id, or a new one.
    pub(super) fn id(&self) -> String {
        self.id.clone().unwrap_or_else(new_id)
    }

    /// Returns the attributes of a CloudEvent.
    pub(super) fn attributes<'a>(&'a self, id: &'a str) -> impl Iterator<Item = (&'static str, &'a str)> {
        let required = [
            ("specversion", "1.0"),
            ("id", id),
            ("source", self.source.as_deref().unwrap_or(DEFAULT_SOURCE)),
            ("type", self.event_type.as_deref().unwrap_or(DEFAULT_TYPE)),
        ];
        required.into_iter().chain(self.partition_key.as_deref().map(|key| ("partitionkey", key)))
    }

    pub(super) fn content_type_of(&self, data: Option<&[u8]>) -> Option<&str> {
        self.content_type.as_deref().or_else(|| data.map(media_type))
    }

    /// Adds the headers of an event in binary mode.
    pub(super) fn describe(
        &self,
        mut request: RequestBuilder<WithBody>,
        id: &str,
        data: Option<&[u8]>,
    ) -> RequestBuilder<WithBody> {
        for (name, value) in self.attributes(id) {
            request = request.header(format!("ce-{name}"), utf8_percent_encode(value, HEADER).to_string());
        }
        request = self.add_headers(request);
        match self.content_type_of(data) {
            Some(content_type) => request.header("content-type", content_type),
            None => request,
        }
    }

    /// Adds the message headers, which apply to every event of the request.
    pub(super) fn add_headers(&self, request: RequestBuilder<WithBody>) -> RequestBuilder<WithBody> {
        self.header.iter().fold(request, |request, (name, value)| {
            request.header("framegate-header", format!("{}={}", segment(name), segment(value)))
        })
    }

    /// Reads the data argument, which may stand for standard input.
    pub(super) fn read_data(&self, argument: Option<&str>) -> Result<Option<Vec<u8>>, FatalError> {
        match argument {
            None => {
                if stdin_is_redirected() {
                    terminal::warn(
                        "standard input is not read; pass `-` as the data to publish it, or --lines",
                    );
                }
                Ok(None)
            }
            Some("-") => {
                let mut bytes = Vec::new();
                std::io::stdin().lock().read_to_end(&mut bytes).map_err(unreadable_input)?;
                if self.may_be_json()
                    && let Ok(text) = decode_text(&bytes)
                {
                    bytes = text.into_bytes();
                }
                if bytes.is_empty() {
                    terminal::warn(EMPTY_INPUT);
                }
                Ok(Some(bytes))
            }
            Some(text) => {
                // curl reads a file from `@FILE`.
                if self.may_be_json() && Path::new(text.trim_start_matches('@')).is_file() {
                    terminal::warn(format_args!(
                        "the name {text:?} is published, not the file; use `- < FILE` or `--lines < FILE`"
                    ));
                }
                Ok(Some(text.as_bytes().to_vec()))
            }
        }
    }

    /// Returns whether the data may be JSON. Data of any other stated type is not checked, and `-` keeps its bytes.
    fn may_be_json(&self) -> bool {
        self.content_type.as_deref().is_none_or(|text| text.contains("/json") || text.contains("+json"))
    }

    pub(super) fn mistake_in(&self, data: &[u8]) -> Option<String> {
        if self.may_be_json() { mistake(data) } else { None }
    }

    pub(super) fn may_be_csv(&self) -> bool {
        self.may_be_json() || self.content_type.as_deref().is_some_and(|text| text.contains("/csv"))
    }
}

/// Publishes the events and prints the broker's response to each.
pub(super) fn publish(args: &PubArgs) -> Result<Exit, FatalError> {
    let (path, data) = path_and_data(args)?;
    if let Some(data) = data.filter(|data| args.lines && *data != "-") {
        return Err(FatalError::usage(format!("unexpected argument {data:?}: --lines reads standard input")));
    }
    // The password precedes the data on standard input.
    let api = Api::for_vhost(&args.target)?;
    let id = args.message.id();
    let receipt = if args.lines {
        publish_lines(&api, &path, &args.message, &id)?
    } else {
        let data = args.message.read_data(data)?;
        if let Some(mistake) = data.as_deref().and_then(|data| args.message.mistake_in(data)) {
            terminal::warn(format_args!("the data {mistake}"));
        }
        send(&api, &path, &args.message, &id, data.as_deref())?
    };
    if let (Some(topic), None, None) = (&args.topic, &args.queue, &args.exchange)
        && is_queue_name(&api, topic, &receipt)
    {
        terminal::report(format_args!(
            "hint: published to the topic {topic:?}; use --queue for the queue of that name"
        ));
    }
    Ok(Exit::Success)
}

/// Publishes one event in binary mode, and prints and returns the response.
pub(super) fn send(
    api: &Api,
    path: &str,
    message: &Message,
    id: &str,
    data: Option<&[u8]>,
) -> Result<String, FatalError> {
    let request = message.describe(api.post(path), id, data);
    let receipt = api.read_body(request.send(data.unwrap_or_default()))?;
    if !receipt.is_empty() {
        // The event is already published, so a failed write is not an error.
        let _ = print_line(receipt.trim_end());
    }
    Ok(receipt)
}

pub(super) fn unreadable_input(error: impl std::fmt::Display) -> FatalError {
    FatalError::failed(format!("standard input cannot be read: {error}"))
}

/// Returns the request path and the data argument.
fn path_and_data(args: &PubArgs) -> Result<(String, Option<&str>), FatalError> {
    let positional = [args.topic.as_deref(), args.data.as_deref()];
    let (destination, data) =
        Destination::parse(args.queue.as_deref(), args.exchange.as_deref(), positional)?;
    let path = match destination {
        Destination::Queue(queue) => format!("/v1/queues/{}/events", segment(queue)),
        Destination::Exchange { name: "", .. } => {
            return Err(FatalError::usage("invalid --exchange \"\": use --queue for the default exchange"));
        }
        Destination::Exchange { name, key } => {
            format!("/v1/exchanges/{}/events?key={}", segment(name), segment(key))
        }
        Destination::Topic(topic) if args.ephemeral => {
            format!("/v1/topics/{}/events?ephemeral=true", segment(topic))
        }
        Destination::Topic(topic) if args.retain => {
            format!("/v1/topics/{}/events?retain=true", segment(topic))
        }
        Destination::Topic(topic) => format!("/v1/topics/{}/events", segment(topic)),
    };
    Ok((path, data))
}

/// Returns whether a topic retained the event although a queue has the same name. The lookup is refused for
/// users without access to the admin API.
fn is_queue_name(api: &Api, topic: &str, receipt: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(receipt).is_ok_and(|receipt| !receipt["offset"].is_null())
        && api.get_json(&format!("/admin/v1/queues/{}", segment(topic))).is_ok()
}

/// Whether standard input is a pipe, socket or file, rather than a terminal or `/dev/null`.
fn stdin_is_redirected() -> bool {
    let stdin = std::io::stdin().as_fd().try_clone_to_owned().map(std::fs::File::from);
    stdin.and_then(|file| file.metadata()).is_ok_and(|metadata| !metadata.file_type().is_char_device())
}

/// Generates an event id from the time and the process id.
fn new_id() -> String {
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos());
    format!("cli-{nanos:x}-{:x}", std::process::id())
}

pub(super) fn media_type(data: &[u8]) -> &'static str {
    if is_json(data) {
        "application/json"
    } else if std::str::from_utf8(data).is_ok() {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_media_type_is_guessed_from_the_data() {
        assert_eq!(media_type(br#"{"a":1}"#), "application/json");
        assert_eq!(media_type(b"7"), "application/json");
        assert_eq!(media_type("höi".as_bytes()), "text/plain; charset=utf-8");
        assert_eq!(media_type(&[0xff]), "application/octet-stream");
    }
}
