//! Prints results as JSON lines on standard output and as text on standard error.

use std::io;

use serde_json::json;

/// The result of one run of a workload.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measurement {
    /// The workload name.
    pub(crate) path: String,
    pub(crate) server: &'static str,
    /// Number of messages or deliveries.
    pub(crate) count: u64,
    /// Elapsed wall-clock time.
    pub(crate) seconds: f64,
    /// CPU seconds of the server.
    pub(crate) cpu_seconds: f64,
    /// Peak memory of the server in KiB.
    pub(crate) peak_kib: u64,
    /// Latencies in microseconds, unsorted.
    pub(crate) latencies_us: Vec<u32>,
    /// Further figures by their JSON key, including the percentiles that an external tool computed.
    pub(crate) figures: Vec<(&'static str, f64)>,
}

pub(crate) const RATE: &str = "rate_per_second";
pub(crate) const CPU: &str = "cpu_us_per_message";
pub(crate) const P50: &str = "p50_us";
pub(crate) const P99: &str = "p99_us";
/// The median latency in the last ten seconds of a run.
pub(crate) const FINAL_P50: &str = "final_p50_us";

impl Measurement {
    /// Returns the throughput in messages per second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.seconds
    }

    /// Returns the server CPU time per message, in microseconds.
    pub(crate) fn cpu_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.count as f64
    }

    /// Returns one of the further figures.
    pub(crate) fn figure(&self, key: &str) -> io::Result<f64> {
        let figure = self.figures.iter().find(|(name, _)| *name == key);
        figure.map(|(_, value)| *value).ok_or_else(|| io::Error::other(format!("the run has no {key}")))
    }

    pub(crate) fn print(&self) {
        Runs::from(self).print();
    }

    fn all_figures(&self) -> Vec<(&'static str, f64)> {
        let mut figures = vec![
            ("count", self.count as f64),
            ("seconds", self.seconds),
            (RATE, self.rate()),
            (CPU, self.cpu_us()),
            ("peak_rss_kib", self.peak_kib as f64),
        ];
        let mut latencies = self.latencies_us.clone();
        for (key, quantile) in [(P50, 0.5), (P99, 0.99), ("max_us", 1.0)] {
            figures.extend(percentile(&mut latencies, quantile).map(|value| (key, value)));
        }
        figures.extend(&self.figures);
        figures
    }
}

/// Returns a quantile of `values`, which it reorders.
pub(crate) fn percentile(values: &mut [u32], quantile: f64) -> Option<f64> {
    let index = ((values.len() as f64 * quantile) as usize).min(values.len().checked_sub(1)?);
    Some(f64::from(*values.select_nth_unstable(index).1))
}

pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some((values[(values.len() - 1) / 2] + upper) / 2.0)
}

/// The runs of one workload against one server. Each figure is the median of its own values.
#[derive(Debug)]
pub(crate) struct Runs {
    path: String,
    pub(crate) server: &'static str,
    figures: Vec<Vec<(&'static str, f64)>>,
}

impl From<&Measurement> for Runs {
    fn from(run: &Measurement) -> Self {
        Self { path: run.path.clone(), server: run.server, figures: vec![run.all_figures()] }
    }
}

impl Runs {
    /// Returns `None` if there are no runs.
    pub(crate) fn new(runs: Vec<Measurement>) -> Option<Self> {
        let (first, others) = runs.split_first()?;
        let mut all = Self::from(first);
        all.figures.extend(others.iter().map(Measurement::all_figures));
        Some(all)
    }

    /// Returns a figure of each run.
    pub(crate) fn values(&self, key: &str) -> Vec<f64> {
        self.figures.iter().flatten().filter(|(name, _)| *name == key).map(|(_, value)| *value).collect()
    }

    /// Returns the median of a figure, if the workload measures it.
    pub(crate) fn get(&self, key: &str) -> Option<f64> {
        median(self.values(key))
    }

