//! Reads and removes the retained events of a topic, and finds their end. A page holds at most 4 MiB plus one event.

use std::collections::VecDeque;

use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use bytes::BytesMut;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::{erase_topics, task};
use framegate_broker::internal::EventRemoval;
use framegate_broker::limits::{HISTORY_BYTES_MAX, REMOVAL_OFFSETS_MAX};
use framegate_broker::{
    BrokerError, FeedEvent, GroupStart, History, HistoryQuery, Name, Offset, SharedEvent,
};
use serde_json::{Value, json};

use super::problem::Problem;
use super::query::Query;
use super::response::{BATCH, batch_response, json_response, typed_response, with_loss_notice};
use crate::codec::Codec;
use crate::event::{DataChunks, JsonFormat, Location};
use crate::limits::{HISTORY_EVENTS_DEFAULT, HISTORY_EVENTS_MAX, HISTORY_SEARCHED_MAX};
use crate::source::filters;
use crate::source::group::{START_POSITIONS, parse_start};

/// The header with the offset of the next page. The last page has none.
const NEXT: &str = "framegate-next";

#[derive(Debug)]
pub(crate) struct HistoryRequest {
    pub(crate) query: HistoryQuery,
    /// Whether the page is returned newest first.
    pub(crate) reverse: bool,
}

impl HistoryRequest {
    pub(crate) fn read(topic: &str, query: &Query) -> Result<Self, Problem> {
        query.check_exclusive(&["from", "since"])?;
        let limit = query.number("limit", 1, u64::from(HISTORY_EVENTS_MAX))?;
        let position = |name| {
            query
                .get(name)
                .map(|text| parse_start(text).ok_or_else(|| query.invalid(name, START_POSITIONS)))
                .transpose()
        };
        let from = position("from")?.or(position("since")?).unwrap_or(GroupStart::Earliest);
        let until_ms = match query.get("until").map(parse_start) {
            None => None,
            Some(Some(GroupStart::Time(ms))) => Some(ms),
            Some(_) => return Err(query.invalid("until", "an RFC 3339 time")),
        };
        let before = query.number("before", 0, u64::MAX)?.map(Offset);
        let max = limit.and_then(|limit| u32::try_from(limit).ok()).unwrap_or(HISTORY_EVENTS_DEFAULT);
        let reverse = match query.get("reverse") {
            None | Some("false" | "0") => false,
            Some("" | "true" | "1") => true,
            Some(_) => return Err(query.invalid("reverse", "true or false")),
        };
        Ok(Self { query: HistoryQuery { topic: Name::topic(topic)?, from, before, until_ms, max }, reverse })
    }
}

/// Returns a page of retained events, omitting those that CloudEvents cannot represent.
pub(crate) async fn read(
    client: &Client,
    topic: &str,
    query: &Query,
    codec: &Codec,
) -> Result<Response<Body>, Problem> {
    let request = HistoryRequest::read(topic, query)?;
    let filters = filters(query)?;
    let mut history = if filters.is_empty() {
        client.queries().history(request.query).await?
    } else {
        let is_match = |event: &FeedEvent| filters.matches_message(codec, codec.feed_event(event));
        find_matches(client, request.query, is_match).await?
    };
    if request.reverse {
        history.events.reverse();
    }
    let mut response = with_loss_notice(page_response(history.events, codec), history.is_lost);
    if let Some(next) = history.next {
        response.headers_mut().insert(NEXT, next.0.into());
    }
    Ok(response)
}

fn page_response(events: Vec<SharedEvent>, codec: &Codec) -> Response<Body> {
    if events.iter().any(|event| DataChunks::applies_to(&event.frame)) {
        return batch_response(
            events.iter().filter_map(|event| codec.chunked_history_json(event).ok()).collect(),
        );
    }
    let frame_bytes: usize = events.iter().map(|event| event.frame.as_bytes().len()).sum();
    let mut json = BytesMut::with_capacity(frame_bytes + 256 * events.len() + 512);
    json.extend_from_slice(b"[");
    for event in events {
        if codec.put_json(codec.feed_event(&event), JsonFormat::for_history(&event), &mut json).is_ok() {
            json.extend_from_slice(b",");
        }
    }
    json.truncate(json.strip_suffix(b",").map_or(1, <[u8]>::len));
    json.extend_from_slice(b"]");
    typed_response(BATCH, json.freeze())
}

