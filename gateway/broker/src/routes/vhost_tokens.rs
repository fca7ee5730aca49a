//! Detects the cycles that are hidden by a URL which leads to this server, or by two URLs of one vhost.
//!
//! A framegate identifies each vhost to a relay by a token, whatever address reached it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::cycle::check_relays_with;
use super::error::RouteError;
use super::hooks::RouteHooks;
use super::relay::Locator;
use super::spec::{End, RouteSpec};
use super::store::StoredRoute;
use crate::lock::LockExt as _;

/// The running relays of one vhost by id, with the tokens of their source and target.
type Located = BTreeMap<u64, (RouteSpec, [Option<String>; 2])>;

#[derive(Clone)]
pub(super) struct VhostTokens {
    located: Arc<Mutex<Located>>,
    /// The vhost's routes that are not draining.
    active: watch::Receiver<Arc<[RouteSpec]>>,
    hooks: RouteHooks,
}

impl VhostTokens {
    pub(super) fn new(active: watch::Receiver<Arc<[RouteSpec]>>, hooks: RouteHooks) -> Self {
        Self { located: Arc::default(), active, hooks }
    }

    /// Returns the function to which a relay reports its tokens. Call [`Self::forget`] when it has ended.
    pub(super) fn locator(&self, route: &StoredRoute) -> Locator {
        let this = self.clone();
        let route = route.clone();
        Arc::new(move |tokens| {
            // A draining route receives no new messages, so it cannot be part of a cycle.
            if route.draining {
                return Ok(());
            }
            this.located.locked().insert(route.id, (route.spec.clone(), tokens));
            this.check(&route.spec).map_err(|error| error.to_string())
        })
    }

    pub(super) fn forget(&self, id: u64) {
        self.located.locked().remove(&id);
    }

    /// Fails if `spec` forms a cycle with the ordinary routes and the relays that have connected.
    pub(super) fn check(&self, spec: &RouteSpec) -> Result<(), RouteError> {
        let active = Arc::clone(&self.active.borrow());
        let located = self.located.locked();
        let mut ends = Vec::new();
        for (route, [from, to]) in located.values() {
            ends.extend(from.as_ref().map(|token| (route.source(), token)));
            ends.extend(to.as_ref().map(|token| (route.target(), token)));
        }
        let tokens_of = |end: &End<'_>| -> Vec<&String> {
            ends.iter().filter(|(known, _)| known.is_at(end)).map(|(_, token)| *token).collect()
        };
        let is_alias = |a: &End<'_>, b: &End<'_>| {
            let tokens = tokens_of(a);
            tokens_of(b).iter().any(|token| tokens.contains(token))
        };
        let mut routes: Vec<_> = active.iter().filter(|route| !route.is_relay()).collect();
        routes.extend(located.values().map(|(route, _)| route));
        check_relays_with(routes, spec, &self.hooks, &is_alias)
    }
}
