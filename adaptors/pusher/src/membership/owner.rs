//! The owner's side: applies the nodes' reports to the registries, and sends the resulting orders and webhooks.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::tokio::sync::oneshot;

use super::messages::{Order, Report, Scope, TerminationId};
use super::outbox::Outbox;
use super::registry::{Effect, Leave, NodeId, Registry};
use crate::limits::TERMINATIONS_MAX;
use crate::webhook::{EventKind, Webhooks};

struct Node {
    outbox: Arc<Outbox<Order>>,
    /// The terminations that the node has yet to confirm, oldest first.
    unconfirmed: VecDeque<oneshot::Sender<()>>,
}

impl Node {
    fn terminate(&mut self, termination: &Termination, age: Duration) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.unconfirmed.push_back(sender);
        self.outbox.push(&termination.scope, termination.order(age));
        receiver
    }
}

struct Termination {
    id: TerminationId,
    scope: Scope,
    user_id: String,
    at: Instant,
}

impl Termination {
    fn order(&self, age: Duration) -> Order {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Order::Terminate { id: self.id, user_id: self.user_id.clone(), age_ms }
    }
}

#[derive(Default)]
pub(super) struct Owner {
    registries: HashMap<Scope, Registry>,
    /// The webhooks of each app, by its id.
    webhooks: HashMap<Name, Arc<Webhooks>>,
    /// The other nodes.
    nodes: HashMap<NodeId, Node>,
    last_node: NodeId,
    /// The orders for [`NodeId::LOCAL`].
    local_orders: Vec<(Scope, Order)>,
    /// The latest terminations, for the nodes that had no link at the time.
    terminations: VecDeque<Termination>,
    last_termination: TerminationId,
}

impl Owner {
    pub(super) fn set_webhooks(&mut self, webhooks: HashMap<Name, Arc<Webhooks>>) {
        self.webhooks = webhooks;
    }

    pub(super) fn registry(&mut self, scope: &Scope) -> &mut Registry {
        self.registries.entry(scope.clone()).or_default()
    }

    pub(super) fn take_local_orders(&mut self) -> Vec<(Scope, Order)> {
        std::mem::take(&mut self.local_orders)
    }

    /// Returns the leave that the report has started, if any.
    pub(super) fn apply(&mut self, node: NodeId, scope: &Scope, report: Report) -> Option<Leave> {
        match report {
            Report::Join(id, user) => {
                let effects = self.registry(scope).join(node, id, user.as_ref());
                self.send(scope, effects);
            }
            Report::Leave(id) => return self.registry(scope).leave(node, id),
            Report::ClientEvent(event) => self.webhooks.get(&scope.app)?.send_client_event(&event),
            Report::CacheMiss(channel) => {
                self.webhooks.get(&scope.app)?.send(EventKind::CacheMiss, &channel, &[]);
            }
            Report::Terminated => _ = self.nodes.get_mut(&node)?.unconfirmed.pop_front()?.send(()),
        }
        None
    }

    pub(super) fn complete_leave(&mut self, scope: &Scope, leave: Leave) {
        let effects = self.registry(scope).complete_leave(leave);
        self.send(scope, effects);
    }

    /// Orders every node to close a user's connections. Returns the confirmation of each other node.
    pub(super) fn terminate(&mut self, scope: &Scope, user_id: &str) -> Vec<oneshot::Receiver<()>> {
        self.last_termination = self.last_termination.next();
        let termination = Termination {
            id: self.last_termination,
            scope: scope.clone(),
            user_id: user_id.to_owned(),
            at: Instant::now(),
        };
        self.local_orders.push((scope.clone(), termination.order(Duration::ZERO)));
        let nodes = self.nodes.values_mut();
        let confirmations = nodes.map(|node| node.terminate(&termination, Duration::ZERO)).collect();
        if self.terminations.len() == TERMINATIONS_MAX {
            self.terminations.pop_front();
        }
        self.terminations.push_back(termination);
        confirmations
    }

    /// Returns whether another node has ever been linked.
    pub(super) fn is_shared(&self) -> bool {
        self.last_node != NodeId::LOCAL
    }

    pub(super) fn add_node(&mut self, outbox: Arc<Outbox<Order>>) -> NodeId {
        let mut node = Node { outbox, unconfirmed: VecDeque::new() };
        for termination in &self.terminations {
            drop(node.terminate(termination, termination.at.elapsed()));
        }
        self.last_node.0 += 1;
        self.nodes.insert(self.last_node, node);
        self.last_node
    }

    /// Ends a node's subscriptions, and returns their leaves.
    pub(super) fn remove_node(&mut self, node: NodeId) -> Vec<(Scope, Leave)> {
        self.nodes.remove(&node);
        let mut leaves = Vec::new();
        for (scope, registry) in &mut self.registries {
            leaves.extend(registry.remove_node(node).into_iter().map(|leave| (scope.clone(), leave)));
        }
        leaves
    }

    fn send(&mut self, scope: &Scope, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Order(node, order) => match self.nodes.get(&node) {
                    Some(node) => node.outbox.push(scope, order),
                    None => self.local_orders.push((scope.clone(), order)),
                },
                Effect::Webhook(kind, channel, user_id) => {
                    if let Some(webhooks) = self.webhooks.get(&scope.app) {
                        webhooks.send(kind, &channel, &[("user_id", user_id.as_deref())]);
                    }
                }
            }
        }
    }
}
