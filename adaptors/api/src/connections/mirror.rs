//! The registry of a mirror: reports its clients to the shard's owner, and carries out the owner's orders.
//!
//! The owner applies the connection limits, so a new login waits for its admission.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use framegate_broker::mirror::Channel;
use framegate_broker::{Broker, BrokerError, Name, Principal, Transfer, TransferPath};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{Notify, mpsc};

use super::entry::Entry;
use super::messages::{Description, Order, Outcome, Question, Refusal, RemoteClient, Report};
use super::registry::{Table, USER_CONNECTIONS, describe};
use super::{ClientId, ConnectionStatus, Connections, Disconnect, RenewalError, VHOST_CONNECTIONS};
use crate::plugin::mirror_channel::{receive_values, send_values};
use crate::{Credentials, LoginError};

/// The changes that are read under one lock of the table.
const CHANGES_MAX: usize = 256;

/// What the registry of a mirror needs from its node.
pub trait MirrorHost: Sync {
    /// Returns the mirror's broker.
    fn broker(&self) -> &Broker;

    /// Waits for a limited time until the node knows every stored change of users. Returns whether it does.
    fn update_users(&self) -> BoxFuture<'_, bool>;

    /// Checks credentials.
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<Principal, LoginError>>;
}

/// What the owner has yet to learn or to decide.
#[derive(Default)]
pub(super) struct Unreported {
    changed: BTreeSet<ClientId>,
    /// The logins that have not been admitted.
    admissions: HashMap<ClientId, Admission>,
    last_ticket: u64,
    has_changes: Arc<Notify>,
}

enum Admission {
    /// The ticket keeps the answer to an earlier login of the connection from admitting this one.
    Pending {
        ticket: u64,
        waker: Option<Waker>,
    },
    Refused(BrokerError),
}

impl Unreported {
    pub(super) fn request_admission(&mut self, id: ClientId) {
        self.last_ticket += 1;
        self.admissions.insert(id, Admission::Pending { ticket: self.last_ticket, waker: None });
        self.mark(id);
    }

    pub(super) fn log_out(&mut self, id: ClientId) {
        self.admissions.remove(&id);
        self.mark(id);
    }

    pub(super) fn mark(&mut self, id: ClientId) {
        self.changed.insert(id);
        self.has_changes.notify_one();
    }

    fn admit(&mut self, id: ClientId, answered: u64, refusal: Option<Refusal>) {
        let Some(Admission::Pending { ticket, waker }) = self.admissions.get_mut(&id) else { return };
        if *ticket != answered {
            return;
        }
        if let Some(waker) = waker.take() {
            waker.wake();
        }
        match refusal {
            Some(Refusal { is_of_vhost, max }) => {
                let what = if is_of_vhost { VHOST_CONNECTIONS } else { USER_CONNECTIONS };
                self.admissions.insert(id, Admission::Refused(BrokerError::Limit { what, max }))
            }
            None => self.admissions.remove(&id),
        };
    }

    /// Returns `None` unless the client is logged in.
    fn client(&self, entry: &Entry) -> Option<RemoteClient> {
        let ticket = match self.admissions.get(&entry.id) {
            Some(Admission::Pending { ticket, .. }) => Some(*ticket),
            Some(Admission::Refused(_)) => return None,
            None => None,
        };
        let state = entry.state();
        let endpoint = entry.endpoint;
        let (principal, vhost) = state.login.as_ref()?;
        Some(RemoteClient {
            id: entry.id,
            ticket,
            broker_connection: state.broker_connection.map(|id| id.0),
            protocol: endpoint.protocol.to_owned(),
            listener: endpoint.listener.to_owned(),
            transport: entry.transport,
            peer: endpoint.peer,
            local: endpoint.local,
            tls: endpoint.tls,
            connected_at_ms: entry.connected_at_ms,
            vhost: vhost.to_string(),
            user: principal.name().to_string(),
            account: principal.account(),
            tags: principal.tags().iter().map(Name::to_string).collect(),
            connections_max: principal.connections_max(),
            is_anonymous_reader: principal.is_anonymous_reader(),
        })
    }
}

#[doc(hidden)]
impl Connections {
    /// Makes this the registry of a mirror, whose logins wait for [`Self::report_to_owner`].
    #[must_use]
    pub fn mirrored(self) -> Self {
        self.table().unreported = Some(Unreported::default());
        self
    }

