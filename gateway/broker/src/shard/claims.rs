//! The names that connections have claimed. A claim is volatile, and lasts until its connection closes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use framegate_storage::Lsn;

use super::command::{ClaimRequest, Peer, ReplyTo, Takeover};
use super::ids::IdMap;
use crate::limits::CLAIMS_MAX;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::ids::ConnectionId;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;
use crate::types::session_store::Eviction;

struct Claimant {
    connection: ConnectionId,
    /// The name and the account.
    user: (Name, u64),
    /// Any login may take a name from an anonymous client.
    is_anonymous: bool,
    /// `None` once the connection has been told to close.
    on_takeover: Option<Takeover>,
    /// `None` once the claim has been granted.
    reply: Option<ReplyTo<()>>,
}

#[derive(Default)]
pub(crate) struct Claims {
    /// The holder of each name, followed by the connections that wait for it. All but the last are closing.
    claimants: BTreeMap<ScopedKey, VecDeque<Claimant>>,
    by_connection: IdMap<ConnectionId, Vec<ScopedKey>>,
    /// The connections that exceed a limit unless they replace another of their user, with the error of that limit.
    over_limit: IdMap<ConnectionId, BrokerError>,
    /// The names whose first claimant may still await its reply.
    due: BTreeSet<ScopedKey>,
    /// The latest write to the keys of any session.
    last_write: Option<Lsn>,
}

impl Claims {
    /// Queues a claim, and tells the previous claimant to close.
    pub(crate) fn add(&mut self, connection: ConnectionId, peer: &Peer, request: ClaimRequest) {
        let user = (peer.user.clone(), peer.account);
        let ClaimRequest { name, on_takeover, reply } = request;
        if let Err(error) = self.check(connection, &user, &name) {
            let _ = reply.send(Err(error));
            return;
        }
        self.over_limit.remove(&connection);
        let claimants = self.claimants.entry(name.clone()).or_insert_with(|| VecDeque::with_capacity(1));
        if let Some(repeated) = claimants.iter_mut().find(|claimant| claimant.connection == connection) {
            repeated.reply = Some(reply);
        } else {
            if let Some(close) = claimants.back_mut().and_then(|previous| previous.on_takeover.take()) {
                contain("takeover callback", || close(Eviction::TakenOver));
            }
            let on_takeover = Some(on_takeover);
            let reply = Some(reply);
            let is_anonymous = peer.is_anonymous();
            claimants.push_back(Claimant { connection, user, is_anonymous, on_takeover, reply });
            self.by_connection.entry(connection).or_insert_with(|| Vec::with_capacity(1)).push(name.clone());
        }
        self.due.insert(name);
    }

    pub(crate) fn has_claimed(&self, connection: ConnectionId, name: &ScopedKey) -> bool {
        self.by_connection.get(&connection).is_some_and(|names| names.contains(name))
    }

    pub(crate) fn require_takeover(&mut self, connection: ConnectionId, error: BrokerError) {
        self.over_limit.insert(connection, error);
    }

    fn check(
        &self,
        connection: ConnectionId,
        user: &(Name, u64),
        name: &ScopedKey,
    ) -> Result<(), BrokerError> {
        let claimants = || self.claimants.get(name).into_iter().flatten();
        if claimants().any(|other| other.user != *user && !other.is_anonymous) {
            return Err(BrokerError::ClaimedByOtherUser { name: name.key.escape_debug().take(80).collect() });
        }
        if let Some(error) = self.over_limit.get(&connection)
            && !claimants().any(|other| other.user == *user)
        {
            return Err(error.clone());
        }
        match self.by_connection.get(&connection) {
            Some(names) if names.len() >= CLAIMS_MAX && !names.contains(name) => {
                Err(BrokerError::Limit { what: "claims per connection", max: CLAIMS_MAX as u64 })
            }
            _ => Ok(()),
        }
    }

    /// Tells the last claimant of a deleted session to close.
    pub(crate) fn evict(&mut self, name: &ScopedKey) {
        let last = self.claimants.get_mut(name).and_then(VecDeque::back_mut);
        if let Some(close) = last.and_then(|claimant| claimant.on_takeover.take()) {
            contain("takeover callback", || close(Eviction::Deleted));
        }
    }

    /// Ends the claims of a closed connection.
    pub(crate) fn release(&mut self, connection: ConnectionId) {
        self.over_limit.remove(&connection);
        for name in self.by_connection.remove(&connection).unwrap_or_default() {
            let Some(claimants) = self.claimants.get_mut(&name) else { continue };
            claimants.retain(|claimant| claimant.connection != connection);
            if claimants.is_empty() {
                self.claimants.remove(&name);
            } else {
                self.due.insert(name);
            }
        }
    }

    pub(crate) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Answers the claimants whose predecessors have closed.
    pub(crate) fn grant_due(&mut self) {
        for name in mem::take(&mut self.due) {
            let first = self.claimants.get_mut(&name).and_then(VecDeque::front_mut);
            if let Some(reply) = first.and_then(|claimant| claimant.reply.take()) {
                let _ = reply.send(Ok(()));
            }
        }
    }

    pub(crate) fn record_write(&mut self, lsn: Lsn) {
        self.last_write = Some(lsn);
    }

    /// Returns the LSN at which everything that a session can have read is durable.
    pub(crate) fn gate(&self) -> Lsn {
        self.last_write.unwrap_or(Lsn(0))
    }
}
