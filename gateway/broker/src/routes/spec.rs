//! Route definitions, with their validation and authorization.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cycle::Graph;
use super::error::RouteError;
use super::filter;
use crate::destination;
use crate::limits::ROUTES_MAX;
use crate::routing::Topology;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::route::Endpoint;

pub(super) const TOO_MANY_ROUTES: BrokerError =
    BrokerError::Limit { what: "routes per vhost", max: ROUTES_MAX as u64 };

/// The definition of a route, as in the configuration file and the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RouteSpec {
    /// A name that is unique in the vhost. The default is `FROM->TO`.
    pub name: Option<String>,
    /// The vhost of both endpoints. The default is `/`.
    pub vhost: Option<String>,
    /// The source.
    pub from: Endpoint,
    /// The target, which must not be a pattern.
    pub to: Endpoint,
    /// An expression in the language of the [`FilterPlugin`](super::FilterPlugin).
    pub filter: Option<String>,
}

impl RouteSpec {
    /// Creates a route without a filter in the default vhost.
    #[must_use]
    pub fn new(from: Endpoint, to: Endpoint) -> Self {
        Self { name: None, vhost: None, from, to, filter: None }
    }

    /// Returns the given or default name.
    #[must_use]
    pub fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("{}->{}", self.from, self.to))
    }

    pub(super) fn vhost(&self) -> &str {
        self.vhost.as_deref().unwrap_or("/")
    }

    /// Fills in the defaults, so that equivalent definitions are equal.
    pub(super) fn normalized(&self) -> Self {
        Self { name: Some(self.name()), vhost: Some(self.vhost().to_owned()), ..self.clone() }
    }

    pub(super) fn check(&self) -> Result<(), RouteError> {
        self.name.as_deref().map(Name::declared).transpose()?;
        self.filter.as_deref().map(|text| filter::compile(text, &())).transpose()?;
        // An endpoint that was not parsed could otherwise be stored but not read back.
        for endpoint in [&self.from, &self.to] {
            endpoint.to_string().parse::<Endpoint>()?;
        }
        if self.to.is_pattern() {
            return Err(RouteError::invalid(
                "target",
                &self.to.to_string(),
                "expected a topic without wildcards",
            ));
        }
        Ok(())
    }

    pub(super) fn authorize(&self, principal: &Principal) -> Result<(), BrokerError> {
        destination::check_route(principal, &Name::declared(self.vhost())?, &self.from, &self.to)
    }
}

/// Checks configured routes without a broker.
///
/// # Errors
/// Returns the index and error of the first route that is invalid, reuses a name or closes a cycle.
pub fn validate(routes: &[RouteSpec], vhosts: &[String]) -> Result<(), (usize, RouteError)> {
    let mut by_vhost: BTreeMap<&str, Vec<RouteSpec>> =
        vhosts.iter().map(|name| (name.as_str(), Vec::new())).collect();
    let principal = Principal::unrestricted(Name::from_static("configuration"));
    let mut add = |spec: &RouteSpec| {
        let Some(earlier) = by_vhost.get_mut(spec.vhost()) else {
            return Err(RouteError::invalid("vhost", spec.vhost(), format!("expected one of {vhosts:?}")));
        };
        spec.check()?;
        spec.authorize(&principal)?;
        let spec = spec.normalized();
        if earlier.iter().any(|other| other.name == spec.name) {
            return Err(RouteError::Exists(spec.name()));
        }
        if earlier.len() >= ROUTES_MAX {
            return Err(TOO_MANY_ROUTES.into());
        }
        Graph::new(&Topology::default(), earlier).check(&spec, None)?;
        earlier.push(spec);
        Ok(())
    };
    routes.iter().enumerate().try_for_each(|(index, spec)| add(spec).map_err(|error| (index, error)))
}
