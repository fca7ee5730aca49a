//! The OpenAPI document for `/v1`, generated from the route tables.
//!
//! The matches are exhaustive, so a route without a description does not compile. A route takes only the query
//! parameters and members that it declares here.

mod jobs;
mod schemas;
mod webhook_schemas;
mod webhooks;

use framegate_adaptor_api::openapi::{Document, Operation, closed, number, one_of, schema, time};
use framegate_broker::limits::REMOVAL_OFFSETS_MAX;
use serde_json::{Value, json};

use crate::http::table::{Action, RESOURCES};
use crate::limits::{
    CREDIT_MAX, CURSOR_BYTES_MAX, DELAY_MAX, END_TYPE_BYTES_MAX, END_TYPES_MAX, HISTORY_EVENTS_DEFAULT,
    HISTORY_EVENTS_MAX, PAD_BYTES_MAX, POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_MAX,
    REVOCATION_TTL_MAX, REWIND_MAX, SLOW_EVENTS_MAX,
};
use crate::settings::Settings;
use crate::ws;

const MAX_ATTEMPTS: &str = "The group's delivery limit, after which an event becomes a dead letter";
const SCHEDULE: &str = "The group's delays between attempts, in milliseconds; the last one repeats";
const EPHEMERAL: &str = "Sends the events only to current subscribers, without storing them";
const RETAIN: &str = "Makes each event its topic's retained message, or clears that if the event has no data";
const DESCRIPTION: &str = "CloudEvents 1.0 over HTTP, Server-Sent Events and WebSocket. A topic is created by the first publish or subscription \
    that names it. The query parameter `vhost` overrides the listener's vhost. \
    An unknown parameter or member is refused. Errors are problem documents (RFC 9457).";
/// Errors that any operation can return.
const COMMON_ERRORS: &[u16] = &[400, 401, 403, 429, 503];
const EVENT: &str = "application/cloudevents+json";
const BATCH: &str = "application/cloudevents-batch+json";
const JSON: &str = "application/json";
const QUEUE: &str = "The queue; escaping slashes is optional";
const TYPE: &str = "The type of the event, if the body is only its data";
const ACCEPT: &str = "`json` converts untyped data to JSON or text; the default follows `prefer_json`";

/// Builds the document. `anonymous` is whether the listener accepts requests without credentials.
pub(super) fn document(settings: &Settings, anonymous: bool) -> Document {
    let token = json!({"type": "apiKey", "in": "query", "name": "access_token"});
    let mut document = Document::new("framegate", DESCRIPTION)
        .security(
            [
                ("bearer", json!({"type": "http", "scheme": "bearer"})),
                ("basic", json!({"type": "http", "scheme": "basic"})),
                ("query", token),
            ],
            anonymous,
        )
        .schemas([
            ("Event", schemas::event(schemas::subject())),
            ("NewEvent", schemas::new_event(schemas::subject())),
            ("AddressedEvent", schemas::new_event(schemas::topic_subject())),
            ("Filter", schemas::filter("Filter", true)),
            ("MemberFilter", schemas::filter("MemberFilter", false)),
            ("Published", schemas::published()),
            ("PartlyPublished", schemas::partly_published()),
            ("Settle", schemas::settle()),
            ("NewJob", jobs::new_job()),
            ("Job", jobs::job()),
            ("Schedule", jobs::schedule()),
            ("Problem", schemas::problem()),
            ("NewSubscription", webhook_schemas::new_subscription()),
            ("Subscription", webhook_schemas::subscription()),
            ("SubscriptionPatch", webhook_schemas::patch()),
            ("SubscriptionView", webhook_schemas::view()),
        ])
        .error_response(
            "Refused",
            "The request failed; see the problem document",
            "application/problem+json",
            schema("Problem"),
        );
    for resource in RESOURCES {
        for (method, action) in resource.actions {
            document.add(method, resource.path, describe(*action, settings));
        }
    }
    document.add("GET", ws::PATH, websocket());
    webhooks::describe(&mut document);
    document
}

