//! Conversion of HTTP requests to publishes, and of the results to response bodies.
//!
//! If a full queue on the way rejects a publish, the response is 429 and nothing is stored, so a retry leaves no
//! copies. A publish to a queue or an exchange is atomic in this way only if it is deduplicated.
//!
//! Size limits apply after decompression. The attributes `emttl` and `expirytime` set a time to live in queues,
//! groups and webhooks, while a topic still replays the event. Other protocols ignore them, except that EventMesh
//! honours `emttl`.

mod dedup;
mod header;
mod metadata;
mod mistakes;
pub(super) mod route;
mod target;

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use framegate_adaptor_api::payload::has_media_prefix;
use framegate_broker::external::ExternalPosition;
use framegate_broker::{Cursor, Name, Publish, Published};
use framegate_frame::names::{BAGGAGE, EMTTL, ID, SOURCE, SPECVERSION, SUBJECT, TYPE};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use uuid::Uuid;

use self::header::header_of;
pub(crate) use self::target::{Target, report_too_large};
use super::batch::Culprit;
use super::problem::Problem;
use super::query::Query;
use crate::codec::Codec;
use crate::event::{
    AttributeList, BatchError, Event, EventError, Form, Location, Scalar, check_value, read_batch,
    read_event_as, write_pointer,
};
use crate::settings::Settings;

/// The `Accept-Post` header of the publish routes.
pub(crate) const ACCEPT_POST: &str = "application/cloudevents+json, application/cloudevents-batch+json, */*";
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const PREFER: HeaderName = HeaderName::from_static("prefer");
/// The `source` that stands for the publisher's own. No user has it, because `~` is percent-encoded.
const OWN_SOURCE: &str = "/clients/~";

/// The CloudEvents content mode of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Binary,
    Structured,
    Batched,
}

impl Mode {
    /// Determines the mode from `Content-Type`. Fails with 415 for an event format other than JSON.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Problem> {
        let Some(value) = headers.get(CONTENT_TYPE) else { return Ok(Self::Binary) };
        match value.as_bytes() {
            b"application/cloudevents+json" => return Ok(Self::Structured),
            other if other.is_ascii() && !has_media_prefix(other, "application/cloudevents") => {
                return Ok(Self::Binary);
            }
            _ => {}
        }
        let text = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
        let essence = text.split(';').next().unwrap_or_default().trim();
        // The batch prefix contains the structured one, so it is tested first.
        let (mode, format) = if let Some(format) = essence.strip_prefix("application/cloudevents-batch") {
            (Self::Batched, format)
        } else if let Some(format) = essence.strip_prefix("application/cloudevents") {
            (Self::Structured, format)
        } else {
            return Ok(Self::Binary);
        };
        if matches!(format, "+json" | "") {
            return Ok(mode);
        }
        let excerpt: String = essence.chars().take(80).collect();
        Err(Problem::new(
            415,
            "unsupported_format",
            format!("event format {excerpt:?} is not supported, only +json is"),
        ))
    }

    pub(crate) fn bytes_max(self, settings: &Settings) -> usize {
        match self {
            Self::Batched => settings.batch_bytes_max,
            Self::Binary | Self::Structured => settings.event_bytes_max,
        }
    }
}

/// Everything except the body that is needed to prepare a publish.
pub(crate) struct PublishContext<'a> {
    pub(crate) codec: &'a Codec,
    pub(crate) headers: &'a HeaderMap,
    /// The destination that the request names. It takes precedence over the event's `subject`.
    pub(crate) target: Option<&'a Target>,
    /// The topic for events without a `subject`.
    pub(crate) fallback: Option<&'a str>,
    /// The parameter `type`: the type of a binary-mode event without `ce-type`.
    pub(crate) event_type: Option<&'a str>,
    pub(crate) vhost: &'a str,
    pub(crate) user: &'a str,
    /// Separates the idempotency keys of users and tokens that have the same name.
    pub(crate) account: u64,
    pub(crate) now_ms: u64,
    pub(crate) settings: &'a Settings,
}

