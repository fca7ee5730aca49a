//! The interface through which the connections of a mirror reach the shard's owner.

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use foldhash::HashMap;

use super::mailbox;
use crate::access::Principal;
use crate::lock::LockExt as _;
use crate::presence::UserPage;
use crate::types::connection::ConnectionCommand;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Effect, Reply, Request};

/// Describes a client to operators.
#[derive(Debug, Clone)]
pub(crate) struct RemotePeer {
    pub(crate) vhost: Name,
    pub(crate) user: Name,
    pub(crate) label: String,
}

/// Selects a page of a topic's users.
#[derive(Debug)]
pub(crate) struct UserQuery {
    pub(crate) after: Option<String>,
    pub(crate) limit: usize,
}

/// The connections that an owner runs for mirrors, by their ids on those mirrors. Clones share the table.
#[derive(Clone, Default)]
pub struct RemoteConnections(Arc<Mutex<HashMap<ConnectionId, ConnectionId>>>);

/// Keeps a connection in [`RemoteConnections`] until it is dropped.
pub(crate) struct RemoteConnection {
    table: RemoteConnections,
    on_mirror: ConnectionId,
    on_owner: ConnectionId,
}

impl RemoteConnections {
    /// Returns the owner's connection that serves a connection of a mirror. It is opened on first use.
    #[must_use]
    pub fn get(&self, on_mirror: ConnectionId) -> Option<ConnectionId> {
        self.0.locked().get(&on_mirror).copied()
    }

    pub(crate) fn insert(&self, on_mirror: ConnectionId, on_owner: ConnectionId) -> RemoteConnection {
        self.0.locked().insert(on_mirror, on_owner);
        RemoteConnection { table: self.clone(), on_mirror, on_owner }
    }
}

impl Drop for RemoteConnection {
    fn drop(&mut self) {
        let mut table = self.table.0.locked();
        // A newer channel may have opened another connection for the client.
        if table.get(&self.on_mirror) == Some(&self.on_owner) {
            table.remove(&self.on_mirror);
        }
    }
}

pub(crate) type Remote = Arc<dyn RemoteShard>;

/// Takes the place of the shard for every connection of a mirror. No method blocks.
pub(crate) trait RemoteShard: Send + Sync {
    /// Registers a connection. `principal` holds its current login.
    fn open(
        &self,
        id: ConnectionId,
        peer: RemotePeer,
        principal: Arc<ArcSwap<Principal>>,
        outbox: mailbox::Sender<Vec<Effect>>,
    );

    /// Completes when the owner has admitted the requests, or when they have failed.
    fn submit(
        &self,
        id: ConnectionId,
        requests: Vec<(RequestId, Request)>,
    ) -> Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send + '_>>;

    /// Publishes without a connection.
    fn publish<'a>(
        &'a self,
        principal: &'a Principal,
        vhost: &'a Name,
        request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Reply, BrokerError>> + Send + 'a>>;

    /// Reports that the principal has been replaced.
    fn renew(&self, id: ConnectionId);

    fn send(&self, id: ConnectionId, command: ConnectionCommand);

    /// Reports that effects have left the outbox.
    fn received(&self, id: ConnectionId, effects: &[Effect]);

    /// Reports that deliveries have been written to the client.
    fn written(&self, id: ConnectionId, bytes: usize);

    /// Asks for a page of users together with the reply to the next presence query.
    fn prefetch_users(&self, id: ConnectionId, query: UserQuery);

    /// Returns the oldest page that has arrived.
    fn take_users(&self, id: ConnectionId) -> UserPage;

    fn close(&self, id: ConnectionId);

    fn report_failed_login(&self, vhost: &Name, label: &str, user: &str, reason: &str);

    /// Fails the submissions that wait for an owner, now and later.
    fn stop_waiting(&self);
}
