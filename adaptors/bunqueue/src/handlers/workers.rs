//! Worker registration, heartbeats and listing.
//!
//! `JobWorker::counts` holds a worker's active, processed and failed jobs, in that order.

use std::sync::Arc;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{JobRequest, JobWorker};
use uuid::Uuid;

use super::{Call, Pending};
use crate::codec::{MapWriter, put_array_header, put_string_array};
use crate::commands::{CommandError, Fields, Op};
use crate::limits::WORKER_ACTIVE_MS;
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_data};

fn count(fields: &Fields<'_>, name: &str) -> Option<u64> {
    fields.lenient_int(name).map(|count| u64::try_from(count).unwrap_or(0))
}

pub(super) fn worker(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let request = match call.op {
        Op::RegisterWorker => JobRequest::Register(JobWorker {
            id: fields
                .text("workerId")
                .filter(|id| !id.is_empty())
                .map_or_else(|| Uuid::now_v7().to_string().into(), Arc::from),
            name: Arc::from(fields.required_text("name")?),
            queues: fields.texts("queues")?.ok_or("queues is required")?.into_iter().map(Arc::from).collect(),
            concurrency: count(fields, "concurrency").unwrap_or(1),
            host: fields.text("hostname").map(Arc::from),
            process: count(fields, "pid").unwrap_or(0),
            since_ms: count(fields, "startedAt").unwrap_or(0),
            seen_ms: 0,
            counts: [0; 3],
        }),
        Op::Heartbeat => {
            let counts = ["activeJobs", "processed", "failed"].map(|name| count(fields, name));
            let has_counts = counts.iter().any(Option::is_some);
            let counts = has_counts.then(|| counts.map(Option::unwrap_or_default));
            JobRequest::WorkerHeartbeat(Arc::from(fields.required_text("id")?), counts)
        }
        Op::UnregisterWorker => JobRequest::Unregister(Arc::from(fields.required_text("workerId")?)),
        _ => JobRequest::Workers,
    };
    call.submit(request);
    Ok(())
}

pub(super) fn reply_workers(req_id: &ReqId, pending: &Pending, workers: &[JobWorker], out: &mut Outbound) {
    if pending.op == Op::RegisterWorker {
        return put_data(req_id, out, |map| {
            if let Some(worker) = workers.first() {
                map.text("workerId", &worker.id);
                put_worker(map, worker);
            }
        });
    }
    let sum = |count: fn(&JobWorker) -> u64| to_i64(workers.iter().map(count).sum());
    let now_ms = now_ms();
    let active = || workers.iter().filter(|worker| is_active(worker, now_ms));
    put_data(req_id, out, |map| {
        let buffer = map.name("workers");
        put_array_header(buffer, workers.len());
        for worker in workers {
            let mut entry = MapWriter::begin(buffer);
            entry.text("id", &worker.id);
            put_worker(&mut entry, worker);
            entry.int("uptime", to_i64(worker.seen_ms.saturating_sub(worker.since_ms)));
            entry.end();
        }
        let mut stats = map.map("stats");
        stats.int("total", to_i64(workers.len() as u64));
        stats.int("active", to_i64(active().count() as u64));
        stats.int("totalProcessed", sum(|worker| worker.counts[1]));
        stats.int("totalFailed", sum(|worker| worker.counts[2]));
        stats.int("activeJobs", sum(|worker| worker.counts[0]));
        stats.int("concurrencySlots", to_i64(active().map(|worker| worker.concurrency).sum()));
        stats.end();
    });
}

/// Returns whether the worker has sent a recent heartbeat.
pub(crate) fn is_active(worker: &JobWorker, now_ms: u64) -> bool {
    now_ms.saturating_sub(worker.seen_ms) < WORKER_ACTIVE_MS
}

fn put_worker(map: &mut MapWriter<'_>, worker: &JobWorker) {
    map.text("name", &worker.name);
    put_string_array(map.name("queues"), worker.queues.iter().map(|queue| &**queue));
    map.int("concurrency", to_i64(worker.concurrency));
    map.text("hostname", worker.host.as_deref().unwrap_or("unknown"));
    map.int("pid", to_i64(worker.process));
    map.text("status", "active");
    map.int("registeredAt", to_i64(worker.since_ms));
    map.int("lastSeen", to_i64(worker.seen_ms));
    map.int("activeJobs", to_i64(worker.counts[0]));
    map.int("processedJobs", to_i64(worker.counts[1]));
    map.int("failedJobs", to_i64(worker.counts[2]));
    map.nil("currentJob");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_active_for_30_seconds() {
        let worker = JobWorker {
            id: "w".into(),
            name: "w".into(),
            queues: Vec::new(),
            concurrency: 1,
            host: None,
            process: 0,
            since_ms: 0,
            seen_ms: 1000,
            counts: [0; 3],
        };
        assert_eq!([30_999, 31_000].map(|now_ms| is_active(&worker, now_ms)), [true, false]);
    }
}