/// A converted event, with the attributes that the response repeats.
#[derive(Debug, Clone)]
pub(crate) struct PreparedEvent {
    pub(crate) attributes: AttributeList,
    pub(crate) publish: Publish,
    /// Whether the publisher chose the id.
    pub(crate) has_own_id: bool,
}

impl PreparedEvent {
    pub(crate) fn into_ephemeral(self) -> Self {
        Self { publish: self.publish.into_ephemeral(), ..self }
    }

    fn into_retained(self) -> Self {
        Self { publish: self.publish.into_retained(), ..self }
    }
}

/// The events in a request.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each publish an allocation")]
pub(crate) enum Submission {
    Single(PreparedEvent),
    Batch(Vec<Result<PreparedEvent, Problem>>),
}

impl Submission {
    /// Applies the parameter `ephemeral` or `retain`. Fails with 400 if it is set for a queue or an exchange.
    fn with_topic_option(self, query: &Query, target: Option<&Target>) -> Result<Self, Problem> {
        let (name, apply): (_, fn(PreparedEvent) -> PreparedEvent) =
            match (query.flag("ephemeral")?, query.flag("retain")?) {
                (false, false) => return Ok(self),
                (true, false) => ("ephemeral", PreparedEvent::into_ephemeral),
                (false, true) => ("retain", PreparedEvent::into_retained),
                (true, true) => {
                    return Err(Problem::at(Location::Query("retain"), "cannot be combined with ephemeral"));
                }
            };
        if let Some(Target::Queue(_) | Target::Exchange { .. }) = target {
            return Err(Problem::at(Location::Query(name), "applies only to topics"));
        }
        Ok(match self {
            Self::Single(event) => Self::Single(apply(event)),
            Self::Batch(events) => Self::Batch(events.into_iter().map(|event| event.map(apply)).collect()),
        })
    }
}

/// Parses a request body. An invalid event in a batch fails only its own element.
pub(crate) fn read(context: &PublishContext<'_>, mode: Mode, body: Bytes) -> Result<Submission, Problem> {
    if let Some(event_type) = context.event_type {
        check_value(TYPE, event_type).map_err(|detail| EventError::new(Location::Query(TYPE), detail))?;
    }
    match mode {
        Mode::Structured => {
            Ok(Submission::Single(prepare(context, read_event_as(&body, Form::CompleteOrShort)?, "")?))
        }
        Mode::Binary => {
            Ok(Submission::Single(prepare_at(context, header::read_binary(context, body)?, "", &header_of)?))
        }
        Mode::Batched => {
            let max = context.settings.batch_events_max;
            let events = read_batch(&body, max).map_err(|error| match error {
                BatchError::Text(error) => error.into(),
                BatchError::TooMany { .. } => Problem::new(413, "too_large", error.to_string()),
            })?;
            let mut prefix = String::new();
            let mut check = |index: usize, event: Result<Event, EventError>| {
                let event = event?;
                let bytes = event.data.bytes().len();
                if bytes > context.settings.event_bytes_max {
                    return Err(too_large(bytes, context.settings.event_bytes_max));
                }
                write_pointer(&mut prefix, index);
                prepare(context, event, &prefix)
            };
            let checked = events.into_iter().enumerate().map(|(index, (json, event))| {
                let culprit = || Culprit::read(index, json, context.target, context.fallback);
                check(index, event).map_err(|problem| problem.caused_by(culprit()))
            });
            Ok(Submission::Batch(checked.collect()))
        }
    }
}

fn too_large(bytes: usize, max: usize) -> Problem {
    Problem::new(413, "too_large", format!("size of {bytes} bytes exceeds the limit of {max}"))
}

/// Prepares a structured event. `prefix` is its JSON Pointer within a batch.
pub(crate) fn prepare(
    context: &PublishContext<'_>,
    event: Event,
    prefix: &str,
) -> Result<PreparedEvent, Problem> {
    prepare_at(context, event, prefix, &|name| Location::member(prefix, name))
}

