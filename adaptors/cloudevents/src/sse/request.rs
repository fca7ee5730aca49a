//! The parameters and response headers of `GET /v1/sse`.
//!
//! The header `Last-Event-ID` overrides the parameter `lastEventId`, which overrides any other start position. The
//! response header `X-Framegate-Resume` is `exact`, `gap` or `earliest`, and `Framegate-Stream` holds the id for a
//! token refresh.
//!
//! `pad` starts the stream with padding, for proxies that buffer. `errors=inband` reports a refusal as a control
//! message with status 200, because a page cannot read the body of a failed `EventSource`. The browser then retries
//! after 30 seconds, or after 24 days if its credentials will never be accepted.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::Bytes;
use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::http::sse;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::Cursor;
use serde_json::json;
use uuid::Uuid;

use super::encode::{Format, control, put_opening};
use super::ending::Ending;
use crate::event::Location;
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::limits::{ACK_WAIT, CREDIT_MAX, DELAY_MAX, PAD_BYTES_MAX, STREAM_PREFETCH};
use crate::settings::Settings;
use crate::source::{Source, filters, source};

/// The reconnection delay after an in-band error.
const ERROR_RETRY_MS: u64 = 30_000;
/// The delay for credentials that will never work. SSE cannot forbid a reconnection after status 200, so this
/// is the longest delay that JavaScript timers accept.
const NO_RETRY_MS: u64 = (1 << 31) - 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StreamRequest {
    pub(crate) source: Source,
    pub(crate) filters: Filters,
    /// The limit on unacknowledged events with `ack=explicit`. `None` acknowledges events once they are
    /// written.
    pub(crate) credit: Option<u32>,
    /// How long the client has to settle an event with `ack=explicit`.
    pub(crate) lease: Duration,
    pub(crate) format: Format,
    /// Whether join and leave events are sent.
    pub(crate) has_presence: bool,
    /// Whether the end of the replay is announced.
    pub(crate) announces_live: bool,
    /// Whether control messages are sent.
    pub(crate) has_control: bool,
    pub(crate) ending: Ending,
    pub(crate) pad: usize,
    pub(crate) accept: Accept,
}

impl StreamRequest {
    pub(crate) fn read(headers: &HeaderMap, query: &Query) -> Result<Self, Problem> {
        let is_typed = match query.get("event") {
            None => false,
            Some("type") => true,
            Some(_) => return Err(query.invalid("event", "type")),
        };
        let is_bare = match query.get("encoding") {
            None | Some("structured") => false,
            Some("data") => true,
            Some(_) => return Err(query.invalid("encoding", "structured or data")),
        };
        if query.get("errors").is_some_and(|errors| errors != "inband") {
            return Err(query.invalid("errors", "inband"));
        }
        let pad = query.number("pad", 0, PAD_BYTES_MAX as u64)?.unwrap_or(0) as usize;
        let source = source(Some(headers), query)?;
        let filters = filters(query)?;
        let credit =
            query.number("credit", 1, CREDIT_MAX.into())?.and_then(|credit| u32::try_from(credit).ok());
        let credit = match query.get("ack") {
            None | Some("auto") if credit.is_some() => {
                return Err(Problem::at(Location::Query("credit"), "requires ack=explicit"));
            }
            None | Some("auto") => None,
            Some("explicit") if matches!(source, Source::Leased(_)) => {
                Some(credit.unwrap_or(STREAM_PREFETCH))
            }
            Some("explicit") => {
                return Err(Problem::at(
                    Location::Query("ack"),
                    "can only be explicit for a group or a queue",
                ));
            }
            Some(_) => return Err(query.invalid("ack", "auto or explicit")),
        };
        let lease_s = query.number("lease", 1, DELAY_MAX.as_secs())?;
        if lease_s.is_some() && credit.is_none() {
            return Err(Problem::at(Location::Query("lease"), "requires ack=explicit"));
        }
        let lease = lease_s.map_or(ACK_WAIT, Duration::from_secs);
        if is_bare && credit.is_some() {
            let detail = "cannot be data with ack=explicit, because the ack id is an attribute of the event";
            return Err(Problem::at(Location::Query("encoding"), detail));
        }
        let has_presence = query.flag("presence")?;
        let announces_live = query.flag("live")?;
        if has_presence {
            source.check_presence()?;
        }
        if announces_live && matches!(source, Source::Leased(_)) {
            return Err(Problem::at(Location::Query("live"), "applies to topics, not to queues or groups"));
        }
        let ending = Ending::read(query)?;
        if ending.is_set() && matches!(source, Source::Leased(_)) {
            return Err(Problem::at(Location::Query("end"), "applies to topics, not to queues or groups"));
        }
        let has_control = query.get("control").is_none() || query.flag("control")?;
        if !has_control && (has_presence || announces_live || query.get("errors").is_some()) {
            let detail = "cannot be false with presence, live or errors, which use control messages";
            return Err(Problem::at(Location::Query("control"), detail));
        }
        let format = Format { is_typed, is_bare };
        let accept = query.accept()?;
        if matches!(source, Source::Leased(_)) && query.get("ack").is_none() {
            let detail = "is required for a queue or group: ack=explicit keeps each event until you acknowledge it, \
                          and ack=auto removes it as soon as it is sent";
            return Err(Problem::at(Location::Query("ack"), detail));
        }
        Ok(Self {
            source,
            filters,
            credit,
            lease,
            format,
            has_presence,
            announces_live,
            has_control,
            ending,
            pad,
            accept,
        })
    }

