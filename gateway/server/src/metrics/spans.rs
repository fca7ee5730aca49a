//! The counters of exported and dropped trace spans.

use super::samples::Samples;
use crate::otlp::SpanExporter;

pub(super) fn collect(samples: &mut Samples, exporter: Option<&SpanExporter>) {
    let totals = exporter.map(SpanExporter::totals).unwrap_or_default();
    samples.counter("spans_exported", "Trace spans that were sent to the collector", totals.exported);
    for (reason, count) in [
        ("rate_limited", totals.dropped.rate_limited),
        ("buffer_full", totals.dropped.buffer_full),
        ("rejected", totals.rejected),
        ("export_failed", totals.failed),
    ] {
        let help = "Trace spans that were dropped";
        samples.with_label("reason", reason, |samples| samples.counter("spans_dropped", help, count));
    }
}
