//! Ends the clients of a standby that stops, hangs or dies. A hung standby leaves its links open, and with them the
//! messages and exclusive queues of its clients.
//!
//! A broken link closes just like that of a client that has left, and a frozen standby is as silent as a dead client.
//! Only the client's own failure may delete an auto-delete queue or count against a delivery limit. The end of a link
//! and a session's timeout therefore wait for a *ping*: an extra heartbeat, whose echo names the clients that have left.
//! After a stall, so does a request that takes messages or a session.
//!
//! The leases in an HTTP response outlive the link. Their expiry counts no delivery attempt if the
//! link is lost or the standby fails a ping that follows the response.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::{LinkLeases, task};
use framegate_broker::ConnectionId;
use framegate_broker::lock::LockExt as _;
use futures_util::future::join3;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Standbys;
use crate::link::FLUSH_TIMEOUT;
use crate::listeners::AcceptedStream;
use crate::node::{LocalShard, Node, Stalls};
use crate::shutdown::signalled;

/// A standby needs time to link again, however short the lease is.
const ABSENCE_MIN: Duration = Duration::from_secs(1);
/// The pings that are queued for a heartbeat link. Further ones wait.
pub(super) const PINGS_MAX: usize = 1024;
/// How long lost links are collected, so that they share one scan of the shard's connections.
const COLLECT_TIME: Duration = Duration::from_millis(20);

/// A standby that takes longer to echo a heartbeat has stalled.
pub(super) const ECHO_TIME_MAX: Duration = Duration::from_millis(500);
/// For this long after a stall, a client's timeout or disconnect is attributed to the stall.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
/// How long a request waits for the answer to a ping. By then, the end of its link has had time to arrive.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
/// The time in which a standby forwards a response before it is pinged. With [`ECHO_TIME_MAX`], this stays below the
/// shortest lease of a poll, which is one second.
const FORWARD_TIME: Duration = Duration::from_millis(200);

/// Is answered when the standby has echoed a later heartbeat, and dropped if it fails to. The answer is the time
/// since which the standby has been linked without a stall.
pub(super) type Ping = oneshot::Sender<Instant>;

struct ClientLink {
    standby: String,
    opened_at: Instant,
    /// Set once the standby has reported that the client has left. It marks the link as ending.
    client_left: Option<Box<dyn Send + Sync>>,
}

struct HeartbeatLink {
    standby: String,
    pings: mpsc::Sender<Ping>,
    stalls: Arc<Stalls>,
}

fn newest<'a>(heartbeats: &'a [HeartbeatLink], standby: &str) -> Option<&'a HeartbeatLink> {
    heartbeats.iter().rfind(|link| link.standby == standby && !link.pings.is_closed())
}

/// The state that the links of a shard's forwarded clients share.
#[derive(Default)]
pub(super) struct ClientLinks {
    open: Mutex<HashMap<NonZeroU64, ClientLink>>,
    /// The heartbeat links, oldest first.
    heartbeats: Mutex<Vec<HeartbeatLink>>,
    /// The links whose loss has yet to be reported to the broker.
    lost: Mutex<HashSet<NonZeroU64>>,
}

impl ClientLinks {
    /// Registers a heartbeat link until the receiver is dropped. Each echo is a beat of the returned stalls.
    pub(super) fn receive_pings(&self, standby: String) -> (mpsc::Receiver<Ping>, Arc<Stalls>) {
        let (pings, receiver) = mpsc::channel(PINGS_MAX);
        let stalls = Arc::new(Stalls::default());
        // These clients have outlived the standby's previous heartbeat link.
        if self.open.locked().values().any(|link| link.standby == standby) {
            stalls.record();
        }
        let mut heartbeats = self.heartbeats.locked();
        heartbeats.retain(|link| !link.pings.is_closed());
        heartbeats.push(HeartbeatLink { standby, pings, stalls: Arc::clone(&stalls) });
        (receiver, stalls)
    }

    /// Records a stall that a standby has reported.
    pub(super) fn record_stall(&self, standby: &str) {
        if let Some(heartbeat) = newest(&self.heartbeats.locked(), standby) {
            heartbeat.stalls.record();
        }
    }

    pub(super) fn set_client_left(&self, link: NonZeroU64, connections: Arc<Connections>) {
        if let Some(entry) = self.open.locked().get_mut(&link) {
            entry.client_left.get_or_insert_with(|| Box::new(connections.mark_link_ending(link)));
        }
    }

    /// Sends `standby` a heartbeat when polled, and returns whether it is echoed.
    pub(super) fn ping(&self, standby: &str) -> impl Future<Output = bool> + use<> {
        let pings = newest(&self.heartbeats.locked(), standby).map(|heartbeat| heartbeat.pings.clone());
        async move {
            let Some(pings) = pings else { return false };
            let (ping, echo) = oneshot::channel();
            pings.send(ping).await.is_ok() && echo.await.is_ok()
        }
    }

    /// Returns the way to ping the standby of a link, and when the link was opened.
    fn pings_of(&self, link: NonZeroU64) -> Option<(mpsc::Sender<Ping>, Instant)> {
        let open = self.open.locked();
        let heartbeats = self.heartbeats.locked();
        let link = open.get(&link)?;
        newest(&heartbeats, &link.standby).map(|heartbeat| (heartbeat.pings.clone(), link.opened_at))
    }
}

impl Standbys {
    /// Returns whether the standby that forwards `link` has recently stalled, or has no heartbeat link.
    pub(crate) fn has_stalled(&self, link: NonZeroU64) -> bool {
        let open = self.client_links.open.locked();
        let heartbeats = self.client_links.heartbeats.locked();
        let heartbeat = open.get(&link).and_then(|link| newest(&heartbeats, &link.standby));
        heartbeat.is_none_or(|heartbeat| heartbeat.stalls.is_recent())
    }
}

