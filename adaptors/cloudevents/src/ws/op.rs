//! Parsing of `framegate.v1.json` operations. A message is one JSON object or an array of them.

use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::internal::read_array;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::Secret;
use framegate_adaptor_api::util::{Warnings, json_tree_bytes, read_object};
use framegate_broker::internal::JobReport;
use framegate_broker::json::TREE_BYTES_MAX;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::header::Header;
use super::source::{position_text, source};
use crate::filter::Filters;
use crate::http::history::HistoryRequest;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::topic_info::PresenceRequest;
use crate::limits::{
    ACK_WAIT, CALL_WAIT_DEFAULT, CLIENT_NAME_CHARS_MAX, CREDIT_MAX, DELAY_MAX, OPS_MAX, POLL_WAIT_MAX,
    SUB_NAME_BYTES_MAX,
};
use crate::source::Source;

/// A parsed operation with the id that its response repeats.
#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) id: Option<Box<RawValue>>,
    pub(crate) op: Result<Op, Problem>,
    pub(crate) warnings: Warnings,
}

impl Command {
    fn invalid(id: Option<Box<RawValue>>, problem: Problem) -> Self {
        Self { id, op: Err(problem), warnings: Warnings::default() }
    }
}

#[derive(Debug)]
pub(crate) enum Op {
    Hello { token: Option<Secret>, client: Option<Box<str>> },
    Subscribe(Subscribe),
    Control { sub: String, control: Control, report: Option<Box<JobReport>> },
    Publish { topic: Option<String>, json: Bytes, single: bool, is_ephemeral: bool },
    Request(CallRequest),
    History(Box<HistoryRequest>, Accept),
    Presence(Box<PresenceRequest>),
    Refresh { token: Secret },
    Ping,
    Pong,
}

#[derive(Debug)]
pub(crate) struct CallRequest {
    pub(crate) topic: Option<String>,
    pub(crate) event: Bytes,
    pub(crate) timeout: Duration,
    pub(crate) accept: Accept,
}

/// An operation on an existing subscription.
#[derive(Debug)]
pub(crate) enum Control {
    Unsubscribe,
    Ack(AckTarget),
    Nack { ack_ids: Vec<String>, delay_ms: u64, requeue: bool },
    Extend { ack_ids: Vec<String>, by_ms: u64 },
    Release { ack_ids: Vec<String> },
    Credit(u32),
    Prefetch(u32),
    Pause,
    Resume,
}

#[derive(Debug)]
pub(crate) enum AckTarget {
    Ids(Vec<String>),
    /// All deliveries up to and including this cursor.
    UpTo(String),
}

#[derive(Debug)]
pub(crate) struct Subscribe {
    pub(crate) sub: String,
    pub(crate) source: Source,
    pub(crate) ack: AckMode,
    pub(crate) credit: u32,
    pub(crate) encoding: Encoding,
    pub(crate) accept: Accept,
    pub(crate) filters: Filters,
    /// An estimate of the memory of `filters`.
    pub(crate) filter_bytes: usize,
    /// Whether join and leave events are sent.
    pub(crate) has_presence: bool,
    /// Whether past events get the member `replayed`.
    pub(crate) marks_replayed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckMode {
    Auto,
    Explicit,
    Cumulative,
}

/// The representation of delivered events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// The whole event.
    Structured,
    /// Only the event's data.
    Data,
}

const CREDIT_DEFAULT: u32 = 100;

