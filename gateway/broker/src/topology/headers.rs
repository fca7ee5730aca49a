//! The binding table of a headers exchange.
//!
//! Bindings are indexed by header name and value, so routing costs one lookup per header plus work for
//! bindings that match at least partly. An `all` binding is indexed under its rarest criterion and verified
//! in full when that matches. If all criteria are common, every binding that shares the indexed one is
//! verified.

use std::sync::Arc;

use smallvec::SmallVec;

use super::entries::{Entries, Entry};
use super::literal;
use super::route::Matches;
use super::seen::VisitedSet;
use super::value::{AnyValue, Value};
use crate::shared_map::SharedMap;
use crate::types::definition::{Arguments, HeaderValue};
use crate::types::error::{BrokerError, MATCH_MODE};
use crate::types::name::Name;

/// The argument that selects the match mode. It is never a criterion itself.
const X_MATCH: &str = "x-match";

/// Whether all criteria must match, or any one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    All,
    Any,
}

/// A binding's match mode and required headers. A `Null` value matches any value.
#[derive(Debug)]
struct Criteria {
    mode: Mode,
    required: Vec<(Name, Value<'static>)>,
    is_literal: bool,
}

impl Criteria {
    /// Parses binding arguments. If a name is repeated, the first occurrence wins.
    fn parse(arguments: &Arguments) -> Result<Self, BrokerError> {
        let members = literal::criteria(arguments)?;
        let is_literal = members.is_some();
        let arguments = members.as_ref().unwrap_or(arguments);
        let (mode, with_x) = match arguments.iter().find(|(name, _)| name == X_MATCH).map(|(_, value)| value)
        {
            None => (Mode::All, false),
            Some(HeaderValue::Text(mode)) if mode == "all" => (Mode::All, false),
            Some(HeaderValue::Text(mode)) if mode == "any" => (Mode::Any, false),
            Some(HeaderValue::Text(mode)) if mode == "all-with-x" => (Mode::All, true),
            Some(HeaderValue::Text(mode)) if mode == "any-with-x" => (Mode::Any, true),
            Some(other) => {
                let value = match other {
                    HeaderValue::Text(mode) => mode.chars().take(40).collect(),
                    other => format!("{other:?}").chars().take(40).collect(),
                };
                let reason = "must be one of all, any, all-with-x, any-with-x";
                return Err(BrokerError::Invalid { what: MATCH_MODE, value, reason });
            }
        };
        let mut required: Vec<(Name, Value<'static>)> = Vec::new();
        for (name, value) in arguments {
            let is_criterion = name != X_MATCH && (with_x || is_literal || !name.starts_with("x-"));
            if is_criterion && !required.iter().any(|(key, _)| key == name) {
                required.push((
                    name.clone(),
                    Value(if is_literal { exact(value.clone()) } else { value.clone() }),
                ));
            }
        }
        let mode = if is_literal && required.is_empty() { Mode::All } else { mode };
        Ok(Self { mode, required, is_literal })
    }
}

/// Replaces null, which an index takes for any value, with bytes that no array or object is encoded as.
fn exact(value: HeaderValue<'_>) -> HeaderValue<'_> {
    if matches!(value, HeaderValue::Null) { HeaderValue::Bytes(b"null".as_slice().into()) } else { value }
}

/// Validates the `x-match` and `x-literal-match` arguments of a binding.
pub(super) fn check(arguments: &Arguments) -> Result<(), BrokerError> {
    Criteria::parse(arguments).map(drop)
}

/// A binding in an index.
#[derive(Debug, Clone)]
struct IndexedBinding {
    entry: Entry,
    /// The criteria to verify in addition to the indexed one.
    others: Arc<[(Name, Value<'static>)]>,
}

impl AsRef<Entry> for IndexedBinding {
    fn as_ref(&self) -> &Entry {
        &self.entry
    }
}

/// The bindings indexed under one header name.
#[derive(Debug, Clone, Default)]
struct Index {
    /// Bindings that require a specific value.
    equal: SharedMap<Value<'static>, Entries<IndexedBinding>>,
    /// Bindings that accept any value.
    present: Entries<IndexedBinding>,
}

/// The bindings of a headers exchange.
#[derive(Debug, Clone, Default)]
pub(super) struct Headers {
    ordinary: Bindings,
    /// The bindings with [literal] matching, which see the headers in another form.
    literal: Option<Box<Bindings>>,
}

impl Headers {
    pub(super) fn bind(&mut self, arguments: &Arguments, entry: Entry) {
        // `check_bind` has validated the arguments. Invalid ones would match nothing.
        if let Ok(criteria) = Criteria::parse(arguments) {
            self.table(&criteria).bind(criteria, entry);
        }
    }

    pub(super) fn unbind(&mut self, arguments: &Arguments, order: u64) {
        if let Ok(criteria) = Criteria::parse(arguments) {
            self.table(&criteria).unbind(criteria, order);
        }
    }

    /// Adds the matching entries in arbitrary order. An `any` binding is added once per matching header.
    pub(super) fn find<'t>(&'t self, headers: &HeaderSource<'_>, matches: &mut Matches<'t>) {
        self.ordinary.find(headers, matches);
        let Some(bindings) = &self.literal else { return };
        let comparable = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
            headers(&mut |name, value| {
                literal::visit_header(name, value, &mut |name, value| visit(name, exact(value)));
            });
        };
        bindings.find(&comparable, matches);
    }

    /// Adds every entry.
    pub(super) fn find_all<'t>(&'t self, matches: &mut Matches<'t>) {
        for bindings in std::iter::once(&self.ordinary).chain(self.literal.as_deref()) {
            let lists =
                bindings.names.values().flat_map(|index| index.equal.values().chain([&index.present]));
            matches.entries.extend(lists.flat_map(Entries::iter).map(|binding| &binding.entry));
            matches.entries.extend(bindings.always.iter());
        }
    }

    fn table(&mut self, criteria: &Criteria) -> &mut Bindings {
        if criteria.is_literal { self.literal.get_or_insert_default() } else { &mut self.ordinary }
    }
}

/// Bindings by header name.
#[derive(Debug, Clone, Default)]
struct Bindings {
    names: SharedMap<Name, Arc<Index>>,
    /// `all` bindings without criteria, which match every message.
    always: Entries,
}

impl Bindings {
    fn bind(&mut self, Criteria { mode, required, .. }: Criteria, entry: Entry) {
        match mode {
            Mode::All if required.is_empty() => self.always.push(entry),
            Mode::All => {
                let at = self.rarest(&required);
                let others =
                    required.iter().enumerate().filter(|(i, _)| *i != at).map(|(_, w)| w.clone()).collect();
                self.add(&required[at], IndexedBinding { entry, others });
            }
            Mode::Any => {
                for criterion in &required {
                    self.add(criterion, IndexedBinding { entry: entry.clone(), others: Arc::default() });
                }
            }
        }
    }

