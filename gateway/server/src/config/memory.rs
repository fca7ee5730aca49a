//! Derives the default memory budgets from the memory that the server may use.
//!
//! The budgets shrink in proportion until together they fit 60% of that memory. The rest is for connections, the
//! allocator, and the message that may exceed each budget so that any allowed size passes.

use std::fs;
use std::path::Path;

use bytesize::ByteSize;
use sysinfo::{MemoryRefreshKind, System};

use super::sections::{Config, LimitsSection};

/// The part of the memory that the default budgets may fill.
const BUDGETS_PERCENT: u128 = 60;
/// Below this, the budgets would be too small for ordinary requests.
pub(super) const MEMORY_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// Returns the sum of the budgets of a server with one shard.
fn total_bytes(limits: &LimitsSection) -> usize {
    // Unread deliveries may use as much as unfinished messages, and replay pages half as much as the rings.
    limits.index_bytes_max
        + 2 * limits.unfinished_bytes_max
        + limits.admission_bytes_max
        + limits.log_queue_bytes_max
        + limits.cache_bytes_max
        + limits.read_ahead_bytes_max
        + (limits.ring_bytes_max + limits.ring_bytes_max / 2)
        + limits.removed_result_bytes_max
}

/// Lowers the budgets to their shares of the memory. `is_set` tells the keys of `[limits]` that are configured.
pub(super) fn fit_budgets(config: &mut Config, is_set: impl Fn(&str) -> bool) {
    let limits = &mut config.limits;
    let Some((memory, _)) = available(limits) else { return };
    let room = u128::from(memory.max(MEMORY_BYTES_MIN)) * BUDGETS_PERCENT / 100;
    let total = total_bytes(&LimitsSection::default()) as u128;
    let fit = |bytes: usize, copies: u16| {
        let share = bytes as u128 * room / total / u128::from(copies.max(1));
        usize::try_from(share).map_or(bytes, |share| share.min(bytes))
    };
    for (key, bytes) in [
        ("index_bytes_max", &mut limits.index_bytes_max),
        ("unfinished_bytes_max", &mut limits.unfinished_bytes_max),
        ("admission_bytes_max", &mut limits.admission_bytes_max),
        ("cache_bytes_max", &mut limits.cache_bytes_max),
        ("read_ahead_bytes_max", &mut limits.read_ahead_bytes_max),
    ] {
        if !is_set(key) {
            *bytes = fit(*bytes, 1);
        }
    }
    if !is_set("log_queue_bytes_max") {
        // Admitted messages are in this queue too, and must not raise its alarm.
        let admitted = limits.admission_bytes_max.saturating_add(limits.message_bytes_max);
        let bytes = limits.log_queue_bytes_max;
        limits.log_queue_bytes_max = fit(bytes, 1).max(admitted).min(bytes);
    }
    // Each shard has the whole of these.
    for bytes in [&mut limits.ring_bytes_max, &mut limits.removed_result_bytes_max] {
        *bytes = fit(*bytes, config.shards);
    }
}

/// Logs the budgets, and the memory from which their defaults follow.
pub(crate) fn log_budgets(limits: &LimitsSection) {
    let size = |bytes: usize| ByteSize(bytes as u64).to_string();
    let (memory, source) = available(limits).unzip();
    tracing::info!(
        memory = memory.map(|bytes| ByteSize(bytes).to_string()),
        source,
        index_bytes_max = size(limits.index_bytes_max),
        unfinished_bytes_max = size(limits.unfinished_bytes_max),
        admission_bytes_max = size(limits.admission_bytes_max),
        log_queue_bytes_max = size(limits.log_queue_bytes_max),
        cache_bytes_max = size(limits.cache_bytes_max),
        read_ahead_bytes_max = size(limits.read_ahead_bytes_max),
        "memory budgets"
    );
}

/// Returns the bytes that the server may use and what limits them, unless the system does not tell.
fn available(limits: &LimitsSection) -> Option<(u64, &'static str)> {
    if let Some(bytes) = limits.memory_bytes {
        return Some((bytes, "limits.memory_bytes"));
    }
    let mut system = System::new();
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    let machine = Some(system.total_memory()).filter(|bytes| *bytes > 0)?;
    let container = system.cgroup_limits().map(|limits| limits.total_memory);
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let nested = nested_cgroup_limit(Path::new("/sys/fs/cgroup"), &membership);
    let cgroup = container.into_iter().chain(nested).min().filter(|bytes| *bytes < machine);
    Some(cgroup.map_or((machine, "machine"), |bytes| (bytes, "cgroup")))
}

