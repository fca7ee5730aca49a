//! Sizes the kernel's receive buffer for bursts, and reports the datagrams that do not fit it.

use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::MetadataExt as _;
use std::pin::pin;
use std::sync::Arc;

use framegate_adaptor_api::internal::DropReason;
use socket2::SockRef;
use tokio::sync::Notify;

use super::Shared;
use super::limits::{KERNEL_DROPS_INTERVAL, RECEIVE_BUFFER_BYTES};
use crate::shutdown::{blocking, until_signalled};

pub(super) fn enlarge(name: &str, socket: &std::net::UdpSocket) {
    let socket = SockRef::from(socket);
    let granted = socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES).and_then(|()| socket.recv_buffer_size());
    if !granted.is_ok_and(|bytes| bytes >= RECEIVE_BUFFER_BYTES) {
        tracing::info!(
            "{name}: the system limits the receive buffer; for large bursts, set net.core.rmem_max to \
             {RECEIVE_BUFFER_BYTES}"
        );
    }
}

/// Counts the kernel's drops after each notification of input, until the node stops. Only Linux reports them.
pub(super) async fn watch(shared: Arc<Shared>, received: Arc<Notify>) {
    let descriptor = shared.socket.as_raw_fd();
    let table = if shared.listener.plan.addr.is_ipv4() { "/proc/net/udp" } else { "/proc/net/udp6" };
    let count = pin!(async {
        let mut counted = 0;
        loop {
            received.notified().await;
            tokio::time::sleep(KERNEL_DROPS_INTERVAL).await;
            if let Some(drops) = blocking(move || read_drops(table, descriptor)).await
                && drops > counted
            {
                shared.count_dropped(None, DropReason::ReceiveBufferFull, drops - counted);
                let bytes = SockRef::from(&shared.socket).recv_buffer_size().unwrap_or_default();
                shared.report_limit("bytes in the receive buffer of a UDP listener", bytes);
                counted = drops;
            }
        }
    });
    let _: Option<()> = until_signalled(&mut shared.node.stopping.clone(), count).await;
}

/// Reads the column `drops` of the socket's row, which has its inode in the tenth column.
fn read_drops(table: &str, descriptor: RawFd) -> Option<u64> {
    let inode = std::fs::metadata(format!("/proc/self/fd/{descriptor}")).ok()?.ino().to_string();
    let rows = std::fs::read_to_string(table).ok()?;
    let row = rows.lines().find(|row| row.split_whitespace().nth(9) == Some(inode.as_str()))?;
    row.split_whitespace().next_back()?.parse().ok()
}
