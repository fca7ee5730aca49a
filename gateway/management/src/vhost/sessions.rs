//! Lists and deletes the stored sessions of a vhost.

use framegate_broker::{BrokerError, Kind};

use super::VhostAdmin;
use crate::{Error, Role, Session, SessionPage, SessionTotals};

/// The largest page that the broker returns.
const PAGE_MAX: usize = 1000;

impl VhostAdmin {
    /// Returns a page of the sessions whose id contains `search`. Without [`Role::Monitor`], only the user's own
    /// sessions are listed.
    ///
    /// # Errors
    /// 400 if `max` is above 1,000.
    pub async fn sessions(&self, search: &str, offset: usize, max: usize) -> Result<SessionPage, Error> {
        if max > PAGE_MAX {
            return Err(Error::invalid(format!("invalid max {max}: expected at most {PAGE_MAX}")));
        }
        let range = offset..offset.saturating_add(max);
        let page =
            self.client.broker.admin().sessions(&self.client.principal, self.name(), search, range).await?;
        Ok(SessionPage {
            sessions: page.sessions.into_iter().map(Session::from).collect(),
            total: page.total,
        })
    }

    /// Returns the totals of all users' sessions.
    ///
    /// # Errors
    /// 403 without [`Role::Monitor`].
    pub async fn session_totals(&self) -> Result<SessionTotals, Error> {
        self.caller.require(Role::Monitor)?;
        let mut all = self.client.broker.admin().session_totals().await?.into_iter();
        Ok(all.find(|totals| totals.vhost == *self.name()).map(SessionTotals::from).unwrap_or_default())
    }

    /// Ends a session: its connection is closed, its messages are discarded and its will is published.
    ///
    /// # Errors
    /// 404 if the user sees no such session, and 403 for another user's without [`Role::Administrator`].
    pub async fn delete_session(&self, protocol: &str, id: &str) -> Result<(), Error> {
        self.caller.require(Role::Operator)?;
        let object = format!("{protocol} {id}");
        let client = self.client.clone();
        let protocol = protocol.to_owned();
        let id = id.to_owned();
        let delete = async move {
            let principal = &client.principal;
            let vhost = &client.vhost;
            let result = client.broker.admin().delete_session(principal, vhost, &protocol, &id).await;
            let session = format!("session {id:?} of protocol {protocol:?}");
            // The broker's errors call the session a queue.
            result.map_err(|error| match error {
                BrokerError::NotFound { kind: Kind::Queue, .. } => {
                    Error::not_found(format!("{session} does not exist in vhost '{vhost}'"))
                }
                BrokerError::Forbidden { kind: Kind::Queue, .. } => {
                    Error::forbidden(format!("{session} belongs to another user"))
                }
                other => Error::from(other),
            })
        };
        self.logged("delete session", &object, delete).await
    }
}
