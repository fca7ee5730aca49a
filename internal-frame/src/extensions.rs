//! Iteration over an event's extension attributes.

use std::{iter, slice};

use crate::attrs::Attrs;
use crate::names::{PRIVATE_PREFIX, is_context};

/// An iterator over an event's extensions as `(name, value)`, preserving order and duplicates. It skips
/// context attributes and names that start with `~`.
#[derive(Debug, Clone)]
pub struct Extensions<'a> {
    source: Source<'a>,
}

#[derive(Debug, Clone)]
enum Source<'a> {
    Frame(Attrs<'a>),
    Pairs(iter::Copied<slice::Iter<'a, (&'a str, &'a str)>>),
}

impl<'a> Extensions<'a> {
    pub(crate) fn from_attrs(attrs: Attrs<'a>) -> Self {
        Self { source: Source::Frame(attrs) }
    }
}

impl Default for Extensions<'_> {
    /// No extensions.
    fn default() -> Self {
        Self { source: Source::Frame(Attrs::empty()) }
    }
}

impl<'a> From<&'a [(&'a str, &'a str)]> for Extensions<'a> {
    fn from(pairs: &'a [(&'a str, &'a str)]) -> Self {
        Self { source: Source::Pairs(pairs.iter().copied()) }
    }
}

impl<'a> Iterator for Extensions<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        let is_extension =
            |&(name, _): &(&'a str, &'a str)| !name.starts_with(PRIVATE_PREFIX) && !is_context(name);
        match &mut self.source {
            Source::Frame(attrs) => attrs.find(is_extension),
            Source::Pairs(pairs) => pairs.find(is_extension),
        }
    }
}
