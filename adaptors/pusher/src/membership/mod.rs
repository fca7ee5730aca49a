//! Tracks who is subscribed to which channel, on all nodes.
//!
//! Each node has a *roster* of its own clients, and reports its changes to the shard's owner. The owner's *registry*
//! applies the limits, answers the HTTP API, causes the webhooks, and tells each node about the members of its
//! channels. A mirror's reports cross a link, and those of the owner's own clients are function calls.
//!
//! All changes happen under one lock, so clients and webhooks see them in the same order.

mod link;
mod messages;
mod outbox;
mod owner;
mod registry;
mod roster;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::{ConsumerId, Name};
use framegate_adaptor_api::tokio::runtime::Handle;
use framegate_adaptor_api::tokio::time::sleep;

pub(crate) use self::link::MIRROR_CHANNEL;
use self::messages::Report;
pub(crate) use self::messages::{Scope, SubscriptionId};
use self::outbox::Outbox;
use self::owner::Owner;
pub(crate) use self::registry::Counts;
use self::registry::{Leave, NodeId, Registry};
use self::roster::Roster;
use crate::limits::{DELAYED_LEAVES_MAX, LINK_BACKLOG_BYTES_MAX};
use crate::socket::Socket;
use crate::user::User;
use crate::webhook::{ClientEvent, Webhooks};

/// How a node reaches the owner.
#[derive(Default)]
enum Uplink {
    /// This is the owner.
    #[default]
    Local,
    Linked(Arc<Outbox<Report>>),
    /// The next link will report the current state.
    Unlinked,
}

#[derive(Default)]
struct State {
    uplink: Uplink,
    rosters: HashMap<Scope, Roster>,
    /// The connected clients, by the address of their socket.
    sockets: HashMap<usize, Arc<Socket>>,
    /// Empty on a mirror.
    owner: Owner,
    leave_delay: Duration,
}

impl State {
    fn roster(&mut self, scope: &Scope) -> &mut Roster {
        self.rosters.entry(scope.clone()).or_default()
    }

    fn follow_local_orders(&mut self) {
        for (scope, order) in self.owner.take_local_orders() {
            self.roster(&scope).apply(order);
        }
    }

    fn complete_leaves(&mut self, leaves: Vec<(Scope, Leave)>) {
        for (scope, leave) in leaves {
            self.owner.complete_leave(&scope, leave);
        }
        self.follow_local_orders();
    }
}

/// The subscribers of all apps of a shard or a mirror.
#[derive(Default)]
pub(crate) struct Membership {
    state: Mutex<State>,
    /// Set while the owner has no Pusher listener, as during a rolling update that adds or removes it.
    is_declined: AtomicBool,
}

impl Membership {
    pub(crate) fn start(&self, context: &HttpContext) {
        let mut state = self.state.locked();
        state.leave_delay = Duration::from_millis(context.broker.limits().leave_delay_ms);
        if context.broker.is_mirror() {
            state.uplink = Uplink::Unlinked;
        }
    }

    /// Sets the webhooks of all apps, by their ids.
    pub(crate) fn set_webhooks(&self, webhooks: HashMap<Name, Arc<Webhooks>>) {
        self.state.locked().owner.set_webhooks(webhooks);
    }

    pub(crate) fn add_socket(&self, socket: &Arc<Socket>) {
        self.state.locked().sockets.insert(Arc::as_ptr(socket).addr(), Arc::clone(socket));
    }

    pub(crate) fn remove_socket(&self, socket: &Arc<Socket>) {
        self.state.locked().sockets.remove(&Arc::as_ptr(socket).addr());
    }

    /// Makes every connection check whether it must close.
    pub(crate) fn wake_sockets(&self) {
        self.state.locked().sockets.values().for_each(|socket| socket.wake());
    }

    /// Returns whether clients must reconnect, so that they are forwarded to the owner.
    pub(crate) fn is_declined(&self) -> bool {
        self.is_declined.load(Ordering::Acquire)
    }

