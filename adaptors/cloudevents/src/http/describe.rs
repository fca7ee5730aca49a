//! What each route of the table is, for people and their tools: the OpenAPI document of `/v1`. A route without a description does not
//! compile. Serves nothing.

use framegate_adaptor_api::openapi::{Document, Operation, closed, number, one_of, schema, time};
use serde_json::{Value, json};

use super::shapes;
use super::table::{Does, RESOURCES};
use crate::limits::{
    CREDIT_MAX, CURSOR_BYTES_MAX, DELAY_MAX, HISTORY_EVENTS_DEFAULT, HISTORY_EVENTS_MAX, PAD_BYTES_MAX,
    POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_MAX, REWIND_MAX, SLOW_EVENTS_MAX,
};
use crate::settings::Settings;
use crate::{webhook, ws};

const ABOUT: &str = "CloudEvents 1.0 over HTTP, Server-Sent Events and WebSocket. A topic is made by the first publish or subscription \
    that names it. The query parameter `vhost` selects another vhost than the listener's, except for webhook \
    subscriptions. Errors are problem documents (RFC 9457).";
/// Refusals that any operation may meet: credentials, permissions, limits, and a server that holds publishers or stops.
const ANY: &[u16] = &[400, 401, 403, 429, 503];
const EVENT: &str = "application/cloudevents+json";
const BATCH: &str = "application/cloudevents-batch+json";
const JSON: &str = "application/json";

/// The document. `anonymous`: requests without credentials are served.
pub(super) fn document(settings: &Settings, anonymous: bool) -> Document {
    let token = json!({"type": "apiKey", "in": "query", "name": "access_token"});
    let mut document = Document::new("framegate", ABOUT)
        .security(
            [
                ("bearer", json!({"type": "http", "scheme": "bearer"})),
                ("basic", json!({"type": "http", "scheme": "basic"})),
                ("query", token),
            ],
            anonymous,
        )
        .schemas([
            ("Event", shapes::event(shapes::subject())),
            ("AddressedEvent", shapes::event(shapes::topic_subject())),
            ("Filter", shapes::filter("Filter", true)),
            ("MemberFilter", shapes::filter("MemberFilter", false)),
            ("Published", shapes::published()),
            ("PartlyPublished", shapes::partly_published()),
            ("Settle", shapes::settle()),
            ("Problem", shapes::problem()),
            ("Subscription", webhook::shapes::subscription()),
            ("SubscriptionPatch", webhook::shapes::patch()),
            ("SubscriptionView", webhook::shapes::view()),
        ])
        .refusal("Refused", "Refused; the body says why", "application/problem+json", schema("Problem"));
    for resource in RESOURCES {
        for (method, does) in resource.takes {
            document.add(method, resource.path, describe(*does, settings));
        }
    }
    document.add("GET", ws::PATH, websocket());
    webhook::describe(&mut document);
    document
}

fn describe(does: Does, settings: &Settings) -> Operation {
    match does {
        Does::Publish => publish("publish", "Publishes one event or a batch to a topic", "Event", settings)
            .path("topic", "The topic; slashes in it may be escaped or not", shapes::topic()),
        Does::PublishAnywhere => publish(
            "publishBySubject",
            "Publishes one event or a batch to the topics that their subjects name",
            "AddressedEvent",
            settings,
        )
        .query("topic", "The topic of events without a subject", shapes::topic()),
        Does::Call => of_topic("request", "Publishes one event and waits for its reply")
            .header("Prefer", "`wait=30`: how many seconds to wait, at most 300", json!({"type": "string"}))
            .body(false, [(EVENT, schema("Event")), ("*/*", json!({}))])
            .answer(200, "The reply", [(EVENT, schema("Event"))])
            .refusals("Refused", ANY)
            .refusals("Refused", &[404, 409, 413, 415, 504]),
        Does::Poll => poll_group(),
        Does::PollQueue => poll(Operation::new("pollQueue", "Waits for messages of a queue")).path(
            "queue",
            "The queue; slashes in it may be escaped or not",
            shapes::name(),
        ),
        Does::Presence => of_topic("presence", "Who hears of a topic right now")
            .answer(200, "Subscriptions, and members of consumer groups", [(JSON, presence())])
            .refusals("Refused", ANY)
            .refusals("Refused", &[404]),
        Does::History => history(),
        Does::Settle => Operation::new("settle", "Settles what polls and streams gave")
            .body(true, [(JSON, schema("Settle"))])
            .answer(200, "Ids that are settled, and those that are not outstanding", [(JSON, settled())])
            .refusals("Refused", ANY)
            .refusals("Refused", &[404, 413]),
        Does::Stream => stream("stream", "Streams topics, or what a queue or group gives one of several")
            .answer(
                200,
                "Events without an end; control messages are named `framegate`",
                [(STREAM, json!({}))],
            )
            .refusals("Refused", &[404, 409]),
        Does::StreamHead => stream("streamHead", "What a stream would answer, without one").answer(
            200,
            "The stream would begin",
            [],
        ),
        Does::Describe => Operation::new("describe", "This document")
            .answer(200, "OpenAPI 3.1", [(JSON, json!({"type": "object", "required": ["openapi", "paths"]}))])
            .refusals("Refused", ANY),
    }
}