/// Pings the standby of `link`, and returns whether it has not just stalled, or `None` if it gives no answer.
async fn ping_standby(shard: &Weak<LocalShard>, link: NonZeroU64) -> Option<bool> {
    let (pings, opened_at) = shard.upgrade()?.standbys().client_links.pings_of(link)?;
    let (ping, echo) = oneshot::channel();
    pings.send(ping).await.ok()?;
    let since = echo.await.ok()?;
    Some(since <= opened_at || since.elapsed() > RECOVERY_TIME)
}

/// Waits until the standby of `link` has reported the clients that have left.
async fn wait_for_answer(shard: Weak<LocalShard>, link: NonZeroU64) {
    let deadline = Instant::now() + ANSWER_TIME_MAX;
    if timeout_at(deadline, ping_standby(&shard, link)).await == Ok(None) {
        sleep_until(deadline).await;
    }
}

/// Returns whether the client, and not its standby or the network, has ended `link`.
async fn has_client_left(shard: &Weak<LocalShard>, link: NonZeroU64) -> bool {
    ping_standby(shard, link).await == Some(true)
        && shard.upgrade().is_some_and(|shard| {
            shard
                .standbys()
                .client_links
                .open
                .locked()
                .get(&link)
                .is_some_and(|link| link.client_left.is_some())
        })
}

/// Treats a connection's timeout as a node failure, unless its standby has been passing on its input.
async fn check_timeout(shard: Weak<LocalShard>, link: NonZeroU64, connection: ConnectionId) {
    if timeout(ECHO_TIME_MAX, ping_standby(&shard, link)).await != Ok(Some(true))
        && let Some(shard) = shard.upgrade()
    {
        shard.broker().report_node_lost(connection);
    }
}

fn mark_uncounted(shard: &Weak<LocalShard>, leases: &LinkLeases) {
    if let Some(shard) = shard.upgrade() {
        shard.broker().excuse_leases(leases.take());
    }
}

/// Marks the leases that were sent on `link` as uncounted, unless its standby is still running after it has got them.
async fn check_leases(shard: &Weak<LocalShard>, link: NonZeroU64, leases: &LinkLeases) {
    if leases.is_empty() {
        return;
    }
    sleep(FORWARD_TIME).await;
    if !leases.is_empty() && timeout(ECHO_TIME_MAX, ping_standby(shard, link)).await != Ok(Some(true)) {
        mark_uncounted(shard, leases);
    }
}

/// Checks new leases, which may expire before the link of a frozen standby is given up. Never completes.
async fn watch_leases(shard: &Weak<LocalShard>, link: NonZeroU64, leases: &LinkLeases) {
    loop {
        leases.added().await;
        check_leases(shard, link, leases).await;
    }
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
                shard.broker().report_node_lost(connection);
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
    /// Where HTTP routes record the leases of their responses.
    pub(super) leases: LinkLeases,
}

/// Watches `standby` until `stream`, the link of one of its clients, and every receiver of `abandoned` are dropped.
pub(super) fn watch_standby(
    node: &Node,
    shard: &Arc<LocalShard>,
    standby: String,
    link: NonZeroU64,
    stream: &mut AcceptedStream,
) -> ClientSignals {
    let [stopping, abandoned] = [false; 2].map(watch::Sender::new);
    let leases = LinkLeases::default();
    let signals = ClientSignals {
        stopping: stopping.subscribe(),
        abandoned: abandoned.subscribe(),
        leases: leases.clone(),
    };
    let mut draining = shard.draining();
    let absence_max = node.lease().max(ABSENCE_MIN);
    let departed = shard.standbys().departed(&standby);
    let absent = shard.standbys().absent(standby.clone(), absence_max);
    let flush_timeout = FLUSH_TIMEOUT.max(Duration::from_millis(node.config.shutdown.grace_ms));
    let entry = ClientLink { standby, opened_at: Instant::now(), client_left: None };
    shard.standbys().client_links.open.locked().insert(link, entry);
    let checked = Arc::downgrade(shard);
    let connections = shard.state().get::<Connections>();
    connections.set_timeout_check(move |link, id| Box::pin(check_timeout(checked.clone(), link, id)));
    let asked = Arc::downgrade(shard);
    connections.set_node_query(move |link| Box::pin(wait_for_answer(asked.clone(), link)));
    let shard = Arc::downgrade(shard);
    let (end, ended) = oneshot::channel();
    let (release, released) = oneshot::channel();
    stream.tcp().supervise(link, abandoned.subscribe(), async move {
        let _ending = connections.mark_link_ending(link);
        let _ = end.send(());
        let _ = released.await;
    });
    task::spawn(async move {
        let is_lost = AtomicBool::new(false);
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
                sleep(flush_timeout).await;
            }
            is_lost.store(true, Ordering::Relaxed);
            report_lost(&shard, link).await;
            abandoned.send_replace(true);
        };
        let ping = async {
            if ended.await.is_ok() && !has_client_left(&shard, link).await {
                is_lost.store(true, Ordering::Relaxed);
                report_lost(&shard, link).await;
            }
            let _ = release.send(());
        };
        tokio::select! {
            _ = join3(stop, abandon, ping) => {}
            () = abandoned.closed() => {}
            () = watch_leases(&shard, link, &leases) => {}
        }
        if is_lost.load(Ordering::Relaxed) {
            mark_uncounted(&shard, &leases);
        } else {
            // After `Connection: close`, this node closes the link before the standby has read the response.
            check_leases(&shard, link, &leases).await;
        }
        if let Some(shard) = shard.upgrade() {
            let links = &shard.standbys().client_links;
            links.open.locked().remove(&link);
            links.lost.locked().remove(&link);
        }
    });
    signals
}
