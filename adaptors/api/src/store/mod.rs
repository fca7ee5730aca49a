//! Durable plugin state: the key-value store, and the migration to it from a record queue.
//!
//! A session uses [`Outbound::commit`](crate::Outbound::commit) with a [`StoreBatch`]. HTTP routes and tasks
//! use a [`KvStore`], or a [`RecordStore`] for JSON records.

mod records;

use framegate_broker::{
    Broker, BrokerError, ConsumerId, Define, Delivery, Effect, Fetch, Lease, Name, Outbox, Outcome, Position,
    Principal, Reply, Request, RequestId, Role, Settle,
};
pub use framegate_broker::{KvEntry, KvStore, StoreBatch, StoreRequest, WriteBatch};
pub use records::{Record, RecordStore};

const CONSUMER: ConsumerId = ConsumerId(1);
/// The number of records that one atomic step moves.
const STEP_RECORDS: u32 = 64;
const FETCH_WAIT_MS: u64 = 1000;

/// Moves the records that a plugin stored as messages of `queue` into `store`, then deletes the queue.
///
/// Call this before the first use of the store; it returns at once if the queue does not exist. `convert`
/// adds the writes for one record, oldest record first. Messages that the plugin did not publish are not
/// records and are discarded.
///
/// Each step commits its writes together with the acknowledgements of their records, so a migration that
/// a crash interrupts resumes at the next start. It waits at a record whose body cannot be read.
///
/// # Errors
/// The broker's error. Records that have not been moved stay in the queue.
pub async fn migrate_queue(
    broker: &Broker,
    store: &KvStore,
    queue: &'static str,
    mut convert: impl FnMut(&Delivery, &mut WriteBatch),
) -> Result<(), BrokerError> {
    let name = Name::from_static(queue);
    let owner = Principal::internal(name.clone());
    let vhost = store.vhost();
    let mut remaining = match broker.admin().queries(&owner, vhost).queue(&name).await {
        Ok(info) => info.ready,
        Err(BrokerError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error),
    };
    tracing::info!(queue, %vhost, records = remaining, "moving plugin state to the key-value store");
    let (connection, mut outbox) = broker.connect(&owner, vhost, "migration", Role::Client)?;
    while remaining > 0 {
        let fetch = Fetch {
            consumer: CONSUMER,
            queue: name.clone(),
            max: STEP_RECORDS,
            wait_ms: FETCH_WAIT_MS,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        connection.submit(vec![(RequestId(1), Request::Fetch(fetch))]).await?;
        let Reply::Fetched { messages, remaining: ready } = next_reply(&mut outbox).await? else { break };
        remaining = ready;
        let mut batch = store.batch();
        let mut seqs = Vec::new();
        for message in &messages {
            connection.written(message.window_bytes());
            let Position::Queue(seq) = message.position else { continue };
            seqs.push(seq);
            if message.envelope.publisher.as_ref() == Some(&name) {
                convert(message, &mut batch);
            } else {
                tracing::warn!(queue, seq = seq.0, "discarding a message that is not a plugin record");
            }
        }
        if !seqs.is_empty() {
            let lease = Lease::Positions(CONSUMER, seqs);
            batch.push(Request::Settle(Settle::new(lease, Outcome::Ack)));
            connection.commit(RequestId(2), batch).await?;
            next_reply(&mut outbox).await?;
        }
    }
    let delete = Define::DeleteQueue { name, if_unused: false, if_empty: true };
    broker.call(&owner, vhost, Request::Define(delete)).await.map(drop)
}

async fn next_reply(outbox: &mut Outbox) -> Result<Reply, BrokerError> {
    loop {
        for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
            if let Effect::Reply(_, result) = effect {
                return result;
            }
        }
    }
}
