//! Finds the owner of a shard for a client, waiting for one during a failover.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{LinkStatus, LocalShard, Location, Node};
use crate::link::{Link, LinkError, Purpose};
use crate::shutdown::{signalled, until_signalled};

/// The pause after a link failed although the owner seemed reachable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Where a client is served: by a shard on this node, or over a connection (link) to the shard's owner.
pub(crate) enum Upstream {
    Local(Arc<LocalShard>),
    /// A link, and the signal at which it must be closed.
    Remote(Link, watch::Receiver<bool>),
}

/// Returns the shard itself or a link to its owner. The error is a message for the client.
pub(crate) async fn connect(node: &Node, index: u16, purpose: &Purpose) -> Result<Upstream, String> {
    let mut stopping = node.stopping.clone();
    let result = tokio::select! {
        biased;
        result = Box::pin(wait_for_owner(node, index, purpose)) => result,
        () = signalled(&mut stopping) => Err("the server is shutting down".to_owned()),
        () = node.wait_expired(index) => {
            node.shards.get(index).check_ready().and(Err("its owner accepts no further link".to_owned()))
        }
    };
    result.map_err(|reason| format!("shard {index} is unavailable: {reason}"))
}

async fn wait_for_owner(node: &Node, index: u16, purpose: &Purpose) -> Result<Upstream, String> {
    let mut locations = node.shards.watch(index);
    let since = Instant::now();
    let mut purpose = purpose.clone();
    loop {
        if let Purpose::Client(client) = &mut purpose {
            node.stalls.record_wait(since);
            client.has_stalled = node.stalls.is_recent();
        }
        let location = locations.borrow_and_update().clone();
        match (&location, &node.links) {
            (Location::Local(shard), _) if !shard.is_draining() => {
                return Ok(Upstream::Local(Arc::clone(shard)));
            }
            (Location::Remote(_, LinkStatus::Refused(_)), _) => location.check_ready()?,
            (Location::Remote(shard, LinkStatus::Up { .. }), Some(links)) => {
                let mut replaced = shard.replaced();
                match until_signalled(&mut replaced, Box::pin(links.open(index, &shard.owner, &purpose)))
                    .await
                {
                    Some(Ok(link)) => return Ok(Upstream::Remote(link, replaced)),
                    Some(Err(LinkError::Refused(reason))) => return Err(reason),
                    Some(Err(LinkError::Failed(reason))) => {
                        // If the owner has stopped, its location changes at once, and no warning is needed.
                        if timeout(RETRY_DELAY, locations.changed()).await.is_err() {
                            links.report_failure(index, &shard.owner, &reason);
                        }
                    }
                    None => drop(timeout(RETRY_DELAY, locations.changed()).await),
                }
            }
            // `changed` cannot fail, because the shard table holds the sender and outlives this call.
            _ => drop(locations.changed().await),
        }
    }
}
