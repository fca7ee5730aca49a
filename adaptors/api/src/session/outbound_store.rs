//! The methods with which a session uses the key-value store and claims names.

use framegate_broker::{BrokerError, Publish, RequestId, SessionRequest, StoreBatch, StoreRequest};

use super::held::Held;
use super::outbound::Outbound;

/// # Stored state and claims
///
/// Keys and claims belong to the session's protocol, on all of its listeners, and to the vhost of the login.
/// Other protocols and the server have their own. All users of the vhost share them, so a session that keeps
/// a user's state must store the owner, or put the user's name in the key.
///
/// These requests take effect in order with those of [`request`](Self::request), and each gets one
/// [`Effect::Reply`](framegate_broker::Effect::Reply) in that order. Like them, they need a login.
impl Outbound {
    /// Applies the writes, publishes and settlements of `batch` together or not at all, also across a crash.
    /// The reply is `Reply::Atomic`, once the writes and persistent messages are durable.
    ///
    /// The first refused part fails the batch. So does a [limit of the batch](StoreBatch), or the budget for
    /// the keys and values of all sessions. While publishers are blocked, only a batch that publishes waits.
    pub fn commit(&mut self, id: RequestId, batch: StoreBatch) {
        self.push_store(id, StoreRequest::Commit(batch));
    }

    /// Like [`hold_publish`](Self::hold_publish), and also keeps the current route in [`Publish::routed`].
    ///
    /// # Errors
    /// As for `hold_publish`.
    #[doc(hidden)]
    pub fn hold_routed(&self, held: &mut Held, publish: &mut Publish) -> Result<(), BrokerError> {
        self.account.as_ref().map_or(Ok(()), |account| account.charge_routed(held, publish))
    }

    /// Reads a key. The reply is `Reply::Value`, once the value is durable. It reflects the session's earlier
    /// commits, and none of its later ones.
    pub fn get(&mut self, id: RequestId, key: &str) {
        self.push_store(id, StoreRequest::Get(key.to_owned()));
    }

    /// Like [`get`](Self::get), for the keys that start with `prefix` and sort after `after`. The reply is
    /// `Reply::Entries`, in key order.
    ///
    /// A page ends after `limit` entries (1 to 1,024) or 64 KiB of values. Only an empty page marks the end.
    pub fn scan(&mut self, id: RequestId, prefix: &str, after: Option<&str>, limit: usize) {
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        self.push_store(id, StoreRequest::Scan { prefix, after, limit });
    }

    /// Makes this connection the only holder of `name`, until it closes or logs in again. A connection can
    /// hold 16 names of at most 1 KiB each.
    ///
    /// The previous holder gets [`Session::disconnect`](crate::Session::disconnect) with the cause
    /// [`TakenOver`](crate::connections::DisconnectCause::TakenOver), and is closed even if its peer does not
    /// read. The reply is `Reply::Done`, once that holder's requests are applied, its writes are durable and
    /// its leases have returned. Requests that it cannot submit within five seconds are never applied.
    ///
    /// A name that another user holds is refused with `ClaimedByOtherUser`. Later requests wait for the claim,
    /// but run even if it is refused, so make those that depend on it after the reply.
    pub fn claim(&mut self, id: RequestId, name: &str) {
        self.push_store(id, StoreRequest::Claim(name.to_owned()));
    }

    /// Opens or changes the connection's stored session: subscriptions, waiting messages and a will that the
    /// broker keeps, expires and shows to operators. Opening one also [claims](Self::claim) its id.
    ///
    /// Implement [`Session::client_id`](crate::Session::client_id) too. A publish is routed when it is
    /// submitted, so wait for the reply to a subscription before you publish.
    pub fn session(&mut self, id: RequestId, request: SessionRequest) {
        self.push_store(id, StoreRequest::Session(request));
    }
}
