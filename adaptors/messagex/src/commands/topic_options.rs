//! Parses the options of TOPIC_SUBSCRIBE and GROUP_CONSUME, which have the names and values of SSE's parameters.

use std::sync::Arc;

use framegate_adaptor_api::internal::{BrokerHooks, EventFilter};
use framegate_adaptor_api::session::Held;
use framegate_broker::feed::From as Start;
use framegate_broker::json::{TREE_BYTES_MAX, tree_bytes};
use framegate_broker::{Cursor, GroupStart, Name, Offset, SlowConsumerPolicy};

use super::consume::parse_accept;
use crate::errors::{Failure, truncated};
use crate::handler::Handler;
use crate::limits::SLOW_EVENTS_DEFAULT;
use crate::output::Output;
use crate::schema::{Key, Payload};

impl Handler {
    /// Parses `filter`, and charges it to `memory`.
    pub(super) fn parse_filter(
        &self,
        payload: &Payload<'_>,
        memory: &mut Held,
        out: &Output<'_>,
    ) -> Result<Option<Arc<dyn EventFilter>>, Failure> {
        let Some(text) = payload.raw(Key::Filter).filter(|raw| *raw != "null") else { return Ok(None) };
        let invalid = |reason: String| Failure::field("filter", format_args!("{reason:.500}"));
        let Some(parse) = BrokerHooks::collect().event_filter else {
            return Err(invalid("needs the protocol cloudevents, which this server lacks".to_owned()));
        };
        let bytes = tree_bytes(text.as_bytes());
        if bytes > TREE_BYTES_MAX {
            return Err(invalid(format!(
                "has too many values: it needs {bytes} bytes, of at most {TREE_BYTES_MAX}"
            )));
        }
        out.hold(memory, bytes)?;
        let json: serde_json::Value = framegate_broker::json::parse(text.as_bytes())
            .map_err(|error| invalid(format!("cannot be read: {error}")))?;
        parse(&json, parse_accept(payload)?, &self.adaptors, &self.server).map(Some).map_err(invalid)
    }
}

pub(super) fn parse_patterns(payload: &Payload<'_>) -> Result<Vec<Name>, Failure> {
    match (payload.text(Key::Topic), payload.texts(Key::Topics)) {
        (Some(topic), _) => Ok(vec![Name::declared(topic)?]),
        (None, Some(topics)) => topics.iter().map(|topic| Ok(Name::declared(topic)?)).collect(),
        (None, None) => Err(payload.missing(Key::Topic)),
    }
}

/// Parses `from` and `rewind`. Only a cursor may override `rewind`, so that a client resumes by adding a cursor.
pub(super) fn parse_start(payload: &Payload<'_>, patterns: &[Name]) -> Result<Start, Failure> {
    let Some(text) = payload.text(Key::From) else {
        return Ok(count(payload, Key::Rewind).map_or(Start::Latest, Start::Last));
    };
    match parse_position(text) {
        Some(Start::Offset(_)) if !matches!(patterns, [topic] if !topic.contains(['*', '#'])) => {
            Err(Failure::field("from", format_args!("can be '{text}' only for one topic without wildcards")))
        }
        Some(start) if !matches!(start, Start::After(_)) && count(payload, Key::Rewind) > Some(0) => {
            Err(Failure::field("from", "excludes 'rewind', unless it is a cursor"))
        }
        Some(start) => Ok(start),
        None => {
            let expected = "latest, earliest, last_per_topic, a cursor, offset:N or an RFC 3339 time";
            Err(Failure::field("from", format_args!("must be {expected}, not '{}'", truncated(text))))
        }
    }
}

pub(super) fn parse_group_start(payload: &Payload<'_>) -> Result<GroupStart, Failure> {
    let text = payload.text(Key::From).unwrap_or("latest");
    if let Ok(cursor) = text.parse() {
        return Ok(GroupStart::After(cursor));
    }
    match parse_position(text) {
        Some(Start::Latest) => Ok(GroupStart::Latest),
        Some(Start::Earliest) => Ok(GroupStart::Earliest),
        Some(Start::Offset(offset)) => Ok(GroupStart::Offset(offset)),
        Some(Start::Time(ms)) => Ok(GroupStart::Time(ms)),
        _ => {
            let expected = "latest, earliest, a cursor, offset:N or an RFC 3339 time";
            Err(Failure::field("from", format_args!("must be {expected}, not '{}'", truncated(text))))
        }
    }
}

fn parse_position(text: &str) -> Option<Start> {
    Some(match (text, text.strip_prefix("offset:")) {
        ("latest", _) => Start::Latest,
        ("earliest", _) => Start::Earliest,
        ("last_per_topic", _) => Start::LastPerTopic,
        (_, Some(offset)) => Start::Offset(Offset(offset.parse().ok()?)),
        _ if text.parse::<Cursor>().is_ok() => Start::After(text.to_owned()),
        _ => Start::Time(u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).unwrap_or(0)),
    })
}

pub(super) fn parse_slow_consumer_policy(payload: &Payload<'_>) -> Result<SlowConsumerPolicy, Failure> {
    match (payload.text(Key::Slow), count(payload, Key::Buffer)) {
        (Some("drop_oldest"), buffer) => {
            Ok(SlowConsumerPolicy::DropsOldest(buffer.unwrap_or(SLOW_EVENTS_DEFAULT)))
        }
        (_, Some(_)) => Err(Failure::field("buffer", "requires 'slow' to be drop_oldest")),
        (None | Some("disconnect"), None) => Ok(SlowConsumerPolicy::Waits),
        (Some("latest_only"), None) => Ok(SlowConsumerPolicy::LatestOnly),
        (Some(other), None) => {
            let expected = "disconnect, drop_oldest or latest_only";
            Err(Failure::field("slow", format_args!("must be {expected}, not '{}'", truncated(other))))
        }
    }
}

fn count(payload: &Payload<'_>, key: Key) -> Option<u32> {
    payload.integer(key).and_then(|count| u32::try_from(count).ok())
}