    /// Registers the clients at an owner, and serves that owner until the channel ends. Cancel-safe.
    pub fn report_to_owner<'a>(
        &'a self,
        host: &'a dyn MirrorHost,
        Channel { mut incoming, outgoing, .. }: Channel,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            tokio::select! {
                _ = self.send_changes(&outgoing) => {}
                _ = self.follow_orders(host, &mut incoming, &outgoing) => {}
            }
        })
    }

    /// Polls for the owner's admission of the latest login. It is ready at once unless this is a mirror.
    pub(super) fn poll_admission(&self, id: ClientId, cx: &Context<'_>) -> Poll<Result<(), BrokerError>> {
        match self.table().unreported.as_mut().and_then(|unreported| unreported.admissions.get_mut(&id)) {
            Some(Admission::Pending { waker, .. }) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            Some(Admission::Refused(error)) => Poll::Ready(Err(error.clone())),
            None => Poll::Ready(Ok(())),
        }
    }

    async fn send_changes(&self, outgoing: &mpsc::Sender<Bytes>) -> Option<()> {
        let has_changes = self.mark_all()?;
        loop {
            match self.take_changes()? {
                reports if reports.is_empty() => has_changes.notified().await,
                reports => send_values(outgoing, reports).await?,
            }
        }
    }

    /// A new channel starts without clients.
    fn mark_all(&self) -> Option<Arc<Notify>> {
        let Table { entries, unreported, .. } = &mut *self.table();
        let unreported = unreported.as_mut()?;
        unreported.changed.clear();
        unreported.changed.extend(entries.keys());
        Some(Arc::clone(&unreported.has_changes))
    }

    /// Takes the oldest connections first, which keep or free their places before new ones ask for one.
    fn take_changes(&self) -> Option<Vec<Report>> {
        let Table { entries, unreported, .. } = &mut *self.table();
        let unreported = unreported.as_mut()?;
        let mut reports = Vec::new();
        while reports.len() < CHANGES_MAX
            && let Some(id) = unreported.changed.pop_first()
        {
            let client = entries.get(&id).and_then(|entry| unreported.client(entry));
            reports.push(client.map_or(Report::Left(id), |client| Report::Joined(Box::new(client))));
        }
        Some(reports)
    }

    async fn follow_orders(
        &self,
        host: &dyn MirrorHost,
        incoming: &mut mpsc::Receiver<Bytes>,
        outgoing: &mpsc::Sender<Bytes>,
    ) -> Option<()> {
        let mut replies = FuturesUnordered::<BoxFuture<'_, Option<()>>>::new();
        loop {
            let orders = tokio::select! {
                orders = receive_values::<Order>(incoming) => orders?,
                Some(_) = replies.next() => continue,
            };
            for order in orders {
                match order {
                    Order::Admit { id, ticket, refusal } => {
                        self.table().unreported.as_mut()?.admit(id, ticket, refusal);
                    }
                    Order::Close { id, cause, reason } => _ = self.close(id, Disconnect::new(cause, &reason)),
                    Order::Describe(ids) => replies.push(Box::pin(self.send_details(ids, outgoing))),
                    Order::Ask(number, question) => {
                        replies.push(Box::pin(self.answer(host, number, question, outgoing)));
                    }
                }
            }
        }
    }

    /// Omits the clients that have left, which the owner learns from the changes.
    async fn send_details(&self, ids: Vec<ClientId>, outgoing: &mpsc::Sender<Bytes>) -> Option<()> {
        let entries = ids.into_iter().filter_map(|id| self.entry(id)).collect();
        let reports = describe(entries).await.into_iter().map(described).collect();
        send_values::<Report>(outgoing, reports).await
    }

    async fn answer(
        &self,
        host: &dyn MirrorHost,
        number: u64,
        question: Question,
        outgoing: &mpsc::Sender<Bytes>,
    ) -> Option<()> {
        let mut reports = Vec::new();
        let outcome = match question {
            Question::Revalidate => {
                host.update_users().await;
                self.revalidate();
                Outcome::Done
            }
            Question::Traffic => {
                reports.extend(host.broker().admin().take_transfers().into_iter().filter_map(delivered));
                Outcome::Done
            }
            Question::Renew { stream, credentials } => self.renew(host, &stream, credentials.restore()).await,
        };
        reports.push(Report::Answered(number, outcome));
        send_values(outgoing, reports).await
    }

    /// Logs in again, because only the node that issued a principal can revoke it.
    async fn renew(&self, host: &dyn MirrorHost, stream: &str, credentials: Credentials) -> Outcome {
        if !host.update_users().await {
            return Outcome::Unavailable;
        }
        let Some(client) = self.stream_client(stream) else { return Outcome::UnknownStream };
        let login = client.scope(host.authenticate(&credentials)).await;
        match login.map(|principal| self.renew_stream(stream, &principal)) {
            Ok(Ok(())) => Outcome::Done,
            Ok(Err(RenewalError::UnknownStream)) => Outcome::UnknownStream,
            Ok(Err(RenewalError::RightsLost)) => Outcome::RightsLost,
            Ok(Err(RenewalError::Unavailable)) | Err(LoginError::Unavailable) => Outcome::Unavailable,
            Ok(Err(RenewalError::Revoked(_))) | Err(_) => Outcome::Refused,
        }
    }
}

fn described(status: ConnectionStatus) -> Report {
    let ConnectionStatus { id, bytes_in, bytes_out, details, .. } = status;
    let broker_connection = status.broker_connection.map(|id| id.0);
    Report::Described(Box::new(Description { id, broker_connection, bytes_in, bytes_out, details }))
}

/// Selects the deliveries to subscribers. All other messages pass the owner, which counts them.
fn delivered(transfer: Transfer) -> Option<Report> {
    let patterns = match transfer.path {
        TransferPath::FromSubscription(patterns) => patterns.iter().map(Name::to_string).collect(),
        TransferPath::FromOther => Vec::new(),
        _ => return None,
    };
    let vhost = transfer.vhost.to_string();
    let protocol = transfer.protocol.to_owned();
    Some(Report::Delivered { vhost, protocol, patterns, events: transfer.messages })
}
