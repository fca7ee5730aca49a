//! Typed access to query parameters, with errors that name the parameter.

use std::ops::Deref;

use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::http::{self, KnownParameters};
use framegate_adaptor_api::payload::Accept;
use framegate_broker::Name;

use super::problem::Problem;
use crate::codec::Codec;
use crate::event::Location;
use crate::ignored;

/// Substitutes for the `Last-Event-ID` header. Like the header, they are case-insensitive.
pub(crate) const CURSOR_PARAMETERS: [&str; 3] = ["lastEventId", "last-event-id", "last_event_id"];

/// The query parameters of all routes.
const PARAMETERS: &[&str] = &[
    "accept",
    "access_token",
    "ack",
    "after",
    "before",
    "buffer",
    "control",
    "credit",
    "distribution",
    "encoding",
    "end",
    "ephemeral",
    "errors",
    "event",
    "filter",
    "from",
    "group",
    "key",
    "last-event-id",
    "last_event_id",
    "lastEventId",
    "lease",
    "limit",
    "live",
    "max",
    "member",
    "mode",
    "notify",
    "offset",
    "pad",
    "presence",
    "queue",
    "retain",
    "reverse",
    "rewind",
    "since",
    "slow",
    "stream",
    "topic",
    "ttl",
    "type",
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

    /// Parses the representation in which the client wants data.
    pub(crate) fn accept(&self) -> Result<Accept, Problem> {
        self.get("accept")
            .map_or(Ok(Accept::Default), str::parse)
            .map_err(|_| self.invalid("accept", "json or original"))
    }

    /// Parses a boolean that is false by default.
    pub(crate) fn flag(&self, name: &'static str) -> Result<bool, Problem> {
        self.get(name).map_or(Ok(false), str::parse).map_err(|_| self.invalid(name, "true or false"))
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

    /// Iterates over the parameter names, with the cursor parameters in their canonical case.
    fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| {
            CURSOR_PARAMETERS.into_iter().find(|known| known.eq_ignore_ascii_case(name)).unwrap_or(name)
        })
    }

    /// Iterates over the names that no route knows. Names of one character, such as `_`, are taken for cache busters.
    pub(crate) fn unknown_names(&self) -> impl Iterator<Item = &str> {
        self.names().filter(|name| name.len() > 1 && !PARAMETERS.contains(name))
    }

    /// Adds a warning for the client about each unknown parameter.
    pub(crate) fn warn_unknown(&self, warnings: &mut Warnings) {
        for name in self.unknown_names() {
            ignored::warn_unknown("parameter", name, warnings);
        }
    }

    /// Warns about names that resemble a known parameter.
    pub(crate) fn warn_misspelled(&self, codec: &Codec) {
        KnownParameters::new("cloudevents", PARAMETERS).check_names(&codec.state, self.names());
    }

    /// Warns about known parameters that this request does not use.
    pub(crate) fn warn_unused(&self, codec: &Codec, is_used: impl Fn(&str) -> bool) {
        ignored::warn_unused(codec, self.unused_names(is_used), |_| false);
    }

    /// Iterates over the known parameters that this request does not use.
    pub(crate) fn unused_names(&self, is_used: impl Fn(&str) -> bool) -> impl Iterator<Item = &str> {
        let is_exempt = |name: &str| matches!(name, "access_token" | "vhost") || !PARAMETERS.contains(&name);
        self.names().filter(move |name| !is_used(name) && !is_exempt(name))
    }
}