fn describe(action: Action, settings: &Settings) -> Operation {
    match action {
        Action::Publish => publish("publish", "Publishes one event or a batch to a topic", "NewEvent", settings)
            .query("retain", RETAIN, json!({"type": "boolean"}))
            .query("ephemeral", EPHEMERAL, json!({"type": "boolean"}))
            .path("topic", "The topic; escaping slashes is optional", schemas::topic()),
        Action::PublishBySubject => publish(
            "publishBySubject",
            "Publishes one event or a batch using each subject as the topic",
            "AddressedEvent",
            settings,
        )
        .query("topic", "The topic of events without a subject", schemas::topic())
            .query("retain", RETAIN, json!({"type": "boolean"}))
            .query("ephemeral", EPHEMERAL, json!({"type": "boolean"})),
        Action::PublishToQueue => publish(
            "publishToQueue",
            "Publishes one event or a batch to an existing queue",
            "NewEvent",
            settings,
        )
        .path("queue", QUEUE, schemas::name()),
        Action::PublishToExchange => publish(
            "publishToExchange",
            "Publishes one event or a batch to an exchange; fails with 422 if no binding matches",
            "NewEvent",
            settings,
        )
        .path("exchange", "The exchange; escaping slashes is optional", schemas::name())
        .query("key", "The routing key; empty by default", schemas::routing_key()),
        Action::Call => request(topic_operation("request", "Publishes one event and waits for its reply")),
        Action::CallQueue => {
            request(Operation::new("requestQueue", "Publishes one event to a queue and waits for its reply"))
                .path("queue", QUEUE, schemas::name())
        }
        Action::Poll => poll_group(),
        Action::PollQueue => poll(Operation::new("pollQueue", "Waits for messages of a queue")).path(
            "queue",
            QUEUE,
            schemas::name(),
        ),
        Action::Presence => topic_operation("presence", "Lists the current users and consumers of a topic")
            .query("limit", "Maximum number of users", with_default(number(1, 1000), 100))
            .query("after", "Lists the users after this one; the `next` of the previous page", json!({"type": "string"}))
            .response(200, "The users, the subscriber count and the consumer group members", [(JSON, presence())])
            .error_responses("Refused", COMMON_ERRORS)
            .error_responses("Refused", &[404]),
        Action::History => history(),
        Action::Cursor => Operation::new("cursor", "Returns the cursor after every event that is confirmed so far")
            .description("Take it before you read your database, and then subscribe from it. It creates a missing topic, as a subscription does.")
            .path("topic", "The topic or pattern; escaping slashes is optional", schemas::pattern())
            .response(200, "The cursor", [(JSON, closed(&["cursor"], json!({"cursor": cursor()})))])
            .error_responses("Refused", COMMON_ERRORS)
            .error_responses("Refused", &[404]),
        Action::RemoveHistory => remove_history(),
        Action::EraseTopics => erase_topics(),
        Action::Settle => Operation::new("settle", "Settles deliveries from polls and streams")
            .body(true, [(JSON, schema("Settle"))])
            .response(200, "The number of settled deliveries and the unknown ids", [(JSON, settled())])
            .error_responses("Refused", COMMON_ERRORS)
            .error_responses("Refused", &[404, 413]),
        Action::Stream => stream("stream", "Streams events from topics, a queue or a consumer group")
            .response(200, "An event stream; control messages are named `framegate`", [(STREAM, json!({}))])
            .response_header(200, "Framegate-Stream", "The id for `/v1/sse/refresh`", json!({"type": "string"}))
            .response(204, "The cursor is that of the event which ended the stream", [])
            .error_responses("Refused", &[404, 409, 410]),
        Action::RefreshStream => Operation::new("refreshStream", "Renews the token of a running stream")
            .description("The request's credentials replace the stream's. They must have the same user and lose no right.")
            .required_query("stream", "The stream's `Framegate-Stream` header", json!({"type": "string"}))
            .response(204, "The stream continues with the new credentials", [])
            .error_responses("Refused", COMMON_ERRORS)
            .error_responses("Refused", &[404]),
        Action::StreamHead => stream("streamHead", "Validates a stream request without subscribing")
            .response(200, "The request is valid", []),
        Action::Jobs(action) => jobs::describe(action, settings),
        Action::Revoke => revoke(),
        Action::DescribeChannels => {
            Operation::new("describeChannels", "Describes the listeners, and the caller's topics and schemas")
                .response(200, "AsyncAPI 3.0", [(JSON, json!({"type": "object", "required": ["asyncapi"]}))])
                .error_responses("Refused", COMMON_ERRORS)
                .error_responses("Refused", &[404])
        }
        Action::Describe => Operation::new("describe", "This document")
            .response(
                200,
                "OpenAPI 3.1",
                [(JSON, json!({"type": "object", "required": ["openapi", "paths"]}))],
            )
            .error_responses("Refused", COMMON_ERRORS),
    }
}

