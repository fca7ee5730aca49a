//! Validation errors with their location in the request. They never contain event data.

use std::fmt;

/// The maximum number of violations that one error lists.
const VIOLATIONS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    /// A JSON Pointer (RFC 6901) into the body. Empty for the whole document.
    Pointer(String),
    /// A lower-case HTTP header name.
    Header(String),
    Query(&'static str),
}

impl Location {
    /// Points to a member of the event at `prefix`, which is empty or `/<index>` in a batch.
    pub(crate) fn member(prefix: &str, name: &str) -> Self {
        Self::Pointer(format!("{prefix}/{}", name.replace('~', "~0").replace('/', "~1")))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pointer(pointer) if pointer.is_empty() => f.write_str("event"),
            Self::Pointer(pointer) => f.write_str(pointer),
            Self::Header(name) => write!(f, "header {name}"),
            Self::Query(name) => write!(f, "query parameter {name}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) location: Location,
    /// A predicate that follows the location in a message, such as "is missing".
    pub(crate) detail: String,
}

/// An invalid event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) struct EventError {
    /// Never empty, and in order of discovery.
    pub(crate) violations: Vec<Violation>,
}

impl EventError {
    pub(crate) fn new(location: Location, detail: impl Into<String>) -> Self {
        Self { violations: vec![Violation { location, detail: detail.into() }] }
    }

    /// Prepends `prefix` to every JSON Pointer.
    pub(crate) fn with_prefix(mut self, prefix: &str) -> Self {
        for violation in &mut self.violations {
            if let Location::Pointer(pointer) = &mut violation.location {
                pointer.insert_str(0, prefix);
            }
        }
        self
    }
}

impl fmt::Display for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, violation) in self.violations.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{} {}", violation.location, violation.detail)?;
        }
        Ok(())
    }
}

/// Collects violations, so that a client sees all of them at once.
#[derive(Debug, Default)]
pub(crate) struct Violations(Vec<Violation>);

impl Violations {
    pub(crate) fn add(&mut self, location: Location, detail: impl Into<String>) {
        if self.0.len() < VIOLATIONS_MAX {
            self.0.push(Violation { location, detail: detail.into() });
        }
    }

    pub(crate) fn has(&self, location: &Location) -> bool {
        self.0.iter().any(|violation| violation.location == *location)
    }

    /// Returns `value` if there are no violations.
    pub(crate) fn into_result<T>(self, value: T) -> Result<T, EventError> {
        if self.0.is_empty() { Ok(value) } else { Err(EventError { violations: self.0 }) }
    }
}
