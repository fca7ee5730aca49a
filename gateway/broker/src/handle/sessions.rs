//! Manages stored sessions.

use std::ops::Range;

use super::connection::store::namespace;
use super::{Admin, Broker};
use crate::access::Principal;
use crate::limits::SESSION_PAGE_MAX;
use crate::shard::command::{Command, DeletedAccounts, MonitorRequest};
use crate::types::error::BrokerError;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;
use crate::types::session::{SessionPage, SessionTotals};

impl Broker {
    /// Sets the function that turns the [reference](crate::LoginValidator::reference) of a login into a
    /// principal with today's permissions, or `None` if the credentials are no longer valid. It must not block.
    ///
    /// If the broker has started with wills that have such references, no session expires and no will is
    /// published until this is called. Only the first call has an effect.
    pub fn set_login_restorer(&self, restore: impl Fn(&str) -> Option<Principal> + Send + Sync + 'static) {
        let _ = self.shared().login_restorer.set(Box::new(restore));
    }
}

impl Admin<'_> {
    /// Returns a range of at most 1,000 of the sessions whose id contains `search`. A principal that may not
    /// monitor the broker sees only its own.
    ///
    /// # Errors
    /// `NotFound` if the vhost does not exist, and `Forbidden` if the principal has no access to it.
    pub async fn sessions(
        self,
        principal: &Principal,
        vhost: &Name,
        search: &str,
        range: Range<usize>,
    ) -> Result<SessionPage, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        let vhost = vhost.clone();
        let search = search.to_owned();
        let user = (!principal.may_monitor()).then(|| Box::new(principal.clone()));
        let range = range.start..range.end.min(range.start.saturating_add(SESSION_PAGE_MAX));
        let request = |reply| MonitorRequest::Sessions { vhost, user, search, range, reply };
        let page = self.broker.ask(|reply| Command::Monitor(request(reply))).await?;
        self.wait_until_durable().await?;
        Ok(page)
    }

    /// Returns the totals of each vhost that has had sessions or retained messages. Permissions are not checked.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn session_totals(self) -> Result<Vec<SessionTotals>, BrokerError> {
        self.broker.ask(|reply| Command::Monitor(MonitorRequest::SessionTotals(reply))).await
    }

    /// Ends a session of the principal, or for an administrator any session. Its connection is closed, its
    /// messages are discarded and its will is published.
    ///
    /// # Errors
    /// `NotFound` if the principal sees no such session, and `Forbidden` if it may only monitor it. Both name
    /// the session as a queue.
    pub async fn delete_session(
        self,
        principal: &Principal,
        vhost: &Name,
        protocol: &str,
        id: &str,
    ) -> Result<(), BrokerError> {
        self.broker.shared().pass_fence().await?;
        self.broker.check_vhost(principal, vhost)?;
        let key = ScopedKey { vhost: vhost.clone(), namespace: namespace(protocol)?, key: id.into() };
        let request = Box::new((key, principal.clone()));
        self.broker.ask(|reply| Command::DeleteSession(request, reply)).await.map(drop)
    }

    /// Durably ends the sessions of deleted accounts. One that has a connection ends when that closes.
    /// `is_deleted` gets a name and an [account id](Principal::with_account), and runs on the shard.
    pub async fn disown_sessions(self, is_deleted: DeletedAccounts) -> Result<(), BrokerError> {
        self.broker.ask(|reply| Command::DisownSessions(is_deleted, reply)).await.map(drop)
    }
}
