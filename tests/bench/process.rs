//! Reads the CPU time and memory of a process tree from `/proc`.

use std::fs;

/// `USER_HZ`, the unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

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

    /// Returns the current resident memory.
    pub(crate) fn rss_kib(self) -> u64 {
        self.pids().iter().filter_map(|pid| read_status_field(*pid, "VmRSS:")).sum()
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
    Some(ticks / TICKS_PER_SECOND)
}

fn read_status_field(pid: u32, key: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|l| l.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}
