//! Long-polls all subscriptions of a client.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{Client, task};
use framegate_broker::{BrokerError, ConsumerId, Define, Delivery, Fetch, GroupStart, Name, Reply, Request};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use super::mailbox::Mailbox;
use super::subscription::Subscription;
use crate::limits::ACK_TIMEOUT_MS;

/// Waits up to `wait` for at most `max` deliveries.
pub(crate) async fn poll(
    client: &Client,
    mailbox: &Arc<Mailbox>,
    converter: &Converter,
    max: u32,
    wait: Duration,
) -> Result<Vec<Delivery>, BrokerError> {
    let buffered = mailbox.take(max as usize);
    if !buffered.is_empty() {
        return Ok(buffered);
    }
    let deadline = Instant::now() + wait;
    let subscriptions = mailbox.watch().borrow().clone();
    // Concurrent polls share one fetch per subscription.
    let claimed = subscriptions.into_iter().filter(|subscription| mailbox.begin_pull(&subscription.id));
    let mut pulls: FuturesUnordered<_> = claimed
        .map(|subscription| {
            let (client, mailbox, converter) = (client.clone(), Arc::clone(mailbox), converter.clone());
            // The fetch is spawned so that its result is buffered even if the client disconnects.
            task::run(async move {
                let pulled = pull(&client, &subscription, &converter, max, wait).await;
                let (deliveries, failure) =
                    pulled.map_or_else(|error| (Vec::new(), Some(error)), |deliveries| (deliveries, None));
                mailbox.end_pull(&subscription.id, deliveries);
                failure
            })
        })
        .collect();
    loop {
        let arrived = mailbox.arrived.notified();
        let deliveries = mailbox.take(max as usize);
        let is_done = pulls.is_empty() && (Instant::now() >= deadline || !mailbox.is_pulling());
        if !deliveries.is_empty() || is_done {
            return Ok(deliveries);
        }
        tokio::select! {
            Some(joined) = pulls.next() => if let Ok(Some(failure)) = joined { return Err(failure) },
            () = arrived => {}
            () = sleep_until(deadline), if pulls.is_empty() => {}
        }
    }
}

async fn pull(
    client: &Client,
    subscription: &Subscription,
    converter: &Converter,
    max: u32,
    wait: Duration,
) -> Result<Vec<Delivery>, BrokerError> {
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: Name::topic(&subscription.topic)?,
        max,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        auto_ack: false,
        lease_ms: Some(ACK_TIMEOUT_MS),
        tokens: true,
    };
    match client.call(Request::FetchGroup(fetch, subscription.member(converter)?)).await {
        Ok(Reply::Fetched { messages, .. }) => Ok(messages),
        // The group or the topic was deleted, so recreate it.
        Err(BrokerError::NotFound { .. }) => {
            let group = subscription.group(GroupStart::Latest)?;
            client.call(Request::Define(Define::Group(group))).await.map(|_| Vec::new())
        }
        Err(error) => Err(error),
        Ok(_) => Ok(Vec::new()),
    }
}
