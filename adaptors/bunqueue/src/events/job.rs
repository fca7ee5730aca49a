//! Converts the broker's job events to dashboard events.

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobEvent, JobEventKind, JobNotification, Name, ScheduleOutcome};
use serde_json::{Map, Value, json};

use super::event::DashboardEvent;
use crate::adaptor::parse_fields;
use crate::codec::{JobCodec, to_json_lossy};
use crate::limits::JSON_BYTES_MAX;
use crate::reply::job::reason;
use crate::reply::{previous_state, put_job_event, take_payloads};

/// The error of an attempt that timed out.
const TIMEOUT: &str = "Job timeout exceeded";

/// Returns the dashboard events for a job event, in bunqueue's order.
pub(super) fn dashboard_events(codec: &JobCodec, event: &JobEvent) -> Vec<DashboardEvent> {
    let id = event.id.as_deref().unwrap_or_default();
    let queue = event.queue.as_str();
    let new_event = |name, data| DashboardEvent::new(name, event.at_ms, Some(event.queue.clone()), data);
    let mut extra_fields = Map::new();
    let mut put = |name: &str, value: Value| extra_fields.insert(name.to_owned(), value);
    let name = match &event.kind {
        JobEventKind::Pushed => "job:pushed",
        JobEventKind::Pulled => "job:active",
        JobEventKind::Completed(_) => "job:completed",
        JobEventKind::Failed { error, .. } => {
            if let Some(error) = error {
                put("error", (&**error).into());
            }
            "job:failed"
        }
        JobEventKind::Retried => {
            put("prev", "failed".into());
            "job:retried"
        }
        JobEventKind::Progress(progress, _) => {
            let is_integer = progress.fract() == 0.0;
            put("progress", if is_integer { (*progress as i64).into() } else { json!(progress) });
            "job:progress"
        }
        JobEventKind::Stalled { .. } => "job:stalled",
        JobEventKind::Removed => {
            put("prev", previous_state(event).into());
            "job:removed"
        }
        JobEventKind::Dependent => {
            put("prev", "active".into());
            "job:waiting-children"
        }
        JobEventKind::Delayed(delay_ms) => {
            put("delay", (*delay_ms).into());
            "job:delayed"
        }
        JobEventKind::Duplicated => "job:duplicated",
        JobEventKind::Paused => "job:paused",
        JobEventKind::Resumed => "job:resumed",
        JobEventKind::Notification(notification) => {
            let (name, data) = notification_event(queue, id, notification);
            return vec![new_event(name, data)];
        }
    };
    let mut data = json!({"queue": queue, "jobId": id});
    if let Some(data) = data.as_object_mut() {
        data.extend(extra_fields);
    }
    let primary = new_event(name, data).with_raw(tcp_json(codec, event));
    match &event.kind {
        JobEventKind::Paused => vec![new_event("queue:paused", json!({"queue": queue})), primary],
        JobEventKind::Resumed => vec![new_event("queue:resumed", json!({"queue": queue})), primary],
        JobEventKind::Duplicated => {
            let data = json!({"queue": queue, "jobId": id, "strategy": "default"});
            vec![primary, new_event("job:deduplicated", data)]
        }
        JobEventKind::Failed { error: Some(error), .. } if **error == *TIMEOUT => {
            vec![primary, new_event("job:timeout", json!({"jobId": id, "queue": queue}))]
        }
        _ => vec![primary],
    }
}

/// Returns the event name and payload for a notification, which only dashboards receive.
fn notification_event(queue: &str, id: &str, notification: &JobNotification) -> (&'static str, Value) {
    match notification {
        JobNotification::DeadLettered(cause) => {
            ("dlq:added", json!({"queue": queue, "jobId": id, "reason": reason(*cause)}))
        }
        JobNotification::ChildDied(parent, error) => {
            let error = error.as_deref().unwrap_or("Child job failed");
            (
                "flow:failed",
                json!({"parentJobId": &**parent, "failedChildId": id, "queue": queue, "error": error}),
            )
        }
        JobNotification::ChildrenDone(count) => {
            ("flow:completed", json!({"parentJobId": id, "queue": queue, "childrenCount": count}))
        }
        JobNotification::Expired(ttl_ms, age_ms) => {
            ("job:expired", json!({"queue": queue, "jobId": id, "ttl": ttl_ms, "age": age_ms}))
        }
        JobNotification::LockOver => ("job:lock-expired", json!({"jobId": id, "queue": queue})),
        JobNotification::AutoRetried => ("dlq:auto-retried", json!({"queue": queue, "count": 1})),
        JobNotification::Due(name, due) => match due {
            ScheduleOutcome::Made => ("cron:fired", json!({"name": &**name, "queue": queue})),
            ScheduleOutcome::Unserved => {
                ("cron:skipped", json!({"name": &**name, "queue": queue, "reason": "no-worker"}))
            }
            ScheduleOutcome::Refused(error) => {
                ("cron:missed", json!({"name": &**name, "queue": queue, "error": error}))
            }
        },
    }
}

/// Encodes the event as JSON, in the format of the TCP protocol.
fn tcp_json(codec: &JobCodec, event: &JobEvent) -> Option<String> {
    let mut out = Outbound::joined();
    put_job_event(codec, event, &mut out);
    to_json_lossy(parse_fields(&take_payloads(&mut out).pop()?).raw("event")?, JSON_BYTES_MAX)
}

/// Returns the event's queue if its counts may have changed.
pub(super) fn changed(event: &JobEvent) -> Option<&Name> {
    match event.kind {
        JobEventKind::Notification(JobNotification::Expired(..) | JobNotification::AutoRetried) => {
            Some(&event.queue)
        }
        JobEventKind::Notification(_) => None,
        _ => Some(&event.queue),
    }
}
