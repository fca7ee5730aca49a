//! The open-file limit and the ports file.
//!
//! Storage takes 64 descriptors per shard, and webhook and agent calls take an eighth of the limit. Clients get the
//! rest, and in a cluster each needs two. A configured `limits.connections_max` that does not fit is lowered.
//!
//! Some connections are reserved for HTTP requests. They are in addition to a configured limit where the descriptors
//! allow, and otherwise part of it.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

/// File descriptors per shard that no connection may use: for storage, the runtime and the standard streams.
const STORAGE_RESERVE: usize = 64;
/// An eighth of the open-file limit is reserved for outbound connections. A configured inbound limit may reduce
/// that to this many descriptors.
const OUTBOUND_RESERVE_MAX: usize = 4096;
/// The range of the default limits on clients. A server that cannot reach its lower end warns.
const CLIENTS_DEFAULT_MIN: usize = 10_000;
const CLIENTS_DEFAULT_MAX: usize = 1_000_000;
/// Subscribers cannot use a tenth of the connections, but within these bounds and never more than half.
const REQUEST_RESERVE_MIN: usize = 8;
const REQUEST_RESERVE_MAX: usize = 4096;
/// The clients of TCP protocols cannot use that reserve either, up to this size.
const HTTP_RESERVE_MAX: usize = 256;

/// How many connections may be open at once.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// From clients.
    pub(crate) inbound: usize,
    /// From HTTP clients, in addition to `inbound`.
    pub(crate) spare: usize,
    /// To webhook receivers and agents.
    pub(crate) outbound: usize,
}

/// The number of file descriptors that the process may open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenFileLimit(usize);

impl OpenFileLimit {
    /// Raises the soft limit of the process to the hard limit.
    pub(crate) fn raise() {
        if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
            tracing::warn!("cannot raise the open-file limit: {error}");
        }
    }

    /// Returns the limit in effect.
    pub(crate) fn current() -> Self {
        let soft = rlimit::Resource::NOFILE.get().ok().and_then(|(soft, _)| usize::try_from(soft).ok());
        Self(soft.unwrap_or(usize::MAX))
    }

    /// Returns the default of the limits on clients that need no descriptor of their own, such as HTTP/2 streams.
    pub(crate) fn clients_default(self) -> usize {
        self.0.clamp(CLIENTS_DEFAULT_MIN, CLIENTS_DEFAULT_MAX)
    }

    /// Divides the descriptors that storage does not need, lowering the configured inbound limit if needed.
    /// A node that `forwards` clients needs a second descriptor for each.
    pub(crate) fn divide(
        self,
        configured: Option<usize>,
        listening_sockets: usize,
        shards: u16,
        forwards: bool,
    ) -> ConnectionLimits {
        let connections = self.divide_quietly(configured, listening_sockets, shards, forwards);
        if connections.inbound < configured.unwrap_or(CLIENTS_DEFAULT_MIN) {
            let wanted = configured.map(|max| format!(", fewer than limits.connections_max = {max}"));
            tracing::warn!(
                "the open-file limit of {} allows {} connections{}; raise the hard limit (ulimit -Hn, LimitNOFILE=)",
                self.0,
                connections.inbound,
                wanted.unwrap_or_default()
            );
        }
        connections
    }

    /// Like [`Self::divide`], without the warning.
    pub(crate) fn divide_quietly(
        self,
        configured: Option<usize>,
        listening_sockets: usize,
        shards: u16,
        forwards: bool,
    ) -> ConnectionLimits {
        let Self(limit) = self;
        // Each accept loop has its own socket and may admit one connection above the limit.
        let sockets = limit.saturating_sub(STORAGE_RESERVE * usize::from(shards) + 2 * listening_sockets);
        let per_client = 1 + usize::from(forwards);
        let reserve = if configured.is_some() { (limit / 8).min(OUTBOUND_RESERVE_MAX) } else { limit / 8 };
        let available = (sockets.saturating_sub(reserve) / per_client).max(1);
        let inbound = available.min(configured.unwrap_or(CLIENTS_DEFAULT_MAX));
        let spare = http_reserve(inbound).min(available - inbound);
        let outbound = sockets.saturating_sub((inbound + spare) * per_client).max(1);
        ConnectionLimits { inbound, spare, outbound }
    }
}

/// Returns how many of the inbound connections may carry event streams, WebSockets and long polls.
pub(crate) fn subscriber_share(inbound: usize) -> usize {
    inbound - (inbound / 10).clamp(REQUEST_RESERVE_MIN, REQUEST_RESERVE_MAX).min(inbound / 2)
}

/// Returns how many connections only HTTP requests may use.
pub(crate) fn http_reserve(inbound: usize) -> usize {
    (inbound - subscriber_share(inbound)).min(HTTP_RESERVE_MAX)
}

/// Atomically writes the listeners' addresses as `{"name":"addr",...}`.
pub(crate) fn write_ports(path: &Path, bound: &[(String, String)]) -> std::io::Result<()> {
    let mut ports = BTreeMap::<&str, &str>::new();
    ports.extend(bound.iter().map(|(name, addr)| (name.as_str(), addr.as_str())));
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let mut file = std::fs::File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(&ports)?)?;
    file.write_all(b"\n")?;
    drop(file);
    std::fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_capped_only_by_a_low_open_file_limit() {
        for (limit, inbound, spare, outbound) in
            [(32, 1, 0, 1), (512, 364, 0, 64), (16_384, 10_000, 256, 6044)]
        {
            assert_eq!(
                OpenFileLimit(limit).divide(Some(10_000), 10, 1, false),
                ConnectionLimits { inbound, spare, outbound }
            );
        }
        assert_eq!(
            OpenFileLimit(512).divide(Some(10_000), 10, 2, true),
            ConnectionLimits { inbound: 150, spare: 0, outbound: 64 }
        );
    }

    #[test]
    fn default_limits_follow_the_open_file_limit() {
        for (limit, inbound, clients) in
            [(512, 364, 10_000), (65_536, 57_260, 65_536), (usize::MAX, 1_000_000, 1_000_000)]
        {
            let connections = OpenFileLimit(limit).divide(None, 10, 1, false);
            assert_eq!((connections.inbound, OpenFileLimit(limit).clients_default()), (inbound, clients));
            assert!(connections.outbound >= limit / 8, "{connections:?}");
        }
    }

    #[test]
    fn the_ports_file_is_json_and_replaces_an_older_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("ports.json");
        std::fs::write(&path, "old").expect("write");
        let bound =
            [("http".to_owned(), "127.0.0.1:1".to_owned()), ("amqp".to_owned(), "127.0.0.1:2".to_owned())];
        write_ports(&path, &bound).expect("write failed");
        let text = std::fs::read_to_string(&path).expect("read");
        assert_eq!(text, "{\"amqp\":\"127.0.0.1:2\",\"http\":\"127.0.0.1:1\"}\n");
        assert_eq!(std::fs::read_dir(dir.path()).expect("list").count(), 1);
    }
}
