//! Ends the clients of a standby that stops or hangs. A hung standby leaves its links open, and with them the
//! messages and exclusive queues of its clients.

use std::time::Duration;

use framegate_adaptor_api::task;
use futures_util::future::join;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::link::FLUSH_TIMEOUT;
use crate::node::{LocalShard, Node};
use crate::shutdown::signalled;

/// A standby needs time to link again, however short the lease is.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// The signals that end one forwarded client.
pub(super) struct ClientSignals {
    /// Set when the shard drains or the standby stops.
    pub(super) stopping: watch::Receiver<bool>,
    /// Set when the standby has had no heartbeat link for one lease, and a stopped client has had time to read.
    pub(super) abandoned: watch::Receiver<bool>,
}

/// Watches `standby` until every receiver of `abandoned` is dropped.
pub(super) fn watch_standby(node: &Node, shard: &LocalShard, standby: String) -> ClientSignals {
    let [stopping, abandoned] = [false; 2].map(watch::Sender::new);
    let signals = ClientSignals { stopping: stopping.subscribe(), abandoned: abandoned.subscribe() };
    let (mut draining, absence_max) = (shard.draining(), node.lease().max(ABSENCE_MIN));
    let (departed, absent) =
        (shard.standbys().departed(&standby), shard.standbys().absent(standby, absence_max));
    task::spawn(async move {
        let stop = async {
            tokio::select! {
                () = departed => {}
                () = signalled(&mut draining) => {}
            }
            stopping.send_replace(true);
        };
        let abandon = async {
            absent.await;
            // The heartbeats end when either node stops, and the client may still be reading.
            if *stopping.borrow() {
                sleep(FLUSH_TIMEOUT).await;
            }
            abandoned.send_replace(true);
        };
        tokio::select! {
            _ = join(stop, abandon) => {}
            () = abandoned.closed() => {}
        }
    });
    signals
}
