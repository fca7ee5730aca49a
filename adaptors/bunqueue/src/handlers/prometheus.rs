//! The Prometheus exposition. It uses bunqueue's metric names, so that existing dashboards and alerts work.

use std::fmt::{Display, Write as _};

use framegate_adaptor_api::util::now_ms;
use framegate_broker::{JobCounts, JobStats};

use super::hello::VERSION;
use super::is_active;
use super::stats::JobSums;
use crate::limits::PROMETHEUS_QUEUES_MAX;
use crate::metrics::{Histogram, Metrics, Process, Transport};

/// Metrics of scheduled backups, which are not supported and always report 0.
const BACKUP_METRICS: [(&str, &str, &str); 14] = [
    ("enabled", "gauge", "Whether scheduled backups are enabled"),
    ("scheduler_running", "gauge", "Whether the backup scheduler is running"),
    ("in_progress", "gauge", "Whether a backup is in progress"),
    ("interval_seconds", "gauge", "Backup interval in seconds"),
    ("retention", "gauge", "Number of backups retained"),
    ("attempts_total", "counter", "Total backup attempts"),
    ("successes_total", "counter", "Total successful backups"),
    ("failures_total", "counter", "Total failed backups"),
    ("overlap_rejections_total", "counter", "Total backups rejected due to overlap"),
    ("consecutive_failures", "gauge", "Number of consecutive backup failures"),
    ("last_success_timestamp_seconds", "gauge", "When the last backup succeeded, or zero"),
    ("last_failure_timestamp_seconds", "gauge", "When the last backup failed, or zero"),
    ("last_duration_seconds", "gauge", "Duration of the last backup in seconds"),
    ("last_size_bytes", "gauge", "Size of the last backup"),
];

/// A writer for the text exposition format.
#[derive(Default)]
struct Exposition(String);

impl Exposition {
    fn header(&mut self, name: &str, kind: &str, help: &str) {
        let gap = if self.0.is_empty() { "" } else { "\n" };
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{gap}# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn metric(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.header(name, kind, help);
        let _ = writeln!(self.0, "{name} {value}");
    }

    fn labelled(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{text}\"")).collect();
        let _ = writeln!(self.0, "{name}{{{}}} {value}", labels.join(","));
    }

    fn histogram(&mut self, suffix: &str, title: &str, histogram: &Histogram) {
        let name = format!("bunqueue_{suffix}_duration_seconds");
        self.header(&name, "histogram", &format!("{title} operation latency in seconds"));
        for (bound, count) in histogram.cumulative_buckets() {
            let bound = bound.map_or_else(|| "+Inf".to_owned(), |bound| bound.to_string());
            self.labelled(&format!("{name}_bucket"), &[("le", &bound)], count);
        }
        let _ = writeln!(self.0, "{name}_sum {}\n{name}_count {}", histogram.sum_s(), histogram.count());
    }
}