const STREAM: &str = "text/event-stream";
const RESUME: &str = "X-Framegate-Resume";
const GAP: &str = "Present if events from the position `from` on may be missing";

fn topic_operation(id: &str, summary: &str) -> Operation {
    Operation::new(id, summary).path("topic", "The topic; escaping slashes is optional", schemas::topic())
}

fn publish(id: &str, summary: &str, event: &str, settings: &Settings) -> Operation {
    let batch = json!({"type": "array", "items": schema(event)});
    Operation::new(id, summary)
        .description(&format!(
            "Binary mode has the attributes in headers: `ce-id`, `ce-source`, `ce-type`, `ce-specversion` and \
             others. A type is enough, and a body without one gets `framegate.plain`. A batch has at most {} \
             events and is stored atomically, unless the request prefers `return=representation`. \
             A topic engine such as Kafka may keep part of a batch that fails. \
             `Framegate-Header: NAME=VALUE` adds a message header of any name. `traceparent`, `tracestate` \
             and `baggage` apply to events without their own.",
            settings.batch_events_max
        ))
        .header("Prefer", "`return=representation`, `results=each`, `dedupe=none`", json!({"type": "string"}))
        .header("Idempotency-Key", "Deduplicates retries of events without an id", json!({"type": "string"}))
        .query("type", TYPE, schemas::event_type())
        .body(false, [(EVENT, schema(event)), (BATCH, batch), ("*/*", json!({}))])
        .response(202, "Stored durably, unless ephemeral", [(JSON, schema("Published"))])
        .response(200, "The result of a partially accepted batch", [(JSON, schema("PartlyPublished"))])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404, 409, 413, 415, 422])
}

fn request(operation: Operation) -> Operation {
    operation
        .header("Prefer", "`wait=30`: how many seconds to wait, at most 300", json!({"type": "string"}))
        .query("accept", ACCEPT, schemas::accept())
        .query("type", TYPE, schemas::event_type())
        .body(false, [(EVENT, schema("NewEvent")), ("*/*", json!({}))])
        .response(200, "The reply", [(EVENT, schema("Event"))])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404, 409, 413, 415, 502, 504])
}

fn poll_group() -> Operation {
    poll(Operation::new("poll", "Waits for events as a member of a consumer group"))
        .response_header(200, RESUME, GAP, one_of(&["gap"]))
        .path("topic", "The topic or pattern; escaping slashes is optional", schemas::pattern())
        .required_query("group", "The consumer group, created if it does not exist", schemas::name())
        .query("member", "Member name; a sticky group assigns keys by this name", schemas::name())
        .query("maxAttempts", MAX_ATTEMPTS, schemas::max_attempts())
        .query("scheduleMs", SCHEDULE, schemas::retry_schedule())
        .query(
            "from",
            "Start position of a new group; only `latest` for a pattern",
            schemas::start_position(),
        )
        .query(
            "distribution",
            "How events are assigned to members",
            one_of(&["balanced", "sticky", "ordered", "filtered"]),
        )
        .json_query(
            "filter",
            "Delivers only matching events; makes a new group `filtered`, unless it is `ordered`",
            filters("MemberFilter"),
        )
}

/// Adds the parameters and responses that all long polls share.
fn poll(operation: Operation) -> Operation {
    operation
        .query(
            "max",
            "Maximum number of events",
            with_default(number(1, POLL_EVENTS_MAX.into()), POLL_EVENTS_DEFAULT),
        )
        .query(
            "wait",
            "Seconds to wait for the first event",
            with_default(number(0, POLL_WAIT_MAX.as_secs()), 0),
        )
        .query("accept", ACCEPT, schemas::accept())
        .query("lease", "Seconds until an unsettled event is redelivered", number(1, DELAY_MAX.as_secs()))
        .query("ack", "`auto` acknowledges events on delivery", one_of(&["explicit", "auto"]))
        .response(200, "Zero or more events; `framegateackid` settles each", [(BATCH, events())])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404, 409])
}

