//! Tells an owner that this standby is stopping, so that the sessions of its clients close in their
//! protocol's way.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use super::Purpose;
use crate::node::{Location, Node, RemoteShard};
use crate::shutdown::signalled;

/// The owner's answer to the notice.
pub(crate) const DEPARTURE_ACCEPTED: u8 = 2;
/// How long a stopping standby waits for that answer.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long clients may then answer the closing packet, before the owner sees the end of their input.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Ends the clients that this node forwards to a shard. Call it once the node is stopping.
pub(crate) async fn announce_departure(node: &Node, index: u16) {
    let Location::Remote(shard, _) = node.shards.get(index) else { return };
    if timeout(NOTICE_TIMEOUT, send_notice(node, &shard)).await == Ok(Some(DEPARTURE_ACCEPTED)) {
        let closed = async {
            sleep(CLOSE_TIMEOUT).await;
            shard.end_input();
            // The owner has ended the polls that were waiting. The others may have acknowledged messages, and are
            // answered only once that is stored.
            node.shards.removals_answered(index).await;
            // The same holds for the deliveries of a connection with automatic acks.
            shard.tunnels_closed().await;
        };
        let mut abort = node.abort.clone();
        tokio::select! {
            () = closed => {}
            () = signalled(&mut abort) => {}
        }
    }
    shard.end_input();
}

async fn send_notice(node: &Node, shard: &RemoteShard) -> Option<u8> {
    let links = node.links.as_ref().filter(|links| links.client_links() > 0)?;
    let purpose = Purpose::Heartbeat { standby: node.name.clone(), address: None, is_stopping: true };
    links.open(shard.index, &shard.owner, &purpose).await.ok()?.io.read_u8().await.ok()
}
