//! Makes and ends the subscriptions of incoming routes at the remote broker.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use framegate_adaptor_api::broker::routes::bridge::{Direction, Phase};
use framegate_adaptor_api::tokio;
use framegate_adaptor_api::tokio::sync::watch;
use framegate_adaptor_api::tokio::time::{sleep, timeout};

use super::Route;
use super::client::{Client, Closed};
use super::limits::BRIDGE_RETRY_DELAY_MAX;
use super::link::{Member, Routes, is_running};
use crate::topic;

/// MQTT does not mark the end of a session's queue, so a deleted route ends after this long without a message.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

fn is_subscriber(route: &Route) -> bool {
    route.bridge.direction == Direction::In && is_running(route)
}

fn filter(route: &Route) -> String {
    topic::swapped(route.bridge.topics.source())
}

/// Subscribes for each present and later route, and calls `on_subscribed` after each round. A refused subscription is
/// tried again. Returns once the connection has ended.
pub(super) async fn maintain(
    mut changes: watch::Receiver<Routes>,
    client: &Client,
    on_subscribed: impl Fn(),
) -> Closed {
    let mut subscribed = BTreeSet::new();
    loop {
        let routes = changes.borrow_and_update().clone();
        subscribed.retain(|id| routes.contains_key(id));
        if let Err(closed) = subscribe(&routes, client, &mut subscribed).await {
            return closed;
        }
        on_subscribed();
        if let Ok(Err(_)) = timeout(BRIDGE_RETRY_DELAY_MAX, changes.changed()).await {
            return pending().await;
        }
    }
}

/// Makes the subscriptions that are not in `subscribed` yet, in one round trip.
async fn subscribe(routes: &Routes, client: &Client, subscribed: &mut BTreeSet<u64>) -> Result<(), Closed> {
    let mut answers = Vec::new();
    for route in
        routes.values().filter(|route| is_subscriber(route) && !subscribed.contains(&route.bridge.id))
    {
        answers.push((route, client.change_subscription(&filter(route), Some(route.options.qos)).await?));
    }
    for (route, answer) in answers {
        let verdict = answer.await.map_err(|_| Closed)?;
        if verdict.is_refusal() {
            let reason = format!("the broker refused the subscription to {:?}: {verdict}", filter(route));
            route.bridge.block_at_remote(reason);
        } else {
            subscribed.insert(route.bridge.id);
            route.bridge.unblock();
        }
    }
    Ok(())
}

/// The task of an incoming route. The link does the work of a running one.
pub(super) async fn end_when_deleted(route: &Route, member: &mut Member) {
    if is_running(route) {
        return pending().await;
    }
    let bridge = &route.bridge;
    loop {
        let client = member.client().await;
        let continues =
            |other: &Route| is_subscriber(other) && other.bridge.topics.source() == bridge.topics.source();
        if member.routes().values().any(|other| continues(other)) {
            return;
        }
        if let Ok(answer) = client.change_subscription(&filter(route), None).await
            && answer.await.is_ok()
        {
            if bridge.phase == Phase::Discarding {
                return;
            }
            bridge.unblock();
            let drained = async {
                loop {
                    let handled = bridge.handled();
                    sleep(QUIET_PERIOD).await;
                    if bridge.handled() == handled && !bridge.is_blocked() {
                        break;
                    }
                }
            };
            tokio::select! {
                () = drained => return,
                () = client.closed() => {}
            }
        }
        member.replaced(&client).await;
    }
}