fn history() -> Operation {
    let max = number(1, HISTORY_EVENTS_MAX.into());
    topic_operation("history", "Reads a page of a topic's retained events")
        .query("from", "Start position; `latest` selects the newest events", schemas::start_position())
        .query("since", "Alias of `from`", schemas::start_position())
        .query("before", "End offset (exclusive)", number(0, u64::MAX))
        .query("until", "End time", time())
        .query("limit", "Maximum number of events", with_default(max, HISTORY_EVENTS_DEFAULT))
        .query("accept", ACCEPT, schemas::accept())
        .query("reverse", "Returns the page newest first", json!({"type": "boolean"}))
        .json_query("filter", "Returns only matching events", filters("Filter"))
        .response(
            200,
            "Zero or more events, each with `framegateoffset`, `framegatecursor` and `framegatetime`",
            [(BATCH, events())],
        )
        .response_header(200, RESUME, GAP, one_of(&["gap"]))
        .response_header(
            200,
            "Framegate-Next",
            "Offset of the next page; absent on the last page",
            json!({"type": "integer"}),
        )
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404])
}

fn remove_history() -> Operation {
    let offsets = json!({"type": "array", "items": number(0, u64::MAX), "minItems": 1, "maxItems": REMOVAL_OFFSETS_MAX});
    let removed = closed(&["removed"], json!({"removed": {"type": "integer", "minimum": 0}}));
    topic_operation("removeHistory", "Removes events from a topic, or clears it")
        .query("offset", "The events to remove; without it, all events are removed", offsets)
        .query(
            "notify",
            "Publishes the event `framegate.history.removed` to the topic",
            json!({"type": "boolean"}),
        )
        .response(200, "The number of removed events", [(JSON, removed)])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404])
}

fn erase_topics() -> Operation {
    let count = json!({"type": "integer", "minimum": 0});
    let erased = closed(&["topics", "events"], json!({"topics": count, "events": count}));
    Operation::new("eraseTopics", "Erases and deletes the topics that match a pattern")
        .description("Needs `configure` on every topic that the pattern can match. Also removes the retained messages, and the copies and dead letters that groups, webhooks, routes and sessions keep.")
        .required_query("pattern", "A topic pattern, such as `tenants.acme.#`", schemas::pattern())
        .response(200, "The numbers of deleted topics and of their events", [(JSON, erased)])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404])
}

/// Adds the parameters that select the events of a stream or a WebSocket.
fn source(operation: Operation) -> Operation {
    let from = json!({"anyOf": [schemas::start_position(), one_of(&["last_per_topic"])]});
    operation
        .query("topic", "Names or patterns, at most 100", json!({"type": "array", "items": schemas::name()}))
        .query("queue", "A queue to consume instead of topics", schemas::name())
        .query("group", "A consumer group to join; requires exactly one topic or pattern", schemas::name())
        .query("member", "Name of the member", schemas::name())
        .query("maxAttempts", MAX_ATTEMPTS, schemas::max_attempts())
        .query("scheduleMs", SCHEDULE, schemas::retry_schedule())
        .query(
            "distribution",
            "How events are assigned to members",
            one_of(&["balanced", "sticky", "ordered", "filtered"]),
        )
        .query(
            "from",
            "Start position of a subscription or a new group; a group does not take `last_per_topic`",
            from,
        )
        .query("slow", "Slow consumer policy", one_of(&["disconnect", "drop_oldest", "latest_only"]))
        .query("buffer", "Maximum backlog in events for `drop_oldest`", number(1, SLOW_EVENTS_MAX.into()))
        .query("lastEventId", "Alternative to the `Last-Event-ID` header", cursor())
        .query("since", "A time to start at", time())
        .query("rewind", "Number of past matching events to start with", number(0, REWIND_MAX.into()))
        .query("accept", ACCEPT, schemas::accept())
        .json_query("filter", "Delivers only matching events", filters("Filter"))
}

fn cursor() -> Value {
    json!({"type": "string", "maxLength": CURSOR_BYTES_MAX})
}

