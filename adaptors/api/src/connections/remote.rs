//! The clients of mirrors in the owner's registry.
//!
//! Each has an entry that counts towards the limits, and passes orders on to its node.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use framegate_broker::lock::LockExt as _;
use framegate_broker::mirror::{Channel, RemoteConnections, remote_connections};
use framegate_broker::{Broker, BrokerError, ConnectionId, Name, Principal, Revocation};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::entry::Entry;
use super::messages::{Description, Order, Outcome, Question, Refusal, RemoteClient, Report};
use super::registry::Table;
use super::{
    ClientId, ConnectionDetails, Connections, Endpoint, LoginStage, RenewalError, VHOST_CONNECTIONS,
};
use crate::plugin::mirror_channel::{receive_values, send_values};
use crate::{Credentials, Protocol};

/// How long a silent node may delay a list, a sample or a change of users.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long the renewal of a stream waits for its node.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The unanswered questions to one node. Further ones fail.
const QUESTIONS_MAX: usize = 4096;
/// The clients that one order asks to describe.
const DESCRIBE_MAX: usize = 1024;
/// Stands for a protocol or listener that this node does not have.
const UNKNOWN: &str = "unknown";

/// The owner's end of one channel to a mirror.
pub(super) struct Node {
    pub(super) name: Name,
    /// Translates the broker connections of the mirror to those of this node.
    pub(super) connections: RemoteConnections,
    /// Greater for a later channel. A node may reconnect before its previous channel has ended.
    serial: u64,
    clients: AtomicUsize,
    has_orders: Notify,
    state: Mutex<NodeState>,
}

#[derive(Default)]
struct NodeState {
    /// The orders that have not been sent.
    orders: Vec<Order>,
    to_describe: BTreeSet<ClientId>,
    described_at: Option<Instant>,
    questions: HashMap<u64, oneshot::Sender<Outcome>>,
    last_question: u64,
    has_ended: bool,
}

impl Node {
    pub(super) fn order(&self, order: Order) {
        self.state.locked().orders.push(order);
        self.has_orders.notify_one();
    }

    pub(super) fn request_details(&self, id: ClientId) {
        self.state.locked().to_describe.insert(id);
        self.has_orders.notify_one();
    }

    /// Waits for the details of a client for as long as the node keeps sending some.
    pub(super) async fn wait_for_details(
        &self,
        mut inquiry: oneshot::Receiver<ConnectionDetails>,
        asked_at: Instant,
        deadline: Instant,
    ) -> Result<ConnectionDetails, TryRecvError> {
        loop {
            let heard_at = self.state.locked().described_at.map_or(asked_at, |at| at.max(asked_at));
            let until = deadline.min(heard_at + SILENCE_MAX);
            if Instant::now() >= until {
                return inquiry.try_recv();
            }
            if let Ok(answer) = timeout_at(until, &mut inquiry).await {
                return answer.map_err(|_| TryRecvError::Closed);
            }
        }
    }

    /// The receiver fails if the question cannot be asked, or the channel ends first.
    fn ask(&self, question: Question) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        let state = &mut *self.state.locked();
        if !state.has_ended && state.questions.len() < QUESTIONS_MAX {
            state.last_question += 1;
            state.questions.insert(state.last_question, sender);
            state.orders.push(Order::Ask(state.last_question, question));
            self.has_orders.notify_one();
        }
        receiver
    }

    pub(super) async fn renew(&self, stream: &str, credentials: Credentials) -> Result<(), RenewalError> {
        let answer = self.ask(Question::Renew { stream: stream.to_owned(), credentials: credentials.into() });
        match timeout(RENEWAL_TIMEOUT, answer).await {
            Ok(Ok(Outcome::Done)) => Ok(()),
            Ok(Ok(Outcome::UnknownStream)) => Err(RenewalError::UnknownStream),
            Ok(Ok(Outcome::RightsLost)) => Err(RenewalError::RightsLost),
            Ok(Ok(Outcome::Refused)) => Err(RenewalError::Revoked(Revocation::CredentialsChanged)),
            Ok(Ok(Outcome::Unavailable) | Err(_)) | Err(_) => Err(RenewalError::Unavailable),
        }
    }

    async fn send_orders(&self, outgoing: &mpsc::Sender<Bytes>) -> Option<()> {
        loop {
            self.has_orders.notified().await;
            let (mut orders, ids) = {
                let state = &mut *self.state.locked();
                (std::mem::take(&mut state.orders), Vec::from_iter(std::mem::take(&mut state.to_describe)))
            };
            orders.extend(ids.chunks(DESCRIBE_MAX).map(|ids| Order::Describe(ids.to_vec())));
            send_values(outgoing, orders).await?;
        }
    }
}

