//! `framegate pub --lines`: publishes the lines that are waiting as one batch, with one request at a time.
//!
//! The server stores a batch atomically. A refused one is therefore sent again in smaller parts, and the command stops
//! only at a line that is refused alone.

use std::collections::VecDeque;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::payload::{STRUCTURED_PREFIX, essence, has_media_prefix};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::api::read_problem;
use super::event_data::{is_json, line_data, looks_like_csv};
use super::line_input::LineInput;
use super::publish::{EMPTY_INPUT, Message, send, unreadable_input};
use super::reply::invalid_response;
use super::{Api, print_line};
use crate::exit::FatalError;
use crate::terminal;

/// The server's default for `batch_events_max`.
const BATCH_LINES_MAX: usize = 1000;
/// Keeps a request below 1 MiB, which is the default limit of nginx.
const BATCH_BYTES_MAX: usize = 768 * 1024;

struct Line {
    number: u64,
    data: Vec<u8>,
    /// The line as an element of a batch, unless it must be sent alone.
    element: Option<String>,
}

impl Line {
    fn batch_bytes(&self) -> usize {
        self.element.as_ref().map_or(BATCH_BYTES_MAX, String::len)
    }
}

/// Publishes each line, and stops at the first failure. Returns the response to the first.
pub(super) fn publish_lines(
    api: &Api,
    path: &str,
    message: &Message,
    id: &str,
) -> Result<String, FatalError> {
    let mut input = LineInput::start().map_err(unreadable_input)?;
    let mut converter = Converter::new(message, id);
    // The first line goes alone, which shows whether the options are valid and where the events are stored.
    let mut publisher =
        Publisher { api, path, message, id, limit: 1, limit_max: BATCH_LINES_MAX, first_receipt: None };
    let mut waiting = VecDeque::new();
    let mut waiting_bytes = 0;
    let mut unreadable = None;
    loop {
        while unreadable.is_none() && waiting.len() < publisher.limit && waiting_bytes < BATCH_BYTES_MAX {
            match input.next(waiting.is_empty()) {
                Ok(Some(text)) => {
                    waiting
                        .extend(converter.convert(text).inspect(|line| waiting_bytes += line.batch_bytes()));
                }
                Ok(None) => break,
                Err(error) => unreadable = Some(unreadable_input(error)),
            }
        }
        if waiting.is_empty() {
            break;
        }
        let published = publisher.publish(waiting.make_contiguous())?;
        waiting_bytes -= waiting.drain(..published).map(|line| line.batch_bytes()).sum::<usize>();
    }
    if let Some(error) = unreadable {
        return Err(stopped(converter.number + 1, &error.message));
    }
    converter.warn_about_input();
    Ok(publisher.first_receipt.unwrap_or_default())
}

fn stopped(number: u64, reason: &str) -> FatalError {
    FatalError::failed(format!("stopped at line {number}: {reason}"))
}

/// Converts lines to events, and warns about likely mistakes in them.
struct Converter<'a> {
    message: &'a Message,
    /// The start of each element: the attributes that all share, and the id up to the line's number.
    head: String,
    number: u64,
    events: u64,
    warnings: Warnings,
    is_one_array: bool,
    checks_csv: bool,
}

impl<'a> Converter<'a> {
    fn new(message: &'a Message, id: &str) -> Self {
        let shared = message.attributes(id).filter(|(name, _)| *name != "id");
        let members = shared.map(|(name, value)| format!("\"{name}\":{}", Value::from(value)));
        let mut head = format!("{{{},\"id\":{}", Vec::from_iter(members).join(","), Value::from(id));
        head.pop();
        Self {
            message,
            head,
            number: 0,
            events: 0,
            warnings: Warnings::default(),
            is_one_array: false,
            checks_csv: message.may_be_csv(),
        }
    }

    /// Returns `None` for a blank line.
    fn convert(&mut self, line: &[u8]) -> Option<Line> {
        self.number += 1;
        let data = line_data(line);
        if data.trim_ascii().is_empty() {
            return None;
        }
        self.events += 1;
        self.warn_about_line(data);
        Some(Line { number: self.number, data: data.to_vec(), element: self.element(data) })
    }