/// Returns the cursor from which a subscriber receives every later event of a topic or pattern.
pub(crate) async fn current_cursor(client: &Client, pattern: &str) -> Result<Response<Body>, Problem> {
    let Client { broker, principal, vhost } = client;
    let pattern = Name::topic_or_pattern(pattern)?;
    principal
        .check_patterns(std::slice::from_ref(&pattern), vhost)
        .inspect_err(|error| client.report_refusal(error))?;
    let cursor = broker.current_cursor(principal, vhost, &pattern).await?;
    let mut response = json_response(StatusCode::OK, &json!({"cursor": cursor.to_string()}));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Fills a page with matching events. A search from `latest` runs backwards, and any other forwards.
async fn find_matches(
    client: &Client,
    mut query: HistoryQuery,
    is_match: impl Fn(&FeedEvent) -> bool,
) -> Result<History, Problem> {
    let is_backwards = query.from == GroupStart::Latest;
    let wanted = std::mem::replace(&mut query.max, HISTORY_EVENTS_MAX) as usize;
    let mut found = VecDeque::new();
    let mut found_bytes = 0;
    let mut searched = 0;
    let mut has_loss = false;
    let next = 'search: loop {
        let History { mut events, next, is_lost } = client.queries().history(query.clone()).await?;
        has_loss |= is_lost;
        if is_backwards {
            events.reverse();
        }
        let is_last_page = if is_backwards { events.is_empty() } else { next.is_none() };
        for event in events {
            let offset = Offset(event.origin.seq);
            if found.len() == wanted || found_bytes >= HISTORY_BYTES_MAX || searched == HISTORY_SEARCHED_MAX {
                break 'search Some(offset).filter(|_| !is_backwards);
            }
            searched += 1;
            if is_backwards {
                query.before = Some(offset);
            } else {
                query.from = GroupStart::Offset(Offset(offset.0 + 1));
            }
            if is_match(&event) {
                found_bytes += event.frame.as_bytes().len();
                found.insert(if is_backwards { 0 } else { found.len() }, event);
            }
        }
        if is_last_page {
            break None;
        }
    };
    Ok(History { events: found.into(), next, is_lost: has_loss })
}

/// Removes the events that the parameter `offset` lists, or else all events.
pub(crate) async fn remove(client: &Client, topic: &str, query: &Query) -> Result<Value, Problem> {
    let offsets = query.get("offset").map(|_| read_offsets(query)).transpose()?;
    let topic = Name::topic(topic)?;
    let (action, object) = match &offsets {
        Some(offsets) => {
            let numbers = Vec::from_iter(offsets.iter().map(|offset| offset.0.to_string()));
            ("delete event", format!("{} of {topic}", numbers.join(",")))
        }
        None => ("clear topic", topic.to_string()),
    };
    let removal = EventRemoval::new(topic, offsets, query.flag("notify")?);
    let Client { broker, principal, vhost } = client.clone();
    // In a task of its own, the removal is logged even if the request is cancelled. The line is the admin API's.
    let removed = task::run(async move {
        let user = principal.name().as_str();
        broker.remove_events(&principal, &vhost, removal).await.inspect(|_| {
            tracing::info!(user, action, vhost = vhost.as_str(), object, "administrative change");
        })
    });
    let removed = removed.await.map_err(|_| BrokerError::Stopping)??;
    Ok(json!({"removed": removed}))
}

/// Erases and deletes the topics that match the parameter `pattern`.
pub(crate) async fn erase(client: &Client, query: &Query) -> Result<Value, Problem> {
    let missing =
        || Problem::at(Location::Query("pattern"), "is missing: expected one such as tenants.acme.%23");
    let pattern = query.get("pattern").ok_or_else(missing)?;
    Ok(json!(erase_topics(client, pattern).await?))
}

fn read_offsets(query: &Query) -> Result<Vec<Offset>, Problem> {
    let invalid = |detail: String| Problem::at(Location::Query("offset"), &detail);
    let texts: Vec<&str> = query.all("offset").flat_map(|list| list.split(',')).collect();
    if texts.len() > REMOVAL_OFFSETS_MAX {
        return Err(invalid(format!("has {} values, but the limit is {REMOVAL_OFFSETS_MAX}", texts.len())));
    }
    let parse = |text: &str| {
        let expected = "expected an event's framegateoffset, such as 7";
        text.parse().map(Offset).map_err(|_| invalid(format!("has invalid value '{text:.40}': {expected}")))
    };
    texts.into_iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_history_parameters() {
        let parse = |text: &str| HistoryRequest::read("t", &Query::parse(Some(text)));
        let HistoryRequest { query, reverse } = parse("").unwrap();
        assert_eq!((query.from, query.max, reverse), (GroupStart::Earliest, HISTORY_EVENTS_DEFAULT, false));
        let HistoryRequest { query, reverse } = parse("from=offset:7&before=9&limit=3&reverse").unwrap();
        assert_eq!(
            (query.from, query.before, query.max),
            (GroupStart::Offset(Offset(7)), Some(Offset(9)), 3)
        );
        assert!(reverse);
        let HistoryRequest { query, .. } =
            parse("since=1970-01-01T00:00:01Z&until=1970-01-01T00:00:02Z").unwrap();
        assert_eq!((query.from, query.until_ms), (GroupStart::Time(1000), Some(2000)));
        for invalid in ["limit=0", "since=now", "until=latest", "from=offset:x", "before=x", "reverse=no"] {
            assert_eq!(parse(invalid).unwrap_err().status, 400, "{invalid}");
        }
    }
}
