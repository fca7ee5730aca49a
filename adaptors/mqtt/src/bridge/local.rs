//! A bridge's connection to its own broker.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::routes::bridge::Bridge;
use framegate_adaptor_api::broker::routes::relay::USER;
use framegate_adaptor_api::broker::{
    Broker, BrokerError, Browse, Browsed, Connection, ConsumerId, Delivery, Effect, Fetch, Lease, Name,
    Outbox, Outcome, Principal, Reply, Request, RequestId, Role, Seq, Settle, StoreBatch,
};

const CONSUMER: ConsumerId = ConsumerId(0);
const PAGE_MESSAGES_MAX: u32 = 1000;
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// Dropping the connection returns its unacknowledged messages to the backlog.
pub(super) struct Local {
    connection: Connection,
    outbox: Outbox,
}

impl Local {
    /// Opens a connection that may read a backlog.
    pub(super) fn reader(broker: &Broker, bridge: &Bridge) -> Result<Self, BrokerError> {
        Self::open(broker, &Principal::internal(Name::from_static(USER)), bridge)
    }

    /// Opens a connection for the remote broker's messages. As a client's, they are checked against the schemas, and
    /// cannot reach the server's own queues.
    pub(super) fn publisher(broker: &Broker, bridge: &Bridge) -> Result<Self, BrokerError> {
        let principal = Principal::unrestricted(Name::from_static(USER)).with_protocol(crate::NAME);
        Self::open(broker, &principal, bridge)
    }

    fn open(broker: &Broker, principal: &Principal, bridge: &Bridge) -> Result<Self, BrokerError> {
        let (connection, outbox) =
            broker.connect(principal, &bridge.vhost, &format!("bridge {}", bridge.url), Role::Client)?;
        Ok(Self { connection, outbox })
    }

    /// Leases the next messages of a queue. After cancelling the future, drop the connection.
    pub(super) async fn fetch(
        &mut self,
        queue: &Name,
        max: u16,
        wait_ms: u64,
    ) -> Result<Vec<Delivery>, BrokerError> {
        let fetch = Fetch {
            consumer: CONSUMER,
            queue: queue.clone(),
            max: max.into(),
            wait_ms,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        let Reply::Fetched { messages, .. } = self.call(Request::Fetch(fetch)).await? else {
            return Ok(Vec::new());
        };
        self.connection.written(messages.iter().map(Delivery::window_bytes).sum());
        Ok(messages)
    }

    /// Reads a page of a queue without leasing it, and returns whether more follow.
    pub(super) async fn browse(
        &mut self,
        queue: &Name,
        after: Option<Seq>,
    ) -> Result<(Vec<Browsed>, bool), BrokerError> {
        let browse =
            Browse { queue: queue.clone(), after, max: PAGE_MESSAGES_MAX, bytes_max: PAGE_BYTES_MAX };
        match self.call(Request::Browse(browse)).await? {
            Reply::Browsed { messages, more } => Ok((messages, more)),
            _ => Ok((Vec::new(), false)),
        }
    }

    pub(super) async fn acknowledge(&mut self, positions: Vec<Seq>) -> Result<(), BrokerError> {
        if !positions.is_empty() {
            let settle = Settle::new(Lease::Positions(CONSUMER, positions), Outcome::Ack).with_reply();
            self.call(Request::Settle(settle)).await?;
        }
        Ok(())
    }

    /// Commits the batches, and returns their results once all are durable or refused.
    pub(super) async fn commit(
        &mut self,
        batches: Vec<StoreBatch>,
    ) -> Result<Vec<Result<Reply, BrokerError>>, BrokerError> {
        let count = batches.len();
        let commits = (0..).map(RequestId).zip(batches).collect();
        self.connection.submit_commits(crate::NAME, commits).await?;
        self.replies(count).await
    }

    async fn call(&mut self, request: Request) -> Result<Reply, BrokerError> {
        self.connection.submit(vec![(RequestId(0), request)]).await?;
        self.replies(1).await?.pop().unwrap_or(Err(BrokerError::Stopping))
    }

    async fn replies(&mut self, count: usize) -> Result<Vec<Result<Reply, BrokerError>>, BrokerError> {
        let mut replies = BTreeMap::new();
        while replies.len() < count {
            for effect in self.outbox.recv().await.ok_or(BrokerError::Stopping)? {
                if let Effect::Reply(id, result) = effect {
                    replies.insert(id.0, result);
                }
            }
        }
        Ok(replies.into_values().collect())
    }
}