/// Converts a parsed event to a publish. `location` locates an attribute in the request, for errors.
fn prepare_at(
    context: &PublishContext<'_>,
    mut event: Event,
    prefix: &str,
    location: &dyn Fn(&str) -> Location,
) -> Result<PreparedEvent, Problem> {
    let PublishContext { headers, vhost, account, .. } = *context;
    let user = utf8_percent_encode(context.user, NON_ALPHANUMERIC);
    match event.get(SOURCE) {
        Some(OWN_SOURCE) => event.attributes.replace(SOURCE, &format!("/clients/{user}")),
        Some(_) => {}
        // The event has the short form.
        None => {
            event.attributes.push(SPECVERSION, "1.0", Scalar::Text);
            event.attributes.push_formatted(SOURCE, format_args!("/clients/{user}"));
        }
    }
    if let Some((requested, actual)) =
        context.event_type.and_then(|requested| Some((requested, event.get(TYPE)?)))
        && requested != actual
    {
        let detail = format!("has no effect, because the event has the type {actual:?}; remove one of them");
        return Err(Problem::at(Location::Query(TYPE), &detail));
    }
    let baggage = metadata::apply(headers, &mut event)?;
    let target = select_target(context, &event, location)?;
    let key = headers.get(IDEMPOTENCY_KEY);
    let deduplicates = !prefers(headers, "dedupe", "none");
    let has_own_id = event.get(ID).is_some();
    let dedup = if has_own_id {
        if key.is_some() {
            context.codec.warn_ignored("Idempotency-Key", "events are deduplicated by their source and id");
        }
        deduplicates.then(|| dedup::for_event(vhost, &target, &event))
    } else {
        let dedup = key.map(|key| {
            let mut key = String::from_utf8_lossy(key.as_bytes());
            // Each event of a batch has its own key. No header contains the separator.
            if !prefix.is_empty() {
                key = format!("{key}\n{prefix}").into();
            }
            dedup::for_idempotency_key(vhost, account, &target, &key, &event)
        });
        // The id is derived from the key, so that the response to a duplicate has the id of the stored event.
        let id =
            dedup.map_or_else(Uuid::now_v7, |dedup| uuid::Builder::from_custom_bytes(dedup.key).into_uuid());
        event.attributes.push(ID, id.hyphenated().encode_lower(&mut Uuid::encode_buffer()), Scalar::Text);
        dedup.filter(|_| deduplicates)
    };
    if let Some(baggage) = baggage {
        event.set_default(BAGGAGE, &baggage);
    }
    let publish = Publish { dedup, ..build_publish(context, &event, target, location)? };
    Ok(PreparedEvent { attributes: event.attributes, publish, has_own_id })
}

fn select_target(
    context: &PublishContext<'_>,
    event: &Event,
    location: &dyn Fn(&str) -> Location,
) -> Result<Target, Problem> {
    if let Some(target) = context.target {
        return Ok(target.clone());
    }
    let Some(topic) = event.get(SUBJECT).or(context.fallback) else {
        let location = location(SUBJECT);
        let hint = if matches!(location, Location::Header(_)) {
            "; if the body is an event, send it with Content-Type: application/cloudevents+json"
        } else {
            ""
        };
        let detail = format!("is missing, and no topic is given in path or query{hint}");
        return Err(Problem::at(location, &detail));
    };
    Ok(Target::Topic(Name::topic(topic)?))
}

fn build_publish(
    context: &PublishContext<'_>,
    event: &Event,
    target: Target,
    location: &dyn Fn(&str) -> Location,
) -> Result<Publish, Problem> {
    let inbound = context.codec.decode(event, context.now_ms)?;
    if inbound.ttl_ms.is_none() {
        for (name, expected) in [(EMTTL, "a number of milliseconds"), ("expirytime", "an RFC 3339 time")] {
            if event.get(name).is_some() {
                return Err(EventError::new(location(name), format!("is not {expected}")).into());
            }
        }
    }
    Ok(target.publish(inbound))
}

/// Returns whether a `Prefer` header (RFC 7240) contains `name=value`.
pub(crate) fn prefers(headers: &HeaderMap, name: &str, value: &str) -> bool {
    headers
        .get_all(PREFER)
        .iter()
        .filter_map(|header| header.to_str().ok())
        .flat_map(|text| text.split(','))
        .any(|preference| {
            let pair = preference.split(';').next().unwrap_or_default();
            pair.split_once('=').is_some_and(|(key, actual)| {
                key.trim().eq_ignore_ascii_case(name)
                    && actual.trim().trim_matches('"').eq_ignore_ascii_case(value)
            })
        })
}

