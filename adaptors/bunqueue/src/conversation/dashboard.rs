//! Dashboard commands. DashboardQueue combines the replies to several broker requests.

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    DeadFilter, DeadList, JobCounts, JobFigures, JobInfo, JobList, JobQueueFigures, JobReply, JobRequest,
    JobState, Name, Request,
};

use super::figures::{Sums, hundredths, put_storage, put_totals};
use super::{Beside, Call, Conversation, Waiting, is_active};
use crate::adaptor::data_of;
use crate::clock::now_ms;
use crate::codec::{MapWriter, put_list_head, put_texts};
use crate::commands::{Op, Refusal, any_queue};
use crate::job::ms;
use crate::limits::{DASHBOARD_DEAD_MAX, DASHBOARD_JOBS_MAX};
use crate::measures::{Histogram, MEASURES, Process};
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
    shown: String,
    queue: Name,
    /// The length of each job list, or `None` if the client did not request lists.
    jobs_max: Option<u32>,
    queue_figures: Option<JobQueueFigures>,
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
            (Some(max), at) if at < LISTS.len() => {
                let (_, state, held_back) = LISTS[at];
                let states = if held_back { Vec::new() } else { vec![state] };
                JobRequest::List(JobList { queue, states, held_back, offset: 0, max, descending: false })
            }
            _ => return None,
        })
    }
}

impl Conversation {
    pub(super) fn page(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let shown = fields.need_text("queue")?.to_owned();
        let queue = any_queue(fields)?.unwrap_or_else(|| Name::from_static("amq.no.such.queue"));
        let max = fields.lenient("jobsLimit").map_or(10, |max| u32::try_from(max.max(0)).unwrap_or(u32::MAX));
        let jobs_max = fields.is_truthy("includeJobs").then_some(max.min(DASHBOARD_JOBS_MAX));
        let (priorities, lists) = (Vec::new(), Vec::new());
        let page = Page { shown, queue, jobs_max, queue_figures: None, priorities, dead: None, lists };
        self.ask(call, Beside::Page(Box::new(page)), false, JobRequest::Figures);
        Ok(())
    }

