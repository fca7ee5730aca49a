//! Ends the clients of a standby that stops, hangs or dies. A hung standby leaves its links open, and with them the
//! messages and exclusive queues of its clients.
//!
//! The link of a killed standby closes just like that of a client that has left, but only the latter may delete an
//! auto-delete queue or count against a delivery limit. The session therefore sees the end of its link only after a
//! *probe*: an extra heartbeat, which a dead standby cannot echo.

use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::task;
use framegate_broker::lock::LockExt as _;
use futures_util::future::join3;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use crate::link::FLUSH_TIMEOUT;
use crate::listeners::AcceptedStream;
use crate::node::{LocalShard, Node};
use crate::shutdown::signalled;

/// A standby needs time to link again, however short the lease is.
const ABSENCE_MIN: Duration = Duration::from_secs(1);
/// The probes that are queued for a heartbeat link. Further ones wait.
pub(super) const PROBES_MAX: usize = 1024;
/// How long lost links are collected, so that they share one scan of the shard's connections.
const COLLECT_TIME: Duration = Duration::from_millis(20);

/// Is answered when the standby has echoed a later heartbeat, and dropped if it fails to.
pub(super) type Probe = oneshot::Sender<()>;

/// The state that the links of a shard's forwarded clients share.
#[derive(Default)]
pub(super) struct ClientLinks {
    opened: AtomicU64,
    /// The heartbeat links and their standbys, oldest first.
    heartbeats: Mutex<Vec<(String, mpsc::Sender<Probe>)>>,
    /// The links whose loss has yet to be reported to the broker.
    lost: Mutex<HashSet<NonZeroU64>>,
}

impl ClientLinks {
    /// Registers a heartbeat link until the receiver is dropped.
    pub(super) fn receive_probes(&self, standby: String) -> mpsc::Receiver<Probe> {
        let (sender, receiver) = mpsc::channel(PROBES_MAX);
        let mut heartbeats = self.heartbeats.locked();
        heartbeats.retain(|(_, sender)| !sender.is_closed());
        heartbeats.push((standby, sender));
        receiver
    }

    fn probes_of(&self, standby: &str) -> Option<mpsc::Sender<Probe>> {
        let heartbeats = self.heartbeats.locked();
        let newest = heartbeats.iter().rfind(|(name, sender)| name == standby && !sender.is_closed());
        newest.map(|(_, sender)| sender.clone())
    }
}

async fn is_alive(shard: &Weak<LocalShard>, standby: &str) -> bool {
    let probes = shard.upgrade().and_then(|shard| shard.standbys().client_links.probes_of(standby));
    let Some(probes) = probes else { return false };
    let (probe, echo) = oneshot::channel();
    probes.send(probe).await.is_ok() && echo.await.is_ok()
}

/// Tells the broker that the connections on `link` end through no fault of their client.
async fn report_lost(shard: &Weak<LocalShard>, link: NonZeroU64) {
    if let Some(shard) = shard.upgrade() {
        shard.standbys().client_links.lost.locked().insert(link);
    }
    sleep(COLLECT_TIME).await;
    let Some(shard) = shard.upgrade() else { return };
    // Locked during the scan, so that no link in the set ends before it is reported.
    let mut lost = shard.standbys().client_links.lost.locked();
    if lost.contains(&link) {
        for client in shard.state().get::<Connections>().summaries() {
            if let Some(connection) = client.broker_connection
                && client.endpoint.link.is_some_and(|link| lost.contains(&link))
            {
                shard.broker().report_gateway_lost(connection);
            }
        }
        *lost = HashSet::new();
    }
}

/// The signals that end one forwarded client.
pub(super) struct ClientSignals {
    /// Set when the shard drains or the standby stops.
    pub(super) stopping: watch::Receiver<bool>,
    /// Set when the standby has had no heartbeat link for one lease, and a stopped client has had time to read.
    pub(super) abandoned: watch::Receiver<bool>,
}

/// Watches `standby` until `stream`, the link of one of its clients, and every receiver of `abandoned` are dropped.
pub(super) fn watch_standby(
    node: &Node,
    shard: &Arc<LocalShard>,
    standby: String,
    stream: &mut AcceptedStream,
) -> ClientSignals {
    let [stopping, abandoned] = [false; 2].map(watch::Sender::new);
    let signals = ClientSignals { stopping: stopping.subscribe(), abandoned: abandoned.subscribe() };
    let (mut draining, absence_max) = (shard.draining(), node.lease().max(ABSENCE_MIN));
    let (departed, absent) =
        (shard.standbys().departed(&standby), shard.standbys().absent(standby.clone(), absence_max));
    let opened = shard.standbys().client_links.opened.fetch_add(1, Ordering::Relaxed);
    let (link, shard) = (NonZeroU64::MIN.saturating_add(opened), Arc::downgrade(shard));
    let ((end, ended), (release, released)) = (oneshot::channel(), oneshot::channel());
    stream.tcp().supervise(link, abandoned.subscribe(), async move {
        let _ = end.send(());
        let _ = released.await;
    });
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
            report_lost(&shard, link).await;
            abandoned.send_replace(true);
        };
        let probe = async {
            if ended.await.is_ok() && !is_alive(&shard, &standby).await {
                report_lost(&shard, link).await;
            }
            let _ = release.send(());
        };
        tokio::select! {
            _ = join3(stop, abandon, probe) => {}
            () = abandoned.closed() => {}
        }
    });
    signals
}
