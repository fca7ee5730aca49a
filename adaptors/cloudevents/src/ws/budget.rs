//! The memory budget for WebSockets with many subscriptions.
//!
//! It has the size of the budget for client input but is counted apart, so that subscribers cannot use up the
//! memory that publishers and operators need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use framegate_adaptor_api::{SessionContext, UnfinishedBudget};
use framegate_broker::BrokerError;

/// The bytes that all WebSockets of a shard have been charged.
#[derive(Default)]
struct Charged(AtomicUsize);

pub(super) struct SubscriptionBudget {
    charged: Arc<Charged>,
    input: UnfinishedBudget,
}

/// The charge of one subscription. Dropping it releases the bytes.
pub(super) struct Charge {
    charged: Arc<Charged>,
    bytes: usize,
}

impl SubscriptionBudget {
    pub(super) fn new(context: &SessionContext) -> Self {
        Self { charged: context.state().get(), input: context.budget.clone() }
    }

    /// Fails with `Limit` if the budget has fewer than `bytes` left.
    pub(super) fn charge(&self, bytes: usize) -> Result<Charge, BrokerError> {
        let max = self.input.max();
        let add = |charged: usize| charged.checked_add(bytes).filter(|total| *total <= max);
        if self.charged.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            let error = BrokerError::Limit { what: "bytes of additional subscriptions", max: max as u64 };
            self.input.refusals().observe(&error);
            return Err(error);
        }
        Ok(Charge { charged: Arc::clone(&self.charged), bytes })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.charged.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