#[doc(hidden)]
impl Connections {
    /// Lists the clients of the mirror on `node` until the channel ends or the future is dropped.
    /// `listeners` are the names of this node's listeners.
    pub fn serve_mirror<'a>(
        &'a self,
        broker: &'a Broker,
        node: &'a str,
        listeners: &'a [&'static str],
        Channel { mut incoming, outgoing, .. }: Channel,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let link = Link { registry: self, broker, listeners, node: self.add_node(node, broker) };
            let reports = async {
                while let Some(reports) = receive_values::<Report>(&mut incoming).await {
                    if let Err(error) = reports.into_iter().try_for_each(|report| link.apply(report)) {
                        return tracing::warn!(node, %error, "malformed message about clients");
                    }
                }
            };
            tokio::select! {
                () = reports => {}
                _ = link.node.send_orders(&outgoing) => {}
            }
        })
    }

    /// Has the mirrors read the current users and close the connections that have lost their access. Waits for
    /// at most a second.
    pub fn revalidate_mirrors(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.ask_all(Question::Revalidate))
    }

    /// Adds the deliveries of mirrors to the [broker's](framegate_broker::Admin::take_transfers). Waits for at
    /// most a second; a later answer is added when it arrives.
    pub fn collect_mirror_traffic(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.ask_all(Question::Traffic))
    }

    /// Asks every node, and waits for those that have clients.
    async fn ask_all(&self, question: Question) {
        let nodes = self.table().nodes.clone();
        let deadline = Instant::now() + SILENCE_MAX;
        let answers: Vec<_> = nodes.iter().map(|node| node.ask(question.clone())).collect();
        for (node, answer) in nodes.iter().zip(answers) {
            if node.clients.load(Ordering::Relaxed) > 0 {
                let _ = timeout_at(deadline, answer).await;
            }
        }
    }

    fn add_node(&self, name: &str, broker: &Broker) -> Arc<Node> {
        let nodes = &mut self.table().nodes;
        let node = Arc::new(Node {
            name: Name::new(name).unwrap_or_default(),
            connections: remote_connections(broker),
            serial: nodes.last().map_or(0, |last| last.serial + 1),
            clients: AtomicUsize::new(0),
            has_orders: Notify::new(),
            state: Mutex::default(),
        });
        nodes.push(Arc::clone(&node));
        node
    }
}

/// Applies the reports of one node, and removes its clients when dropped.
struct Link<'a> {
    registry: &'a Connections,
    broker: &'a Broker,
    listeners: &'a [&'static str],
    node: Arc<Node>,
}