    pub(crate) fn print(&self) {
        let mut object = json!({"path": self.path, "server": self.server});
        for (key, _) in &self.figures[0] {
            object[key] = json!(self.get(key));
        }
        for key in [RATE, CPU, P99, FINAL_P50].into_iter().filter(|key| self.get(key).is_some()) {
            object["runs"][key] = json!(self.values(key));
        }
        println!("{object}");
        let [rate, cpu] = [RATE, CPU].map(|key| self.get(key).unwrap_or(f64::NAN));
        let latency = self.get(P50).zip(self.get(P99));
        let latency = latency.map(|(p50, p99)| format!("  p50 {p50:.0} us  p99 {p99:.0} us"));
        let path = &self.path;
        let server = self.server;
        let latency = latency.unwrap_or_default();
        eprintln!("{path:<40} {server:<16} {rate:>10.0}/s {cpu:>8.2} us CPU{latency}");
    }

    /// Prints whether a figure stays within an absolute limit.
    pub(crate) fn check(&self, key: &str, at_most: f64) {
        if let Some(value) = self.get(key) {
            self.check_value(key, value, at_most);
        }
    }

    /// Prints whether a derived figure stays within an absolute limit.
    pub(crate) fn check_value(&self, metric: &str, value: f64, at_most: f64) {
        print_check(&self.path, metric, value, at_most);
    }

    /// Prints framegate's figures relative to a peer's. The targets do not apply to a baseline.
    pub(crate) fn compare(&self, peer: &Self, targets: RatioTargets) {
        // Only a baseline is named by a path.
        let targets = if peer.server.contains('/') { RatioTargets::NONE } else { targets };
        let mut object = json!({"path": self.path, "peer": peer.server});
        let mut parts = Vec::new();
        for (name, key, target) in [
            ("rate", RATE, targets.rate_min),
            ("cpu", CPU, targets.cpu_max),
            ("p50", P50, targets.p50_max),
            ("p99", P99, targets.p99_max),
        ] {
            let Some((ours, theirs)) = self.get(key).zip(peer.get(key)) else { continue };
            let ratio = ours / theirs;
            object[format!("{name}_ratio")] = json!(ratio);
            let mut part = format!("{name} ratio {ratio:.2}");
            if let Some(target) = target {
                let (bound, met) =
                    if key == RATE { ("at_least", ratio >= target) } else { ("at_most", ratio <= target) };
                object[format!("{name}_target")] = json!({bound: target, "result": verdict(met)});
                part += &format!(" ({} {target:.2}: {})", bound.replace('_', " "), verdict(met));
            }
            parts.push(part);
        }
        println!("{object}");
        eprintln!("{} against {}: {}", self.path, peer.server, parts.join(", "));
    }
}

/// Performance targets relative to a peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RatioTargets {
    pub(crate) rate_min: Option<f64>,
    pub(crate) cpu_max: Option<f64>,
    pub(crate) p50_max: Option<f64>,
    pub(crate) p99_max: Option<f64>,
}

impl RatioTargets {
    pub(crate) const NONE: Self = Self { rate_min: None, cpu_max: None, p50_max: None, p99_max: None };

    pub(crate) const fn rate(self, at_least: f64) -> Self {
        Self { rate_min: Some(at_least), ..self }
    }

    pub(crate) const fn cpu(self, at_most: f64) -> Self {
        Self { cpu_max: Some(at_most), ..self }
    }

    pub(crate) const fn p50(self, at_most: f64) -> Self {
        Self { p50_max: Some(at_most), ..self }
    }

    pub(crate) const fn p99(self, at_most: f64) -> Self {
        Self { p99_max: Some(at_most), ..self }
    }
}

/// Prints whether a value stays within an absolute limit.
pub(crate) fn print_check(path: &str, metric: &str, value: f64, at_most: f64) {
    let result = verdict(value <= at_most);
    println!(
        "{}",
        json!({"path": path, "metric": metric, "value": value, "at_most": at_most, "result": result})
    );
    eprintln!("{path}: {metric} {value:.2} (at most {at_most:.2}: {result})");
}

fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "missed" }
}

pub(crate) fn print_error(path: &str, error: &io::Error) {
    println!("{}", json!({"path": path, "error": error.to_string()}));
    eprintln!("{path}: {error}");
}
