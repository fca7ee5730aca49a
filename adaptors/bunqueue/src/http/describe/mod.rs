//! Generates the OpenAPI document from the route table.

mod object;
mod page;
mod reply;
mod request;
mod resource;

use framegate_adaptor_api::openapi::{Document, Operation, schema, text};
use serde_json::{Value, json};

use super::field::Place;
use super::table::{Does, Page, ROUTES, Route};
use crate::commands::Op;

const ABOUT: &str = "The bunqueue HTTP API. Most responses have an `ok` field, and an `error` if it is false. Many routes \
    report errors with status 200, as bunqueue does.";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
const REFUSED: &str = "Refused";
/// Errors common to all operations: invalid body, authentication, origin, and overload or shutdown.
const ANY: &[u16] = &[400, 401, 403, 503];

/// Builds the document. If `anonymous` is set, credentials are optional.
pub(super) fn document(anonymous: bool) -> Document {
    let token = json!({"type": "apiKey", "in": "query", "name": "access_token"});
    let mut document = Document::new("framegate: jobs", ABOUT)
        .security([("bearer", json!({"type": "http", "scheme": "bearer"})), ("query", token)], anonymous)
        .schemas(request::named())
        .schemas(resource::named())
        .refusal(REFUSED, "The request failed", JSON, schema("Refusal"));
    for route in ROUTES {
        document.add(route.method, route.path, operation(route));
    }
    document
}

fn operation(route: &Route) -> Operation {
    let mut operation = Operation::new(&id(route), route.summary).refusals(REFUSED, ANY);
    for name in route.path.split(['{', '}']).skip(1).step_by(2) {
        operation = operation.path(name, about(name), path_text(name, route.does));
    }
    for field in route.fields.iter().filter(|field| field.place == Place::Query) {
        if !request::is_alias(field, route.fields) {
            operation = operation.query(field.name, field.about, request::parameter(field));
        }
    }
    if route.takes_body() {
        let body = match route.does {
            Does::Command(Op::Push) => request::job(route.fields),
            Does::Command(Op::Cron) => request::schedule(route.fields),
            _ => request::body(route.fields),
        };
        let is_needed = route.needs_body || route.fields.iter().any(|field| field.is_needed);
        operation = operation.body(is_needed, [(JSON, body)]).refusals(REFUSED, &[408, 413]);
    }
    let operation =
        if matches!(route.does, Does::Page(page) if page.is_open()) { operation.open() } else { operation };
    answers(route, operation)
}

/// `GET /queues/{queue}/dlq/stats` is `getQueuesQueueDlqStats`.
fn id(route: &Route) -> String {
    let mut id = route.method.to_ascii_lowercase();
    for word in route.path.split(|c: char| !c.is_ascii_alphanumeric()) {
        let (first, rest) = word.split_at(word.len().min(1));
        id.push_str(&first.to_ascii_uppercase());
        id.push_str(rest);
    }
    id
}

fn about(name: &str) -> &'static str {
    match name {
        "queue" => "The queue",
        "name" => "The schedule",
        "customId" => "The id assigned by the producer",
        _ => "The id",
    }
}

/// Pushes and pulls validate queue names strictly, and updates accept any valid broker name. Queries accept
/// anything and treat an invalid name as an empty queue.
fn path_text(name: &str, does: Does) -> Value {
    let is_asked = matches!(
        does,
        Does::Flat(_)
            | Does::Page(_)
            | Does::Events
            | Does::Socket
            | Does::Command(
                Op::Count | Op::GetCountsPerPriority | Op::GetJobCounts | Op::GetJobs | Op::IsPaused
            )
    );
    match (name, does) {
        ("queue", Does::Command(Op::Push | Op::PushBatch | Op::Pull | Op::PullBatch)) => schema("QueueName"),
        ("queue", _) if !is_asked => schema("AnyQueueName"),
        _ => json!({"type": "string", "minLength": 1}),
    }
}

fn answers(route: &Route, operation: Operation) -> Operation {
    let page = match route.does {
        Does::Command(op) | Does::Flat(op) => reply::reply(op),
        Does::Page(page) => match page::page(page) {
            Some(schema) => schema,
            None => return operation.answer(200, route.summary, [(TEXT, text())]),
        },
        Does::Events => {
            return operation
                .header("Last-Event-ID", "Replays the job events after this id", text())
                .answer(200, "An event stream", [("text/event-stream", json!({}))]);
        }
        Does::Socket => return operation.answer(101, "Upgraded to a WebSocket", []),
        Does::Describe => json!({"type": "object", "required": ["openapi", "paths"]}),
    };
    match (route.does, route.refused) {
        // Probes use the same schema for success and failure.
        (Does::Page(Page::Health | Page::Ready), refused) => operation
            .answer(200, "The server is healthy", [(JSON, page.clone())])
            .answer(refused, "The server is not accepting jobs", [(JSON, page)]),
        (Does::Describe, _) => operation.answer(200, route.summary, [(JSON, page)]),
        (_, 200) => {
            let either = json!({"anyOf": [page, schema("Refusal")]});
            operation.answer(200, "The result or an error", [(JSON, either)])
        }
        (_, refused) => operation.answer(200, "Success", [(JSON, page)]).refusals(REFUSED, &[refused]),
    }
}