const STREAM: &str = "text/event-stream";

fn of_topic(id: &str, summary: &str) -> Operation {
    Operation::new(id, summary).path(
        "topic",
        "The topic; slashes in it may be escaped or not",
        shapes::topic(),
    )
}

fn publish(id: &str, summary: &str, event: &str, settings: &Settings) -> Operation {
    let batch = json!({"type": "array", "items": schema(event)});
    Operation::new(id, summary)
        .about(&format!(
            "Binary mode has the attributes in headers: `ce-id`, `ce-source`, `ce-type`, `ce-specversion` and \
             others. A body without these four becomes an event of type `framegate.plain`. A batch has at most {} \
             events and is stored whole or not at all, unless the request prefers `return=representation`.",
            settings.batch_events_max
        ))
        .header("Prefer", "`return=representation`, `dedupe=none`", json!({"type": "string"}))
        .header("Idempotency-Key", "Lets a body without attributes be sent again safely", json!({"type": "string"}))
        .body(false, [(EVENT, schema(event)), (BATCH, batch), ("*/*", json!({}))])
        .answer(202, "Stored durably", [(JSON, schema("Published"))])
        .answer(200, "A batch of which some events were refused", [(JSON, schema("PartlyPublished"))])
        .refusals("Refused", ANY)
        .refusals("Refused", &[404, 409, 413, 415, 422])
}

fn poll_group() -> Operation {
    poll(of_topic("poll", "Waits for events as a member of a consumer group"))
        .needs_query("group", "The group, made when it is missing", shapes::name())
        .query("member", "In a sticky group a member that returns gets its keys back", shapes::name())
        .query("from", "Where a new group begins", shapes::place())
        .query("distribution", "Which member gets an event", one_of(&["balanced", "sticky", "filtered"]))
        .json_query("filter", "Only events that pass; makes the group `filtered`", filters("MemberFilter"))
}

/// Adds what all long polls have in common.
fn poll(operation: Operation) -> Operation {
    operation
        .query(
            "max",
            "Events of one answer",
            defaulted(number(1, POLL_EVENTS_MAX.into()), POLL_EVENTS_DEFAULT),
        )
        .query("wait", "Seconds to wait for the first one", defaulted(number(0, POLL_WAIT_MAX.as_secs()), 0))
        .query(
            "lease",
            "Seconds until an event that is not settled goes to another",
            number(1, DELAY_MAX.as_secs()),
        )
        .query("ack", "`auto`: an event counts as delivered when it is given", one_of(&["explicit", "auto"]))
        .answer(200, "Events, maybe none; `framegateackid` settles each", [(BATCH, events())])
        .refusals("Refused", ANY)
        .refusals("Refused", &[404, 409])
}

