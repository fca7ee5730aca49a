//! The values under `$SYS/broker/`, with Mosquitto's names and formats.
//!
//! Each connection writes them itself, so they are never stored, and cost nothing without a subscriber.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::bytes::BytesMut;

use super::MqttSession;
use super::deliveries::put_subscription_ids;
use super::subscriptions::AUTO_ACK;
use crate::topic;

const UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of connected clients in each vhost.
#[derive(Default)]
pub(super) struct ClientCounts(Mutex<BTreeMap<Name, u64>>);

impl ClientCounts {
    pub(super) fn add(&self, vhost: &Name) {
        *self.0.locked().entry(vhost.clone()).or_default() += 1;
    }

    pub(super) fn remove(&self, vhost: &Name) {
        let mut counts = self.0.locked();
        if let Some((vhost, count @ 2..)) = counts.remove_entry(vhost) {
            counts.insert(vhost, count - 1);
        }
    }

    fn get(&self, vhost: &Name) -> u64 {
        self.0.locked().get(vhost).copied().unwrap_or(0)
    }
}

impl MqttSession {
    /// Starts the updates if a pattern is below `$SYS`. Returns whether it is.
    pub(super) fn watch_system_topics(&mut self, pattern: &str, out: &mut Outbound) -> bool {
        let is_system = pattern.starts_with("$SYS.");
        if is_system {
            self.system_topics_due.get_or_insert(UPDATE_INTERVAL);
            out.tick = true;
        }
        is_system
    }

    /// Sends an update if one is due, and returns the time until the next.
    pub(super) fn update_system_topics(&mut self, now: Duration, out: &mut Outbound) -> Duration {
        if self.system_topics_due.is_some_and(|due| due <= now) {
            self.system_topics_due = Some(now + UPDATE_INTERVAL);
            self.send_system_topics(None, out);
        }
        self.system_topics_due.map_or(Duration::MAX, |due| due.saturating_sub(now))
    }

    /// Sends the current values, as the retained messages of a new subscription, or else to all subscriptions.
    pub(super) fn send_system_topics(&self, retained_for: Option<&Name>, out: &mut Outbound) {
        let values = [
            ("$SYS.broker.version", format!("framegate version {}", env!("CARGO_PKG_VERSION"))),
            ("$SYS.broker.uptime", format!("{} seconds", self.services.clock.elapsed().as_secs())),
            ("$SYS.broker.clients.connected", self.services.clients.get(&self.vhost).to_string()),
        ];
        for (key, value) in values {
            let selection = self.subscriptions.select(AUTO_ACK, key, retained_for, false);
            if selection.qos.is_some()
                && retained_for.is_none_or(|pattern| topic::matches(pattern, key))
                && self.restrictions(false).is_none_or(|user| user.may_receive(key, &self.vhost))
            {
                let mut properties = BytesMut::new();
                put_subscription_ids(&mut properties, &selection.subscription_ids);
                let retain = retained_for.is_some() || selection.keeps_retain;
                self.writer.publish(out, &topic::swapped(key), &value, retain, &properties);
            }
        }
    }
}