/// The union of the members of all operations.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Members<'a> {
    pub(super) sub: Option<String>,
    pub(super) topic: Option<String>,
    pub(super) queue: Option<String>,
    pub(super) mode: Option<String>,
    pub(super) group: Option<String>,
    pub(super) member: Option<String>,
    pub(super) distribution: Option<String>,
    pub(super) max_attempts: Option<u64>,
    pub(super) schedule_ms: Option<Vec<u64>>,
    pub(super) slow: Option<String>,
    pub(super) buffer: Option<u64>,
    #[serde(borrow)]
    pub(super) filters: Option<&'a RawValue>,
    #[serde(borrow)]
    pub(super) from: Option<&'a RawValue>,
    pub(super) ack: Option<String>,
    pub(super) credit: Option<u32>,
    pub(super) encoding: Option<String>,
    pub(super) accept: Option<String>,
    pub(super) presence: Option<bool>,
    pub(super) mark_replayed: Option<bool>,
    pub(super) ack_ids: Option<Vec<String>>,
    pub(super) up_to: Option<String>,
    pub(super) delay: Option<u64>,
    pub(super) requeue: Option<bool>,
    #[serde(borrow)]
    pub(super) result: Option<&'a RawValue>,
    pub(super) error: Option<String>,
    pub(super) by: Option<u64>,
    pub(super) add: Option<u32>,
    pub(super) count: Option<u32>,
    #[serde(borrow)]
    pub(super) event: Option<&'a RawValue>,
    #[serde(borrow)]
    pub(super) events: Option<&'a RawValue>,
    pub(super) ephemeral: Option<bool>,
    pub(super) timeout: Option<u64>,
    pub(super) limit: Option<u64>,
    pub(super) after: Option<String>,
    pub(super) since: Option<String>,
    pub(super) before: Option<u64>,
    pub(super) until: Option<String>,
    pub(super) reverse: Option<bool>,
    pub(super) token: Option<String>,
    #[serde(borrow)]
    pub(super) client: Option<&'a RawValue>,
}

/// Returns the name that a client gives itself in `hello`. A value that is not a string is kept as JSON.
fn client_name(client: &RawValue) -> Box<str> {
    let name = serde_json::from_str(client.get()).unwrap_or_else(|_| client.get().to_owned());
    name.chars().take(CLIENT_NAME_CHARS_MAX).collect()
}

/// Parses a message. Fails only if it is not JSON; an invalid operation carries its own error.
pub(crate) fn parse(message: &[u8]) -> Result<Vec<Command>, Problem> {
    let invalid = |error: serde_json::Error| Problem::new(400, "invalid_json", format!("not JSON: {error}"));
    if message.iter().find(|byte| !byte.is_ascii_whitespace()) != Some(&b'[') {
        let object: &RawValue = serde_json::from_slice(message).map_err(invalid)?;
        return Ok(vec![parse_one(object)]);
    }
    let (objects, count) = read_array(message, OPS_MAX).map_err(invalid)?;
    if count > OPS_MAX {
        let op = Err(Problem::new(
            413,
            "too_large",
            format!("message of {count} operations exceeds the limit of {OPS_MAX}"),
        ));
        return Ok(vec![Command { id: None, op, warnings: Warnings::default() }]);
    }
    Ok(objects.into_iter().map(parse_one).collect())
}

fn parse_one(object: &RawValue) -> Command {
    let header: Header<'_> = match read_object(object.get().as_bytes()) {
        Ok(header) => header,
        Err(error) => {
            return Command::invalid(None, bad_request(format!("not an operation: {error}")));
        }
    };
    let id = match header.id {
        None => None,
        Some(id) if is_id(id.get()) => Some(id.to_owned()),
        Some(_) => {
            return Command::invalid(None, bad_request("invalid id: expected a string or an integer"));
        }
    };
    let Some(op) = &header.op else { return Command::invalid(id, bad_request("op is missing")) };
    let op = header.check(op).map_err(bad_request).and_then(|()| {
        let members = serde_json::from_str(object.get());
        read(op, &header, members.map_err(|error| bad_request(format!("{}: {error}", quote(op))))?)
    });
    let mut warnings = Warnings::default();
    if let Ok(Op::Subscribe(Subscribe { source: Source::Topics(patterns, ..), .. })) = &op {
        patterns.iter().for_each(|pattern| warnings.check_pattern(pattern));
    }
    if let Ok(Op::Publish { topic: Some(topic), .. }) = &op {
        warnings.check_topic(topic);
    }
    Command { id, op, warnings }
}

fn is_id(json: &str) -> bool {
    json.len() <= SUB_NAME_BYTES_MAX && (json.starts_with('"') || json.parse::<i64>().is_ok())
}

