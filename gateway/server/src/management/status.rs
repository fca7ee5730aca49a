//! Reads the uptime and the resource usage of this node.

use framegate_management::{Listener, Node as NodeStatus};
use framegate_storage::ShardId;
use tokio::runtime::Handle;

use crate::cluster::redundancy;
use crate::listeners::Tls;
use crate::node::Node;

pub(crate) fn read(node: &Node) -> NodeStatus {
    let mut status = NodeStatus::new(&node.name);
    status.role = node.role().to_owned();
    status.uptime_ms = u64::try_from(node.started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let is_udp = |name: &str| node.listeners.iter().any(|l| l.plan.name == name && l.plan.udp.is_some());
    status.listeners =
        node.addresses.iter().map(|(name, addr)| Listener::new(name, addr, is_udp(name))).collect();
    for listener in &mut status.listeners {
        listener.certificate_expiry_ms = node.tls.get(listener.name.as_str()).and_then(Tls::expiry_ms);
    }
    status.memory_bytes = process_status("VmRSS:").map(|kibibytes| kibibytes * 1024);
    status.process_id = Some(std::process::id());
    status.processors = std::thread::available_parallelism().ok().map(|count| count.get() as u64);
    status.threads = process_status("Threads:");
    status.threads_max = threads_max();
    status.tasks_queued =
        Handle::try_current().ok().map(|runtime| runtime.metrics().global_queue_depth() as u64);
    let tcp_listeners = node.listeners.iter().filter(|listener| listener.plan.udp.is_none());
    status.sockets_open = Some(tcp_listeners.map(|listener| listener.stats.open()).sum());
    status.descriptors_open = open_descriptors();
    status.descriptors_max = rlimit::Resource::NOFILE.get().ok().map(|(soft, _)| soft);
    for listener in &node.listeners {
        status.add_refusals(listener.stats.refusals());
    }
    status.add_refusals(node.budget.refusals());
    let mut free_min_bytes = None;
    for shard in node.shards.local() {
        status.add_shard(shard.index(), shard.broker());
        status.redundancy.extend(redundancy::read(node, &shard));
        let usage = shard.store().usage(ShardId(0));
        // The node shows the figures of the shard with the least space.
        if usage.free_bytes.is_some_and(|free| status.disk_free_bytes.is_none_or(|least| free < least)) {
            free_min_bytes = Some(shard.broker().admin().disk_free_min_bytes());
        }
        status.disk_used_bytes += usage.disk_bytes;
        status.disk_free_bytes = status.disk_free_bytes.into_iter().chain(usage.free_bytes).min();
    }
    status.disk_free_min_bytes = free_min_bytes.or(status.disk_free_min_bytes);
    status
}

fn process_status(label: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(label))?;
    value.split_whitespace().next()?.parse().ok()
}

fn threads_max() -> Option<u64> {
    let of_system: u64 = std::fs::read_to_string("/proc/sys/kernel/threads-max").ok()?.trim().parse().ok()?;
    let (of_user, _) = rlimit::Resource::NPROC.get().ok()?;
    Some(of_system.min(of_user))
}

fn open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2, the directory's size is the count, which avoids listing every connection.
    match std::fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(std::fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}
