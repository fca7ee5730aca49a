//! The start position of a topic subscription. The broker decides whether a cursor is still valid.
//!
//! A cursor that is malformed, from another store, newer than a restored backup or more than 4,096 starts old gets
//! a loss notice, followed by the retained events. `last_per_topic` chooses the last events before filters apply.

use axum::http::HeaderMap;
use framegate_adaptor_api::http;
use framegate_broker::feed::From;
use framegate_broker::{Cursor, GroupStart, Name};

use super::group::parse_start;
use crate::event::{Location, format_time, to_unix_ms};
use crate::http::problem::Problem;
use crate::http::query::{CURSOR_PARAMETERS, Query};
use crate::limits::{CURSOR_BYTES_MAX, REWIND_MAX};

/// Returns the requested start position, which defaults to the latest event.
///
/// `Last-Event-ID` overrides its query parameters, which override `from`, `since` or `rewind`. With a cursor,
/// `from=last_per_topic` repeats the retained messages if events were lost.
pub(crate) fn start(headers: Option<&HeaderMap>, query: &Query) -> Result<From, Problem> {
    let from = from_parameter(query)?;
    let header = headers
        .and_then(|headers| headers.get("last-event-id"))
        .map(|value| String::from_utf8_lossy(value.as_bytes()).trim().to_owned())
        .filter(|value| !value.is_empty());
    let parameter = || CURSOR_PARAMETERS.iter().find_map(|name| last_value(query, name));
    if let Some(cursor) = header.as_deref().or_else(parameter) {
        return if from == Some(From::LastPerTopic) {
            last_values_after(cursor)
        } else {
            parse_position(cursor)
        };
    }
    if let Some(from) = from {
        return Ok(from);
    }
    if let Some(since) = query.get("since") {
        return parse_time(since).ok_or_else(|| query.invalid("since", "an RFC 3339 timestamp"));
    }
    Ok(rewind(query)?.unwrap_or(From::Latest))
}

/// Returns the start that the parameter `rewind` selects.
pub(crate) fn rewind(query: &Query) -> Result<Option<From>, Problem> {
    let events = query.number("rewind", 0, REWIND_MAX.into())?;
    Ok(events.and_then(|events| u32::try_from(events).ok()).map(From::Last))
}

/// Returns the `Last-Event-ID` for a client that was refused at `time_ms`, if its start would otherwise move past the
/// events that are published before it returns.
pub(crate) fn id_since(query: &http::Query, time_ms: u64) -> Option<String> {
    let has_cursor = CURSOR_PARAMETERS.iter().any(|name| last_value(query, name).is_some());
    let is_fixed = has_cursor
        || query.get("from").is_some_and(|from| from != "latest")
        || ["since", "queue", "group"].iter().any(|name| query.get(name).is_some());
    (!is_fixed).then(|| format_time(time_ms))
}

/// Returns the last value of a cursor parameter that is not empty. `EventSource` polyfills append their current
/// cursor to a URL that may already have one.
fn last_value<'a>(query: &'a http::Query, name: &str) -> Option<&'a str> {
    let matching = query.iter().filter(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty());
    matching.last().map(|(_, value)| value)
}

/// Reads the parameter `from`. A malformed value is an error here, unlike in `Last-Event-ID`, because it is
/// probably a typing mistake.
///
/// # Errors
/// Fails with 400 if the value is malformed.
fn from_parameter(query: &Query) -> Result<Option<From>, Problem> {
    match query.get("from").map(parse_position).transpose()? {
        Some(From::After(text)) if text.parse::<Cursor>().is_err() => Err(Problem::at(
            Location::Query("from"),
            &format!(
                "{text:?} is invalid: expected latest, earliest, last_per_topic, a cursor, offset:N or an RFC 3339 time"
            ),
        )),
        from => Ok(from),
    }
}

/// Checks that an offset is used with exactly one topic, because each topic has its own offsets.
///
/// # Errors
/// Fails with 400 for an offset with several topics or a wildcard.
pub(crate) fn check_topics(from: &From, patterns: &[Name]) -> Result<(), Problem> {
    match from {
        From::Offset(offset) if !matches!(patterns, [topic] if !topic.contains(['*', '#'])) => {
            let detail = format!("\"offset:{}\" requires exactly one topic, without wildcards", offset.0);
            Err(Problem::at(Location::Query("from"), &detail))
        }
        _ => Ok(()),
    }
}

