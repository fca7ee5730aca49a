//! Dashboard commands. DashboardQueue combines the replies to several broker requests.

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{
    DlqFilter, DlqList, JobCounts, JobInfo, JobList, JobQueueStats, JobReply, JobRequest, JobState, JobStats,
    Name,
};

use super::stats::{JobSums, hundredths, put_storage, put_totals};
use super::{Call, InProgress, Pending, ReplyContext, is_active};
use crate::codec::{JobCodec, MapWriter, put_array_header, put_string_array};
use crate::commands::{CommandError, Op, lenient_queue};
use crate::limits::{DASHBOARD_DLQ_MAX, DASHBOARD_JOBS_MAX};
use crate::metrics::{Histogram, Metrics, Process};
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_data, put_error};

/// The job lists of a queue's page: name, state, and whether the list shows paused jobs.
const LISTS: [(&str, JobState, bool); 4] = [
    ("waiting", JobState::Waiting, false),
    ("active", JobState::Active, false),
    ("delayed", JobState::Delayed, false),
    ("paused", JobState::Waiting, true),
];

/// The data collected so far for a DashboardQueue reply.
#[derive(Debug)]
pub(super) struct Page {
    name: String,
    queue: Name,
    /// The length of each job list, or `None` if the client did not request lists.
    jobs_max: Option<u32>,
    queue_stats: Option<JobQueueStats>,
    priorities: Vec<(i32, u64)>,
    /// The first DLQ entries, once they have been fetched.
    dead: Option<Vec<JobInfo>>,
    lists: Vec<Vec<JobInfo>>,
}

impl Page {
    /// Returns the request for the next job list, or `None` if the page is complete.
    fn next(&self) -> Option<JobRequest> {
        let queue = self.queue.clone();
        Some(match (self.jobs_max, self.lists.len()) {
            (Some(max), index) if index < LISTS.len() => {
                let (_, state, shows_paused) = LISTS[index];
                let states = if shows_paused { Vec::new() } else { vec![state] };
                JobRequest::List(JobList {
                    queue,
                    states,
                    include_paused: shows_paused,
                    offset: 0,
                    max,
                    descending: false,
                })
            }
            _ => return None,
        })
    }
}

pub(super) fn queue_page(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let name = fields.required_text("queue")?.to_owned();
    // An invalid name is treated as an empty queue.
    let queue = lenient_queue(fields)?.unwrap_or_else(|| Name::from_static("amq.no.such.queue"));
    let max = fields.lenient_int("jobsLimit").map_or(10, |max| u32::try_from(max.max(0)).unwrap_or(u32::MAX));
    let jobs_max = fields.is_truthy("includeJobs").then_some(max.min(DASHBOARD_JOBS_MAX));
    let priorities = Vec::new();
    let lists = Vec::new();
    let page = Page { name, queue, jobs_max, queue_stats: None, priorities, dead: None, lists };
    call.submit_with(ReplyContext::Page(Box::new(page)), JobRequest::Stats);
    Ok(())
}

/// Adds a broker reply to the page, then requests the next part or sends the page.
pub(super) fn continue_page(
    in_progress: &mut InProgress,
    codec: &JobCodec,
    req_id: &ReqId,
    pending: Pending,
    reply: JobReply,
    out: &mut Outbound,
) {
    let ReplyContext::Page(mut page) = pending.context else { return };
    let queue = page.queue.clone();
    let next = match reply {
        JobReply::Stats(job_stats) => {
            page.queue_stats = job_stats.queues.into_iter().find(|entry| entry.name == queue);
            Some(JobRequest::Priorities(queue))
        }
        JobReply::Priorities(counts) => {
            page.priorities = counts;
            let filter = DlqFilter::default();
            let offset = 0;
            Some(JobRequest::ListDlq(DlqList { queue, filter, offset, max: DASHBOARD_DLQ_MAX }))
        }
        JobReply::Jobs(jobs) if page.dead.is_none() => {
            page.dead = Some(jobs);
            page.next()
        }
        JobReply::Jobs(jobs) => {
            page.lists.push(jobs);
            page.next()
        }
        _ => return put_error(req_id, "Internal server error", out),
    };
    let Some(request) = next else { return put_page(codec, req_id, &page, out) };
    let next = Pending { op: Op::DashboardQueue, context: ReplyContext::Page(page), event: None };
    in_progress.submit(req_id, next, request, out);
}

