//! Estimates the heap memory of a login while its scopes are compiled.
//!
//! The length of a token is no guide, because aliases, `#` and patterns for vhosts multiply its scopes. Globs are
//! matched without a regex, so a login does not grow when it is used. The constants describe the broker's private
//! types, and `tests/wire/churn/jwt_cache.rs` compares the result with the allocator's count.

use framegate_broker::{Glob, Grant, Name, NamePattern};
use serde_json::Value;

/// A principal without its grants, with its validator.
const PRINCIPAL_BYTES: usize = 512;
/// The reference counts of a shared value, and the padding of its allocation.
const SHARED_BYTES: usize = 24;
/// A pattern without its texts, and its share of a routing-key rule.
const PATTERN_BYTES: usize = 128;
/// A `Vec` that grows one item at a time has room for at least this many.
const CAPACITY_MIN: usize = 4;

/// The estimated size of a login, which errs on the high side.
#[derive(Debug, Default)]
pub struct LoginSize(usize);

impl LoginSize {
    /// Returns the estimate.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0
    }

    /// Adds a principal that has a grant for each of `vhosts`, without the grants' patterns.
    pub(super) fn add_principal(&mut self, name: &Name, tags: &[Name], vhosts: &[Name]) {
        self.0 += PRINCIPAL_BYTES + vec_bytes::<Name>(tags.len()) + vec_bytes::<Grant>(vhosts.len());
        let names = tags.iter().chain(vhosts).chain([name]);
        self.0 += names.map(|name| SHARED_BYTES + name.len()).sum::<usize>();
    }

    /// Adds a pattern, which keeps each glob twice: in its own text, and for matching.
    pub(super) fn add_pattern(&mut self, pattern: &NamePattern, globs: &[Glob]) {
        self.0 += PATTERN_BYTES + pattern.as_str().len();
        self.0 += globs.iter().map(|glob| size_of::<Glob>() + glob.as_bytes().len()).sum::<usize>();
    }

    /// Adds the presence info, and the display name, which a login's own rights repeat.
    pub fn add_details(&mut self, info: Option<&Value>, display_name: Option<&str>) {
        self.0 += info.map_or(0, |info| SHARED_BYTES + info.to_string().len());
        self.0 += display_name.map_or(0, |name| 2 * name.len());
    }
}

/// Returns the memory of a `Vec<T>` that has grown to `len` items.
fn vec_bytes<T>(len: usize) -> usize {
    if len == 0 { 0 } else { len.next_power_of_two().max(CAPACITY_MIN) * size_of::<T>() }
}
