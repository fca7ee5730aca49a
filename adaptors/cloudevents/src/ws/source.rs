//! Parses the source of a `subscribe` operation: a topic pattern, a queue or a consumer group.
//!
//! The member `mode` is `broadcast`, `group`, or `pop` for a group with explicit acks.

use framegate_broker::Name;
use framegate_broker::feed::From as Start;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::op::{Members, bad_request, quote};
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::limits::REWIND_MAX;
use crate::source::group::Membership;
use crate::source::{Leased, Source, parse_slow_consumer_policy, resume};

/// Parses the source. A `group` member selects a consumer group, with or without the mode `group` or `pop`.
pub(super) fn source(members: Members<'_>, filters: &Filters) -> Result<Source, Problem> {
    let grouped = match (members.mode.as_deref(), &members.group) {
        (None, group) => group.is_some(),
        (Some("group" | "pop"), Some(_)) => true,
        (Some("group" | "pop"), None) => return Err(bad_request("group is missing")),
        (Some("broadcast"), None) => false,
        (Some("broadcast"), Some(_)) => {
            return Err(bad_request("group and mode broadcast are mutually exclusive"));
        }
        (Some(mode), _) => {
            return Err(bad_request(format!(
                "invalid mode {}: expected broadcast, group or pop",
                quote(mode)
            )));
        }
    };
    match (members.topic, members.queue) {
        (Some(topic), None) if grouped => {
            let query = Query::from_options([
                ("group", members.group),
                ("member", members.member),
                ("distribution", members.distribution),
                ("maxAttempts", members.max_attempts.map(|max| max.to_string())),
                (
                    "scheduleMs",
                    members
                        .schedule_ms
                        .map(|delays| Vec::from_iter(delays.iter().map(u64::to_string)).join(",")),
                ),
                ("ack", members.ack),
                ("from", members.from.map(position_text).transpose()?),
            ]);
            let membership = Membership::read(&topic, &query, filters.clone())?;
            Ok(Source::Leased(Leased::Group(Box::new(membership))))
        }
        (Some(topic), None) => {
            let buffer = members.buffer.map(|events| events.to_string());
            let query = Query::from_options([("slow", members.slow), ("buffer", buffer)]);
            let policy = parse_slow_consumer_policy(&query)?;
            let mut from = members.from.map_or(Ok(Start::Latest), start)?;
            if let Some(cursor) = members.after.filter(|text| !text.is_empty()) {
                if from != Start::LastPerTopic {
                    return Err(bad_request(
                        "after requires from last_per_topic; otherwise, pass the cursor as from",
                    ));
                }
                from = resume::last_values_after(&cursor)?;
            }
            let patterns = vec![Name::declared(&topic)?];
            resume::check_topics(&from, &patterns)?;
            Ok(Source::Topics(patterns, from, policy))
        }
        (None, Some(_)) if grouped => Err(bad_request("queue and group are mutually exclusive")),
        (None, Some(_)) if !filters.is_empty() => Err(bad_request("filters apply to topics, not to queues")),
        (None, Some(queue)) => Ok(Source::Leased(Leased::Queue(Name::declared(&queue)?))),
        _ => Err(bad_request("subscribe requires either topic or queue")),
    }
}

/// The JSON forms of the `from` member.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum From {
    Text(String),
    Time { time: String },
    Last { last: f64 },
}

/// Parses a start position: `"latest"`, `"earliest"`, `"last_per_topic"`, a cursor, `"offset:N"`, a time,
/// `{"time": RFC 3339}` or `{"last": n}`.
fn start(json: &RawValue) -> Result<Start, Problem> {
    super::op::check_tree("from", json)?;
    match serde_json::from_str(json.get()) {
        Ok(From::Text(text)) => resume::parse_position(&text),
        Ok(From::Time { time }) => {
            resume::parse_time(&time).ok_or_else(|| bad_request("from.time is not an RFC 3339 timestamp"))
        }
        Ok(From::Last { last }) if last.fract() == 0.0 && (0.0..=f64::from(REWIND_MAX)).contains(&last) => {
            Ok(Start::Last(last as u32))
        }
        Ok(From::Last { last }) => {
            Err(bad_request(format!("invalid from.last {last}: expected an integer from 0 to {REWIND_MAX}")))
        }
        _ => Err(bad_request(
            "invalid from: expected a cursor, 'latest', 'earliest', 'last_per_topic', {\"time\"} or {\"last\"}",
        )),
    }
}

/// Converts `from` to the string form that the HTTP query parameter uses.
pub(super) fn position_text(json: &RawValue) -> Result<String, Problem> {
    super::op::check_tree("from", json)?;
    match serde_json::from_str(json.get()) {
        Ok(From::Text(text) | From::Time { time: text }) => Ok(text),
        _ => Err(bad_request("invalid from: expected 'latest', 'earliest', a cursor, 'offset:N' or a time")),
    }
}
