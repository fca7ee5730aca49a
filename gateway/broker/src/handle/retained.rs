//! Lists retained messages.

use std::sync::Arc;

use framegate_storage::Lsn;

use super::Broker;
use crate::access::Principal;
use crate::destination::AuthorizedSubscribe;
use crate::feed::{From, PageQuery, RetainedQuery, Subscribe};
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX};
use crate::shard::command::{Command, PageRequest};
use crate::types::error::BrokerError;
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;
use crate::types::name::Name;

impl Broker {
    /// Returns the next retained messages whose names match `pattern` and sort after `after`, and whether more may
    /// follow. The permissions are those of a subscription, and the limits those of a page of history.
    pub async fn retained_messages(
        &self,
        principal: &Principal,
        vhost: &Name,
        pattern: &Name,
        mut after: Name,
        max: u32,
    ) -> Result<(Vec<SharedEvent>, bool), BrokerError> {
        self.check_vhost(principal, vhost)?;
        let request = Subscribe::new([pattern.clone()], From::Latest);
        let request = AuthorizedSubscribe::new(principal, vhost, request)?;
        loop {
            let listing = Some((vhost.clone(), pattern.clone()));
            let query = PageQuery {
                watch: WatchId(0),
                after: Lsn(0),
                reported_to: Lsn(0),
                last_events_at: None,
                events_max: max.clamp(1, HISTORY_EVENTS_MAX) as usize,
                bytes_max: HISTORY_BYTES_MAX,
                authorizer: request.authorizer(vhost).map(Box::new),
                plan: Arc::default(),
                retained: Some(Box::new(RetainedQuery { after, listing })),
            };
            let page = self.ask(|reply| Command::Page(PageRequest { query, reply })).await?;
            self.admin().wait_until_durable().await?;
            match page.retained_after {
                Some(name) if page.events.is_empty() => after = name,
                next => return Ok((page.events, next.is_some())),
            }
        }
    }
}
