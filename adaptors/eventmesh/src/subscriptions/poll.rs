//! Long-polls all subscriptions of a client.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::payload::Converter;
use framegate_broker::{BrokerError, ConsumerId, Define, Delivery, Fetch, GroupStart, Name, Reply, Request};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use super::mailbox::Mailbox;
use super::subscription::Subscription;
use crate::groups::as_subscriber;
use crate::limits::ACK_TIMEOUT_MS;

/// The least time between two fetches of a subscription that found nothing.
const REFETCH_PAUSE: Duration = Duration::from_millis(100);

/// Waits until `deadline` for at most `max` deliveries, also of subscriptions that are added meanwhile.
pub(crate) async fn poll(
    client: &Client,
    mailbox: &Arc<Mailbox>,
    converter: &Converter,
    max: u32,
    deadline: Instant,
) -> Result<Vec<Delivery>, BrokerError> {
    let fetch = |subscription: Arc<Subscription>| {
        let client = client.clone();
        let mailbox = Arc::clone(mailbox);
        let converter = converter.clone();
        // The fetch is spawned so that its result is buffered even if the client disconnects.
        task::run(async move {
            let started = Instant::now();
            let pulled =
                pull(&client, &subscription, &converter, max, deadline.duration_since(started)).await;
            if pulled.as_ref().is_ok_and(Vec::is_empty) {
                sleep_until(deadline.min(started + REFETCH_PAUSE)).await;
            }
            let (deliveries, failure) =
                pulled.map_or_else(|error| (Vec::new(), Some(error)), |deliveries| (deliveries, None));
            mailbox.end_pull(&subscription, deliveries);
            failure
        })
    };
    let mut subscriptions = mailbox.watch();
    let mut pulls = FuturesUnordered::new();
    let mut is_first = true;
    loop {
        let arrived = mailbox.arrived.notified();
        let deliveries = mailbox.take(client, max as usize);
        if !deliveries.is_empty() {
            return Ok(deliveries);
        }
        if std::mem::take(&mut is_first) || Instant::now() < deadline {
            let current = subscriptions.borrow_and_update().clone();
            // Concurrent polls share one fetch per subscription.
            pulls.extend(
                current.into_iter().filter(|subscription| mailbox.begin_pull(&subscription.id)).map(fetch),
            );
        } else if pulls.is_empty() {
            return Ok(deliveries);
        }
        tokio::select! {
            biased;
            Some(joined) = pulls.next() => if let Ok(Some(failure)) = joined { return Err(failure) },
            () = arrived => {}
            Ok(()) = subscriptions.changed() => {}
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
    match as_subscriber(client).call(Request::FetchGroup(fetch, subscription.member(converter)?)).await {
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
