//! The two ends of the link on which a mirror reports to the shard's owner.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::mirror::Channel;
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::internal::{MirrorChannel, receive_values, send_values};
use framegate_adaptor_api::tokio::sync::mpsc;
use framegate_adaptor_api::tokio::time::{interval, sleep};
use framegate_adaptor_api::{HttpContext, tokio};

use super::messages::{Order, Report, Scope};
use super::outbox::Outbox;
use super::registry::NodeId;
use super::roster::Roster;
use super::{Membership, Uplink};
use crate::NAME;
use crate::limits::RELINK_DELAY;

/// The owner writes to an idle link this often, because only a write reveals that the node's host has restarted.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// With this many bytes of answers, the owner sends them before it applies the next report.
const FLUSH_BYTES: usize = 256 * 1024;

pub(crate) const MIRROR_CHANNEL: MirrorChannel = MirrorChannel {
    service: "mirror.pusher.1",
    run: |state, channel| Box::pin(run(state.get(), channel)),
    serve: |context, channel| Box::pin(serve(context, channel)),
    decline: |state| {
        let membership = state.get::<Membership>();
        membership.is_declined.store(true, Ordering::Release);
        membership.wake_sockets();
    },
};

/// Runs the node's end.
async fn run(membership: Arc<Membership>, Channel { mut incoming, outgoing, .. }: Channel) {
    let link = OwnerLink { membership, outbox: Arc::new(Outbox::new()) };
    let (reports, delay) = link.open();
    let settle = async {
        sleep(delay).await;
        link.membership.state.locked().rosters.values_mut().for_each(Roster::settle);
        pending::<()>().await;
    };
    tokio::select! {
        _ = link.send_reports(reports, &outgoing) => {}
        _ = link.follow_orders(&mut incoming) => {}
        () = settle => {}
    }
}

/// A node's link to the owner.
struct OwnerLink {
    membership: Arc<Membership>,
    outbox: Arc<Outbox<Report>>,
}

impl OwnerLink {
    /// Returns the reports of the existing subscriptions, and the time that other nodes have to send theirs.
    fn open(&self) -> (Vec<(Scope, Report)>, Duration) {
        self.membership.is_declined.store(false, Ordering::Release);
        let mut state = self.membership.state.locked();
        state.uplink = Uplink::Linked(Arc::clone(&self.outbox));
        let mut reports = Vec::new();
        for (scope, roster) in &mut state.rosters {
            reports.extend(roster.restore().map(|report| (scope.clone(), report)));
        }
        (reports, state.leave_delay.max(RELINK_DELAY))
    }

    async fn send_reports(&self, first: Vec<(Scope, Report)>, outgoing: &mpsc::Sender<Bytes>) -> Option<()> {
        send_values(outgoing, first).await?;
        loop {
            self.outbox.changed().await;
            send_values(outgoing, self.outbox.take()?).await?;
        }
    }

    async fn follow_orders(&self, incoming: &mut mpsc::Receiver<Bytes>) -> Option<()> {
        loop {
            for (scope, order) in receive_values::<(Scope, Order)>(incoming).await? {
                let needs_confirmation = matches!(order, Order::Terminate { .. });
                self.membership.state.locked().roster(&scope).apply(order);
                if needs_confirmation {
                    self.outbox.push(&scope, Report::Terminated);
                }
            }
        }
    }
}

impl Drop for OwnerLink {
    fn drop(&mut self) {
        self.membership.state.locked().uplink = Uplink::Unlinked;
    }
}

/// Runs the owner's end.
async fn serve(context: &HttpContext, Channel { mut incoming, outgoing, .. }: Channel) {
    let membership = context.state().get::<Membership>();
    let outbox = Arc::new(Outbox::new());
    let id = membership.state.locked().owner.add_node(Arc::clone(&outbox));
    let link = NodeLink { context, membership, id, outbox, outgoing };
    link.serve(&mut incoming).await;
}

/// The owner's link to a node. Dropping it removes the node's subscriptions.
struct NodeLink<'a> {
    context: &'a HttpContext,
    membership: Arc<Membership>,
    id: NodeId,
    outbox: Arc<Outbox<Order>>,
    outgoing: mpsc::Sender<Bytes>,
}

impl NodeLink<'_> {
    /// Reads no reports while orders wait to be sent, which limits the answers that a node can cause.
    async fn serve(&self, incoming: &mut mpsc::Receiver<Bytes>) -> Option<()> {
        let mut probes = interval(PROBE_INTERVAL);
        loop {
            tokio::select! {
                reports = receive_values::<(Scope, Report)>(incoming) => {
                    for (scope, report) in reports? {
                        self.apply(&scope, report);
                        if self.outbox.bytes() >= FLUSH_BYTES {
                            self.flush().await?;
                        }
                    }
                }
                () = self.outbox.changed() => self.flush().await?,
                _ = probes.tick() => self.outgoing.send(Bytes::new()).await.ok()?,
            }
        }
    }

    fn apply(&self, scope: &Scope, report: Report) {
        // A mirror has no schemas, so it cannot tell that the owner will refuse an event.
        if let Report::ClientEvent(event) = &report
            && let Ok(inbound) = event.decode(&*self.context.adaptors.resolve(NAME))
            && self.context.broker.violates_schema(&scope.vhost, &event.topic, &inbound.frame)
        {
            return;
        }
        self.membership.apply(&mut self.membership.state.locked(), self.id, scope, report);
    }

    async fn flush(&self) -> Option<()> {
        let orders = self.outbox.take()?;
        // A stopping owner does not report that clients leave, because they will return to the next one.
        if *self.context.stopping.borrow() {
            return Some(());
        }
        send_values(&self.outgoing, orders).await
    }
}

impl Drop for NodeLink<'_> {
    fn drop(&mut self) {
        let mut state = self.membership.state.locked();
        let leaves = state.owner.remove_node(self.id);
        let delay = state.leave_delay.max(RELINK_DELAY);
        self.membership.complete_leaves_after(&mut state, delay, leaves);
    }
}