/// Parses `latest`, `earliest`, `last_per_topic`, `offset:N` or a time. Any other text is treated as a cursor.
///
/// # Errors
/// Fails with 400 for a cursor that is too long.
pub(crate) fn parse_position(text: &str) -> Result<From, Problem> {
    match parse_start(text) {
        Some(GroupStart::Earliest) => Ok(From::Earliest),
        Some(GroupStart::Latest) => Ok(From::Latest),
        Some(GroupStart::Offset(offset)) => Ok(From::Offset(offset)),
        Some(GroupStart::Time(ms)) => Ok(From::Time(ms)),
        Some(GroupStart::After(_)) => Ok(From::After(text.to_owned())),
        None if text == "last_per_topic" => Ok(From::LastPerTopic),
        None if text.len() > CURSOR_BYTES_MAX => {
            let detail = format!("a cursor of {} bytes is longer than {CURSOR_BYTES_MAX}", text.len());
            Err(Problem::new(400, "bad_request", detail))
        }
        None => Ok(From::After(text.to_owned())),
    }
}

/// Like [`parse_position`], for a client that started at `last_per_topic` and reconnects.
pub(crate) fn last_values_after(text: &str) -> Result<From, Problem> {
    let position = parse_position(text)?;
    Ok(text.parse().map_or(position, From::LastPerTopicAfter))
}

/// Parses a timestamp. Times before 1970 select the earliest event.
pub(crate) fn parse_time(text: &str) -> Option<From> {
    Some(From::Time(u64::try_from(to_unix_ms(text)?).unwrap_or(0)))
}

/// Returns the value of the `X-Framegate-Resume` header.
pub(crate) fn header_value(from: &From, exact: bool) -> &'static str {
    match from {
        From::Earliest => "earliest",
        _ if exact => "exact",
        _ => "gap",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(header: Option<&str>, query: &str) -> Result<From, u16> {
        let headers = header
            .map(|value| [("last-event-id".parse().unwrap(), value.parse().unwrap())].into_iter().collect());
        start(headers.as_ref(), &Query::parse(Some(query))).map_err(|problem| problem.status)
    }

    #[test]
    fn parameters_follow_their_precedence() {
        let after = |text: &str| Ok(From::After(text.to_owned()));
        assert_eq!(from(Some("h"), "lastEventId=q&since=2020-01-01T00:00:00Z"), after("h"));
        assert_eq!(from(Some(""), "last-event-id=q"), after("q"));
        assert_eq!(from(None, "last_event_id=q&rewind=2"), after("q"));
        assert_eq!(from(None, "lastEventId=a&last_event_id=b"), after("a"));
        assert_eq!(from(None, "since=1970-01-01T00:00:01Z"), Ok(From::Time(1000)));
        assert_eq!(from(None, "since=1960-01-01T00:00:01Z"), Ok(From::Time(0)));
        assert_eq!(from(None, "rewind=2"), Ok(From::Last(2)));
        assert_eq!(from(None, ""), Ok(From::Latest));
        assert_eq!(from(Some("earliest"), ""), Ok(From::Earliest));
        assert_eq!(from(None, "lastEventId=latest"), Ok(From::Latest));
    }

    #[test]
    fn the_last_of_repeated_cursors_wins() {
        let after = |text: &str| Ok(From::After(text.to_owned()));
        assert_eq!(from(None, "lastEventId=earliest&topic=t&lastEventId=new"), after("new"));
        assert_eq!(from(None, "lastEventId=&lasteventid=new"), after("new"));
        assert_eq!(from(None, "lastEventId=old&lastEventId="), after("old"));
    }

    #[test]
    fn a_refused_client_gets_an_id_only_if_its_start_would_move() {
        let id = |query| id_since(&http::Query::parse(Some(query)), 1500);
        for query in ["", "from=latest", "rewind=3", "lastEventId="] {
            assert_eq!(from(id(query).as_deref(), query), Ok(From::Time(1500)), "{query}");
        }
        for query in
            ["from=earliest", "from=last_per_topic", "since=x", "last_event_id=c", "queue=q", "group=g"]
        {
            assert_eq!(id(query), None, "{query}");
        }
    }

    #[test]
    fn rejects_malformed_positions() {
        for query in ["since=yesterday", "rewind=x", "rewind=-1", "rewind=10001"] {
            assert_eq!(from(None, query), Err(400), "{query}");
        }
        assert_eq!(from(Some(&"x".repeat(513)), ""), Err(400));
    }
}