    /// Warns of each pattern that has a misplaced wildcard or ends with a dot, which is what an unescaped `#` leaves of
    /// `orders.#`. Such names are valid, so they cannot be refused.
    pub(crate) fn warnings(&self) -> Warnings {
        let mut warnings = Warnings::default();
        let Source::Topics(patterns, ..) = &self.source else { return warnings };
        patterns.iter().for_each(|pattern| warnings.check_pattern(pattern));
        for pattern in patterns.iter().filter(|pattern| pattern.ends_with('.')) {
            warnings.push(format_args!(
                "topic '{pattern}' ends with a dot; in a URL, write the wildcard # as %23"
            ));
        }
        warnings
    }

    /// Returns the first bytes of the stream.
    ///
    /// `start` is sent to a client that has no cursor yet, so that it misses nothing if it is disconnected
    /// before the first event.
    pub(crate) fn opening(&self, settings: &Settings, start: Option<Cursor>) -> Bytes {
        let mut out = Vec::new();
        put_opening(&mut out, settings.retry_ms, self.pad);
        if !self.has_control {
            return out.into();
        }
        if let Some(cursor) = start {
            out.extend_from_slice(&control(Some(&cursor.to_string()), &json!({"subscribed": true})));
        }
        if let warnings @ [_, ..] = self.warnings().as_slice() {
            out.extend_from_slice(&control(None, &json!({"warnings": warnings})));
        }
        out.into()
    }
}

/// Builds the stream's response. `resume` is the `X-Framegate-Resume` header.
pub(crate) fn response(body: Body, resume: Option<&'static str>) -> Response<Body> {
    let mut response = sse::unbuffered_response(body, "no-store, no-transform");
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream; charset=utf-8"));
    if let Some(resume) = resume {
        headers.insert("x-framegate-resume", HeaderValue::from_static(resume));
    }
    response
}

/// Reports an error as a stream, because `EventSource` never reconnects after a status other than 200.
pub(crate) fn in_band_error(problem: &Problem) -> Response<Body> {
    let mut out = Vec::new();
    // A cookie may yet arrive, and a token may yet become valid.
    let is_final =
        problem.status == 401 && !matches!(problem.reason, Some("missing" | "token_not_yet_valid"));
    put_opening(&mut out, if is_final { NO_RETRY_MS } else { ERROR_RETRY_MS }, 0);
    let mut error = json!({
        "error": problem.code, "status": problem.status, "retryable": problem.retryable(), "detail": problem.detail,
        "closing": true, "code": problem.code,
    });
    if let Some(reason) = problem.reason {
        error["reason"] = reason.into();
    }
    out.extend_from_slice(&control(None, &error));
    response(Body::from(out), Some("gap"))
}

/// Shortens the configured lifetime by up to 20%, so that clients do not all reconnect at once.
pub(crate) fn lifetime(settings: &Settings, random: Uuid) -> Option<Duration> {
    let full = settings.lifetime_s.checked_mul(1000).filter(|ms| *ms > 0)?;
    let jitter = random.as_u64_pair().1 % (full / 5 + 1);
    Some(Duration::from_millis(full - jitter))
}

#[cfg(test)]
mod tests {
    use framegate_broker::feed::From as Start;
    use framegate_broker::{Name, SlowConsumerPolicy};

    use super::*;
    use crate::limits::SLOW_EVENTS_DEFAULT;
    use crate::source::Leased;

    fn parse(query: &str) -> Result<StreamRequest, Problem> {
        StreamRequest::read(&HeaderMap::new(), &Query::parse(Some(query)))
    }