/// Returns the lowest limit of the process's cgroup and its ancestors, such as a systemd unit's `MemoryMax`.
/// `membership` is the text of `/proc/self/cgroup`.
///
/// sysinfo reads only the root of the hierarchy, which in a container is the container's cgroup. Its
/// `Process::cgroup_limits` would replace this function, but needs version 0.39 and Rust 1.95.
fn nested_cgroup_limit(mount: &Path, membership: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, cgroup) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let read = |cgroup: &Path| fs::read_to_string(mount.join(controllers).join(cgroup).join(file)).ok();
        // Version 2 writes `max` for no limit.
        Path::new(cgroup).ancestors().filter_map(|cgroup| read(cgroup)?.trim().parse::<u64>().ok()).min()
    };
    membership.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::super::layers::{Flags, load_text};
    use super::*;

    const MIB: usize = 1 << 20;

    fn limits(text: &str) -> LimitsSection {
        load_text(text, &Flags::default()).expect("a configuration").0.limits
    }

    #[test]
    fn default_budgets_fill_three_fifths_of_the_memory_up_to_their_caps() {
        for memory_mib in [32, 256, 1024, 3000] {
            let text = format!("[limits]\nmemory_bytes = '{memory_mib}MiB'\nmessage_bytes_max = 4096");
            let total = total_bytes(&limits(&text));
            let expected = memory_mib * MIB * 3 / 5;
            assert!((expected - 16..=expected).contains(&total), "{total} bytes of {memory_mib} MiB");
        }
        let large = limits("limits.memory_bytes = '1TiB'");
        assert_eq!(LimitsSection { memory_bytes: None, ..large }, LimitsSection::default());
    }

    #[test]
    fn configured_budget_is_kept_even_if_it_equals_the_cap() {
        let derived = limits("limits.memory_bytes = '256MiB'");
        let text = "[limits]\nmemory_bytes = '256MiB'\nindex_bytes_max = '1GiB'\nlog_queue_bytes_max = 5";
        let expected = LimitsSection { index_bytes_max: 1024 * MIB, log_queue_bytes_max: 5, ..derived };
        assert_eq!(limits(text), expected);
    }

    #[test]
    fn log_queue_has_room_for_the_largest_message() {
        let limits = limits("limits.memory_bytes = '256MiB'");
        assert_eq!(limits.log_queue_bytes_max, limits.message_bytes_max + limits.admission_bytes_max);
    }

    #[test]
    fn shards_divide_the_rings_only_if_memory_is_short() {
        let rings = |shards: u16, memory: &str| {
            limits(&format!("shards = {shards}\nlimits.memory_bytes = '{memory}'")).broker().ring_bytes_max
        };
        assert_eq!(rings(4, "1GiB"), rings(1, "1GiB") / 4);
        assert_eq!(rings(4, "16GiB"), 64 * MIB);
    }

    #[test]
    fn memory_without_a_unit_is_refused_if_it_is_too_small() {
        let error = load_text("limits.memory_bytes = 256", &Flags::default()).expect_err("refused");
        assert!(error.to_string().contains("limits.memory_bytes = 256: must be from 33554432"), "{error}");
    }

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("system.slice/memory.max", "3000"),
            ("system.slice/a.service/memory.max", "max"),
            ("system.slice/b.service/memory.max", "2000"),
            ("user.slice/memory.max", "max"),
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/a/memory.limit_in_bytes", "1000"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        for (membership, expected) in [
            ("0::/system.slice/a.service\n", Some(3000)),
            ("0::/system.slice/b.service\n", Some(2000)),
            ("0::/user.slice\n", None),
            ("5:cpu,cpuacct:/system.slice\n4:memory:/a/b\n0::/\n", Some(1000)),
            ("", None),
        ] {
            assert_eq!(nested_cgroup_limit(mount.path(), membership), expected, "{membership}");
        }
    }
}
