//! OpenAPI operations of the webhook routes.

use framegate_adaptor_api::openapi::{Document, Operation, closed, number, one_of, schema, time};
use serde_json::{Value, json};

use super::schemas::{name, start_position};
use super::{COMMON_ERRORS, GAP, JSON, RESUME, with_default};
use crate::limits::{HISTORY_EVENTS_DEFAULT, HISTORY_EVENTS_MAX, WEBHOOK_PAGE_MAX};
use crate::webhook::table::{Action, RESOURCES};

const KEY_PATTERN: &str = "^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}";

pub(crate) fn describe(document: &mut Document) {
    for resource in RESOURCES {
        for (method, action) in resource.actions {
            let operation = operation(*action, method);
            let is_change = *method != "GET" && !matches!(action, Action::Create | Action::Consent);
            let operation = if is_change { conditional(operation) } else { operation };
            document.add(method, resource.path, operation);
        }
    }
}

fn operation(action: Action, method: &str) -> Operation {
    let view = || [(JSON, schema("SubscriptionView"))];
    match action {
        Action::List => Operation::new(
            "listSubscriptions",
            "Lists the caller's webhook subscriptions, or all for an administrator",
        )
        .query("topic", "Filters by topic or pattern", name())
        .query(
            "limit",
            "Maximum number of subscriptions",
            with_default(number(1, WEBHOOK_PAGE_MAX.into()), WEBHOOK_PAGE_MAX),
        )
        .query(
            "after",
            "The member `next` of the previous page",
            json!({"type": "string", "pattern": KEY_PATTERN}),
        )
        .response(200, "A page of subscriptions, oldest first", [(JSON, page_of_subscriptions())])
        .error_responses("Refused", COMMON_ERRORS),
        Action::Create => {
            Operation::new("createSubscription", "Creates a webhook subscription if its receiver consents")
                .body(true, [(JSON, schema("NewSubscription"))])
                .response(200, "The same subscription exists already", view())
                .response(201, "The subscription, including its secret if the server generated it", view())
                .response_header(201, RESUME, GAP, one_of(&["gap"]))
                .response_header(201, "Location", "The path of the subscription", json!({"type": "string"}))
                .error_responses("Refused", COMMON_ERRORS)
                .error_responses("Refused", &[409, 413, 422])
        }
        Action::Get => subscription_operation("getSubscription", "Returns a subscription").response(
            200,
            "The subscription",
            view(),
        ),
        Action::Replace => subscription_operation(
            "replaceSubscription",
            "Replaces a subscription; `config` and `deadLetterTopic` are immutable",
        )
        .body(true, [(JSON, schema("Subscription"))])
        .response(200, "The updated subscription", view())
        .error_responses("Refused", &[409, 413, 422]),
        Action::Patch => subscription_operation("changeSubscription", "Applies a JSON merge patch")
            .body(true, [(JSON, schema("SubscriptionPatch"))])
            .response(200, "The updated subscription", view())
            .error_responses("Refused", &[409, 413, 422]),
        Action::Delete => subscription_operation(
            "deleteSubscription",
            "Deletes a subscription with its pending events and dead letters",
        )
        .response(204, "Deleted", []),
        Action::Deliveries => subscription_operation(
            "listDeliveries",
            "Lists recent attempts since server startup, newest first",
        )
        .response(200, "Attempts", [(JSON, list_of("deliveries", attempt()))]),
        Action::Test => subscription_operation("testSubscription", "Sends a test event")
            .response(200, "The receiver's status code, or the error", [(JSON, test_result())])
            .error_responses("Refused", &[409]),
        Action::Pause => {
            subscription_operation("pauseSubscription", "Pauses delivery without discarding events")
                .response(200, "The updated subscription", view())
                .error_responses("Refused", &[409])
        }
        Action::Enable => subscription_operation("enableSubscription", "Resumes delivery")
            .response(200, "The updated subscription", view())
            .error_responses("Refused", &[409, 422]),
        Action::Replay => {
            subscription_operation("replaySubscription", "Sends a range of events again, and skips none")
                .required_query("from", "The start position", start_position())
                .query("until", "The position of the last event; not `earliest`", start_position())
                .response(202, "The events are pending", [])
                .response_header(202, RESUME, GAP, one_of(&["gap"]))
        }
        Action::Retry => {
            subscription_operation("retrySubscription", "Retries the failed events now, and ends a pause")
                .response(202, "The number of events that were waiting", [(JSON, count_of("retried"))])
                .error_responses("Refused", &[409])
        }
        Action::Resend => {
            subscription_operation("resendEvent", "Sends one event again, to this subscription only")
                .required_query("ref", "The `ref` of an attempt or a dead letter", event_ref())
                .response(202, "The event is pending", [(JSON, count_of("resent"))])
                .error_responses("Refused", &[409])
        }
        Action::ListDeadLetters => list_dead_letters(),
        Action::ResendDeadLetters => subscription_operation(
            "resendDeadLetters",
            "Sends all dead letters again, to this subscription only",
        )
        .response(202, "The number of events that are pending again", [(JSON, count_of("resent"))])
        .error_responses("Refused", &[409]),
        Action::DiscardDeadLetters => subscription_operation(
            "discardDeadLetters",
            "Removes all dead letters",
        )
        .response(200, "The number of removed events", [(JSON, count_of("removed"))]),
        Action::Consent => {
            let id = if method == "GET" { "consentByGet" } else { "consent" };
            subscription_operation(id, "Completes a deferred handshake")
                .unauthenticated()
                .path("token", "The token from the callback URL", json!({"type": "string"}))
                .header("WebHook-Allowed-Rate", "Requests per minute, or `*`", json!({"type": "string"}))
                .response(204, "The subscription is active", [])
        }
    }
}