fn stream(id: &str, summary: &str) -> Operation {
    let end_type = json!({"type": "string", "minLength": 1, "maxLength": END_TYPE_BYTES_MAX});
    let end = json!({"type": "array", "items": end_type, "maxItems": END_TYPES_MAX});
    source(Operation::new(id, summary))
        .description(
            "Name topics (patterns have `*` for one word and `#` for any number) or a queue. `ack`, `credit`, \
             `member` and `distribution` apply to a queue or group; `slow` and `lastEventId` apply to topics.",
        )
        .query(
            "ack",
            "Required for a queue or group. `explicit` keeps each event until `/v1/acks` settles it; `auto` removes it once it is sent",
            one_of(&["auto", "explicit"]),
        )
        .query("credit", "Maximum number of unacknowledged events", number(1, CREDIT_MAX.into()))
        .query("lease", "With `ack=explicit`, seconds until an unsettled event is redelivered", number(1, DELAY_MAX.as_secs()))
        .header("Last-Event-ID", "A cursor, `earliest` or `latest`; browsers send it when they reconnect", cursor())
        .query("event", "Name events by their type", one_of(&["type"]))
        .query("encoding", "`data` sends only each event's data; not with `ack=explicit`", one_of(&["structured", "data"]))
        .query("presence", "Adds join and leave events; requires a topic without wildcards", json!({"type": "boolean"}))
        .query("live", "Announces the end of the replay of topics", json!({"type": "boolean"}))
        .query("control", "`false` leaves out control messages; a loss is then an error", json!({"type": "boolean"}))
        .query("end", "Event types that end a stream of topics", end)
        .query("pad", "Bytes of initial padding, for buffering proxies", number(0, PAD_BYTES_MAX as u64))
        .query("errors", "Reports errors as events with status 200, for browsers", one_of(&["inband"]))
        .error_responses("Refused", COMMON_ERRORS)
}

fn revoke() -> Operation {
    Operation::new("revokeUser", "Closes the connections of a JWT user, and refuses its earlier tokens")
        .description(
            "The caller needs the tag `revoker` or `administrator`. Without `vhost`, an administrator revokes the whole \
             tokens, including their tags. Any other call applies to one vhost.",
        )
        .path("user", "`jwt:` followed by the subject", schemas::name())
        .query(
            "ttl",
            "Seconds to refuse the tokens for; forever by default",
            number(1, REVOCATION_TTL_MAX.as_secs()),
        )
        .response(204, "The revocation is stored and in effect", [])
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404])
}

fn websocket() -> Operation {
    source(Operation::new("websocket", "Opens a WebSocket"))
        .description(
            "Subprotocols: `framegate.v1.json` (operations) and `cloudevents.json` (one event per message). \
             The parameters other than `accept` require `cloudevents.json`.",
        )
        .query("mode", "The direction of events", one_of(&["both", "publish", "consume"]))
        .query(
            "ack",
            "Required to consume a queue or group; removes each event once it is sent",
            one_of(&["auto"]),
        )
        .response(101, "The connection was upgraded", [])
        .error_responses("Refused", &[400, 403, 426, 503])
}

fn events() -> Value {
    json!({"type": "array", "items": schema("Event")})
}

fn filters(name: &str) -> Value {
    json!({"anyOf": [schema(name), {"type": "array", "items": schema(name)}]})
}

fn with_default(mut schema: Value, default: u32) -> Value {
    schema["default"] = default.into();
    schema
}

fn settled() -> Value {
    let unknown = json!({"type": "array", "items": {"type": "string"}});
    closed(&["settled", "unknown"], json!({"settled": {"type": "integer", "minimum": 1}, "unknown": unknown}))
}

fn presence() -> Value {
    let text = json!({"type": "string"});
    let count = json!({"type": "integer", "minimum": 0});
    let members = json!({
        "group": text, "name": {"type": ["string", "null"]}, "connection": count, "client": text, "user": text, "since": count,
        "unacked": count, "assigned": count, "state": one_of(&["healthy", "slow"]),
    });
    let member = closed(&["group", "name", "client", "user", "since", "unacked", "state"], members);
    let user = closed(
        &["user", "connections", "since"],
        json!({"user": text, "name": text, "info": {"type": "object"}, "connections": count, "since": time()}),
    );
    let properties = json!({
        "topic": text, "subscribers": count, "members": {"type": "array", "items": member},
        "users": {"type": "array", "items": user}, "userCount": count, "next": {"type": ["string", "null"]},
    });
    closed(&["topic", "subscribers", "members", "users", "userCount", "next"], properties)
}
