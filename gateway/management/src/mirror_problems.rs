//! Passes the problems of a mirror's clients, such as refused subscriptions, to the shard's owner, which lists them.

use framegate_broker::Broker;
use framegate_broker::internal::Problem;
use serde::{Deserialize, Serialize};

use crate::{Error, Management, ShardCall, ShardService, Shards};

#[derive(Serialize, Deserialize)]
struct Report(Vec<Problem>);

impl ShardCall for Report {
    const NAME: &'static str = "problems.report";
    type Output = ();

    async fn run(self, shard: Management) -> Result<(), Error> {
        shard.broker().admin().add_problems(&self.0);
        Ok(())
    }
}

inventory::submit! { ShardService::of::<Report>() }

impl Shards {
    /// Moves the recent problems of a shard's mirror to the owner.
    ///
    /// # Errors
    /// 503 if the shard has no reachable owner. The problems are then dropped, as the owner's are in a takeover.
    pub async fn report_problems(&self, shard: u16, mirror: &Broker) -> Result<(), Error> {
        let problems = mirror.admin().take_problems();
        if problems.is_empty() { Ok(()) } else { self.call(shard, Report(problems)).await }
    }
}
