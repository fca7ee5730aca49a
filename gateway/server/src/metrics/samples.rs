//! Collects the samples of a scrape, and encodes them grouped by name.

use std::fmt;

use framegate_broker::Histogram;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

pub(super) type Labels = Vec<(&'static str, String)>;

/// Collects samples in any order. The text format needs those of one name to be adjacent.
#[derive(Default)]
pub(super) struct Samples {
    samples: Vec<Sample>,
    /// The labels that new samples get.
    pub(super) labels: Labels,
}

struct Sample {
    name: String,
    help: String,
    labels: Labels,
    metric: Box<dyn EncodeMetric>,
}

impl Samples {
    pub(super) fn with_label(
        &mut self,
        name: &'static str,
        value: impl ToString,
        collect: impl FnOnce(&mut Self),
    ) {
        self.labels.push((name, value.to_string()));
        collect(self);
        self.labels.pop();
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, ConstGauge::new(value));
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, ConstCounter::new(value));
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.add(
            name,
            help,
            HistogramSnapshot { sum: histogram.sum_seconds(), buckets: histogram.buckets() },
        );
    }

    pub(super) fn add(&mut self, name: &str, help: &str, metric: impl EncodeMetric + 'static) {
        let name = name.to_owned();
        let help = help.to_owned();
        let labels = self.labels.clone();
        self.samples.push(Sample { name, help, labels, metric: Box::new(metric) });
    }

    pub(super) fn encode(mut self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        self.samples.sort_by(|a, b| a.name.cmp(&b.name));
        for samples in self.samples.chunk_by(|a, b| a.name == b.name) {
            let Some(first) = samples.first() else { continue };
            let mut family =
                encoder.encode_descriptor(&first.name, &first.help, None, first.metric.metric_type())?;
            if samples.iter().all(|sample| sample.labels.is_empty()) {
                first.metric.encode(family)?;
                continue;
            }
            for sample in samples {
                sample.metric.encode(family.encode_family(&sample.labels)?)?;
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
struct HistogramSnapshot {
    sum: f64,
    buckets: Vec<(f64, u64)>,
}

impl EncodeMetric for HistogramSnapshot {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // The encoder writes `f64::MAX` as `+Inf`.
        let buckets: Vec<_> =
            self.buckets.iter().map(|(bound, count)| (bound.min(f64::MAX), *count)).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// Escapes a label value, because the encoder writes values verbatim.
pub(super) fn escape_label(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}