    /// Returns the element that the server stores exactly as it would store the line alone.
    fn element(&self, data: &[u8]) -> Option<String> {
        let content_type = self.message.content_type_of(Some(data)).unwrap_or_default().trim();
        if data.len() > BATCH_BYTES_MAX || content_type.is_empty() {
            return None;
        }
        // With such a type, the line is not data, but an event or a batch.
        if has_media_prefix(content_type, STRUCTURED_PREFIX) {
            let is_event = essence(content_type)[STRUCTURED_PREFIX.len()..].eq_ignore_ascii_case("+json");
            return (is_event && is_json(data)).then(|| String::from_utf8(data.to_vec()).ok()).flatten();
        }
        let Self { head, number, .. } = self;
        let mut element = String::with_capacity(head.len() + 128 + data.len() / 3 * 4);
        let content_type = Value::from(content_type);
        // Unlike `data`, `data_base64` keeps every byte, such as the spaces around a JSON value.
        write!(element, r#"{head}-{number}","datacontenttype":{content_type},"data_base64":""#).ok()?;
        STANDARD.encode_string(data, &mut element);
        Some(element + "\"}")
    }

    fn warn_about_line(&mut self, data: &[u8]) {
        let number = self.number;
        self.is_one_array = self.events == 1 && data.starts_with(b"[") && is_json(data);
        if let Some(mistake) = self.message.mistake_in(data) {
            // The input may never end, so each warning is printed at once, until the list is full.
            let printed = self.warnings.as_slice().len();
            self.warnings.push(format_args!("line {number} {mistake}"));
            self.warnings.as_slice()[printed..].iter().for_each(terminal::warn);
        } else if self.checks_csv && looks_like_csv(data) {
            self.checks_csv = false;
            terminal::warn(format_args!(
                "line {number} looks like CSV, which is not parsed: each line becomes an event as written, \
                 even a header or a part of a quoted cell; convert the file to JSON Lines, or pass \
                 --content-type text/plain"
            ));
        }
    }

    fn warn_about_input(&self) {
        if self.events == 0 {
            terminal::warn(EMPTY_INPUT);
        } else if self.is_one_array {
            terminal::warn("the JSON array became one event; for one event per element, use `jq -c '.[]'`");
        }
    }
}

struct Publisher<'a> {
    api: &'a Api,
    path: &'a str,
    message: &'a Message,
    id: &'a str,
    /// The most lines of the next request. A refusal lowers it, and each success doubles it up to `limit_max`.
    limit: usize,
    limit_max: usize,
    first_receipt: Option<String>,
}

impl Publisher<'_> {
    /// Sends the first of `lines` in one request, and returns how many it has published.
    fn publish(&mut self, lines: &[Line]) -> Result<usize, FatalError> {
        let mut bytes = 0;
        let fitting = lines.iter().take(self.limit).take_while(|line| {
            bytes += line.batch_bytes();
            bytes <= BATCH_BYTES_MAX
        });
        let lines = &lines[..fitting.count().max(1)];
        if let [line] = lines {
            self.send_alone(line)?;
        } else if !self.send_batch(lines)? {
            return Ok(0);
        }
        self.limit = (2 * self.limit).min(self.limit_max);
        Ok(lines.len())
    }

    fn send_alone(&mut self, Line { number, data, .. }: &Line) -> Result<(), FatalError> {
        let sent = send(self.api, self.path, self.message, &format!("{}-{number}", self.id), Some(data));
        let receipt = sent.map_err(|error| stopped(*number, &error.message))?;
        // An engine such as Kafka may keep any part of a refused batch, so its topics get one line at a time.
        if serde_json::from_str::<Value>(&receipt).is_ok_and(|receipt| receipt.get("partition").is_some()) {
            self.limit_max = 1;
        }
        self.first_receipt.get_or_insert(receipt);
        Ok(())
    }

    /// Returns false if the server has refused the batch. The next request is then smaller.
    fn send_batch(&mut self, lines: &[Line]) -> Result<bool, FatalError> {
        let first = lines[0].number;
        let last = lines[lines.len() - 1].number;
        let in_doubt = |error: FatalError| {
            stopped(first, &format!("{}; lines {first} to {last} may have been published", error.message))
        };
        let elements = Vec::from_iter(lines.iter().filter_map(|line| line.element.as_deref()));
        let request = self.message.add_headers(self.api.post(self.path)).header("prefer", "results=each");
        let sent = request
            .content_type(format!("{STRUCTURED_PREFIX}-batch+json"))
            .send(format!("[{}]", elements.join(",")));
        let mut response = sent.map_err(|error| in_doubt(self.api.transport_error(&error)))?;
        let status = response.status();
        if status.is_success() {
            let body = response.body_mut().read_to_string();
            print_receipts(&body.map_err(|error| in_doubt(self.api.transport_error(&error)))?)
                .map_err(in_doubt)?;
            return Ok(true);
        }
        let problem = read_problem(&mut response);
        if status.is_server_error() && problem["code"] != "held" {
            return Err(in_doubt(self.api.problem_error(status, &problem)));
        }
        let culprit =
            problem["index"].as_u64().map(|index| index as usize).filter(|index| *index < lines.len());
        self.limit = culprit.unwrap_or(lines.len() / 2).max(1);
        if status == 413 && culprit.is_none() {
            self.limit_max = self.limit;
        }
        Ok(false)
    }
}

/// Prints a line for each event of a batch, or else the response itself, because a server may ignore a preference.
fn print_receipts(body: &str) -> Result<(), FatalError> {
    #[derive(Deserialize)]
    struct Accepted<'a> {
        #[serde(borrow)]
        results: Option<Vec<&'a RawValue>>,
    }

    let Accepted { results } = serde_json::from_str(body).map_err(invalid_response)?;
    let lines = results.map(|results| Vec::from_iter(results.into_iter().map(RawValue::get)).join("\n"));
    // The events are already published, so a failed write is not an error.
    let _ = print_line(lines.as_deref().unwrap_or(body));
    Ok(())
}
