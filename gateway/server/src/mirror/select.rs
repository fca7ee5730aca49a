//! Decides whether a mirror serves a request, and starts the mirror for its first client.

use std::sync::Arc;

use axum::http::{Method, Uri};
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::sharding::VhostRoutes;

use super::{MirrorShard, State, supervisor};
use crate::node::{LinkStatus, Listener, Location, Node};
use crate::shutdown::signalled;

/// Returns the mirror that serves a request, or `None` if the request goes to the shard's owner. It waits during a
/// takeover. The error is a message for the client.
pub(crate) async fn select(
    node: &Arc<Node>,
    listener: &Listener,
    index: u16,
    (method, uri): (&Method, &Uri),
) -> Result<Option<Arc<MirrorShard>>, String> {
    let mut mounts = listener.plan.mounts().iter().filter_map(|http| VhostRoutes::find(http.mount.name));
    let routes = mounts.find(|routes| routes.mirrored().is_some_and(|is_mirrored| is_mirrored(method, uri)));
    let Some(routes) = routes.filter(|_| node.links.is_some()) else { return Ok(None) };
    let mut stopping = node.stopping.clone();
    let result = tokio::select! {
        biased;
        result = Box::pin(wait_for_mirror(node, index, routes)) => result,
        () = signalled(&mut stopping) => Err("the server is shutting down".to_owned()),
        () = node.wait_expired(index) => {
            node.shards.get(index).check_ready().and(Err("this node cannot read the current users".to_owned()))
        }
    };
    result.map_err(|reason| format!("shard {index} is unavailable: {reason}"))
}

/// Returns the mirror if it can pass a publish to the owner now. A missing mirror is started for later publishes.
pub(crate) fn select_for_publish(node: &Arc<Node>, index: u16) -> Option<Arc<MirrorShard>> {
    if !matches!(node.shards.get(index), Location::Remote(_, LinkStatus::Up { .. })) {
        return None;
    }
    let mirror = node.mirrors.get(index);
    if mirror.is_none() && !*node.stopping.borrow() {
        task::spawn(start(Arc::clone(node), index));
    }
    mirror.filter(|mirror| mirror.mirror().passes_publishes())
}

async fn wait_for_mirror(
    node: &Arc<Node>,
    index: u16,
    routes: &VhostRoutes,
) -> Result<Option<Arc<MirrorShard>>, String> {
    let mut locations = node.shards.watch(index);
    let mut states = node.mirrors.slot(index).state.subscribe();
    loop {
        let location = locations.borrow_and_update().clone();
        let State { mirror, is_linked, declined } = states.borrow_and_update().clone();
        let is_declined = routes.channel().is_some_and(|channel| declined.contains(&channel.service));
        match (&location, mirror) {
            (Location::Local(shard), _) if !shard.is_draining() => return Ok(None),
            (Location::Remote(_, LinkStatus::Refused(_)), _) => return Ok(None),
            (Location::Remote(..), _) if is_linked && is_declined => return Ok(None),
            (Location::Remote(..), Some(mirror)) if is_linked => {
                // A change of users waits only for the owners of shards, so this node may not know of it yet.
                while !node.update_directory(node.owner_timeout()).await {}
                mirror.update_vhosts().await;
                return Ok(Some(mirror));
            }
            (Location::Remote(_, LinkStatus::Up { .. }), None) => {
                // On a task of its own, because the client may disconnect meanwhile.
                let started = task::run(start(Arc::clone(node), index)).await;
                started.map_err(|error| error.to_string())??;
            }
            _ => {}
        }
        // A shard that has moved must not stay in memory.
        drop(location);
        tokio::select! {
            _ = locations.changed() => {}
            _ = states.changed() => {}
        }
    }
}

async fn start(node: Arc<Node>, index: u16) -> Result<(), String> {
    let slot = node.mirrors.slot(index);
    let _starting = slot.starting.lock().await;
    if node.mirrors.get(index).is_none() {
        let mirror = MirrorShard::start(&node, index).await.map_err(|error| error.message)?;
        slot.state.send_modify(|state| state.mirror = Some(Arc::clone(&mirror)));
        task::spawn(supervisor::run(Arc::clone(&node), mirror));
    }
    Ok(())
}
