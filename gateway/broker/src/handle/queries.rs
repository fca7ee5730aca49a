//! Gives each [`Query`] a method that returns its own type.

use super::{Admin, Broker};
use crate::access::Principal;
use crate::invariant::violated;
use crate::shard::command::{Command, MonitorRequest};
use crate::types::error::BrokerError;
use crate::types::event::EventInfo;
use crate::types::group::{GroupInfo, History, HistoryQuery, Presence};
use crate::types::name::Name;
use crate::types::request::{
    BindingInfo, ConnectionInfo, ExchangeInfo, Query, QueueInfo, Reply, Request, Stats, TopicInfo,
};

/// The queries of one vhost. Each fails with `NotFound` if the vhost, or the object that it names, does not exist.
#[derive(Clone, Copy)]
pub struct Queries<'a> {
    broker: &'a Broker,
    vhost: &'a Name,
    /// `None` for [`Admin::monitor`].
    principal: Option<&'a Principal>,
}

impl<'a> Admin<'a> {
    /// Returns a user's queries. They check permissions and wait for the disk as [`Broker::call`] does.
    #[must_use]
    pub fn queries(self, principal: &'a Principal, vhost: &'a Name) -> Queries<'a> {
        Queries { broker: self.broker, vhost, principal: Some(principal) }
    }

    /// Returns the queries for a health check or a problem report. They do not wait for the disk, so a crash can undo
    /// what they report, and they cannot read history. Permissions are not checked.
    #[must_use]
    pub fn monitor(self, vhost: &'a Name) -> Queries<'a> {
        Queries { broker: self.broker, vhost, principal: None }
    }
}

/// Defines a method for each row, from the query that it runs and the variant of `Reply` that it unwraps.
macro_rules! queries {
    ($($(#[$doc:meta])* $name:ident($($arg:ident: $type:ty),*) -> $output:ty = $query:expr => $reply:path;)*) => {$(
        $(#[$doc])*
        pub async fn $name(self, $($arg: $type),*) -> Result<$output, BrokerError> {
            let $reply(output) = self.run($query).await? else {
                violated("a query gets the reply of its kind");
                return Err(BrokerError::Stopping);
            };
            Ok(output)
        }
    )*};
}

impl Queries<'_> {
    queries! {
        /// Returns a queue.
        queue(name: &Name) -> QueueInfo = Query::Queue(name.clone()) => Reply::Queue;
        /// Lists the queues by name.
        queues() -> Vec<QueueInfo> = Query::Queues => Reply::Queues;
        /// Lists the exchanges by name.
        exchanges() -> Vec<ExchangeInfo> = Query::Exchanges => Reply::Exchanges;
        /// Lists the bindings, optionally only those of one source exchange or destination queue.
        bindings(exchange: Option<Name>, queue: Option<Name>) -> Vec<BindingInfo> =
            Query::Bindings { exchange, queue } => Reply::Bindings;
        /// Returns a topic.
        topic(name: &Name) -> TopicInfo = Query::Topic(name.clone()) => Reply::Topic;
        /// Lists the topics by name. Of a large vhost, it lists the first ones and all that are declared.
        topics() -> Vec<TopicInfo> = Query::Topics => Reply::Topics;
        /// Returns a consumer group.
        group(topic: &Name, group: &Name) -> Box<GroupInfo> =
            Query::Group { topic: topic.clone(), group: group.clone() } => Reply::Group;
        /// Lists the consumer groups of one topic, or of all.
        groups(topic: Option<Name>) -> Vec<GroupInfo> = Query::Groups(topic) => Reply::Groups;
        /// Returns a topic's subscribers and group members.
        presence(topic: &Name) -> Presence = Query::Presence(topic.clone()) => Reply::Presence;
        /// Reads a page of a topic's events.
        history(page: HistoryQuery) -> History = Query::History(page) => Reply::History;
        /// Returns up to `max` recent broker events that follow the one numbered `after`.
        events(after: u64, max: u32) -> Vec<EventInfo> = Query::Events { after, max } => Reply::Events;
        /// Lists the connections of all vhosts by id.
        connections() -> Vec<ConnectionInfo> = Query::Connections => Reply::Connections;
        /// Returns the totals of all vhosts.
        stats() -> Stats = Query::Stats => Reply::Stats;
    }

    async fn run(self, query: Query) -> Result<Reply, BrokerError> {
        if let Some(principal) = self.principal {
            return self.broker.call(principal, self.vhost, Request::Query(query)).await;
        }
        self.broker.shared().served_vhosts.check(self.vhost)?;
        let vhost = self.vhost.clone();
        self.broker.ask(|reply| Command::Monitor(MonitorRequest::Query { vhost, query, reply })).await
    }
}
