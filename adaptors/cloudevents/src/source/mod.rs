//! What a client consumes: topics, a queue or a consumer group. Shared by polls, SSE and WebSocket.

pub(crate) mod group;
mod leased;
pub(crate) mod resume;

use axum::http::HeaderMap;
use framegate_broker::feed::From as Start;
use framegate_broker::{Name, SlowConsumerPolicy};

use self::group::Membership;
pub(crate) use self::leased::Leased;
use crate::event::Location;
use crate::filter::{FilterError, Filters};
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::limits::{PATTERNS_MAX, SLOW_EVENTS_DEFAULT, SLOW_EVENTS_MAX};

/// What a client consumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// Topic patterns, whose events go to every subscriber.
    Topics(Vec<Name>, Start, SlowConsumerPolicy),
    Leased(Leased),
}

impl Source {
    /// Returns an option that `is_set` but has no effect on this source, and the reason.
    pub(crate) fn find_unused(&self, is_set: impl Fn(&str) -> bool) -> Option<(&'static str, &'static str)> {
        let (names, reason): (&[_], _) = match self {
            Self::Topics(..) => {
                (&["member", "distribution", "maxAttempts", "scheduleMs"], "requires a group")
            }
            Self::Leased(Leased::Group(_)) => {
                (&["since", "rewind", "after", "slow", "buffer"], "applies to topics, not to groups")
            }
            Self::Leased(Leased::Queue(_)) => (
                &[
                    "group",
                    "member",
                    "distribution",
                    "maxAttempts",
                    "scheduleMs",
                    "filter",
                    "from",
                    "since",
                    "rewind",
                    "after",
                    "slow",
                    "buffer",
                ],
                "applies to topics, not to queues",
            ),
        };
        names.iter().find(|name| is_set(name)).map(|name| (*name, reason))
    }

    /// Checks that the source has a topic whose users can be reported.
    pub(crate) fn check_presence(&self) -> Result<(), Problem> {
        match self {
            Self::Topics(patterns, ..) if patterns.iter().any(|name| !name.contains(['*', '#'])) => Ok(()),
            _ => Err(Problem::at(
                Location::Query("presence"),
                "requires a topic without wildcards, and applies to no queue or group",
            )),
        }
    }
}

/// Parses the `filter` parameters. Each holds a JSON filter or an array of filters.
pub(crate) fn filters(query: &Query) -> Result<Filters, Problem> {
    let mut all = Vec::new();
    for text in query.all("filter") {
        match framegate_broker::json::parse(text.as_bytes()) {
            Ok(serde_json::Value::Array(filters)) => all.extend(filters),
            Ok(filter) => all.push(filter),
            Err(error) => {
                return Err(Problem::at(Location::Query("filter"), &format!("is not JSON: {error}")));
            }
        }
    }
    let invalid = |error: FilterError| {
        let location =
            if error.pointer.is_empty() { String::new() } else { format!(" at {}", error.pointer) };
        Problem::at(Location::Query("filter"), &format!("is invalid{location}: {}", error.detail))
    };
    Filters::parse(&all.into()).map_err(invalid)
}

/// Parses the topics, queue or group to consume, and the start position.
pub(crate) fn source(headers: Option<&HeaderMap>, query: &Query) -> Result<Source, Problem> {
    let source = parse_source(headers, query)?;
    if let Some((name, reason)) = source.find_unused(|name| query.get(name).is_some()) {
        return Err(Problem::at(Location::Query(name), reason));
    }
    query.check_exclusive(&["from", "since", "rewind"])?;
    Ok(source)
}

fn parse_source(headers: Option<&HeaderMap>, query: &Query) -> Result<Source, Problem> {
    let topics: Vec<&str> = query.all("topic").collect();
    match (query.get("queue"), topics.is_empty()) {
        (Some(_), false) => Err(Problem::at(Location::Query("queue"), "and topic are mutually exclusive")),
        (Some(queue), true) => Ok(Source::Leased(Leased::Queue(Name::declared(queue)?))),
        (None, true) => {
            Err(Problem::at(Location::Query("topic"), "is missing: expected a topic, a pattern or a queue"))
        }
        (None, false) if topics.len() > PATTERNS_MAX => {
            Err(Problem::at(Location::Query("topic"), &format!("appears more than {PATTERNS_MAX} times")))
        }
        (None, false) if query.get("group").is_some() => match topics[..] {
            [topic] => {
                let membership = Membership::read(topic, query, filters(query)?)?;
                Ok(Source::Leased(Leased::Group(Box::new(membership))))
            }
            _ => Err(Problem::at(Location::Query("group"), "requires exactly one topic or pattern")),
        },
        (None, false) => {
            let patterns = topics.into_iter().map(Name::declared).collect::<Result<Vec<_>, _>>()?;
            let from = resume::start(headers, query)?;
            resume::check_topics(&from, &patterns)?;
            Ok(Source::Topics(patterns, from, parse_slow_consumer_policy(query)?))
        }
    }
}

/// Parses the slow consumer policy from `slow` and `buffer`.
pub(crate) fn parse_slow_consumer_policy(query: &Query) -> Result<SlowConsumerPolicy, Problem> {
    let buffer =
        query.number("buffer", 1, SLOW_EVENTS_MAX.into())?.and_then(|events| u32::try_from(events).ok());
    match (query.get("slow"), buffer) {
        (Some("drop_oldest"), buffer) => {
            Ok(SlowConsumerPolicy::DropsOldest(buffer.unwrap_or(SLOW_EVENTS_DEFAULT)))
        }
        (_, Some(_)) => Err(Problem::at(Location::Query("buffer"), "requires slow=drop_oldest")),
        (None | Some("disconnect"), None) => Ok(SlowConsumerPolicy::Waits),
        (Some("latest_only"), None) => Ok(SlowConsumerPolicy::LatestOnly),
        (Some(_), None) => Err(query.invalid("slow", "disconnect, drop_oldest or latest_only")),
    }
}
