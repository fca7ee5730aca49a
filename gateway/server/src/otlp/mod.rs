//! Exports the broker's spans to an OpenTelemetry collector over OTLP/HTTP.
//!
//! One task sends one batch at a time. While the collector is slow, spans wait in the tracer's bounded buffer, which
//! drops the excess, so no message ever waits for an export.

mod encode;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::task;
use framegate_adaptor_api::webhook::{AddressFilter, ConnectionPool, HttpClient, Sink, retry_after};
use framegate_broker::trace::{DroppedSpans, Span, Tracer};
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::config::Config;

const EXPORT_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_SPANS_MAX: usize = 512;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before each retry of a batch. `Retry-After` can extend it to `RETRY_DELAY_MAX`.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a stopping server waits for the last export.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Sends the spans of all shards of a node to one collector.
pub(crate) struct SpanExporter {
    tracer: Tracer,
    resource: Value,
    sink: Sink,
    headers: HeaderMap,
    client: HttpClient,
    pool: ConnectionPool,
    failure_log: LogLimit,
    exported: AtomicU64,
    failed: AtomicU64,
}

/// The numbers of spans since the server started.
#[derive(Default)]
pub(crate) struct SpanTotals {
    pub(crate) exported: u64,
    /// Spans in batches that the collector did not accept.
    pub(crate) failed: u64,
    /// Spans that never reached the exporter.
    pub(crate) dropped: DroppedSpans,
}

impl SpanExporter {
    /// Returns `None` if tracing is off.
    pub(crate) fn new(config: &Config) -> Option<Self> {
        let sink = config.tracing.sink()?;
        let mut headers = config.tracing.http_headers();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        // Only the operator chooses this URL, and collectors usually have a private address.
        let networks = ["0.0.0.0/0", "::/0"].iter().filter_map(|network| network.parse().ok());
        Some(Self {
            tracer: Tracer::new(config.tracing.spans_per_second_max),
            resource: encode::resource(config),
            sink,
            headers,
            client: HttpClient::new(AddressFilter::new(networks.collect()), REQUEST_TIMEOUT),
            pool: ConnectionPool::default(),
            failure_log: LogLimit::new(FAILURE_LOG_INTERVAL, 1),
            exported: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        })
    }

    pub(crate) fn tracer(&self) -> Tracer {
        self.tracer.clone()
    }

    pub(crate) fn totals(&self) -> SpanTotals {
        SpanTotals {
            exported: self.exported.load(Relaxed),
            failed: self.failed.load(Relaxed),
            dropped: self.tracer.dropped(),
        }
    }

    pub(crate) fn start(self: Arc<Self>) -> ExportTask {
        tracing::info!(collector = self.sink.authority.as_str(), "exporting traces");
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
            let result = self.export(spans).await;
            if let Err(reason) = &result
                && self.failure_log.acquire().is_some()
            {
                tracing::warn!(collector = self.sink.authority.as_str(), "cannot export spans: {reason}");
            }
            let counter = if result.is_ok() { &self.exported } else { &self.failed };
            counter.fetch_add(count as u64, Relaxed);
            if count < BATCH_SPANS_MAX {
                return;
            }
        }
    }

    /// Sends one batch, and retries after the failures that OTLP defines as temporary.
    async fn export(&self, spans: Vec<Span>) -> Result<(), String> {
        // Encoding a full batch takes milliseconds, which would delay this thread's connections.
        let resource = self.resource.clone();
        let encoded = task::run_blocking(move || encode::request(&resource, &spans)).await;
        let body = Bytes::from(encoded.map_err(|error| error.to_string())?);
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let request = self.client.send(&self.sink, Method::POST, &self.headers, body.clone(), &self.pool);
            let (reason, requested_delay) = match request.await {
                Ok(response) => {
                    let status = response.status;
                    let delay = retry_after(&response.headers, SystemTime::now());
                    response.drain().await;
                    let reason = format!("the collector answered {status}");
                    match status {
                        200..=299 => return Ok(()),
                        429 | 502..=504 => (reason, delay),
                        _ => return Err(reason),
                    }
                }
                Err(error) => (error.to_string(), None),
            };
            let delay = delays.next().ok_or(reason)?;
            sleep(requested_delay.unwrap_or_default().clamp(delay, RETRY_DELAY_MAX)).await;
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