fn conditional(operation: Operation) -> Operation {
    operation
        .description(
            "With `If-Match`, it fails unless the subscription still has the `ETag` of an earlier `GET`.",
        )
        .error_responses("Refused", &[412])
}

fn subscription_operation(id: &str, summary: &str) -> Operation {
    Operation::new(id, summary)
        .path("id", "The subscription", json!({"type": "string", "minLength": 1}))
        .error_responses("Refused", COMMON_ERRORS)
        .error_responses("Refused", &[404])
}

fn list_of(name: &str, schema: Value) -> Value {
    closed(&[name], json!({name: {"type": "array", "items": schema}}))
}

fn page_of_subscriptions() -> Value {
    let mut page = list_of("subscriptions", schema("SubscriptionView"));
    page["properties"]["next"] =
        json!({"type": "string", "description": "Present if there is another page."});
    page
}

fn count_of(name: &str) -> Value {
    closed(&[name], json!({name: {"type": "integer", "minimum": 0}}))
}

fn list_dead_letters() -> Operation {
    let count = |description: &str| json!({"type": "integer", "minimum": 0, "description": description});
    let dead_letter = json!({
        "ref": event_ref(),
        "time": time(),
        "webhook": {"type": "string"},
        "reason": one_of(&["delivery_limit", "rejected", "expired", "undeliverable", "disabled"]),
        "attempts": count("The failed attempts."),
        "event": {"type": "object", "description": "The CloudEvent. Absent if that format cannot represent it."},
    });
    let dead_letter = closed(&["ref", "time", "webhook", "reason", "attempts"], dead_letter);
    let page = json!({
        "count": count("The dead letters on all pages."),
        "evicted": count("The dead letters that the age and size limits have removed."),
        "deadLetters": {"type": "array", "items": dead_letter},
        "next": count("Pass it as `from=offset:NEXT` for the next page, if there is one."),
    });
    let max = with_default(number(1, HISTORY_EVENTS_MAX.into()), HISTORY_EVENTS_DEFAULT);
    subscription_operation(
        "listDeadLetters",
        "Lists the events that the subscription has given up on, oldest first",
    )
    .query("from", "Start position; `latest` selects the newest dead letters", start_position())
    .query("limit", "Maximum number of dead letters", max)
    .response(
        200,
        "A page of dead letters",
        [(JSON, closed(&["count", "evicted", "deadLetters"], page))],
    )
}

fn event_ref() -> Value {
    json!({"type": "string", "pattern": "^[0-9]{1,10}-[0-9]{1,20}$", "description": "Names the event for a resend."})
}

fn attempt() -> Value {
    let text = json!({"type": "string"});
    let count = json!({"type": "integer", "minimum": 0});
    let members = json!({
        "id": text, "eventId": text, "ref": event_ref(), "offset": count, "events": count, "attempt": count,
        "time": {"type": "string", "format": "date-time"}, "durationMs": count,
        "outcome": one_of(&["delivered", "retry", "failed", "rejected", "gone"]), "status": count, "error": text,
    });
    closed(&["id", "eventId", "ref", "offset", "events", "attempt", "time", "durationMs", "outcome"], members)
}

fn test_result() -> Value {
    let text = json!({"type": "string"});
    closed(&["id"], json!({"id": text, "status": {"type": "integer"}, "error": text}))
}