    #[test]
    fn topics_patterns_and_options_are_read() {
        let request = parse("topic=a.*&topic=b&rewind=3&event=type&pad=2048").unwrap();
        let patterns = vec![Name::new("a.*").unwrap(), Name::new("b").unwrap()];
        assert_eq!(request.source, Source::Topics(patterns, Start::Last(3), SlowConsumerPolicy::Waits));
        assert_eq!((request.format.is_typed, request.pad), (true, 2048));
        let queue = parse("queue=q&ack=explicit").unwrap();
        assert_eq!(queue.source, Source::Leased(Leased::Queue(Name::new("q").unwrap())));
        assert_eq!(queue.credit, Some(STREAM_PREFETCH));
    }

    #[test]
    fn parses_the_slow_consumer_policy() {
        let slow = |query: &str| match parse(&format!("topic=t&{query}")).unwrap().source {
            Source::Topics(_, _, slow) => slow,
            Source::Leased(_) => unreachable!(),
        };
        assert_eq!(
            (slow(""), slow("slow=disconnect")),
            (SlowConsumerPolicy::Waits, SlowConsumerPolicy::Waits)
        );
        assert_eq!(slow("slow=drop_oldest&buffer=7"), SlowConsumerPolicy::DropsOldest(7));
        assert_eq!(slow("slow=drop_oldest"), SlowConsumerPolicy::DropsOldest(SLOW_EVENTS_DEFAULT));
        assert_eq!(slow("slow=latest_only"), SlowConsumerPolicy::LatestOnly);
    }

    #[test]
    fn rejects_invalid_parameters() {
        let many = vec!["topic=t"; 101].join("&");
        let invalid = [
            "",
            "topic=",
            "queue=&ack=auto",
            "queue=q&topic=t&ack=auto",
            "topic=t&event=x",
            "topic=t&pad=x",
            "topic=t&errors=out",
            &many,
        ];
        for query in invalid {
            assert_eq!(parse(query).unwrap_err().status, 400, "{query}");
        }
        for query in [
            "topic=t&topic=u&group=g&ack=auto",
            "topic=t*&group=g&ack=auto",
            "topic=t&ack=explicit",
            "topic=t&group=g&ack=maybe",
            "topic=t&group=g&credit=5&ack=auto",
            "queue=q&ack=explicit&credit=1001",
            "queue=q&ack=explicit&lease=0",
            "topic=t&slow=never",
            "topic=t&slow=latest_only&buffer=5",
            "topic=t&slow=drop_oldest&buffer=0",
        ] {
            assert_eq!(parse(query).unwrap_err().status, 400, "{query}");
        }
    }

    #[test]
    fn filters_are_read_from_one_parameter_or_several() {
        let combined = parse(r#"topic=t&filter=[{"exact":{"type":"a"}},{"sql":"TRUE"}]"#).unwrap();
        let separate = parse(r#"topic=t&filter={"exact":{"type":"a"}}&filter={"sql":"TRUE"}"#).unwrap();
        assert_eq!(combined.filters, separate.filters);
        assert!(!combined.filters.is_empty() && parse("topic=t&filter=[]").unwrap().filters.is_empty());
    }

    #[test]
    fn filter_errors_include_their_location() {
        for (query, expected) in [
            ("topic=t&filter=x", "is not JSON"),
            ("topic=t&filter={}", "at /0: is not an object with exactly one member"),
            (r#"topic=t&filter={"sql":"ABS("}"#, "at /0/sql: at byte 4"),
            (r#"queue=q&filter={"sql":"TRUE"}"#, "applies to topics"),
        ] {
            let problem = parse(query).unwrap_err();
            assert_eq!(problem.status, 400);
            assert!(problem.detail.contains(expected), "{query}: {}", problem.detail);
        }
    }

    #[test]
    fn headers_disable_caching_and_proxy_buffering() {
        let response = response(Body::empty(), Some("exact"));
        assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
        assert_eq!(response.headers()["cache-control"], "no-store, no-transform");
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        assert_eq!(response.headers()["x-framegate-resume"], "exact");
        assert!(!response.headers().contains_key("connection"));
    }

    #[test]
    fn lifetimes_differ_by_at_most_a_fifth() {
        let settings = Settings { lifetime_s: 100, ..Settings::default() };
        for random in [0_u128, 1 << 40, u128::MAX] {
            let lifetime = lifetime(&settings, Uuid::from_u128(random)).unwrap();
            assert!((80..=100).contains(&lifetime.as_secs()), "{lifetime:?}");
        }
        assert_eq!(lifetime(&Settings::default(), Uuid::nil()), None);
    }
}