    /// Adds a subscriber, which is a `user` in a presence channel. Its socket is notified of the result.
    pub(crate) fn join(
        self: &Arc<Self>,
        scope: &Scope,
        channel: &Name,
        user: Option<&User>,
        socket: &Arc<Socket>,
        consumer: ConsumerId,
    ) -> SubscriptionId {
        let mut state = self.state.locked();
        let id = state.roster(scope).join(channel, user, socket, consumer);
        self.report(&mut state, scope, Report::Join(id.clone(), user.cloned()));
        id
    }

    /// Undoes a [`join`](Self::join). The others learn of it after the leave delay, unless the user returns.
    pub(crate) fn leave(self: &Arc<Self>, scope: &Scope, id: SubscriptionId) {
        let mut state = self.state.locked();
        state.roster(scope).leave(&id);
        self.report(&mut state, scope, Report::Leave(id));
    }

    pub(crate) fn sign_in(&self, scope: &Scope, user: &User, socket: &Arc<Socket>) {
        self.state.locked().roster(scope).add_user(user, socket);
    }

    pub(crate) fn sign_out(&self, scope: &Scope, user: &User, socket: &Arc<Socket>) {
        self.state.locked().roster(scope).remove_user(user, socket);
    }

    /// Passes a client event to the owner's webhooks. Returns `false` if it was dropped.
    pub(crate) fn report_client_event(self: &Arc<Self>, scope: &Scope, event: ClientEvent) -> bool {
        self.report_webhook(scope, Report::ClientEvent(Box::new(event)))
    }

    /// Passes a cache miss to the owner's webhooks. Returns `false` if it was dropped.
    pub(crate) fn report_cache_miss(self: &Arc<Self>, scope: &Scope, channel: &Name) -> bool {
        self.report_webhook(scope, Report::CacheMiss(channel.clone()))
    }

    /// Reads the registry. Only the owner's has entries.
    pub(crate) fn query<T>(&self, scope: &Scope, query: impl FnOnce(&Registry) -> T) -> T {
        query(self.state.locked().owner.registry(scope))
    }

    /// Closes a user's connections, and waits for the linked nodes. The others get the order when they link again.
    pub(crate) async fn terminate(&self, scope: &Scope, user_id: &str) {
        let confirmations = {
            let mut state = self.state.locked();
            let confirmations = state.owner.terminate(scope, user_id);
            state.follow_local_orders();
            confirmations
        };
        for confirmation in confirmations {
            let _ = confirmation.await;
        }
    }

    /// Returns whether other nodes may have clients.
    pub(crate) fn is_shared(&self) -> bool {
        self.state.locked().owner.is_shared()
    }

    fn report_webhook(self: &Arc<Self>, scope: &Scope, report: Report) -> bool {
        let mut state = self.state.locked();
        let has_room = match &state.uplink {
            Uplink::Local => true,
            // The other half is for joins and leaves.
            Uplink::Linked(outbox) => outbox.bytes() < LINK_BACKLOG_BYTES_MAX / 2,
            Uplink::Unlinked => false,
        };
        if has_room {
            self.report(&mut state, scope, report);
        }
        has_room
    }

    fn report(self: &Arc<Self>, state: &mut State, scope: &Scope, report: Report) {
        match &state.uplink {
            Uplink::Local => self.apply(state, NodeId::LOCAL, scope, report),
            Uplink::Linked(outbox) => outbox.push(scope, report),
            Uplink::Unlinked => {}
        }
    }

    /// Applies a report on the owner.
    fn apply(self: &Arc<Self>, state: &mut State, node: NodeId, scope: &Scope, report: Report) {
        if let Some(leave) = state.owner.apply(node, scope, report) {
            let may_wait = state.owner.registry(scope).pending_leaves() <= DELAYED_LEAVES_MAX;
            let delay = if may_wait { state.leave_delay } else { Duration::ZERO };
            self.complete_leaves_after(state, delay, vec![(scope.clone(), leave)]);
        }
        state.follow_local_orders();
    }

    fn complete_leaves_after(
        self: &Arc<Self>,
        state: &mut State,
        delay: Duration,
        leaves: Vec<(Scope, Leave)>,
    ) {
        let Some(runtime) = Handle::try_current().ok().filter(|_| !delay.is_zero()) else {
            return state.complete_leaves(leaves);
        };
        let membership = Arc::clone(self);
        runtime.spawn(async move {
            sleep(delay).await;
            membership.state.locked().complete_leaves(leaves);
        });
    }
}
