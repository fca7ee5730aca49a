//! Builds dashboard events for commands that emit no job event.

use framegate_broker::{JobReply, Schedule, Timing};
use serde_json::{Map, Value, json};

use super::audience::Audience;
use super::hub::Hub;
use crate::codec::small_json;
use crate::commands::{Fields, Op};

/// Event data captured from a command, to be published if the command succeeds.
#[derive(Debug, Clone)]
pub(crate) struct Told {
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
    (Op::AddWebhook, &[("url", "url"), ("events", "events")]),
    (Op::RemoveWebhook, &[("webhookId", "id")]),
    (Op::SetWebhookEnabled, &[("id", "webhookId"), ("enabled", "enabled")]),
    (Op::Pull, &[("queue", "queue")]),
    (Op::PullBatch, &[("queue", "queue")]),
    (Op::PushBatch, &[("queue", "queue")]),
];

/// Captures the event data of a command, or returns `None` if it emits no event.
pub(crate) fn begun(op: Op, fields: &Fields<'_>) -> Option<Box<Told>> {
    let (_, wanted) = FIELDS.iter().find(|(own, _)| *own == op)?;
    let given =
        wanted.iter().filter_map(|(field, name)| Some(((*name).to_owned(), small_json(fields.raw(field)?)?)));
    Some(Box::new(Told { op, data: given.collect() }))
}

/// Publishes the event of a successful command.
pub(crate) fn done(hub: &Hub, audience: Audience, told: &Told, reply: &JobReply) {
    let mut data = told.data.clone();
    let mut put = |name: &str, value: Value| drop(data.insert(name.to_owned(), value));
    let name = match (told.op, reply) {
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
            hub.tell("queue:obliterated", Value::Object(data.clone()));
            "queue:removed"
        }
        (Op::RetryDlq, JobReply::Count(count)) if *count > 0 => {
            put("count", (*count).into());
            if told.data.contains_key("jobId") { "dlq:retried" } else { "dlq:retry-all" }
        }
        (Op::PurgeDlq, JobReply::Count(count)) if *count > 0 => {
            put("count", (*count).into());
            "dlq:purged"
        }
        (Op::Cron, JobReply::Schedules(made)) => {
            let Some(schedule) = made.first() else { return };
            data = scheduled(schedule);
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
        (Op::AddWebhook, JobReply::Pushed(ids)) => {
            let id = ids.first().and_then(|id| id.rsplit('/').next()).unwrap_or_default();
            put("id", id.into());
            "webhook:added"
        }
        (Op::RemoveWebhook, JobReply::Done) => "webhook:removed",
        (Op::SetWebhookEnabled, JobReply::Done) => match data.remove("enabled") {
            Some(Value::Bool(true)) => "webhook:enabled",
            _ => "webhook:disabled",
        },
        (Op::Pull | Op::PullBatch, JobReply::Pulled(jobs)) => match jobs.len() {
            0 => {
                let queue = data.get("queue").and_then(Value::as_str);
                return queue.into_iter().for_each(|queue| hub.came_back_empty(queue));
            }
            1 => return,
            count => {
                put("count", count.into());
                "batch:pulled"
            }
        },
        (Op::PushBatch, JobReply::Pushed(ids)) if ids.len() > 1 => {
            let mut own: Vec<&str> = ids.iter().map(|id| &**id).collect();
            own.sort_unstable();
            own.dedup();
            put("total", ids.len().into());
            put("inserted", own.len().into());
            put("duplicates", (ids.len() - own.len()).into());
            "batch:pushed"
        }
        _ => return,
    };
    hub.tell_to(audience, name, Value::Object(data));
}

fn scheduled(schedule: &Schedule) -> Map<String, Value> {
    let when = match &schedule.what.timing {
        Timing::Every(ms) => ("every", json!(ms)),
        timing @ Timing::Pattern { .. } => ("pattern", json!(timing.expression())),
    };
    let all = [
        ("name", json!(&*schedule.name)),
        ("queue", json!(schedule.what.queue.as_str())),
        when,
        ("nextRun", json!(schedule.next_ms)),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
