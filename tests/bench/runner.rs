//! Selects workloads and repeats them, alternating between the servers.

use std::io;
use std::time::Duration;

use crate::options::Options;
use crate::report::{Measurement, Runs, print_error};

/// Runs the workloads that `--only` selects. A failed workload fails the group, but the others still run.
pub(crate) fn each_workload<W>(
    options: &Options,
    workloads: &[W],
    name: impl Fn(&W) -> &str,
    mut run: impl FnMut(&W) -> io::Result<()>,
) -> io::Result<()> {
    let selected: Vec<&W> = workloads.iter().filter(|workload| options.selects(name(workload))).collect();
    if selected.is_empty() {
        let names: Vec<&str> = workloads.iter().map(&name).collect();
        let only = options.only.as_deref().unwrap_or_default();
        return Err(io::Error::other(format!("invalid --only {only:?}: expected part of one of {names:?}")));
    }
    let mut failed = Vec::new();
    for workload in selected {
        if let Err(error) = run(workload) {
            print_error(name(workload), &error);
            failed.push(name(workload));
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(io::Error::other(format!("failed workloads: {failed:?}"))) }
}

/// Measures each server `--runs` times in rotating order and prints the medians.
///
/// The first server is framegate, whose failure fails the workload. A peer's failed run is reported and
/// left out. Returns the runs of framegate and of each peer that completed any.
pub(crate) fn alternate<S>(
    options: &Options,
    path: &str,
    servers: &[S],
    mut measure: impl FnMut(&S) -> io::Result<Measurement>,
) -> io::Result<(Runs, Vec<Runs>)> {
    let mut runs = vec![Vec::new(); servers.len()];
    for round in 0..options.runs() {
        for turn in 0..servers.len() {
            let index = (round + turn) % servers.len();
            match measure(&servers[index]) {
                Ok(measurement) => runs[index].push(Measurement { path: path.to_owned(), ..measurement }),
                Err(error) if index == 0 => return Err(error),
                Err(error) => print_error(path, &io::Error::other(format!("a peer's run failed: {error}"))),
            }
        }
    }
    let mut runs = runs.into_iter().filter_map(Runs::new).inspect(Runs::print);
    let ours = runs.next().ok_or_else(|| io::Error::other("no run completed"))?;
    Ok((ours, runs.collect()))
}

/// Repeats a workload of fixed size until it has run for `duration`, and returns the totals.
pub(crate) fn repeat_for(
    duration: Duration,
    mut measure: impl FnMut() -> io::Result<Measurement>,
) -> io::Result<Measurement> {
    let mut total = measure()?;
    while total.seconds < duration.as_secs_f64() {
        let next = measure()?;
        total.count += next.count;
        total.seconds += next.seconds;
        total.cpu_seconds += next.cpu_seconds;
        total.peak_kib = total.peak_kib.max(next.peak_kib);
        total.latencies_us.extend(next.latencies_us);
    }
    Ok(total)
}

/// Fails if `work` takes longer than `limit`.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = tokio::time::timeout(limit, work).await;
    result.map_err(|_| io::Error::other(format!("timed out after {limit:?}")))?
}
