//! Generates the OpenAPI document from the route table.

mod object;
mod page;
mod reply;
mod request;
mod resource;

use framegate_adaptor_api::openapi::{Document, Operation, schema, text};
use serde_json::{Value, json};

use super::field::Location;
use super::table::{Action, Page, ROUTES, Route};
use crate::commands::Op;

const DESCRIPTION: &str = "The bunqueue HTTP API. Most responses have an `ok` field, and an `error` if it is false. Many routes \
    report errors with status 200, as bunqueue does.";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
const ERROR_RESPONSE: &str = "Refused";
/// Errors common to all operations: invalid body, authentication, origin, unknown vhost, and overload or shutdown.
const COMMON_ERRORS: &[u16] = &[400, 401, 403, 404, 503];

/// Builds the document. If `anonymous` is set, credentials are optional.
pub(super) fn document(anonymous: bool) -> Document {
    let token = json!({"type": "apiKey", "in": "query", "name": "access_token"});
    let mut document = Document::new("framegate: jobs", DESCRIPTION)
        .security([("bearer", json!({"type": "http", "scheme": "bearer"})), ("query", token)], anonymous)
        .schemas(request::named_schemas())
        .schemas(resource::named_schemas())
        .error_response(ERROR_RESPONSE, "The request failed", JSON, schema("Refusal"));
    for route in ROUTES {
        document.add(route.method, route.path, operation(route));
    }
    document
}

fn operation(route: &Route) -> Operation {
    let mut operation = Operation::new(&id(route), route.summary)
        .query(
            "vhost",
            "The vhost, if it is not that of the listener",
            json!({"type": "string", "minLength": 1}),
        )
        .error_responses(ERROR_RESPONSE, COMMON_ERRORS);
    for name in route.path.split(['{', '}']).skip(1).step_by(2) {
        operation = operation.path(name, description(name), path_schema(name, route.action));
    }
    for field in route.fields.iter().filter(|field| field.location == Location::Query) {
        if !request::is_alias(field, route.fields) {
            operation = operation.query(field.name, field.description, request::parameter(field));
        }
    }
    if route.takes_body() {
        let body = match route.action {
            Action::Command(Op::Push) => request::job(route.fields),
            Action::Command(Op::Cron) => request::schedule(route.fields),
            _ => request::body(route.fields),
        };
        let is_required = route.needs_body || route.fields.iter().any(|field| field.is_required);
        operation = operation.body(is_required, [(JSON, body)]).error_responses(ERROR_RESPONSE, &[408, 413]);
    }
    let operation = if matches!(route.action, Action::Page(page) if page.is_public()) {
        operation.unauthenticated()
    } else {
        operation
    };
    add_responses(route, operation)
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

fn description(name: &str) -> &'static str {
    match name {
        "queue" => "The queue",
        "name" => "The schedule",
        "customId" => "The id assigned by the producer",
        _ => "The id",
    }
}

/// Returns the schema of a path parameter. Pushes and pulls validate queue names strictly, and updates accept
/// any valid broker name. Queries accept anything and treat an invalid name as an empty queue.
fn path_schema(name: &str, action: Action) -> Value {
    let is_query = matches!(
        action,
        Action::Flat(_)
            | Action::Page(_)
            | Action::Events
            | Action::Socket
            | Action::Command(
                Op::Count | Op::GetCountsPerPriority | Op::GetJobCounts | Op::GetJobs | Op::IsPaused
            )
    );
    match (name, action) {
        ("queue", Action::Command(Op::Push | Op::PushBatch | Op::Pull | Op::PullBatch)) => {
            schema("QueueName")
        }
        ("queue", _) if !is_query => schema("AnyQueueName"),
        _ => json!({"type": "string", "minLength": 1}),
    }
}

fn add_responses(route: &Route, operation: Operation) -> Operation {
    let page = match route.action {
        Action::Command(op) | Action::Flat(op) => reply::reply(op),
        Action::Page(page) => match page::page(page) {
            Some(schema) => schema,
            None => return operation.response(200, route.summary, [(TEXT, text())]),
        },
        Action::Events => {
            return operation
                .header("Last-Event-ID", "Replays the job events after this id", text())
                .response(200, "An event stream", [("text/event-stream", json!({}))]);
        }
        Action::Socket => return operation.response(101, "Upgraded to a WebSocket", []),
        Action::Describe => json!({"type": "object", "required": ["openapi", "paths"]}),
    };
    match (route.action, route.error_status) {
        // Probes use the same schema for success and failure.
        (Action::Page(Page::Health | Page::Ready), error_status) => operation
            .response(200, "The server is healthy", [(JSON, page.clone())])
            .response(error_status, "The server is not accepting jobs", [(JSON, page)]),
        (Action::Describe, _) => operation.response(200, route.summary, [(JSON, page)]),
        (_, 200) => {
            let either = json!({"anyOf": [page, schema("Refusal")]});
            operation.response(200, "The result or an error", [(JSON, either)])
        }
        (_, error_status) => operation
            .response(200, "Success", [(JSON, page)])
            .error_responses(ERROR_RESPONSE, &[error_status]),
    }
}
