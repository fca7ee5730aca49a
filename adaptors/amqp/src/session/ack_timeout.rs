//! Acknowledgement timeouts of one channel.
//!
//! Deliveries carry no timestamp. Each periodic check records the newest delivery tag, which dates every
//! delivery to within one check interval.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use framegate_adaptor_api::session::Unacked;
use framegate_broker::ConsumerId;

use crate::limits::{ACK_CHECK_MAX, ACK_CHECK_MIN};

/// How often to check for `timeout`. Zero means no timeout.
pub(crate) fn check_interval(timeout: Duration) -> Duration {
    if timeout.is_zero() { ACK_CHECK_MAX } else { (timeout / 10).clamp(ACK_CHECK_MIN, ACK_CHECK_MAX) }
}

/// The timeouts of a channel's consumers and the ages of its deliveries.
#[derive(Debug, Default)]
pub(super) struct AckTimeouts {
    /// The timeouts of the consumers that do not use the default.
    overrides: HashMap<ConsumerId, Duration>,
    /// Ascending pairs of a tag and a time by which every delivery up to that tag had been sent.
    checkpoints: Vec<(u64, Duration)>,
}

impl AckTimeouts {
    /// Sets a consumer's timeout, unless it has one already.
    pub(super) fn set(&mut self, consumer: ConsumerId, timeout: Duration) {
        self.overrides.entry(consumer).or_insert(timeout);
    }

    /// Returns a consumer's own timeout.
    pub(super) fn get(&self, consumer: ConsumerId) -> Option<Duration> {
        self.overrides.get(&consumer).copied()
    }

    /// The check interval that the consumers' own timeouts need.
    pub(super) fn interval(&self) -> Duration {
        self.overrides.values().copied().map(check_interval).min().unwrap_or(ACK_CHECK_MAX)
    }

    /// Returns the timeout that a delivery has exceeded, if any. Also forgets the timeout of each consumer
    /// that holds no delivery and for which `is_active` is false.
    pub(super) fn check(
        &mut self,
        unacked: &Unacked,
        now: Duration,
        default: Duration,
        is_active: impl Fn(ConsumerId) -> bool,
    ) -> Option<Duration> {
        let previous = std::mem::take(&mut self.checkpoints);
        let mut holders = HashSet::new();
        let mut exceeded = None;
        for (tag, consumer) in unacked.holders() {
            let at = previous.partition_point(|(upto, _)| *upto < tag);
            let checkpoint = previous.get(at).copied().unwrap_or((unacked.last_tag(), now));
            if self.checkpoints.last() != Some(&checkpoint) {
                self.checkpoints.push(checkpoint);
            }
            if holders.insert(consumer) {
                let timeout = self.overrides.get(&consumer).copied().unwrap_or(default);
                if !timeout.is_zero() && now.saturating_sub(checkpoint.1) >= timeout {
                    exceeded.get_or_insert(timeout);
                }
            }
        }
        self.overrides.retain(|consumer, _| holders.contains(consumer) || is_active(*consumer));
        exceeded
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Seq;

    use super::*;

    const A: ConsumerId = ConsumerId(1);
    const B: ConsumerId = ConsumerId(2);

    #[test]
    fn each_delivery_times_out_by_its_own_age_and_its_consumers_timeout() {
        let at = Duration::from_secs;
        let mut timeouts = AckTimeouts::default();
        let mut unacked = Unacked::new();
        timeouts.set(A, at(100));
        assert_eq!(timeouts.interval(), at(10));
        let mut check =
            |unacked: &Unacked, now, default| timeouts.check(unacked, at(now), at(default), |_| false);
        let first = unacked.push(A, Seq(1));
        unacked.push(B, Seq(2));
        assert_eq!(check(&unacked, 10, 1000), None);
        let second = unacked.push(A, Seq(3));
        assert_eq!(check(&unacked, 70, 1000), None);
        unacked.take(first).unwrap();
        assert_eq!(check(&unacked, 169, 1000), None);
        assert_eq!(check(&unacked, 170, 1000), Some(at(100)), "acking the first does not extend the second");
        unacked.take(second).unwrap();
        assert_eq!(check(&unacked, 1000, 1000), None);
        assert_eq!(check(&unacked, 1010, 1000), Some(at(1000)));
        assert_eq!(check(&unacked, 9000, 0), None, "zero disables the timeout");
        assert_eq!(timeouts.interval(), ACK_CHECK_MAX);
    }
}
