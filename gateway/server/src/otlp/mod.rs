//! Exports the broker's spans to an OpenTelemetry collector over OTLP/HTTP.
//!
//! One task sends one batch at a time. While the collector is slow, spans wait in the tracer's bounded buffer, which
//! drops the excess, so no message ever waits for an export.

mod collector;
mod json;
mod message;
mod protobuf;
mod tls;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::internal::task;
use framegate_broker::trace::{DroppedSpans, Span, Tracer};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use self::collector::Collector;
use self::message::{Answer, Resource};
use crate::config::{Config, OtlpProtocol};

const EXPORT_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_SPANS_MAX: usize = 512;
/// The delay before each retry of a batch. `Retry-After` can extend it to `RETRY_DELAY_MAX`.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a stopping server waits for the last export.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Sends the spans of all shards of a node to one collector.
pub(crate) struct SpanExporter {
    tracer: Tracer,
    resource: Arc<Resource>,
    collector: Collector,
    failure_log: LogLimit,
    /// Separate, so that a warning in every answer cannot hide a failure.
    answer_log: LogLimit,
    exported: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// The numbers of spans since the server started.
#[derive(Default)]
pub(crate) struct SpanTotals {
    pub(crate) exported: u64,
    /// Spans that the collector rejected in a partial success.
    pub(crate) rejected: u64,
    /// Spans in batches that the collector did not accept.
    pub(crate) failed: u64,
    /// Spans that never reached the exporter.
    pub(crate) dropped: DroppedSpans,
}

impl SpanExporter {
    /// Returns `None` if tracing is off.
    pub(crate) fn new(config: &Config) -> Option<Self> {
        Some(Self {
            collector: Collector::new(config)?,
            tracer: Tracer::new(config.tracing.spans_per_second_max),
            resource: Arc::new(message::resource(config)),
            failure_log: LogLimit::new(FAILURE_LOG_INTERVAL, 1),
            answer_log: LogLimit::new(FAILURE_LOG_INTERVAL, 1),
            exported: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        })
    }

    pub(crate) fn tracer(&self) -> Tracer {
        self.tracer.clone()
    }

    pub(crate) fn totals(&self) -> SpanTotals {
        SpanTotals {
            exported: self.exported.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            failed: self.failed.load(Relaxed),
            dropped: self.tracer.dropped(),
        }
    }

    pub(crate) fn start(self: Arc<Self>) -> ExportTask {
        tracing::info!(collector = self.collector.sink.authority.as_str(), "exporting traces");
        let (stop, mut stopped) = oneshot::channel();
        let task = task::spawn(async move {
            while timeout(EXPORT_INTERVAL, &mut stopped).await.is_err() {
                self.export_buffered().await;
            }
            self.export_buffered().await;
        });
        ExportTask { stop, task }
    }

    async fn export_buffered(&self) {
        loop {
            let spans = self.tracer.drain(BATCH_SPANS_MAX);
            let count = spans.len();
            if count == 0 {
                return;
            }
            self.record(count as u64, self.export(spans).await);
            if count < BATCH_SPANS_MAX {
                return;
            }
        }
    }

    /// Counts and logs the outcome of a batch of `count` spans.
    fn record(&self, count: u64, result: Result<Answer, String>) {
        let collector = self.collector.sink.authority.as_str();
        match result {
            Ok(Answer { rejected, message }) => {
                let rejected = rejected.min(count);
                self.exported.fetch_add(count - rejected, Relaxed);
                self.rejected.fetch_add(rejected, Relaxed);
                if (rejected > 0 || !message.is_empty()) && self.answer_log.acquire().is_some() {
                    let reason = if message.is_empty() { "it gave no reason" } else { message.as_str() };
                    tracing::warn!(collector, "the collector rejected {rejected} of {count} spans: {reason}");
                }
            }
            Err(reason) => {
                self.failed.fetch_add(count, Relaxed);
                if self.failure_log.acquire().is_some() {
                    tracing::warn!(collector, "cannot export spans: {reason}");
                }
            }
        }
    }

    /// Sends one batch, and retries after the failures that OTLP defines as temporary.
    async fn export(&self, spans: Vec<Span>) -> Result<Answer, String> {
        let encode = match self.collector.protocol {
            OtlpProtocol::Json => json::request,
            OtlpProtocol::Protobuf => protobuf::request,
        };
        // Encoding a full batch takes milliseconds, which would delay this thread's connections.
        let resource = Arc::clone(&self.resource);
        let encoded = task::run_blocking(move || encode(&resource, &spans)).await;
        let body = Bytes::from(encoded.map_err(|error| error.to_string())?);
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let failure = match self.collector.send(body.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let (requested, delay) = failure.retry_after.zip(delays.next()).ok_or(failure.reason)?;
            sleep(requested.clamp(delay, RETRY_DELAY_MAX)).await;
        }
    }
}

/// A running exporter.
pub(crate) struct ExportTask {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl ExportTask {
    /// Exports the remaining spans for up to `FLUSH_TIMEOUT`, and ends the task.
    pub(crate) async fn finish(self) {
        let Self { stop, mut task } = self;
        drop(stop);
        if timeout(FLUSH_TIMEOUT, &mut task).await.is_err() {
            task.abort();
            tracing::warn!("the last spans are dropped, because the collector did not accept them in time");
        }
    }
}
