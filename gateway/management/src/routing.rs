//! Counts what each exchange has routed, and the publishes that matched nothing.

use std::collections::HashMap;
use std::time::Duration;

use framegate_broker::{Broker, Kind, Name, Principal, Transfer, TransferPath};
use serde::{Deserialize, Serialize};

use crate::rates::{RateTable, per_second, round};
use crate::{Caller, Error, Management, ShardCall, ShardService};

/// A number of messages at the latest sample, and its increase per second.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counter {
    /// The messages since the shard started.
    pub count: u64,
    /// The rate during the last sampling interval.
    pub rate: f64,
}

impl Counter {
    fn increase(&mut self, messages: u64, elapsed: Duration) {
        self.count += messages;
        self.rate = round(self.rate + per_second(messages, elapsed));
    }
}

/// The routing statistics of one shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Routing {
    /// The publishes to each exchange, and the copies that they left in queues and topics, by vhost and name.
    pub exchanges: HashMap<String, HashMap<String, [Counter; 2]>>,
    /// The unroutable publishes of all vhosts that were dropped, and those that were returned. Only for monitors.
    pub unroutable: Option<[Counter; 2]>,
}

impl Routing {
    /// Returns the statistics after an interval with these transfers. Deleted exchanges are forgotten.
    pub(crate) fn after(&self, broker: &Broker, transfers: &[Transfer], elapsed: Duration) -> Self {
        let mut exchanges = self.exchanges.clone();
        let mut unroutable = self.unroutable.unwrap_or_default();
        for counter in exchanges.values_mut().flat_map(HashMap::values_mut).flatten().chain(&mut unroutable) {
            counter.rate = 0.0;
        }
        for (counter, count) in unroutable.iter_mut().zip(broker.admin().unroutable_publishes()) {
            counter.increase(count.saturating_sub(counter.count), elapsed);
        }
        for transfer in transfers {
            let (exchange, index) = match &transfer.path {
                TransferPath::Published(exchange) => (exchange, 0),
                TransferPath::ToQueue { exchange, .. }
                | TransferPath::ToTopic { exchange, .. }
                | TransferPath::ToSessions(exchange) => (exchange, 1),
                _ => continue,
            };
            let of_vhost = exchanges.entry(transfer.vhost.to_string()).or_default();
            of_vhost.entry(exchange.to_string()).or_default()[index].increase(transfer.messages, elapsed);
        }
        let mut next = Self { exchanges, unroutable: Some(unroutable) };
        next.retain(&|vhost, name| broker.admin().has_exchange(vhost, name));
        next
    }

    fn retain(&mut self, is_kept: &dyn Fn(&str, &str) -> bool) {
        self.exchanges.retain(|vhost, exchanges| {
            exchanges.retain(|name, _| is_kept(vhost, name));
            !exchanges.is_empty()
        });
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadRouting {
    principal: Principal,
}

inventory::submit! { ShardService::of::<ReadRouting>() }

impl ShardCall for ReadRouting {
    const NAME: &'static str = "routing";
    type Output = Routing;

    async fn run(self, shard: Management) -> Result<Routing, Error> {
        let mut routing = shard.state().get::<RateTable>().latest().routing.clone();
        routing.retain(&|vhost, name| self.principal.may_see(Kind::Exchange, name, vhost));
        routing.unroutable = self.principal.may_monitor().then_some(routing.unroutable.unwrap_or_default());
        Ok(routing)
    }
}

impl Caller {
    /// Returns the routing statistics that the user may see, of the shard of `vhost` or of each shard.
    ///
    /// # Errors
    /// 503 if a shard is unavailable.
    pub async fn routing(&self, vhost: Option<&Name>) -> Result<Vec<Routing>, Error> {
        self.gather(vhost, ReadRouting { principal: self.principal().clone() }).await
    }
}