impl Link<'_> {
    fn apply(&self, report: Report) -> Result<(), BrokerError> {
        match report {
            Report::Joined(client) => self.join(&client)?,
            Report::Left(id) => {
                let mut table = self.registry.table();
                if table.entries.get(&id).is_some_and(|entry| self.holds(entry)) {
                    remove(&mut table, id);
                }
            }
            Report::Described(description) => self.describe(&description),
            Report::Delivered { vhost, protocol, patterns, events } => {
                let vhost = Name::new(&vhost)?;
                let patterns = names(&patterns)?;
                let protocol = protocol_name(&protocol);
                self.broker.admin().count_remote_deliveries(vhost, protocol, patterns, events);
            }
            Report::Answered(number, outcome) => {
                let asker = self.node.state.locked().questions.remove(&number);
                let _ = asker.map(|asker| asker.send(outcome));
            }
        }
        Ok(())
    }

    fn holds(&self, entry: &Entry) -> bool {
        entry.node.as_ref().is_some_and(|node| Arc::ptr_eq(node, &self.node))
    }

    fn join(&self, client: &RemoteClient) -> Result<(), BrokerError> {
        // The node authorizes and revokes its clients, so this principal needs no permissions.
        let mut principal = Principal::new(Name::new(&client.user)?, names(&client.tags)?, Vec::new())
            .with_account(client.account);
        if let Some(max) = client.connections_max {
            principal = principal.with_connections_max(max);
        }
        if client.is_anonymous_reader {
            principal = principal.anonymous_reader();
        }
        let mut refusal = None;
        if let Err(BrokerError::Limit { what, max }) =
            self.log_in(client, &principal, &Name::new(&client.vhost)?)
        {
            self.broker.admin().limit_refusals().record(what, max);
            refusal = Some(Refusal { is_of_vhost: what == VHOST_CONNECTIONS, max });
        }
        if let Some(ticket) = client.ticket {
            self.node.order(Order::Admit { id: client.id, ticket, refusal });
        }
        Ok(())
    }

    fn log_in(&self, client: &RemoteClient, principal: &Principal, vhost: &Name) -> Result<(), BrokerError> {
        let vhost_max = self.registry.vhost_max(principal, vhost);
        let mut table = self.registry.table();
        let is_older = |node: &Arc<Node>| node.serial < self.node.serial;
        let entry = match table.entries.get(&client.id) {
            Some(entry) if self.holds(entry) => Arc::clone(entry),
            Some(entry) if !entry.node.as_ref().is_some_and(is_older) => return Ok(()),
            _ => {
                remove(&mut table, client.id);
                let entry = Arc::new(self.entry(client));
                table.entries.insert(client.id, Arc::clone(&entry));
                self.node.clients.fetch_add(1, Ordering::Relaxed);
                entry
            }
        };
        // A client that an earlier owner admitted keeps its place, even above a limit.
        let stage = if client.ticket.is_some() { LoginStage::Final } else { LoginStage::Takeover };
        table
            .log_in(&entry, principal, vhost, stage, vhost_max)
            .inspect_err(|_| remove(&mut table, client.id))?;
        entry.state().broker_connection = client.broker_connection.map(ConnectionId);
        Ok(())
    }

    fn entry(&self, client: &RemoteClient) -> Entry {
        let listener =
            self.listeners.iter().copied().find(|name| *name == client.listener).unwrap_or(UNKNOWN);
        let endpoint = Endpoint::new(protocol_name(&client.protocol), listener, client.peer);
        let mut entry =
            Entry::new(client.id, endpoint.with_local(client.local).with_tls(client.tls), client.transport);
        entry.connected_at_ms = client.connected_at_ms;
        entry.node = Some(Arc::clone(&self.node));
        entry
    }

    fn describe(&self, description: &Description) {
        self.node.state.locked().described_at = Some(Instant::now());
        let Some(entry) = self.registry.entry(description.id).filter(|entry| self.holds(entry)) else {
            return;
        };
        entry.bytes_in.store(description.bytes_in, Ordering::Relaxed);
        entry.bytes_out.store(description.bytes_out, Ordering::Relaxed);
        entry.state().broker_connection = description.broker_connection.map(ConnectionId);
        entry.answer(&description.details);
    }
}

impl Drop for Link<'_> {
    fn drop(&mut self) {
        *self.node.state.locked() = NodeState { has_ended: true, ..NodeState::default() };
        let mut table = self.registry.table();
        table.nodes.retain(|node| !Arc::ptr_eq(node, &self.node));
        let ids: Vec<_> =
            table.entries.values().filter(|entry| self.holds(entry)).map(|entry| entry.id).collect();
        ids.into_iter().for_each(|id| remove(&mut table, id));
    }
}

fn remove(table: &mut Table, id: ClientId) {
    let Some(entry) = table.entries.remove(&id) else { return };
    table.log_out(&entry);
    if let Some(node) = &entry.node {
        node.clients.fetch_sub(1, Ordering::Relaxed);
    }
    let mut state = entry.state();
    state.has_ended = true;
    state.inquiries = Vec::new();
}

fn protocol_name(name: &str) -> &'static str {
    Protocol::find(name).map_or(UNKNOWN, |plugin| plugin.name)
}

fn names(texts: &[String]) -> Result<Vec<Name>, BrokerError> {
    texts.iter().map(|text| Name::new(text)).collect()
}
