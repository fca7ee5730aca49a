//! Describes the attempts of a subscription, for its recent history and for the events of its `attemptTopic`.

use framegate_adaptor_api::webhook::{Report, Verdict};
use framegate_broker::{Name, Outcome, Publish};
use framegate_frame::{Frame, FrameKind, names};
use serde_json::{Value, json};
use uuid::Uuid;

use super::event_ref::EventRef;
use super::payload::Identity;
use super::record::Record;
use crate::event::{EVENT_LIMITS, format_time};

const ATTEMPT_TYPE: &str = "framegate.webhook.attempt";
const DISABLED_TYPE: &str = "framegate.webhook.disabled";
const SUBJECT_BYTES_MAX: usize = 1024;

/// The result of a request for one of its events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attempt {
    /// The `webhook-id` header.
    pub(super) id: String,
    pub(super) event_id: String,
    pub(super) event_ref: EventRef,
    /// The number of events in the request.
    pub(super) events: usize,
    /// The event's attempt number, starting at 1.
    pub(super) number: u32,
    /// The start of the request, in Unix milliseconds.
    pub(super) at_ms: u64,
    pub(super) duration_ms: u64,
    /// The status code, or an error message.
    pub(super) response: Result<u16, String>,
    /// The result of [`outcome`].
    pub(super) outcome: &'static str,
}

/// Names what a request means for its event at `index`.
pub(super) fn outcome(report: &Report<'_>, index: usize) -> &'static str {
    match (report.attempt.verdict, report.outcomes.get(index)) {
        (Verdict::Delivered, _) => "delivered",
        (Verdict::Gone, _) => "gone",
        (Verdict::Reject, Some(_)) => "rejected",
        (_, Some(Outcome::GiveUp(_))) => "failed",
        _ => "retry",
    }
}

impl Attempt {
    pub(super) fn json(&self) -> Value {
        let mut json = json!({
            "id": self.id, "eventId": self.event_id, "ref": self.event_ref, "offset": self.event_ref.offset.0,
            "events": self.events, "attempt": self.number, "time": format_time(self.at_ms),
            "durationMs": self.duration_ms, "outcome": self.outcome,
        });
        match &self.response {
            Ok(status) => json["status"] = (*status).into(),
            Err(error) => json["error"] = error.as_str().into(),
        }
        json
    }

    /// Returns the attempt as an event, unless it delivered such an event: two webhooks that read each other's attempts
    /// would never stop.
    pub(super) fn event(
        &self,
        record: &Record,
        (event, topic): (&Identity, &str),
        response: &[u8],
        outcome: Option<&Outcome>,
    ) -> Option<Publish> {
        if event.kind == ATTEMPT_TYPE {
            return None;
        }
        let mut data = self.json();
        data["eventType"] = event.kind.as_str().into();
        data["topic"] = topic.into();
        if self.response.is_ok() {
            data["response"] = String::from_utf8_lossy(response).into();
        }
        if let Some(Outcome::Requeue { delay_ms }) = outcome.filter(|_| self.outcome == "retry") {
            data["retryAt"] = format_time(self.at_ms + self.duration_ms + delay_ms).into();
        }
        publish(record, ATTEMPT_TYPE, &self.event_id, self.outcome, data)
    }
}

/// Returns the event that announces that the server has disabled a subscription.
pub(super) fn disabled_event(record: &Record, reason: &str, at_ms: u64) -> Option<Publish> {
    let data = json!({"outcome": "disabled", "reason": reason, "time": format_time(at_ms)});
    publish(record, DISABLED_TYPE, record.id(), "disabled", data)
}

/// Filters see only attributes, so the webhook and the outcome are extensions too.
fn publish(record: &Record, kind: &str, subject: &str, outcome: &str, mut data: Value) -> Option<Publish> {
    let topic = Name::topic(record.spec.attempt_topic.as_deref()?).ok()?;
    data["webhook"] = record.id().into();
    let id = Uuid::now_v7().to_string();
    let source = format!("/v1/subscriptions/{}", record.id());
    let attributes = [
        (names::SPECVERSION, "1.0"),
        (names::ID, &id),
        (names::SOURCE, &source),
        (names::TYPE, kind),
        (names::DATACONTENTTYPE, "application/json"),
        // An event's id may fill its own frame's attributes. The data has all of it.
        (names::SUBJECT, &subject[..subject.floor_char_boundary(SUBJECT_BYTES_MAX)]),
        ("webhook", record.id()),
        ("outcome", outcome),
    ];
    let frame = Frame::build(FrameKind::Event, attributes, data.to_string().as_bytes(), &EVENT_LIMITS);
    Some(Publish::to_topic(topic, frame.ok()?))
}