fn history() -> Operation {
    let max = number(1, HISTORY_EVENTS_MAX.into());
    of_topic("history", "The events that a topic keeps, page by page")
        .query("from", "Where the page begins; `latest`: the last ones", shapes::place())
        .query("since", "The same, when `from` is not there", shapes::place())
        .query("before", "An offset where it ends", number(0, u64::MAX))
        .query("until", "A time where it ends", time())
        .query("limit", "Events of the page", defaulted(max, HISTORY_EVENTS_DEFAULT))
        .query("reverse", "The other order of that page", json!({"type": "boolean"}))
        .answer(200, "Events, maybe none", [(BATCH, events())])
        .answer_header(
            200,
            "Framegate-Next",
            "The offset to go on with; without it there is no more",
            json!({"type": "integer"}),
        )
        .refusals("Refused", ANY)
        .refusals("Refused", &[404])
}

fn stream(id: &str, summary: &str) -> Operation {
    let cursor = json!({"type": "string", "maxLength": CURSOR_BYTES_MAX});
    let from =
        json!({"anyOf": [shapes::place(), {"type": "string", "pattern": "^[0-9a-z]+\\.0:[0-9a-z]+$"}]});
    Operation::new(id, summary)
        .about(
            "Name topics (patterns have `*` for one word and `#` for any number) or a queue. `ack`, `credit`, \
             `member` and `distribution` go with a queue or group, `slow` and where to start with topics.",
        )
        .query("topic", "Names or patterns, at most 100", json!({"type": "array", "items": shapes::name()}))
        .query("queue", "Instead of topics: a queue to consume", shapes::name())
        .query("group", "The consumer group of one topic to be a member of", shapes::name())
        .query("member", "Name of the member", shapes::name())
        .query("distribution", "Which member gets an event", one_of(&["balanced", "sticky", "filtered"]))
        .query("from", "Start position of a subscription or a new group; a group takes no cursor", from)
        .query("ack", "`explicit`: each event is settled by `/v1/acks`", one_of(&["auto", "explicit"]))
        .query("credit", "Events that may be without an ack", number(1, CREDIT_MAX.into()))
        .query("slow", "When the client does not keep up", one_of(&["disconnect", "drop_oldest", "latest_only"]))
        .query("buffer", "Events that it may be behind with `drop_oldest`", number(1, SLOW_EVENTS_MAX.into()))
        .header("Last-Event-ID", "A cursor, `earliest` or `latest`; browsers send it when they come back", cursor.clone())
        .query("lastEventId", "The same", cursor)
        .query("since", "A time to start at", time())
        .query("rewind", "Start with the last so many events", number(0, REWIND_MAX.into()))
        .query("event", "Name events by their type", one_of(&["type"]))
        .query("pad", "Bytes of a comment at the start, for proxies that hold them back", number(0, PAD_BYTES_MAX as u64))
        .query("errors", "Refusals come as a stream, for browsers", one_of(&["inband"]))
        .json_query("filter", "Only events that pass", filters("Filter"))
        .refusals("Refused", ANY)
}

fn websocket() -> Operation {
    Operation::new("websocket", "Opens a WebSocket")
        .about("Subprotocols: `framegate.v1.json` (operations) and `cloudevents.json` (one event a message).")
        .answer(101, "The connection is a WebSocket now", [])
        .refusals("Refused", &[400, 403, 426, 503])
}

fn events() -> Value {
    json!({"type": "array", "items": schema("Event")})
}

fn filters(name: &str) -> Value {
    json!({"anyOf": [schema(name), {"type": "array", "items": schema(name)}]})
}

fn defaulted(mut schema: Value, default: u32) -> Value {
    schema["default"] = default.into();
    schema
}

fn settled() -> Value {
    let unknown = json!({"type": "array", "items": {"type": "string"}});
    closed(&["settled", "unknown"], json!({"settled": {"type": "integer", "minimum": 1}, "unknown": unknown}))
}

fn presence() -> Value {
    let (text, count) = (json!({"type": "string"}), json!({"type": "integer", "minimum": 0}));
    let members = json!({
        "group": text, "name": {"type": ["string", "null"]}, "connection": count, "client": text, "user": text, "since": count,
        "unacked": count, "assigned": count, "state": one_of(&["healthy", "slow"]),
    });
    let member = closed(&["group", "name", "client", "user", "since", "unacked", "state"], members);
    let all = json!({"topic": text, "subscribers": count, "members": {"type": "array", "items": member}});
    closed(&["topic", "subscribers", "members"], all)
}
