//! Where the events of a subscription come from, as its operation says it: topics, a queue, or a group of a topic.

use framegate_broker::Name;
use framegate_broker::feed::From as Start;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::op::{Members, bad, shown};
use crate::filter::Filters;
use crate::http::group::Join;
use crate::http::leased::Leased;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::resume;
use crate::http::sse::{Source, slow};
use crate::limits::REWIND_MAX;

/// Where a subscription's events come from. `mode` `group` or `pop`, or a `group` alone: a member of a group.
pub(super) fn source(members: Members<'_>, filters: &Filters) -> Result<Source, Problem> {
    let grouped = match (members.mode.as_deref(), &members.group) {
        (None, group) => group.is_some(),
        (Some("group" | "pop"), Some(_)) => true,
        (Some("group" | "pop"), None) => return Err(bad("group is missing")),
        (Some("broadcast"), None) => false,
        (Some("broadcast"), Some(_)) => return Err(bad("a group is no broadcast")),
        (Some(mode), _) => return Err(bad(format!("mode {} is not known", shown(mode)))),
    };
    match (members.topic, members.queue) {
        (Some(topic), None) if grouped => {
            let query = Query::of([
                ("group", members.group),
                ("member", members.member),
                ("distribution", members.distribution),
                ("from", members.from.map(place).transpose()?),
            ]);
            let join = Join::read(&topic, &query, filters.clone())?;
            Ok(Source::Leased(Leased::Group(Box::new(join))))
        }
        (Some(topic), None) => {
            let buffer = members.buffer.map(|events| events.to_string());
            let slow = slow(&Query::of([("slow", members.slow), ("buffer", buffer)]))?;
            let from = members.from.map_or(Ok(Start::Latest), start)?;
            let patterns = vec![Name::declared(&topic)?];
            resume::check_topics(&from, &patterns)?;
            Ok(Source::Topics(patterns, from, slow))
        }
        (None, Some(_)) if grouped => Err(bad("a queue has no groups: its consumers compete")),
        (None, Some(_)) if !filters.is_empty() => {
            Err(bad("filters are for topics: what a queue holds is consumed"))
        }
        (None, Some(queue)) => Ok(Source::Leased(Leased::Queue(Name::declared(&queue)?))),
        _ => Err(bad("subscribe needs either topic or queue")),
    }
}

/// A place as a client says it.
#[derive(Deserialize)]
#[serde(untagged)]
enum From {
    Text(String),
    Time { time: String },
    Last { last: u32 },
}

/// `"latest"`, `"earliest"`, a cursor, `"offset:N"`, a time, `{"time": RFC 3339}` or `{"last": n}`.
fn start(json: &RawValue) -> Result<Start, Problem> {
    match serde_json::from_str(json.get()) {
        Ok(From::Text(text)) => resume::of_text(&text),
        Ok(From::Time { time }) => {
            resume::of_time(&time).ok_or_else(|| bad("from.time is not an RFC 3339 timestamp"))
        }
        Ok(From::Last { last }) if last <= REWIND_MAX => Ok(Start::Last(last)),
        _ => Err(bad("from is neither a cursor, 'latest', 'earliest', nor {\"time\"} or {\"last\"}")),
    }
}

/// A place in one topic, as text: `"latest"`, `"earliest"`, `"offset:N"`, a time or `{"time": RFC 3339}`.
pub(super) fn place(json: &RawValue) -> Result<String, Problem> {
    match serde_json::from_str(json.get()) {
        Ok(From::Text(text) | From::Time { time: text }) => Ok(text),
        _ => Err(bad("from is neither 'latest', 'earliest', 'offset:N' nor a time")),
    }
}
