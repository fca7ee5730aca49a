//! Keeps relays from connecting to the shards that an import is changing.
//!
//! A relay that waits for a vhost or an exchange would otherwise resume as soon as that exists. It would then
//! send its backlog past the bindings that are still missing, or declare a queue without the file's arguments.

use std::future::ready;
use std::hash::{BuildHasher as _, RandomState};

use framegate_adaptor_api::internal::task;
use framegate_broker::routes::relay::ConnectHolds;
use framegate_management::{Error, Management, ShardCall, ShardService, Shards};
use serde::{Deserialize, Serialize};

use super::import::IMPORT_TIMEOUT;

/// Ends when it is dropped, or after [`IMPORT_TIMEOUT`] if its node fails.
pub(super) struct RelayPause {
    id: u64,
    shards: Shards,
    paused: Vec<u16>,
}

impl RelayPause {
    pub(super) async fn start(shards: &Shards, paused: Vec<u16>) -> Result<Self, Error> {
        let pause = Self { id: RandomState::new().hash_one(0), shards: shards.clone(), paused };
        for shard in &pause.paused {
            shards.call(*shard, RelayConnects::Hold(pause.id)).await?;
        }
        Ok(pause)
    }
}

impl Drop for RelayPause {
    fn drop(&mut self) {
        let id = self.id;
        let shards = self.shards.clone();
        let paused = std::mem::take(&mut self.paused);
        task::spawn(async move {
            for shard in paused {
                // If the shard cannot be reached, its hold expires.
                let _ = shards.call(shard, RelayConnects::Release(id)).await;
            }
        });
    }
}

/// Starts or ends the hold of the import with this id.
#[derive(Serialize, Deserialize)]
enum RelayConnects {
    Hold(u64),
    Release(u64),
}

pub(crate) const RELAY_CONNECTS: ShardService = ShardService::of::<RelayConnects>();

impl ShardCall for RelayConnects {
    const NAME: &'static str = "amqp.import.relay_connects";
    type Output = ();

    fn run(self, shard: Management) -> impl Future<Output = Result<(), Error>> + Send {
        let holds = shard.state().get::<ConnectHolds>().holds.clone();
        match self {
            Self::Hold(id) => holds.hold(id, IMPORT_TIMEOUT),
            Self::Release(id) => _ = holds.release(id),
        }
        ready(Ok(()))
    }
}