/// Renders all metrics.
pub(crate) fn render(metrics: &Metrics, stats: &JobStats, sums: &JobSums) -> String {
    let mut page = Exposition::default();
    for (suffix, help, count) in [
        ("waiting", "Number of jobs waiting in queue", sums.waiting),
        ("prioritized", "Number of prioritized jobs (priority > 0)", sums.prioritized),
        ("delayed", "Number of delayed jobs", sums.delayed),
        ("active", "Number of jobs being processed", sums.active),
        ("dlq", "Number of jobs in dead letter queue", sums.dead),
        ("completed", "Number of completed jobs", sums.completed),
    ] {
        page.metric(&format!("bunqueue_jobs_{suffix}"), "gauge", help, count);
    }
    let totals = stats.totals;
    for (suffix, count) in [
        ("pushed", totals.pushed),
        ("pulled", totals.pulled),
        ("completed", totals.completed),
        ("failed", totals.failed),
    ] {
        page.metric(
            &format!("bunqueue_jobs_{suffix}_total"),
            "counter",
            &format!("Total jobs {suffix}"),
            count,
        );
    }
    page.metric("bunqueue_uptime_seconds", "gauge", "Server uptime in seconds", stats.uptime_ms / 1000);
    let crons = stats.schedules.len();
    page.metric("bunqueue_cron_jobs_registered", "gauge", "Number of registered cron jobs", crons);
    write_worker_metrics(&mut page, stats);
    let (hooks, enabled) = metrics.webhook_counts();
    page.metric("bunqueue_webhooks_registered", "gauge", "Number of registered webhooks", hooks);
    page.metric("bunqueue_webhooks_enabled", "gauge", "Number of enabled webhooks", enabled);
    let full = u8::from(stats.full_since_ms.is_some());
    page.metric("bunqueue_storage_degraded", "gauge", "Whether persistent storage is degraded", full);
    page.metric(
        "bunqueue_storage_disk_full",
        "gauge",
        "Whether persistent storage reported a full disk",
        full,
    );
    let process = Process::now();
    for (suffix, help) in [
        ("heap_used", "Process memory in use, in bytes"),
        ("heap_total", "Process memory, in bytes"),
        ("resident_memory", "Process resident memory size in bytes"),
    ] {
        page.metric(&format!("bunqueue_process_{suffix}_bytes"), "gauge", help, process.resident_bytes);
    }
    let exported = write_queue_metrics(&mut page, stats);
    page.header("bunqueue_build_info", "gauge", "Build and runtime identity");
    page.labelled("bunqueue_build_info", &[("bun_version", ""), ("version", VERSION)], 1);
    page.metric("process_cpu_seconds_total", "counter", "Total process CPU time in seconds", process.cpu_s);
    let started_s = now_ms().saturating_sub(stats.uptime_ms) as f64 / 1e3;
    let help = "Start time of the process since the Unix epoch in seconds";
    page.metric("process_start_time_seconds", "gauge", help, started_s);
    let resident = process.resident_bytes;
    page.metric("process_resident_memory_bytes", "gauge", "Resident memory size in bytes", resident);
    page.metric("process_heap_bytes", "gauge", "Process heap size in bytes", resident);
    page.header("bunqueue_connections", "gauge", "Current server connections by bounded transport");
    for transport in [Transport::Tcp, Transport::WebSocket, Transport::Events] {
        let count = metrics.connections(transport);
        page.labelled("bunqueue_connections", &[("transport", transport.name())], count);
    }
    let omitted = stats.queues.len() - exported;
    let help = "Queue names included in labelled Prometheus series";
    page.metric("bunqueue_queue_metrics_exported", "gauge", help, exported);
    let help = "Queue names omitted by the Prometheus cardinality limit";
    page.metric("bunqueue_queue_metrics_omitted", "gauge", help, omitted);
    for (suffix, kind, help) in BACKUP_METRICS {
        page.metric(&format!("bunqueue_backup_{suffix}"), kind, help, 0);
    }
    page.histogram("push", "Push", &metrics.push);
    page.histogram("pull", "Pull", &metrics.pull);
    page.histogram("ack", "Ack", &metrics.ack);
    page.0
}

fn write_worker_metrics(page: &mut Exposition, stats: &JobStats) {
    let workers = &stats.workers;
    let now_ms = now_ms();
    let active = || workers.iter().filter(|worker| is_active(worker, now_ms));
    let [active_jobs, processed, failed] =
        [0_usize, 1, 2].map(|index| workers.iter().map(|worker| worker.counts[index]).sum::<u64>());
    let slots = active().map(|worker| worker.concurrency).sum();
    for (name, kind, help, count) in [
        ("workers_registered", "gauge", "Number of registered workers", workers.len() as u64),
        ("workers_active", "gauge", "Number of active workers", active().count() as u64),
        ("worker_active_jobs", "gauge", "Number of jobs currently processed by workers", active_jobs),
        ("worker_concurrency_slots", "gauge", "Configured worker concurrency capacity", slots),
        ("workers_processed_total", "counter", "Total jobs processed by workers", processed),
        ("workers_failed_total", "counter", "Total jobs failed by workers", failed),
    ] {
        page.metric(&format!("bunqueue_{name}"), kind, help, count);
    }
}

/// Writes the per-queue series and returns the number of queues included.
fn write_queue_metrics(page: &mut Exposition, stats: &JobStats) -> usize {
    let exported = stats.queues.iter().take(PROMETHEUS_QUEUES_MAX);
    type Count = fn(&JobCounts) -> u64;
    let states: [(&str, &str, Count); 5] = [
        ("waiting", "waiting", |counts| counts.waiting),
        ("prioritized", "prioritized", |counts| counts.prioritized),
        ("delayed", "delayed", |counts| counts.delayed),
        ("active", "active", |counts| counts.active),
        ("dlq", "DLQ", |counts| counts.failed),
    ];
    for (state, title, count) in states {
        let name = format!("bunqueue_queue_jobs_{state}");
        page.header(&name, "gauge", &format!("Number of {title} jobs per queue"));
        for queue in exported.clone() {
            let label = queue.name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            page.labelled(&name, &[("queue", &label)], count(&queue.counts));
        }
    }
    exported.count()
}
