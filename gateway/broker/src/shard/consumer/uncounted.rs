//! Marks the leases whose end counts no attempt: those of HTTP responses that a failed node or link may not have
//! forwarded, and those of jobs whose data a quota refused.

use super::Consumers;
use crate::shard::ids::ConsumerKey;
use crate::types::ids::Seq;

impl Consumers {
    pub(crate) fn set_uncounted(&mut self, key: ConsumerKey, seq: Seq, is_uncounted: bool) {
        if let Some(lease) = self.get_mut(key).and_then(|consumer| consumer.leases.get_mut(seq)) {
            lease.is_uncounted = is_uncounted;
        }
    }

    pub(crate) fn is_uncounted(&self, key: ConsumerKey, seq: Seq) -> bool {
        let lease = self.get(key).and_then(|consumer| consumer.leases.entries().get(&seq.0));
        lease.is_some_and(|lease| lease.is_uncounted)
    }
}