fn read(op: &str, header: &Header<'_>, mut members: Members<'_>) -> Result<Op, Problem> {
    let sub = members.sub.take();
    let ack_ids = members.ack_ids.take();
    let token = members.token.take();
    let sub_name = || match sub.as_deref() {
        Some(sub) if !sub.is_empty() && sub.len() <= SUB_NAME_BYTES_MAX => Ok(sub.to_owned()),
        Some(_) => Err(bad_request(format!("invalid sub: expected 1 to {SUB_NAME_BYTES_MAX} bytes"))),
        None => Err(bad_request("sub is missing")),
    };
    let ids = || match &ack_ids {
        Some(ids) if (1..=CREDIT_MAX as usize).contains(&ids.len()) => Ok(ids.clone()),
        _ => Err(bad_request(format!("invalid ackIds: expected 1 to {CREDIT_MAX} elements"))),
    };
    let report = match op {
        "ack" => members.result.map(|result| JobReport::Result(result.get().to_owned())),
        "nack" => members.error.take().map(JobReport::Error),
        _ => None,
    };
    let control = |control| sub_name().map(|sub| Op::Control { sub, control, report: report.map(Box::new) });
    Ok(match op {
        "hello" => Op::Hello { token: token.map(Secret), client: members.client.map(client_name) },
        "subscribe" => {
            let filters = filters(members.filters)?;
            let ack = ack_mode(members.ack.as_deref(), members.mode.as_deref())?;
            let request = Subscribe {
                sub: sub_name()?,
                ack: ack.unwrap_or(AckMode::Auto),
                credit: credit(members.credit.unwrap_or(CREDIT_DEFAULT))?,
                encoding: encoding(members.encoding.as_deref())?,
                accept: accept(members.accept.as_deref())?,
                filter_bytes: members.filters.map_or(0, |json| json_tree_bytes(json.get().as_bytes())),
                has_presence: members.presence.unwrap_or(false),
                marks_replayed: members.mark_replayed.unwrap_or(false),
                source: source(members, &filters)?,
                filters,
            };
            if let Some((name, reason)) = request.source.find_unused(|name| header.has(name)) {
                return Err(bad_request(format!("{name} {reason}")));
            }
            if request.has_presence {
                request.source.check_presence()?;
            }
            if request.marks_replayed && matches!(request.source, Source::Leased(_)) {
                return Err(bad_request("markReplayed applies to topics, not to queues or groups"));
            }
            if ack.is_none() && matches!(request.source, Source::Leased(_)) {
                return Err(bad_request(
                    "ack is required for a queue or group: \"ack\":\"explicit\" keeps each event until you \
                     acknowledge it, and \"ack\":\"auto\" removes it as soon as it is sent",
                ));
            }
            Op::Subscribe(request)
        }
        "unsubscribe" => control(Control::Unsubscribe)?,
        "publish" => {
            // A batch stays one text until it is published, because its parts take much more memory.
            let (json, single) = match (members.event, members.events) {
                (Some(event), None) => (event, true),
                (None, Some(events)) if events.get().starts_with('[') => (events, false),
                (None, Some(_)) => return Err(bad_request("invalid events: expected an array")),
                _ => return Err(bad_request("publish requires either event or events")),
            };
            Op::Publish {
                topic: members.topic,
                json: Bytes::copy_from_slice(json.get().as_bytes()),
                single,
                is_ephemeral: members.ephemeral.unwrap_or(false),
            }
        }
        "request" => {
            let event = members.event.ok_or_else(|| bad_request("event is missing"))?;
            let timeout =
                Duration::from_millis(members.timeout.unwrap_or(CALL_WAIT_DEFAULT.as_millis() as u64));
            if timeout > POLL_WAIT_MAX {
                return Err(bad_request(format!(
                    "invalid timeout: expected at most {} s",
                    POLL_WAIT_MAX.as_secs()
                )));
            }
            let event = Bytes::copy_from_slice(event.get().as_bytes());
            let accept = accept(members.accept.as_deref())?;
            Op::Request(CallRequest { topic: members.topic, event, timeout, accept })
        }
        "history" => {
            let topic = members.topic.take().ok_or_else(|| bad_request("topic is missing"))?;
            let query = Query::from_options([
                ("from", members.from.map(position_text).transpose()?),
                ("since", members.since),
                ("before", members.before.map(|offset| offset.to_string())),
                ("until", members.until),
                ("limit", members.limit.map(|limit| limit.to_string())),
                ("reverse", members.reverse.map(|reverse| reverse.to_string())),
            ]);
            Op::History(Box::new(HistoryRequest::read(&topic, &query)?), accept(members.accept.as_deref())?)
        }
        "presence" => {
            let topic = members.topic.ok_or_else(|| bad_request("topic is missing"))?;
            let limit = members.limit.map(|limit| limit.to_string());
            let query = Query::from_options([("limit", limit), ("after", members.after)]);
            Op::Presence(Box::new(PresenceRequest::read(&topic, &query)?))
        }
        "ack" => match (members.up_to, &ack_ids) {
            (Some(cursor), None) => control(Control::Ack(AckTarget::UpTo(cursor)))?,
            (None, Some(_)) => control(Control::Ack(AckTarget::Ids(ids()?)))?,
            _ => return Err(bad_request("ack requires either ackIds or upTo")),
        },
        "nack" => control(Control::Nack {
            ack_ids: ids()?,
            delay_ms: check_duration("delay", members.delay.unwrap_or(0))?,
            requeue: members.requeue.unwrap_or(true),
        })?,
        "extend" => {
            let by_ms = check_duration("by", members.by.unwrap_or(ACK_WAIT.as_millis() as u64))?;
            control(Control::Extend { ack_ids: ids()?, by_ms })?
        }
        "credit" => {
            control(Control::Credit(credit(members.add.ok_or_else(|| bad_request("add is missing"))?)?))?
        }
        "release" => control(Control::Release { ack_ids: ids()? })?,
        "prefetch" => match members.count.ok_or_else(|| bad_request("count is missing"))? {
            count @ ..=CREDIT_MAX => control(Control::Prefetch(count))?,
            count => {
                return Err(bad_request(format!("invalid count {count}: expected at most {CREDIT_MAX}")));
            }
        },
        "pause" => control(Control::Pause)?,
        "resume" => control(Control::Resume)?,
        "refresh" => Op::Refresh { token: Secret(token.ok_or_else(|| bad_request("token is missing"))?) },
        "ping" => Op::Ping,
        "pong" => Op::Pong,
        _ => return Err(Problem::new(400, "unknown_op", format!("unknown operation {}", quote(op)))),
    })
}

