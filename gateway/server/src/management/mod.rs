//! Connects the management service to this node's shards and to its links with other nodes.

mod status;

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::task;
use framegate_management::{Error, Management, Shards, Transport, UnreachableStandby};
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

pub(crate) use self::status::read as node_status;
use crate::link::{Purpose, call};
use crate::node::{LocalShard, Node, Upstream, connect};
use crate::shutdown::until_signalled;

/// How long a call may take once it has reached the shard's owner.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the handle that calls the owner of any shard. It also works on a node that owns none.
pub(crate) fn shards(node: &Arc<Node>) -> Shards {
    Shards::new(NodeTransport {
        node: Arc::downgrade(node),
        name: node.name.clone(),
        shard_count: node.config.shards,
    })
}

/// Starts the management service of a shard. It must run before the shard's routers are built.
pub(crate) fn start_shard(node: &Arc<Node>, index: u16, context: &HttpContext) -> Management {
    Management::start(context, index, shards(node))
}

/// Reports this node's status to the cluster until shutdown.
pub(crate) fn report_status(node: &Arc<Node>) {
    if node.links.is_none() {
        return;
    }
    let shards = shards(node);
    let mut stopping = node.stopping.clone();
    let report = async move {
        loop {
            if let Err(error) = shards.report_node().await {
                tracing::debug!("cannot report this node's status: {error}");
            }
            sleep(Shards::REPORT_INTERVAL).await;
        }
    };
    task::spawn(async move { until_signalled(&mut stopping, Box::pin(report)).await.unwrap_or(()) });
}

/// Runs a call on a shard of this node.
pub(crate) async fn serve_call(
    shard: &LocalShard,
    service: &str,
    request: Vec<u8>,
) -> Result<Vec<u8>, Error> {
    let fenced = async {
        let fence = shard.broker().fence();
        let moved = |_| interrupted(shard.index(), "moved");
        fence.opened().await.map_err(moved)?;
        let result = shard.management().serve(service, request).await;
        // "Unavailable" says nothing about the shard's state, so it need not wait.
        if !result.as_ref().is_err_and(|error| error.status() == 503) {
            fence.opened().await.map_err(moved)?;
        }
        result
    };
    let work = pin!(timeout(CALL_TIMEOUT, fenced));
    // Not tracked as a connection, so that a long poll cannot delay a handover.
    match until_signalled(&mut shard.stopped(), work).await {
        Some(Ok(result)) => result,
        Some(Err(_)) => Err(interrupted(shard.index(), "did not answer in time")),
        None => Err(interrupted(shard.index(), "moved")),
    }
}

fn interrupted(shard: u16, reason: &str) -> Error {
    Error::unavailable(format!("shard {shard} {reason}; the request may have taken effect"))
}

/// The node holds its shards and they hold this transport, so its reference to the node is weak.
struct NodeTransport {
    node: Weak<Node>,
    name: String,
    shard_count: u16,
}

impl Transport for NodeTransport {
    fn shard_count(&self) -> u16 {
        self.shard_count
    }

    fn shard_of(&self, vhost: &str) -> u16 {
        self.node.upgrade().map_or(0, |node| node.config.shard_of(vhost))
    }

    fn node_name(&self) -> &str {
        &self.name
    }

    fn node_status(&self) -> framegate_management::Node {
        let stopped = || framegate_management::Node::new(&self.name);
        self.node.upgrade().map_or_else(stopped, |node| status::read(&node))
    }

    fn unreachable_standbys(&self, index: u16) -> Vec<UnreachableStandby> {
        let Some(node) = self.node.upgrade() else { return Vec::new() };
        node.shards.serving(index).map(|shard| node.reachability.unreachable(&shard)).unwrap_or_default()
    }

    fn call(
        &self,
        index: u16,
        service: &'static str,
        request: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, Error>> {
        Box::pin(async move {
            let node =
                self.node.upgrade().ok_or_else(|| Error::unavailable("the server is shutting down"))?;
            let purpose = Purpose::Call { service: service.to_owned() };
            match connect(&node, index, &purpose).await.map_err(Error::unavailable)? {
                Upstream::Local(shard) => serve_call(&shard, service, request).await,
                Upstream::Remote(mut link, mut replaced) => {
                    let exchange = pin!(timeout(CALL_TIMEOUT, call::send(&mut link.io, &request)));
                    match until_signalled(&mut replaced, exchange).await {
                        Some(Ok(Ok(result))) => result,
                        Some(Ok(Err(error))) => Err(interrupted(index, &format!("is unreachable: {error}"))),
                        Some(Err(_)) => Err(interrupted(index, "did not answer in time")),
                        None => Err(interrupted(index, "moved")),
                    }
                }
            }
        })
    }
}
