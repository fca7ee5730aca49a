//! Typed access to query parameters, with errors that name the parameter.

use std::ops::Deref;

use framegate_adaptor_api::http;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::Name;

use super::problem::Problem;
use crate::event::Location;

/// Substitutes for the `Last-Event-ID` header. Like the header, they are case-insensitive.
pub(crate) const CURSOR_PARAMETERS: [&str; 3] = ["lastEventId", "last-event-id", "last_event_id"];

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

    /// Refuses more than one of `names`, which set the same thing.
    pub(crate) fn check_exclusive(&self, names: &[&'static str]) -> Result<(), Problem> {
        let mut present = names.iter().filter(|name| self.get(name).is_some());
        match (present.next(), present.next()) {
            (Some(first), Some(second)) => {
                Err(Problem::at(Location::Query(second), &format!("cannot be combined with {first}")))
            }
            _ => Ok(()),
        }
    }
}
