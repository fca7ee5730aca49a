//! Detects dead HTTP/2 peers. hyper sends the pings, but its fixed timeout would also close a slow reader, which
//! finds a ping only behind the output in the socket buffers.
//!
//! A connection is closed after about 100 s without input or an answer to a ping. A peer with unread output gets up to
//! 128 s more, or 15 minutes if it consumes with automatic acks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use framegate_adaptor_api::sharding::Linger;
use tokio::time::{Instant, sleep};

use super::detect::Output;

pub(super) const PING_INTERVAL: Duration = Duration::from_secs(60);
/// hyper's timeout, which is left for a peer that sends other frames but answers no ping.
pub(super) const PING_TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a peer has to answer a ping once it has read it.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Completes if the peer has sent nothing, although it has had the time to read and answer a ping. A consumer with
/// automatic acks gets the time of the slowest reader, because closing would discard acknowledged events.
pub(super) async fn peer_silent(output: &Output, has_consumer: &AtomicBool) {
    let mut heard_at = Instant::now();
    let (mut unread, mut written, mut deadline) = (Linger::new(heard_at), 0, None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let (now, total) = (Instant::now(), output.written());
        unread.add(usize::try_from(total - written).unwrap_or(usize::MAX), now);
        written = total;
        let mut read_at = unread.deadline(now);
        if has_consumer.load(Ordering::Relaxed) {
            read_at = unread.extend(read_at);
        }
        if output.take_has_input() {
            (heard_at, deadline) = (now, None);
        } else if now >= heard_at + PING_INTERVAL && now >= *deadline.get_or_insert(read_at + PING_TIMEOUT) {
            return;
        }
    }
}