/// Replies to DashboardOverview or DashboardQueues.
pub(super) fn overview(
    metrics: &Metrics,
    req_id: &ReqId,
    pending: &Pending,
    job_stats: &JobStats,
    sums: &JobSums,
    out: &mut Outbound,
) {
    put_data(req_id, out, |map| {
        if pending.op == Op::DashboardQueues {
            put_queues(map, job_stats);
        } else {
            put_overview(metrics, map, job_stats, sums);
        }
        map.int("timestamp", to_i64(now_ms()));
    });
}

fn put_queues(map: &mut MapWriter<'_>, job_stats: &JobStats) {
    let buffer = map.name("queues");
    put_array_header(buffer, job_stats.queues.len());
    for queue in &job_stats.queues {
        let counts = queue.counts;
        let mut entry = MapWriter::begin(buffer);
        entry.text("name", &queue.name);
        entry.int("waiting", to_i64(counts.waiting));
        entry.int("prioritized", to_i64(counts.prioritized));
        entry.int("delayed", to_i64(counts.delayed));
        entry.int("active", to_i64(counts.active));
        entry.int("dlq", to_i64(counts.failed));
        entry.bool("paused", counts.is_paused);
        entry.end();
    }
}

fn put_overview(metrics: &Metrics, map: &mut MapWriter<'_>, job_stats: &JobStats, sums: &JobSums) {
    let mut stats = map.map("stats");
    stats.int("waiting", to_i64(sums.waiting));
    stats.int("active", to_i64(sums.active));
    stats.int("delayed", to_i64(sums.delayed));
    stats.int("completed", to_i64(sums.completed));
    stats.int("dlq", to_i64(sums.dead));
    put_totals(&mut stats, job_stats);
    stats.int("uptime", to_i64(job_stats.uptime_ms));
    stats.end();
    let mut rates = map.map("throughput");
    rates.number("pushPerSec", hundredths(job_stats.per_second.pushed));
    rates.number("pullPerSec", hundredths(job_stats.per_second.pulled));
    rates.number("completePerSec", hundredths(job_stats.per_second.completed));
    rates.number("failPerSec", hundredths(job_stats.per_second.failed));
    rates.end();
    put_latency(metrics, map);
    let resident_mb = to_i64(Process::now().resident_bytes / 1_048_576);
    let mut memory = map.map("memory");
    ["heapUsed", "heapTotal", "rss"].into_iter().for_each(|name| memory.int(name, resident_mb));
    memory.end();
    put_collections(map, job_stats, sums);
    put_workers(map, job_stats);
    let buffer = map.name("crons");
    put_array_header(buffer, job_stats.schedules.len());
    for schedule in &job_stats.schedules {
        let mut entry = MapWriter::begin(buffer);
        super::schedules::put_times(&mut entry, schedule);
        entry.end();
    }
    let mut storage = map.map("storage");
    put_storage(&mut storage, job_stats);
    storage.end();
}

fn put_latency(metrics: &Metrics, map: &mut MapWriter<'_>) {
    let histograms: [(&str, &Histogram); 3] =
        [("push", &metrics.push), ("pull", &metrics.pull), ("ack", &metrics.ack)];
    let mut latency = map.map("latency");
    let mut averages = latency.map("averages");
    histograms
        .iter()
        .for_each(|(name, histogram)| averages.number(&format!("{name}Ms"), histogram.average_ms()));
    averages.end();
    let mut percentiles = latency.map("percentiles");
    for (name, histogram) in histograms {
        let mut map = percentiles.map(name);
        [50, 95, 99].into_iter().for_each(|p| map.number(&format!("p{p}"), histogram.percentile_ms(p)));
        map.end();
    }
    percentiles.end();
    latency.end();
}