    fn unbind(&mut self, Criteria { mode, required, .. }: Criteria, order: u64) {
        match mode {
            Mode::All if required.is_empty() => self.always.remove(order),
            // An `all` binding is indexed under only one criterion, but which one is not recorded.
            Mode::All | Mode::Any => required.iter().for_each(|criterion| self.remove(criterion, order)),
        }
    }

    fn find<'t>(&'t self, headers: &HeaderSource<'_>, matches: &mut Matches<'t>) {
        matches.entries.extend(self.always.iter());
        if self.names.is_empty() {
            return;
        }
        let mut seen = VisitedSet::default();
        let mut candidates: SmallVec<[&'t IndexedBinding; 8]> = SmallVec::new();
        headers(&mut |name, value| {
            matches.comparisons += 1;
            let Some(index) = self.names.get(name) else { return };
            // If a header is repeated, the first occurrence wins.
            if !seen.insert_ref(&**index) {
                return;
            }
            matches.comparisons += 1;
            let value = Value(value);
            let equal = index.equal.get(&value as &dyn AnyValue).into_iter().flat_map(Entries::iter);
            for binding in equal.chain(index.present.iter()) {
                if binding.others.is_empty() {
                    matches.entries.push(&binding.entry);
                } else {
                    candidates.push(binding);
                }
            }
        });
        if !candidates.is_empty() {
            verify(&candidates, headers, matches);
        }
    }

    /// Chooses the criterion with the fewest indexed bindings. Ties prefer a value over mere presence, then
    /// the later argument, because applications tend to list specific criteria last.
    fn rarest(&self, required: &[(Name, Value<'static>)]) -> usize {
        let indexed_count = |(name, value): &(Name, Value<'static>)| {
            let Some(index) = self.names.get(name) else { return 0 };
            let is_null = matches!(value.0, HeaderValue::Null);
            if is_null { index.present.len() } else { index.equal.get(value).map_or(0, Entries::len) }
        };
        let rank = |(_, criterion): &(usize, &(Name, Value<'static>))| {
            (indexed_count(criterion), matches!(criterion.1.0, HeaderValue::Null))
        };
        required.iter().enumerate().rev().min_by_key(rank).map_or(0, |(at, _)| at)
    }

    fn add(&mut self, (name, value): &(Name, Value<'static>), binding: IndexedBinding) {
        let index = Arc::make_mut(self.names.entry(name.clone(), Arc::default));
        let bindings = match value.0 {
            HeaderValue::Null => &mut index.present,
            _ => index.equal.entry(value.clone(), Entries::default),
        };
        bindings.push(binding);
    }

    fn remove(&mut self, (name, value): &(Name, Value<'static>), order: u64) {
        let Some(index) = self.names.get_mut(name) else { return };
        let index = Arc::make_mut(index);
        if matches!(value.0, HeaderValue::Null) {
            index.present.remove(order);
        } else if let Some(bindings) = index.equal.get_mut(value) {
            bindings.remove(order);
            if bindings.is_empty() {
                index.equal.remove(value);
            }
        }
        if index.equal.is_empty() && index.present.is_empty() {
            self.names.remove(name);
        }
    }
}

/// Calls a visitor for each message header. Repeated calls must yield the same headers.
pub(crate) type HeaderSource<'a> = dyn Fn(&mut dyn FnMut(&str, HeaderValue<'_>)) + 'a;

/// Adds the candidates whose remaining criteria also match.
fn verify<'t>(candidates: &[&'t IndexedBinding], headers: &HeaderSource<'_>, matches: &mut Matches<'t>) {
    // Headers are copied only on this path, when a multi-criteria binding matches partly.
    let mut owned: Vec<(Box<str>, Value<'static>)> = Vec::new();
    headers(&mut |name, value| owned.push((name.into(), Value(value.into_owned()))));
    // A stable sort keeps the first occurrence of a repeated header first.
    owned.sort_by(|a, b| a.0.cmp(&b.0));
    for binding in candidates {
        let is_match = binding.others.iter().all(|(name, value)| {
            matches.comparisons += 1;
            let at = owned.partition_point(|(key, _)| **key < **name);
            owned.get(at).is_some_and(|(key, header)| {
                **key == **name && (matches!(value.0, HeaderValue::Null) || value == header)
            })
        });
        if is_match {
            matches.entries.push(&binding.entry);
        }
    }
}
