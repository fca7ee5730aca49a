//! Enforces the user limit `max-channels` on one shard.
//!
//! Channels are counted even without a limit, so that a new limit takes existing clients into account.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};

use framegate_adaptor_api::ServerState;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{LimitRefusals, Name};
use framegate_management::identity::Identity;

use crate::codec::MethodId;
use crate::failure::{Code, Failure};

/// The number of channels of each user who has any.
#[derive(Debug, Default)]
struct Usage(Mutex<BTreeMap<Name, u32>>);

/// One channel, which is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    usage: Arc<Usage>,
    user: Name,
}

impl Permit {
    /// Counts a channel of `user`. Fails with 530 at the user's limit.
    pub(crate) fn for_channel(state: &ServerState, user: &Name, method: MethodId) -> Result<Self, Failure> {
        let max = Identity::of(state).and_then(|identity| identity.directory().user(user)?.max_channels);
        let usage = state.get::<Usage>();
        let mut counts = usage.0.locked();
        let used = counts.get(user).copied().unwrap_or(0);
        if let Some(max) = max.filter(|max| used >= *max) {
            drop(counts);
            state.get::<LimitRefusals>().record("channels per user", max.into());
            let text = format!(
                "number of channels opened for user '{user}' has reached the maximum allowed user limit \
                 of ({max})"
            );
            return Err(Failure::new(Code::NotAllowed, method, text));
        }
        counts.insert(user.clone(), used + 1);
        drop(counts);
        Ok(Self { usage, user: user.clone() })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.usage.0.locked();
        if let Entry::Occupied(mut used) = counts.entry(self.user.clone()) {
            *used.get_mut() -= 1;
            if *used.get() == 0 {
                used.remove();
            }
        }
    }
}
