//! Builds dashboard events for commands that emit no job event.

use framegate_broker::{JobReply, Schedule, Timing};
use serde_json::{Map, Value, json};

use super::audience::Audience;
use super::hub::Hub;
use crate::codec::to_bounded_json;
use crate::commands::{Fields, Op};

/// Event data captured from a command, to be published if the command succeeds.
#[derive(Debug, Clone)]
pub(crate) struct CommandEvent {
    op: Op,
    data: Map<String, Value>,
}

/// The commands that emit an event. Each pair holds a command field and its name in the event.
#[rustfmt::skip]
const FIELDS: &[(Op, &[(&str, &str)])] = &[
    (Op::Drain, &[("queue", "queue")]),
    (Op::Clean, &[("queue", "queue"), ("state", "state")]),
    (Op::Obliterate, &[("queue", "queue")]),
    (Op::RetryDlq, &[("queue", "queue"), ("jobId", "jobId")]),
    (Op::PurgeDlq, &[("queue", "queue")]),
    (Op::Cron, &[]),
    (Op::CronDelete, &[("name", "name")]),
    (Op::RegisterWorker, &[]),
    (Op::Heartbeat, &[("id", "workerId")]),
    (Op::UnregisterWorker, &[("workerId", "workerId")]),
    (Op::RateLimit, &[("queue", "queue"), ("limit", "max"), ("duration", "duration"), ("ttl", "ttl")]),
    (Op::RateLimitClear, &[("queue", "queue")]),
    (Op::SetConcurrency, &[("queue", "queue"), ("limit", "concurrency")]),
    (Op::ClearConcurrency, &[("queue", "queue")]),
    (Op::SetStallConfig, &[("queue", "queue"), ("config", "config")]),
    (Op::SetDlqConfig, &[("queue", "queue"), ("config", "config")]),
    (Op::Update, &[("id", "jobId")]),
    (Op::ChangePriority, &[("id", "jobId"), ("priority", "newPriority")]),
    (Op::Promote, &[("id", "jobId")]),
    (Op::Discard, &[("id", "jobId")]),
    (Op::MoveToDelayed, &[("id", "jobId"), ("delay", "delay")]),
    (Op::ChangeDelay, &[("id", "jobId"), ("delay", "newDelay")]),
    (Op::Pull, &[("queue", "queue")]),
    (Op::PullBatch, &[("queue", "queue")]),
    (Op::PushBatch, &[("queue", "queue")]),
];

/// Captures the event data of a command, or returns `None` if it emits no event.
pub(crate) fn capture(op: Op, fields: &Fields<'_>) -> Option<Box<CommandEvent>> {
    let (_, mapping) = FIELDS.iter().find(|(candidate, _)| *candidate == op)?;
    let data = mapping
        .iter()
        .filter_map(|(field, name)| Some(((*name).to_owned(), to_bounded_json(fields.raw(field)?)?)));
    Some(Box::new(CommandEvent { op, data: data.collect() }))
}

/// Publishes the event of a successful command.
pub(crate) fn emit_command_event(hub: &Hub, audience: Audience, event: &CommandEvent, reply: &JobReply) {
    let mut data = event.data.clone();
    let mut put = |name: &str, value: Value| drop(data.insert(name.to_owned(), value));
    let name = match (event.op, reply) {
        (Op::Drain, JobReply::Count(count)) if *count > 0 => {
            put("count", (*count).into());
            "queue:drained"
        }
        (Op::Clean, JobReply::Removed(ids)) if !ids.is_empty() => {
            put("count", ids.len().into());
            "queue:cleaned"
        }
        (Op::Obliterate, _) => {
            hub.forget_queue(data.get("queue").and_then(Value::as_str).unwrap_or_default());
            hub.emit("queue:obliterated", Value::Object(data.clone()));
            "queue:removed"
        }
        (Op::RetryDlq, JobReply::Count(count)) if *count > 0 => {
            put("count", (*count).into());
            if event.data.contains_key("jobId") { "dlq:retried" } else { "dlq:retry-all" }
        }
        (Op::PurgeDlq, JobReply::Count(count)) if *count > 0 => {
            put("count", (*count).into());
            "dlq:purged"
        }
        (Op::Cron, JobReply::Schedules(schedules)) => {
            let Some(schedule) = schedules.first() else { return };
            data = schedule_data(schedule);
            if hub.is_new_schedule(&schedule.name) { "cron:created" } else { "cron:updated" }
        }
        (Op::CronDelete, JobReply::Count(1..)) => {
            hub.forget_schedule(data.get("name").and_then(Value::as_str).unwrap_or_default());
            "cron:deleted"
        }
        (Op::RegisterWorker, JobReply::Workers(workers)) => {
            let Some(worker) = workers.first() else { return };
            put("workerId", (&*worker.id).into());
            put("name", (&*worker.name).into());
            put("queues", worker.queues.iter().map(|queue| &**queue).collect());
            put("hostname", worker.host.as_deref().unwrap_or("unknown").into());
            put("pid", worker.process.into());
            "worker:connected"
        }
        (Op::Heartbeat, JobReply::Count(1..)) => "worker:heartbeat",
        (Op::UnregisterWorker, JobReply::Count(1..)) => "worker:disconnected",
        (Op::RateLimit, _) => "ratelimit:set",
        (Op::RateLimitClear, _) => "ratelimit:cleared",
        (Op::SetConcurrency, _) => "concurrency:set",
        (Op::ClearConcurrency, _) => "concurrency:cleared",
        (Op::SetStallConfig, _) => "config:stall-changed",
        (Op::SetDlqConfig, _) => "config:dlq-changed",
        (Op::Update, JobReply::Done) => "job:data-updated",
        (Op::ChangePriority, _) => "job:priority-changed",
        (Op::Promote, _) => "job:promoted",
        (Op::Discard, _) => "job:discarded",
        (Op::MoveToDelayed, _) => "job:moved-to-delayed",
        (Op::ChangeDelay, _) => "job:delay-changed",
        (Op::Pull | Op::PullBatch, JobReply::Pulled(jobs)) => match jobs.len() {
            0 => {
                let queue = data.get("queue").and_then(Value::as_str);
                return queue.into_iter().for_each(|queue| hub.on_empty_pull(queue));
            }
            1 => return,
            count => {
                put("count", count.into());
                "batch:pulled"
            }
        },
        (Op::PushBatch, JobReply::Pushed(ids)) if ids.len() > 1 => {
            let mut unique: Vec<&str> = ids.iter().map(|id| &**id).collect();
            unique.sort_unstable();
            unique.dedup();
            put("total", ids.len().into());
            put("inserted", unique.len().into());
            put("duplicates", (ids.len() - unique.len()).into());
            "batch:pushed"
        }
        _ => return,
    };
    hub.emit_to(audience, name, Value::Object(data));
}

fn schedule_data(schedule: &Schedule) -> Map<String, Value> {
    let timing = match &schedule.what.timing {
        Timing::Every(ms) => ("every", json!(ms)),
        Timing::Pattern { text, .. } => ("pattern", json!(&**text)),
    };
    let fields = [
        ("name", json!(&*schedule.name)),
        ("queue", json!(schedule.what.queue.as_str())),
        timing,
        ("nextRun", json!(schedule.next_ms)),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
