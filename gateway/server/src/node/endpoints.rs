//! Describes the listeners that serve clients, which excludes the cluster's links and the health probes.

use framegate_adaptor_api::Serve;
use framegate_adaptor_api::internal::{Endpoint, Endpoints};

use super::Node;
use crate::listeners::{ListenerKind, ListenerPlan};

pub(super) fn list(node: &Node) -> Endpoints {
    Endpoints(node.listeners.iter().filter_map(|listener| describe(node, &listener.plan)).collect())
}

fn describe(node: &Node, plan: &ListenerPlan) -> Option<Endpoint> {
    let (scheme, protocol) = match plan.kind {
        ListenerKind::Stream { protocol, .. } if plan.udp.is_some() => ("udp", protocol),
        ListenerKind::Stream { protocol, .. } => (protocol, protocol),
        _ if plan.mounts().is_empty() => return None,
        _ if plan.mounts().iter().all(|http| matches!(http.mount.serve, Serve::WebSocket { .. })) => {
            ("ws", plan.mounts().first()?.protocol)
        }
        _ => ("http", "http"),
    };
    let (_, bound) = node.addresses.iter().find(|(name, _)| name == plan.name)?;
    Some(Endpoint {
        name: plan.name,
        protocol,
        scheme: if plan.tls.is_some() { format!("{scheme}s") } else { scheme.to_owned() },
        addr: bound.parse().ok()?,
        vhost: plan.vhost.clone(),
    })
}
