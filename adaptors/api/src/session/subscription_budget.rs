//! The memory budget for connections with many subscriptions.
//!
//! It has the size of the budget for client input but is counted apart, so that subscribers cannot use up the
//! memory that publishers and operators need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use framegate_broker::BrokerError;

use super::SessionContext;
use super::budget::UnfinishedBudget;

/// The bytes that all connections of a shard have been charged.
#[derive(Default)]
struct Charged(AtomicUsize);

/// The memory that all sessions share for their subscriptions beyond [`SUBSCRIPTIONS_MAX`](crate::session::SUBSCRIPTIONS_MAX).
pub struct SubscriptionBudget {
    charged: Arc<Charged>,
    input: UnfinishedBudget,
    max: usize,
}

/// The charge of one subscription. Dropping it releases the bytes.
pub struct SubscriptionCharge {
    charged: Arc<Charged>,
    bytes: usize,
}

impl SubscriptionBudget {
    /// Returns the budget of the session's shard.
    #[must_use]
    pub fn new(context: &SessionContext) -> Self {
        Self { charged: context.state().get(), input: context.budget.clone(), max: context.budget.max() }
    }

    /// Returns the budget of a client that has not logged in, which leaves half of the memory to others.
    #[must_use]
    pub fn for_anonymous(self) -> Self {
        Self { max: self.input.max() / 2, ..self }
    }

    /// Charges the memory of one subscription.
    ///
    /// # Errors
    /// `Limit` if the budget has fewer than `bytes` left.
    pub fn charge(&self, bytes: usize) -> Result<SubscriptionCharge, BrokerError> {
        let max = self.max;
        let add = |charged: usize| charged.checked_add(bytes).filter(|total| *total <= max);
        if self.charged.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            let error = BrokerError::Limit { what: "bytes of additional subscriptions", max: max as u64 };
            self.input.refusals().observe(&error);
            return Err(error);
        }
        Ok(SubscriptionCharge { charged: Arc::clone(&self.charged), bytes })
    }
}

impl Drop for SubscriptionCharge {
    fn drop(&mut self) {
        self.charged.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_clients_leave_half_of_the_budget() {
        let charged = Arc::<Charged>::default();
        let budget = || SubscriptionBudget {
            charged: Arc::clone(&charged),
            input: UnfinishedBudget::new(10),
            max: 10,
        };
        let _half = budget().for_anonymous().charge(5).unwrap();
        assert!(budget().for_anonymous().charge(1).is_err());
        assert!(budget().charge(5).is_ok());
    }
}
