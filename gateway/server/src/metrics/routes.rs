//! The series of each route.

use std::collections::BTreeMap;

use framegate_broker::Principal;
use framegate_broker::routes::{RouteInfo, RouteState};

use super::samples::{Samples, escape_label};

/// Adds the unfinished routes whose vhosts `principal` may monitor.
pub(super) fn collect(samples: &mut Samples, routes: &[RouteInfo], principal: &Principal) {
    // A draining route can have the name of its replacement, and a series must not appear twice.
    let mut by_name = BTreeMap::<(&str, String), (bool, u64)>::new();
    for route in routes.iter().filter(|route| principal.may_monitor() && route.state != RouteState::Finished)
    {
        let spec = &route.spec;
        let vhost = spec.vhost.as_deref().unwrap_or("/");
        let vhosts = [Some(vhost), spec.from_vhost.as_deref(), spec.to_vhost.as_deref()];
        if vhosts.into_iter().flatten().all(|vhost| principal.may_enter(vhost)) {
            let (is_blocked, pending) = by_name.entry((vhost, spec.name())).or_default();
            *is_blocked |= route.error.is_some();
            *pending += route.pending;
        }
    }
    for ((vhost, name), (is_blocked, pending)) in by_name {
        samples.with_label("vhost", escape_label(vhost), |samples| {
            samples.with_label("route", escape_label(&name), |samples| {
                samples.gauge("route_blocked", "1 if the route cannot forward messages", is_blocked.into());
                samples.gauge(
                    "route_messages_pending",
                    "Messages in the route's source queue or backlog",
                    pending,
                );
            });
        });
    }
}
