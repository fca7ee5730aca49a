//! Reads the CPU time and memory of a process tree from `/proc`.

use std::fs;
use std::time::Duration;

/// `USER_HZ`, the unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A process tree is idle if it uses at most `IDLE_CPU_SECONDS` within `IDLE_INTERVAL`.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CPU_SECONDS: f64 = 0.005;
const IDLE_INTERVALS_MAX: usize = 100;

/// A process and all its descendants.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessTree(pub(crate) u32);

impl ProcessTree {
    fn pids(self) -> Vec<u32> {
        let mut pids = vec![self.0];
        let mut index = 0;
        while let Some(pid) = pids.get(index) {
            pids.extend(children(*pid));
            index += 1;
        }
        pids
    }

    /// Returns the total user and system time.
    pub(crate) fn cpu_seconds(self) -> f64 {
        self.pids().iter().filter_map(|pid| read_cpu_seconds(*pid)).sum()
    }

    /// Waits up to ten seconds for the processes to become idle, so that their start or their cleanup after
    /// one run is not charged to the next.
    #[expect(clippy::disallowed_methods, reason = "the state of another process can only be polled")]
    pub(crate) fn wait_until_idle(self) {
        for _ in 0..IDLE_INTERVALS_MAX {
            let before = self.cpu_seconds();
            std::thread::sleep(IDLE_INTERVAL);
            if self.cpu_seconds() - before <= IDLE_CPU_SECONDS {
                return;
            }
        }
    }

    /// Sets the peak resident memory to the current value.
    pub(crate) fn reset_peak(self) {
        for pid in self.pids() {
            // The process may have exited.
            let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
        }
    }

    /// Returns the current resident memory.
    pub(crate) fn rss_kib(self) -> u64 {
        self.pids().iter().filter_map(|pid| read_status_field(*pid, "VmRSS:")).sum()
    }

    /// Returns the resident memory that no file backs.
    pub(crate) fn anonymous_kib(self) -> u64 {
        self.pids().iter().filter_map(|pid| read_status_field(*pid, "RssAnon:")).sum()
    }

    /// Returns the number of open sockets, including listeners.
    pub(crate) fn sockets(self) -> usize {
        let tables = self.pids().into_iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let files = tables.flatten().flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
        files.filter(|file| file.to_string_lossy().starts_with("socket:")).count()
    }

    /// Returns the peak resident memory.
    pub(crate) fn peak_kib(self) -> u64 {
        self.pids().iter().filter_map(|pid| read_status_field(*pid, "VmHWM:")).sum()
    }
}

/// Returns the children of all threads, because Linux lists them per thread.
fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists
        .flat_map(|list| list.split_whitespace().filter_map(|p| p.parse().ok()).collect::<Vec<u32>>())
        .collect()
}

fn read_cpu_seconds(pid: u32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The fields after the parenthesised command start at number 3. `utime` and `stime` are 14 and 15.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    // Both are lower bounds: ticks are truncated to 10 ms, and the scheduler's times omit exited threads.
    Some((ticks / TICKS_PER_SECOND).max(scheduled_seconds(pid)))
}

/// Returns the CPU time of the running threads, which the scheduler counts in nanoseconds.
fn scheduled_seconds(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    stats.filter_map(|stat| stat.split_whitespace().next()?.parse::<f64>().ok()).sum::<f64>() / 1e9
}

fn read_status_field(pid: u32, key: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|l| l.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}
