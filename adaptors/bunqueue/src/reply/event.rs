//! Encodes job events for clients that sent SubscribeEvents.

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobEvent, JobEventKind};

use crate::codec::JobCodec;
use crate::reply::job::to_i64;
use crate::reply::put_event;

pub(crate) fn put_job_event(codec: &JobCodec, event: &JobEvent, out: &mut Outbound) {
    let event_type = match &event.kind {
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
        JobEventKind::Aside(_) => return,
    };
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
                if let Some(data) =
                    event.frame.as_ref().map(|frame| codec.data(frame)).filter(|data| !data.is_empty())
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
            JobEventKind::Removed => map.text("prev", "waiting"),
            JobEventKind::Delayed(delay_ms) => map.int("delay", to_i64(*delay_ms)),
            _ => {}
        }
    });
}
