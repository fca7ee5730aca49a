//! Keeps a mirror linked to the current owner of its shard, and ends it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use framegate_broker::mirror::Channel;
use futures_util::future::{BoxFuture, FutureExt as _, join_all, select_all};
use tokio::time::{Instant, sleep, timeout};

use super::channels::{self, Kind};
use super::{MirrorShard, State};
use crate::link::{HANDSHAKE_TIMEOUT, Purpose, call, channel};
use crate::management;
use crate::node::{LinkStatus, Location, Node, Upstream, connect};
use crate::shutdown::{signalled, until_signalled};

/// The pause before the channels are opened again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the other channels may continue after one has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the mirror checks that it can serve its clients.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the mirror passes its problems to the owner.
const PROBLEMS_INTERVAL: Duration = Duration::from_secs(1);
/// How long the clients of an ended mirror may take to close, unless the node is stopping.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the mirror has ended.
pub(super) async fn run(node: Arc<Node>, mirror: Arc<MirrorShard>) {
    let index = mirror.index();
    let mut stopping = node.stopping.clone();
    let mut linked = Box::pin(stay_linked(&node, &mirror));
    tokio::select! {
        never = &mut linked => match never {},
        () = wait_for_outage(&node, &mirror) => {
            tracing::warn!(shard = index, "closing this node's subscribers: the owner or the users are unavailable");
        }
        never = mirror.follow_directory() => match never {},
        never = report_problems(&node, &mirror) => match never {},
        () = signalled(&mut stopping) => {
            mirror.mirror().set_node_stopping();
            // The channels stay up for the replies to the clients' last requests.
            mirror.drain();
            until_signalled(&mut node.abort.clone(), &mut linked).await;
        }
    }
    drop(linked);
    node.mirrors.slot(index).state.send_replace(State::default());
    mirror.drain();
    if !*stopping.borrow() {
        sleep(CLOSE_TIMEOUT).await;
    }
    mirror.stop().await;
}

/// Completes when the mirror has been unable to deliver for as long as a new client would wait, or this node is
/// cut off. Its clients are then better served by another node.
async fn wait_for_outage(node: &Node, mirror: &MirrorShard) {
    let mut served_at = Instant::now();
    while served_at.elapsed() < node.owner_timeout() && !node.shards.is_cut_off(mirror.index()) {
        sleep(CHECK_INTERVAL).await;
        if node.mirrors.is_linked(mirror.index()) && mirror.broker().fence().is_open() {
            served_at = Instant::now();
        }
    }
}

/// Passes the refusals of the mirror's clients to the owner, so that one list has the problems of all nodes.
async fn report_problems(node: &Arc<Node>, mirror: &MirrorShard) -> Infallible {
    let shards = management::shards(node);
    loop {
        sleep(PROBLEMS_INTERVAL).await;
        if let Err(error) = shards.report_problems(mirror.index(), mirror.broker()).await {
            tracing::debug!("cannot report this node's problems: {error}");
        }
    }
}

/// Runs the channels with one owner after another.
async fn stay_linked(node: &Node, mirror: &MirrorShard) -> Infallible {
    let state = &node.mirrors.slot(mirror.index()).state;
    loop {
        if let Some((channels, declined)) = open_all(node, mirror).await {
            state.send_modify(|state| {
                state.is_linked = true;
                state.declined = declined;
            });
            tokio::select! {
                () = run_channels(channels) => {}
                () = wait_for_silence(node, mirror.index()) => {}
            }
            state.send_modify(|state| state.is_linked = false);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Runs the channels to one owner until they end. An owner closes them in any order, so the others may still hold
/// its last confirms when the first one ends.
async fn run_channels(channels: Vec<BoxFuture<'_, ()>>) {
    let (.., others) = select_all(channels).await;
    let _ = timeout(DRAIN_TIMEOUT, join_all(others)).await;
}

/// Completes when the heartbeat link to another node has been down for a lease.
async fn wait_for_silence(node: &Node, index: u16) {
    let is_up = |location: &Location| {
        matches!(location, Location::Local(_) | Location::Remote(_, LinkStatus::Up { .. }))
    };
    let mut locations = node.shards.watch(index);
    while locations.wait_for(|location| !is_up(location)).await.is_ok() {
        if timeout(node.lease(), locations.wait_for(is_up)).await.is_err() {
            return;
        }
    }
}

/// Opens one channel of each kind. Each future runs until its channel ends. Also returns the services that the owner
/// has declined.
async fn open_all<'a>(
    node: &'a Node,
    mirror: &'a MirrorShard,
) -> Option<(Vec<BoxFuture<'a, ()>>, Vec<&'static str>)> {
    let mut opened = Vec::new();
    let mut declined = Vec::new();
    for kind in Kind::all(node) {
        let purpose = Purpose::Call { service: kind.service().to_owned() };
        let upstream = connect(node, mirror.index(), &purpose).await.ok()?;
        let (near, far) = Channel::pair();
        let far_end = match upstream {
            Upstream::Local(shard) => {
                async move { channels::serve(kind, node, &shard, &node.name, far).await }.boxed()
            }
            Upstream::Remote(link, mut replaced) => {
                let mut io = link.drained_after(replaced.clone()).io;
                let request = Box::pin(timeout(HANDSHAKE_TIMEOUT, call::send(&mut io, node.name.as_bytes())));
                let outcome = until_signalled(&mut replaced, request).await?.ok()?.ok()?;
                let reply = match (outcome, kind) {
                    (Ok(reply), _) => reply,
                    (Err(error), Kind::Protocol(ends)) if error.status() != 503 => {
                        (ends.decline)(mirror.state());
                        declined.push(ends.service);
                        continue;
                    }
                    (Err(_), _) => return None,
                };
                if let Some(time) = reply.first_chunk::<8>() {
                    mirror.mirror().set_owner_time(u64::from_be_bytes(*time));
                }
                channel::carry(io, far).boxed()
            }
        };
        let near_end = channels::run(kind, node, mirror, near);
        // The far end closes the channel when it ends, and the near end then handles what is left in it.
        let far_end = far_end.then(|()| std::future::pending::<Infallible>());
        opened.push(
            async {
                tokio::select! {
                    () = near_end => {}
                    never = far_end => match never {},
                }
            }
            .boxed(),
        );
    }
    Some((opened, declined))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_other_channels_have_a_limited_time_to_finish_after_one_has_ended() {
        let mut has_finished = false;
        let slow = async {
            sleep(DRAIN_TIMEOUT / 2).await;
            has_finished = true;
        };
        run_channels(vec![ready(()).boxed(), slow.boxed(), pending::<()>().boxed()]).await;
        assert!(has_finished);
    }
}
