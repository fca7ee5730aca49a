//! Detects dead HTTP/2 peers. hyper sends the pings, but its fixed timeout would also close a slow reader, which
//! finds a ping only behind the output in the socket buffers.

use std::time::Duration;

use framegate_adaptor_api::internal::LAST_OUTPUT_TIMEOUT;
use tokio::time::{Instant, sleep};

use super::detect::Output;

pub(super) const PING_INTERVAL: Duration = Duration::from_secs(60);
/// hyper's timeout, which is left for a peer that sends other frames but answers no ping.
pub(super) const PING_TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a peer may neither send nor read. It includes the time to answer a ping.
const SILENCE_MAX: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Completes once the peer has stopped sending and reading. A consumer with automatic acks gets longer, because closing
/// would discard acknowledged events.
pub(super) async fn peer_silent(output: &Output) {
    let mut alive_at = Instant::now();
    while alive_at.elapsed() < if output.has_consumer() { LAST_OUTPUT_TIMEOUT } else { SILENCE_MAX } {
        let was_blocked = output.is_unflushed();
        let written = output.written();
        sleep(CHECK_INTERVAL).await;
        // Only a full socket needs the peer to read before it accepts more.
        if output.take_has_input() || (was_blocked && output.written() > written) {
            alive_at = Instant::now();
        }
    }
}
