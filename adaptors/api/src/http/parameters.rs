//! Warnings about query parameters that are ignored but were probably meant to have an effect.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use crate::ServerState;

/// Distinct names that are logged, so that clients cannot fill the log or memory.
const WARNINGS_MAX: usize = 256;
/// Parameters of one request that are examined.
const PARAMETERS_MAX: usize = 128;

/// The query parameters of one API.
#[derive(Debug)]
pub struct KnownParameters {
    api: &'static str,
    names: &'static [&'static str],
    logged: Mutex<BTreeSet<String>>,
}

impl KnownParameters {
    /// Creates the list. `api` names it in the log.
    #[must_use]
    pub const fn new(api: &'static str, names: &'static [&'static str]) -> Self {
        Self { api, names, logged: Mutex::new(BTreeSet::new()) }
    }

    /// Like [`Self::warn_about_names`], for a raw query string.
    #[deprecated(note = "use `check_query`")]
    pub fn warn_about_query(&self, query: Option<&str>) {
        let pairs = query.into_iter().flat_map(|query| query.split('&'));
        self.warn_about_names(pairs.filter_map(|pair| pair.split('=').next()));
    }

    /// Logs one warning for each unknown name that is close to a known one, and for an unsupported `vhost`.
    pub fn warn_about_names<'a>(&self, names: impl Iterator<Item = &'a str>) {
        for name in names.take(PARAMETERS_MAX) {
            let Some(hint) = self.hint(name) else { continue };
            let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
            if logged.len() < WARNINGS_MAX && logged.insert(name.to_owned()) {
                tracing::warn!("{}: ignoring unknown query parameter {name:?}; {hint}", self.api);
            }
        }
    }

    /// Like [`Self::check_names`], for a raw query string.
    pub fn check_query(&self, state: &ServerState, query: Option<&str>) {
        let pairs = query.into_iter().flat_map(|query| query.split('&'));
        self.check_names(state, pairs.filter_map(|pair| pair.split('=').next()));
    }

    /// Logs one warning for each unknown name that is close to a known one, and for an unsupported `vhost`.
    pub fn check_names<'a>(&self, state: &ServerState, names: impl Iterator<Item = &'a str>) {
        for name in names.take(PARAMETERS_MAX) {
            if let Some(hint) = self.hint(name)
                && state.should_warn(self.api, name)
            {
                tracing::warn!("{}: ignoring unknown query parameter {name:?}; {hint}", self.api);
            }
        }
    }

    fn hint(&self, name: &str) -> Option<String> {
        if self.names.contains(&name) || name.len() < 2 {
            return None;
        }
        if name == "vhost" {
            return Some("this API uses the vhost of its listener".to_owned());
        }
        let edits_max = if name.len() < 7 { 1 } else { 2 };
        let lower = name.to_ascii_lowercase();
        self.names
            .iter()
            .filter(|known| known.len().abs_diff(name.len()) <= edits_max)
            .map(|known| (strsim::osa_distance(&lower, &known.to_ascii_lowercase()), known))
            .filter(|(edits, _)| *edits <= edits_max)
            .min()
            .map(|(_, known)| format!("did you mean {known:?}?"))
    }
}
