//! Charges what a session keeps for its client, such as an open transaction, to the memory budget.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{BrokerError, Name, Publish, PublishCheck, Request};

use super::budget::{Hold, UnfinishedBudget};

/// The allocations of a buffered publish besides its frame and its keys.
const PUBLISH_BYTES: usize = size_of::<Publish>() + 128;

/// Memory that a session has charged with [`Outbound::hold`](crate::Outbound::hold) or
/// [`Outbound::hold_publish`](crate::Outbound::hold_publish). Dropping it releases the charge.
#[derive(Debug, Default)]
pub struct Held {
    account: Option<Arc<Account>>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.hold().release(self.bytes);
        }
    }
}

/// The permissions and the charges of one login.
pub(crate) struct Account {
    pub(super) check: PublishCheck,
    hold: Mutex<Hold>,
}

impl Account {
    pub(crate) fn new(check: PublishCheck, budget: &UnfinishedBudget) -> Self {
        Self { check, hold: Mutex::new(budget.hold()) }
    }

    pub(super) fn check_request(&self, request: &Request) -> Result<(), BrokerError> {
        match request {
            Request::Publish(publish) => self.check.check(publish),
            Request::Atomic(parts) => parts.iter().try_for_each(|part| self.check_request(part)),
            _ => Ok(()),
        }
    }

    pub(crate) fn charge_publish(
        self: &Arc<Self>,
        held: &mut Held,
        publish: &Publish,
    ) -> Result<(), BrokerError> {
        self.check.check(publish)?;
        self.charge(held, publish_bytes(publish))
    }

    pub(crate) fn charge_routed(
        self: &Arc<Self>,
        held: &mut Held,
        publish: &mut Publish,
    ) -> Result<(), BrokerError> {
        publish.routed = self.check.route(publish)?;
        self.charge(held, publish_bytes(publish) + publish.routed.as_ref().map_or(0, |route| route.bytes()))
    }

    pub(crate) fn charge(self: &Arc<Self>, held: &mut Held, bytes: usize) -> Result<(), BrokerError> {
        // After a new login, an older `Held` stays with the account that it was first charged to.
        let mut hold = held.account.get_or_insert_with(|| Arc::clone(self)).hold();
        let total = hold.bytes() + bytes;
        hold.grow_to(total)?;
        held.bytes += bytes;
        Ok(())
    }

    fn hold(&self) -> MutexGuard<'_, Hold> {
        self.hold.locked()
    }
}

fn publish_bytes(publish: &Publish) -> usize {
    let keys = publish.keys.iter().map(|key| size_of::<Name>() + key.len()).sum::<usize>();
    PUBLISH_BYTES + keys + publish.frame.as_bytes().len()
}

impl fmt::Debug for Account {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Account").field("hold", &self.hold).finish_non_exhaustive()
    }
}
