//! Typed access to query parameters, with errors that name the parameter.

use std::ops::Deref;

use framegate_adaptor_api::http::{self, KnownParameters};
use framegate_broker::Name;

use super::problem::Problem;
use crate::codec::Codec;
use crate::event::Location;
use crate::ignored;

/// The query parameters of all routes.
const PARAMETERS: &[&str] = &[
    "access_token",
    "ack",
    "before",
    "buffer",
    "credit",
    "distribution",
    "errors",
    "event",
    "filter",
    "from",
    "group",
    "last-event-id",
    "last_event_id",
    "lastEventId",
    "lease",
    "limit",
    "max",
    "member",
    "mode",
    "pad",
    "queue",
    "reverse",
    "rewind",
    "since",
    "slow",
    "topic",
    "until",
    "vhost",
    "wait",
];

#[derive(Debug)]
pub(crate) struct Query(pub(crate) http::Query);

impl Deref for Query {
    type Target = http::Query;

    fn deref(&self) -> &http::Query {
        &self.0
    }
}

impl Query {
    pub(crate) fn parse(query: Option<&str>) -> Self {
        Self(http::Query::parse(query))
    }

    /// Builds a query from the members of a WebSocket operation, so that both share their validation.
    pub(crate) fn from_options<const N: usize>(pairs: [(&str, Option<String>); N]) -> Self {
        Self(pairs.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }

    /// Returns the vhost that overrides the listener's.
    pub(crate) fn vhost(&self) -> Result<Option<Name>, Problem> {
        let parse = |text| {
            Name::declared(text)
                .map_err(|error| Problem::at(Location::Query("vhost"), &format!("is invalid: {error}")))
        };
        self.get("vhost").map(parse).transpose()
    }

    /// Parses an optional integer in `min..=max`.
    pub(crate) fn number(&self, name: &'static str, min: u64, max: u64) -> Result<Option<u64>, Problem> {
        match self.get(name).map(str::parse) {
            None => Ok(None),
            Some(Ok(value)) if (min..=max).contains(&value) => Ok(Some(value)),
            Some(_) => Err(self.invalid(name, &format!("an integer from {min} to {max}"))),
        }
    }

    /// Returns the 400 error for a parameter that does not have the `expected` form.
    pub(crate) fn invalid(&self, name: &'static str, expected: &str) -> Problem {
        let value: String = self.get(name).unwrap_or_default().chars().take(40).collect();
        Problem::at(Location::Query(name), &format!("has invalid value {value:?}: expected {expected}"))
    }

    /// Warns about names that resemble a known parameter.
    pub(crate) fn warn_misspelled(&self, codec: &Codec) {
        KnownParameters::new("cloudevents", PARAMETERS)
            .check_names(&codec.state, self.iter().map(|(name, _)| name));
    }

    /// Warns about known parameters that this request does not use.
    pub(crate) fn warn_unused(&self, codec: &Codec, is_used: impl Fn(&str) -> bool) {
        let is_exempt = |name: &str| matches!(name, "access_token" | "vhost") || !PARAMETERS.contains(&name);
        ignored::warn_unused(codec, self.iter().map(|(name, _)| name), |name| {
            is_used(name) || is_exempt(name)
        });
    }
}