/// Returns the sizes of bunqueue's in-memory collections. Those without an equivalent are 0.
pub(crate) fn collections(job_stats: &JobStats, sums: &JobSums) -> [(&'static str, u64); 15] {
    let queued = sums.waiting + sums.prioritized;
    [
        ("jobIndex", queued + sums.delayed + sums.active + sums.completed + sums.dead),
        ("completedJobs", sums.completed),
        ("jobResults", sums.completed),
        ("jobLogs", 0),
        ("customIdMap", 0),
        ("jobLocks", job_stats.locks),
        ("clientJobs", 0),
        ("clientJobsTotal", sums.active),
        ("pendingDepChecks", 0),
        ("stalledCandidates", 0),
        ("processingTotal", sums.active),
        ("queuedTotal", queued),
        ("waitingDepsTotal", sums.dependent),
        ("temporalIndexTotal", queued + sums.delayed),
        ("delayedHeapTotal", sums.delayed),
    ]
}

fn put_collections(map: &mut MapWriter<'_>, job_stats: &JobStats, sums: &JobSums) {
    let mut map = map.map("collections");
    collections(job_stats, sums).into_iter().for_each(|(name, count)| map.int(name, to_i64(count)));
    map.end();
}

fn put_workers(map: &mut MapWriter<'_>, job_stats: &JobStats) {
    let now_ms = now_ms();
    let active = job_stats.workers.iter().filter(|worker| is_active(worker, now_ms)).count();
    let mut workers = map.map("workers");
    workers.int("total", to_i64(job_stats.workers.len() as u64));
    workers.int("active", to_i64(active as u64));
    let buffer = workers.name("list");
    put_array_header(buffer, job_stats.workers.len());
    for worker in &job_stats.workers {
        let mut entry = MapWriter::begin(buffer);
        entry.text("id", &worker.id);
        entry.text("name", &worker.name);
        put_string_array(entry.name("queues"), worker.queues.iter().map(|queue| &**queue));
        entry.int("lastSeen", to_i64(worker.seen_ms));
        entry.int("activeJobs", to_i64(worker.counts[0]));
        entry.int("processedJobs", to_i64(worker.counts[1]));
        entry.int("failedJobs", to_i64(worker.counts[2]));
        entry.end();
    }
    workers.end();
}

fn put_page(codec: &JobCodec, req_id: &ReqId, page: &Page, out: &mut Outbound) {
    let job_stats = page.queue_stats.as_ref();
    let counts = job_stats.map_or(JobCounts::default(), |job_stats| job_stats.counts);
    let [completed, failed] = job_stats.map_or([0; 2], |job_stats| job_stats.ended);
    let ready = counts.waiting + counts.prioritized;
    let (waiting, prioritized, paused) =
        if counts.is_paused { (0, 0, ready) } else { (counts.waiting, counts.prioritized, 0) };
    put_data(req_id, out, |map| {
        map.text("name", &page.name);
        let mut section = map.map("counts");
        for (name, count) in [
            ("waiting", waiting),
            ("prioritized", prioritized),
            ("delayed", counts.delayed),
            ("active", counts.active),
            ("completed", counts.completed),
            ("failed", counts.failed),
            ("waiting-children", counts.dependent),
            ("totalCompleted", completed),
            ("totalFailed", failed),
            ("paused", paused),
        ] {
            section.int(name, to_i64(count));
        }
        section.end();
        map.bool("paused", counts.is_paused);
        let mut section = map.map("priorityCounts");
        page.priorities
            .iter()
            .for_each(|(priority, count)| section.int(&priority.to_string(), to_i64(*count)));
        section.end();
        let dead = page.dead.as_deref().unwrap_or_default();
        let buffer = map.name("dlqPreview");
        put_array_header(buffer, dead.len());
        for info in dead {
            let mut entry = MapWriter::begin(buffer);
            entry.text("id", &info.job.id);
            let data = codec.data(&info.frame).unwrap_or_default();
            if !data.is_empty() {
                entry.raw("data", &data);
            }
            entry.int("attempts", i64::from(info.job.attempts));
            entry.int("createdAt", to_i64(info.job.created_ms));
            entry.end();
        }
        map.int("timestamp", to_i64(now_ms()));
        if page.jobs_max.is_some() {
            let mut jobs = map.map("jobs");
            for ((name, ..), list) in LISTS.iter().zip(&page.lists) {
                let buffer = jobs.name(name);
                put_array_header(buffer, list.len());
                list.iter().for_each(|info| put_summary(MapWriter::begin(buffer), info));
            }
            jobs.end();
        }
    });
}

fn put_summary(mut entry: MapWriter<'_>, info: &JobInfo) {
    let job = &info.job;
    entry.text("id", &job.id);
    entry.int("priority", i64::from(job.options.priority));
    entry.int("createdAt", to_i64(job.created_ms));
    entry.int("runAt", to_i64(job.run_ms));
    entry.int("attempts", i64::from(job.attempts));
    entry.number("progress", job.progress);
    entry.end();
}