    /// Adds a broker reply to the page, then requests the next part or sends the page.
    pub(super) fn next_part(
        &mut self,
        req_id: &ReqId,
        waiting: Waiting,
        reply: JobReply,
        out: &mut Outbound,
    ) {
        let Beside::Page(mut page) = waiting.with else { return };
        let queue = page.queue.clone();
        let next = match reply {
            JobReply::Figures(figures) => {
                page.queue_figures = figures.queues.into_iter().find(|own| own.name == queue);
                Some(JobRequest::Priorities(queue))
            }
            JobReply::Priorities(counts) => {
                page.priorities = counts;
                let (filter, offset) = (DeadFilter::default(), 0);
                Some(JobRequest::Dead(DeadList { queue, filter, offset, max: DASHBOARD_DEAD_MAX }))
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
        let Some(request) = next else { return put_page(req_id, &page, out) };
        let waiting = Waiting { op: Op::DashboardQueue, with: Beside::Page(page), told: None };
        let number = self.in_progress.start(req_id, waiting, false);
        out.request(number, Request::Job(Box::new(request)));
    }

    /// Replies to DashboardOverview or DashboardQueues.
    pub(super) fn overview(
        req_id: &ReqId,
        waiting: &Waiting,
        figures: &JobFigures,
        sums: &Sums,
        out: &mut Outbound,
    ) {
        put_data(req_id, out, |map| {
            if waiting.op == Op::DashboardQueues {
                put_queues(map, figures);
            } else {
                put_overview(map, figures, sums);
            }
            map.int("timestamp", ms(now_ms()));
        });
    }
}

fn put_queues(map: &mut MapWriter<'_>, figures: &JobFigures) {
    let buffer = map.name("queues");
    put_list_head(buffer, figures.queues.len());
    for queue in &figures.queues {
        let counts = queue.counts;
        let mut entry = MapWriter::begin(buffer);
        entry.text("name", &queue.name);
        entry.int("waiting", ms(counts.waiting));
        entry.int("prioritized", ms(counts.prioritized));
        entry.int("delayed", ms(counts.delayed));
        entry.int("active", ms(counts.active));
        entry.int("dlq", ms(counts.failed));
        entry.bool("paused", counts.is_paused);
        entry.end();
    }
}

fn put_overview(map: &mut MapWriter<'_>, figures: &JobFigures, sums: &Sums) {
    let mut stats = map.map("stats");
    stats.int("waiting", ms(sums.waiting));
    stats.int("active", ms(sums.active));
    stats.int("delayed", ms(sums.delayed));
    stats.int("completed", ms(sums.completed));
    stats.int("dlq", ms(sums.dead));
    put_totals(&mut stats, figures);
    stats.int("uptime", ms(figures.uptime_ms));
    stats.end();
    let mut rates = map.map("throughput");
    rates.number("pushPerSec", hundredths(figures.per_second.pushed));
    rates.number("pullPerSec", hundredths(figures.per_second.pulled));
    rates.number("completePerSec", hundredths(figures.per_second.completed));
    rates.number("failPerSec", hundredths(figures.per_second.failed));
    rates.end();
    put_latency(map);
    let resident_mb = ms(Process::now().resident_bytes / 1_048_576);
    let mut memory = map.map("memory");
    ["heapUsed", "heapTotal", "rss"].into_iter().for_each(|name| memory.int(name, resident_mb));
    memory.end();
    put_collections(map, figures, sums);
    put_workers(map, figures);
    let buffer = map.name("crons");
    put_list_head(buffer, figures.schedules.len());
    for schedule in &figures.schedules {
        let mut entry = MapWriter::begin(buffer);
        super::schedules::put_times(&mut entry, schedule);
        entry.end();
    }
    let mut storage = map.map("storage");
    put_storage(&mut storage, figures);
    storage.end();
}

fn put_latency(map: &mut MapWriter<'_>) {
    let all: [(&str, &Histogram); 3] =
        [("push", &MEASURES.push), ("pull", &MEASURES.pull), ("ack", &MEASURES.ack)];
    let mut latency = map.map("latency");
    let mut averages = latency.map("averages");
    all.iter().for_each(|(name, of)| averages.number(&format!("{name}Ms"), of.average_ms()));
    averages.end();
    let mut percentiles = latency.map("percentiles");
    for (name, of) in all {
        let mut map = percentiles.map(name);
        [50, 95, 99].into_iter().for_each(|p| map.number(&format!("p{p}"), of.percentile_ms(p)));
        map.end();
    }
    percentiles.end();
    latency.end();
}

/// Returns the sizes of bunqueue's in-memory collections. Those without an equivalent are 0.
pub(crate) fn collections(figures: &JobFigures, sums: &Sums) -> [(&'static str, u64); 15] {
    let queued = sums.waiting + sums.prioritized;
    [
        ("jobIndex", queued + sums.delayed + sums.active + sums.completed + sums.dead),
        ("completedJobs", sums.completed),
        ("jobResults", sums.completed),
        ("jobLogs", 0),
        ("customIdMap", 0),
        ("jobLocks", figures.locks),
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

fn put_collections(map: &mut MapWriter<'_>, figures: &JobFigures, sums: &Sums) {
    let mut map = map.map("collections");
    collections(figures, sums).into_iter().for_each(|(name, count)| map.int(name, ms(count)));
    map.end();
}

fn put_workers(map: &mut MapWriter<'_>, figures: &JobFigures) {
    let now_ms = now_ms();
    let active = figures.workers.iter().filter(|worker| is_active(worker, now_ms)).count();
    let mut workers = map.map("workers");
    workers.int("total", ms(figures.workers.len() as u64));
    workers.int("active", ms(active as u64));
    let buffer = workers.name("list");
    put_list_head(buffer, figures.workers.len());
    for worker in &figures.workers {
        let mut entry = MapWriter::begin(buffer);
        entry.text("id", &worker.id);
        entry.text("name", &worker.name);
        put_texts(entry.name("queues"), worker.queues.iter().map(|queue| &**queue));
        entry.int("lastSeen", ms(worker.seen_ms));
        entry.int("activeJobs", ms(worker.counts[0]));
        entry.int("processedJobs", ms(worker.counts[1]));
        entry.int("failedJobs", ms(worker.counts[2]));
        entry.end();
    }
    workers.end();
}

fn put_page(req_id: &ReqId, page: &Page, out: &mut Outbound) {
    let figures = page.queue_figures.as_ref();
    let counts = figures.map_or(JobCounts::default(), |figures| figures.counts);
    let [completed, died] = figures.map_or([0; 2], |figures| figures.ended);
    let ready = counts.waiting + counts.prioritized;
    let (waiting, prioritized, paused) =
        if counts.is_paused { (0, 0, ready) } else { (counts.waiting, counts.prioritized, 0) };
    put_data(req_id, out, |map| {
        map.text("name", &page.shown);
        let mut by = map.map("counts");
        for (name, count) in [
            ("waiting", waiting),
            ("prioritized", prioritized),
            ("delayed", counts.delayed),
            ("active", counts.active),
            ("completed", counts.completed),
            ("failed", counts.failed),
            ("waiting-children", counts.dependent),
            ("totalCompleted", completed),
            ("totalFailed", died),
            ("paused", paused),
        ] {
            by.int(name, ms(count));
        }
        by.end();
        map.bool("paused", counts.is_paused);
        let mut by = map.map("priorityCounts");
        page.priorities.iter().for_each(|(priority, count)| by.int(&priority.to_string(), ms(*count)));
        by.end();
        let dead = page.dead.as_deref().unwrap_or_default();
        let buffer = map.name("dlqPreview");
        put_list_head(buffer, dead.len());
        for info in dead {
            let mut entry = MapWriter::begin(buffer);
            entry.text("id", &info.job.id);
            let data = data_of(&info.frame);
            if !data.is_empty() {
                entry.raw("data", &data);
            }
            entry.int("attempts", i64::from(info.job.attempts));
            entry.int("createdAt", ms(info.job.created_ms));
            entry.end();
        }
        map.int("timestamp", ms(now_ms()));
        if page.jobs_max.is_some() {
            let mut jobs = map.map("jobs");
            for ((name, ..), list) in LISTS.iter().zip(&page.lists) {
                let buffer = jobs.name(name);
                put_list_head(buffer, list.len());
                list.iter().for_each(|info| put_summary(MapWriter::begin(buffer), info));
            }
            jobs.end();
        }
    });
}

fn put_summary(mut entry: MapWriter<'_>, info: &JobInfo) {
    let job = &info.job;
    entry.text("id", &job.id);
    entry.int("priority", i64::from(job.terms.priority));
    entry.int("createdAt", ms(job.created_ms));
    entry.int("runAt", ms(job.run_ms));
    entry.int("attempts", i64::from(job.attempts));
    entry.number("progress", job.progress);
    entry.end();
}