/// The body of the 202 response for one event.
#[derive(Serialize)]
pub(crate) struct Accepted<'a> {
    id: &'a str,
    source: &'a str,
    offset: Option<u64>,
    duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<CursorText>,
}

struct CursorText(Cursor);

impl Serialize for CursorText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'a> Accepted<'a> {
    pub(crate) fn new(attributes: &'a AttributeList, published: &Published) -> Self {
        Self {
            id: attributes.get(ID).unwrap_or_default(),
            source: attributes.get(SOURCE).unwrap_or_default(),
            offset: published.offset.map(|offset| offset.0),
            duplicate: published.duplicate,
            cursor: published.cursor.map(CursorText),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        // `Bytes` needs a second allocation for a vector with spare capacity.
        let mut buffer = std::io::Cursor::new([0; 256]);
        match serde_json::to_writer(&mut buffer, self) {
            Ok(()) => Bytes::copy_from_slice(&buffer.get_ref()[..buffer.position() as usize]),
            Err(_) => json!(self).to_string().into(),
        }
    }
}

/// Adds the position of an event in an engine. There is no cursor until the event has been read back.
pub(crate) fn with_position(mut body: Value, position: ExternalPosition) -> Value {
    body["partition"] = position.partition.into();
    body["offset"] = position.offset.into();
    body["cursor"] = Value::Null;
    body
}

/// Builds the body of the 202 response for a batch. It lists positions if an event went to an engine.
pub(crate) fn batch_accepted(count: usize, published: &[Published]) -> Value {
    let mut body = json!({"accepted": count});
    if published.iter().any(|event| event.position.is_some()) {
        let describe = |position| with_position(json!({}), position);
        body["positions"] = published.iter().map(|event| event.position.map(describe)).collect();
    }
    body
}

/// The body of the 202 response for a batch whose request prefers `results=each`.
#[derive(Serialize)]
pub(crate) struct EachAccepted<'a> {
    accepted: usize,
    results: Vec<EventResult<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum EventResult<'a> {
    Local(Accepted<'a>),
    External(Value),
}

impl<'a> EachAccepted<'a> {
    pub(crate) fn new(attributes: &'a [AttributeList], published: &[Published]) -> Self {
        let results = attributes.iter().zip(published).map(|(attributes, published)| {
            let accepted = Accepted::new(attributes, published);
            match published.position {
                None => EventResult::Local(accepted),
                Some(position) => EventResult::External(with_position(json!(accepted), position)),
            }
        });
        Self { accepted: attributes.len(), results: results.collect() }
    }
}

/// Combines the errors of a batch. Returns `None` if every event is valid.
pub(crate) fn batch_error(events: &[Result<PreparedEvent, Problem>]) -> Option<Problem> {
    let first = events.iter().find_map(|event| event.as_ref().err())?;
    let violations: Vec<_> = events
        .iter()
        .filter_map(|event| event.as_ref().err())
        .flat_map(|p| p.violations.clone())
        .take(100)
        .collect();
    let invalid = events.iter().filter(|event| event.is_err()).count();
    let detail = format!(
        "{invalid} of {} events are invalid, so the batch was rejected; first error: {}",
        events.len(),
        first.detail
    );
    Some(Problem { violations, detail, ..first.clone() })
}

/// Builds the response body for a partially accepted batch.
pub(crate) fn partial(accepted: usize, rejected: &[(usize, Problem)]) -> Value {
    let rejected: Vec<Value> = rejected
        .iter()
        .map(|(index, problem)| {
            let mut entry = json!({
                "index": index, "status": problem.status, "code": problem.code, "detail": problem.detail,
            });
            for (name, value) in problem.culprit.iter().flat_map(|culprit| culprit.members("id")) {
                entry[name] = value;
            }
            if !problem.violations.is_empty() {
                entry["errors"] = problem.violations.iter().map(super::problem::violation_json).collect();
            }
            entry
        })
        .collect();
    json!({"accepted": accepted, "rejected": rejected})
}

#[cfg(test)]
mod tests;
