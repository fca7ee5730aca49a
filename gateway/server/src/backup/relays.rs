//! Keeps relays from acknowledging between the capture of the first shard and that of the last.
//!
//! A message could otherwise reach its target after that was captured, and leave its source before that is.
//!
//! A message that moves between shards may therefore be restored twice, but is never missed. A backup that fails during
//! the capture stalls the relays for up to 60 s. A client of the admin API gets the same guarantee if it requests the
//! shards in order, within 60 s, and with the same unique number as `?set=`.

use std::future::ready;
use std::time::Duration;

use framegate_broker::routes::relay::ack_holds;
use framegate_management::{Error, Management, ShardCall, ShardService, Shards};
use serde::{Deserialize, Serialize};

/// How long an abandoned backup delays relays.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts or ends the hold of the backup with this id.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum RelayAcks {
    Hold(u64),
    Release(u64),
}

inventory::submit! { ShardService::of::<RelayAcks>() }

impl RelayAcks {
    /// Runs the call on every shard, even if one fails.
    pub(super) async fn apply(self, shards: &Shards) -> Result<(), Error> {
        let mut result = Ok(());
        for shard in 0..shards.count() {
            result = result.and(shards.call(shard, self).await);
        }
        result
    }
}

impl ShardCall for RelayAcks {
    const NAME: &'static str = "backup.relay_acks";
    type Output = ();

    fn run(self, shard: Management) -> impl Future<Output = Result<(), Error>> + Send {
        let holds = ack_holds(shard.broker());
        ready(match self {
            Self::Hold(id) => {
                holds.hold(id, HOLD_TIMEOUT);
                Ok(())
            }
            Self::Release(id) if holds.release(id) => Ok(()),
            Self::Release(_) => Err(Error::unavailable(format!(
                "shard {} has moved or restarted, or the backup took too long to start; try again",
                shard.index()
            ))),
        })
    }
}
