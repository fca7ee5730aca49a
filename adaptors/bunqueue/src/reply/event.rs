//! Encodes job events for clients that sent SubscribeEvents.

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobEvent, JobEventKind};

use crate::codec::JobCodec;
use crate::commands::{CommandError, Fields, utf16_len};
use crate::limits::{EVENT_TYPE_UNITS_MAX, EVENT_TYPES_MAX};
use crate::reply::job::to_i64;
use crate::reply::put_event;

/// The `eventTypes` of a subscription. The default accepts every event.
#[derive(Debug, Default)]
pub(crate) struct EventFilter(Option<Box<[Box<str>]>>);

impl EventFilter {
    /// Parses the field. Unknown names are allowed, so that a client can name the events of a newer server.
    pub(crate) fn read(fields: &Fields<'_>) -> Result<Self, CommandError> {
        let is_name = |name: &&str| (1..=EVENT_TYPE_UNITS_MAX).contains(&utf16_len(name));
        match fields.texts("eventTypes") {
            Ok(None) => Ok(Self::default()),
            Ok(Some(names)) if (1..=EVENT_TYPES_MAX).contains(&names.len()) && names.iter().all(is_name) => {
                Ok(Self(Some(names.into_iter().map(Box::from).collect())))
            }
            _ => {
                Err(format!("eventTypes must be an array of 1 to {EVENT_TYPES_MAX} event type names").into())
            }
        }
    }

    pub(crate) fn accepts(&self, event: &JobEvent) -> bool {
        self.0.as_ref().is_none_or(|names| names.iter().any(|name| Some(&**name) == event_type(event)))
    }
}

/// Returns the `prev` of a `removed` event. bunqueue reports every unfinished job as waiting.
pub(crate) fn previous_state(event: &JobEvent) -> &'static str {
    if event.removes_completed_job() { "completed" } else { "waiting" }
}

/// Returns the `eventType`, or `None` for an event that only dashboards receive.
fn event_type(event: &JobEvent) -> Option<&'static str> {
    Some(match &event.kind {
        JobEventKind::Pushed => "pushed",
        JobEventKind::Pulled => "pulled",
        JobEventKind::Completed(_) => "completed",
        JobEventKind::Failed { .. } => "failed",
        JobEventKind::Retried => "retried",
        JobEventKind::Progress(..) => "progress",
        JobEventKind::Stalled { .. } => "stalled",
        JobEventKind::Removed => "removed",
        JobEventKind::Delayed(_) => "delayed",
        JobEventKind::Dependent => "waiting-children",
        JobEventKind::Duplicated => "duplicated",
        JobEventKind::Paused => "paused",
        JobEventKind::Resumed => "resumed",
        JobEventKind::Notification(_) => return None,
    })
}

pub(crate) fn put_job_event(codec: &JobCodec, event: &JobEvent, out: &mut Outbound) {
    let Some(event_type) = event_type(event) else { return };
    put_event(out, |map| {
        map.text("eventType", event_type);
        map.text("queue", &event.queue);
        map.text("jobId", event.id.as_deref().unwrap_or_default());
        map.int("timestamp", to_i64(event.at_ms));
        match &event.kind {
            JobEventKind::Completed(Some(result)) => map.raw("data", result),
            JobEventKind::Failed { error, is_final } => {
                if let Some(error) = error {
                    map.text("error", error);
                }
                if let Some(data) = event
                    .frame
                    .as_ref()
                    .and_then(|frame| codec.data(frame).ok())
                    .filter(|data| !data.is_empty())
                {
                    map.raw("data", &data);
                }
                map.bool("terminal", *is_final);
            }
            JobEventKind::Retried => map.text("prev", "failed"),
            JobEventKind::Dependent => map.text("prev", "active"),
            JobEventKind::Progress(progress, message) => {
                map.number("progress", *progress);
                let mut data = map.map("data");
                data.number("progress", *progress);
                data.text_or_nil("message", message.as_deref());
                data.end();
            }
            JobEventKind::Stalled { count, goes_on } => {
                let mut data = map.map("data");
                data.int("stallCount", i64::from(*count));
                data.text("action", if *goes_on { "retry" } else { "move_to_dlq" });
                data.end();
            }
            JobEventKind::Removed => map.text("prev", previous_state(event)),
            JobEventKind::Delayed(delay_ms) => map.int("delay", to_i64(*delay_ms)),
            _ => {}
        }
    });
}