/// Refuses a member that is parsed into a tree, if that tree would be too large.
pub(super) fn check_tree(member: &str, json: &RawValue) -> Result<(), Problem> {
    match json_tree_bytes(json.get().as_bytes()) {
        ..=TREE_BYTES_MAX => Ok(()),
        bytes => Err(bad_request(format!(
            "{member} has too many values: it needs {bytes} bytes, of at most {TREE_BYTES_MAX}"
        ))),
    }
}

fn filters(json: Option<&RawValue>) -> Result<Filters, Problem> {
    let Some(json) = json else { return Ok(Filters::default()) };
    check_tree("filters", json)?;
    let json = framegate_broker::json::parse(json.get().as_bytes())
        .map_err(|error| bad_request(format!("filters: {error}")))?;
    Filters::parse(&json).map_err(|error| bad_request(format!("filters{} {}", error.pointer, error.detail)))
}

/// Returns the ack mode that the client has chosen. The mode `pop` implies `explicit`.
fn ack_mode(value: Option<&str>, mode: Option<&str>) -> Result<Option<AckMode>, Problem> {
    match value {
        None => Ok((mode == Some("pop")).then_some(AckMode::Explicit)),
        Some("auto") => Ok(Some(AckMode::Auto)),
        Some("explicit") => Ok(Some(AckMode::Explicit)),
        Some("cumulative") => Ok(Some(AckMode::Cumulative)),
        Some(other) => {
            Err(bad_request(format!("invalid ack {}: expected auto, explicit or cumulative", quote(other))))
        }
    }
}

fn encoding(value: Option<&str>) -> Result<Encoding, Problem> {
    match value {
        None | Some("structured") => Ok(Encoding::Structured),
        Some("data") => Ok(Encoding::Data),
        Some(other) => {
            Err(bad_request(format!("invalid encoding {}: expected structured or data", quote(other))))
        }
    }
}

fn accept(value: Option<&str>) -> Result<Accept, Problem> {
    value.map_or(Ok(Accept::Default), str::parse).map_err(|error| bad_request(error.to_string()))
}

fn credit(credit: u32) -> Result<u32, Problem> {
    if credit > CREDIT_MAX {
        Err(bad_request(format!("invalid credit {credit}: expected at most {CREDIT_MAX}")))
    } else {
        Ok(credit)
    }
}

fn check_duration(name: &str, ms: u64) -> Result<u64, Problem> {
    if Duration::from_millis(ms) > DELAY_MAX {
        Err(bad_request(format!("invalid {name} {ms}: expected at most 86400000 ms")))
    } else {
        Ok(ms)
    }
}

pub(super) fn bad_request(detail: impl Into<String>) -> Problem {
    Problem::new(400, "bad_request", detail)
}

pub(super) fn quote(value: &str) -> String {
    let short: String = value.chars().take(40).collect();
    format!("{short:?}")
}
