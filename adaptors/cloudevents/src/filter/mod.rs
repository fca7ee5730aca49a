//! Subscription filters in the dialects of the CloudEvents Subscriptions API. They examine attributes only.

mod cesql;
pub(crate) mod hook;
pub(crate) mod route;
mod view;

pub use cesql::{Attributes, EvalError, Expression, Failure, ParseError, Value};

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_adaptor_api::Egress;
use framegate_broker::feed::{From as Start, StartFilter};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::codec::Codec;
use crate::limits::{FILTER_DEPTH_MAX, FILTERS_MAX};
use view::ConsumerView;

/// The filters of one subscription, all of which must match. Gateways exchange those of group members, which
/// have no CESQL, in serialized form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Filters(Vec<Filter>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Filter {
    Text(Comparison, Vec<(String, String)>),
    All(Vec<Filter>),
    Any(Vec<Filter>),
    Not(Box<Filter>),
    #[serde(skip)]
    Sql(Expression),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Comparison {
    Exact,
    Prefix,
    Suffix,
}

/// An invalid filter, located by a JSON Pointer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FilterError {
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

impl Filters {
    /// Parses a filter or an array of filters. A call to an undefined CESQL function is an error.
    pub(crate) fn parse(json: &Json) -> Result<Self, FilterError> {
        let mut budget = FILTERS_MAX;
        let filters = match json {
            Json::Array(_) => parse_list(json, "", 0, &mut budget)?,
            _ => vec![parse_filter(json, "", 0, &mut budget)?],
        };
        Ok(Self(filters))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any filter is CESQL, whose cost depends on the attribute values.
    pub(crate) fn has_sql(&self) -> bool {
        self.0.iter().any(Filter::has_sql)
    }

    /// Returns the filters of a group member as JSON, or an empty text if there are none. The order in which the client
    /// wrote the filters and their attributes does not affect it.
    pub(crate) fn describe(&self) -> String {
        match self.0.as_slice() {
            [] => String::new(),
            [filter] => filter.to_json().to_string(),
            filters => sorted_json(filters).to_string(),
        }
    }

    pub(crate) fn matches_message(&self, codec: &Codec, message: Egress<'_>) -> bool {
        self.is_empty() || self.matches(&ConsumerView::new(codec, message))
    }

    /// Returns the filter with which the broker counts the last events, if the subscription starts with those.
    pub(crate) fn for_start(&self, from: &Start, codec: &Arc<Codec>) -> Option<StartFilter> {
        if self.is_empty() || !matches!(from, Start::Last(_)) {
            return None;
        }
        let filters = self.clone();
        let codec = Arc::clone(codec);
        Some(StartFilter(Box::new(move |event| filters.matches_message(&codec, codec.feed_event(event)))))
    }

    fn matches(&self, event: &dyn Attributes) -> bool {
        self.0.iter().all(|filter| filter.matches(event))
    }
}

fn sorted_json(filters: &[Filter]) -> Json {
    let mut list: Vec<Json> = filters.iter().map(Filter::to_json).collect();
    list.sort_by_cached_key(Json::to_string);
    list.into()
}

impl Filter {
    fn to_json(&self) -> Json {
        match self {
            Self::Text(comparison, operands) => {
                let operands: BTreeMap<_, _> = operands.iter().cloned().collect();
                match comparison {
                    Comparison::Exact => json!({"exact": operands}),
                    Comparison::Prefix => json!({"prefix": operands}),
                    Comparison::Suffix => json!({"suffix": operands}),
                }
            }
            Self::All(filters) => json!({"all": sorted_json(filters)}),
            Self::Any(filters) => json!({"any": sorted_json(filters)}),
            Self::Not(filter) => json!({"not": filter.to_json()}),
            // An expression does not keep its text, which no group needs: its filter cannot use CESQL.
            Self::Sql(_) => json!({"sql": null}),
        }
    }

    fn has_sql(&self) -> bool {
        match self {
            Self::Text(..) => false,
            Self::All(filters) | Self::Any(filters) => filters.iter().any(Self::has_sql),
            Self::Not(filter) => filter.has_sql(),
            Self::Sql(_) => true,
        }
    }

    fn matches(&self, event: &dyn Attributes) -> bool {
        match self {
            Self::Text(comparison, expected) => expected.iter().all(|(name, text)| {
                let value = event.attribute(name).map(Value::into_text);
                value.is_some_and(|value| match comparison {
                    Comparison::Exact => value == text.as_str(),
                    Comparison::Prefix => value.starts_with(text),
                    Comparison::Suffix => value.ends_with(text),
                })
            }),
            Self::All(filters) => filters.iter().all(|filter| filter.matches(event)),
            Self::Any(filters) => filters.iter().any(|filter| filter.matches(event)),
            Self::Not(filter) => !filter.matches(event),
            Self::Sql(expression) => expression.passes(event),
        }
    }
}

fn error(pointer: &str, detail: impl Into<String>) -> FilterError {
    FilterError { pointer: pointer.to_owned(), detail: detail.into() }
}

fn parse_list(
    json: &Json,
    pointer: &str,
    depth: usize,
    budget: &mut usize,
) -> Result<Vec<Filter>, FilterError> {
    let Json::Array(filters) = json else { return Err(error(pointer, "is not an array of filters")) };
    filters
        .iter()
        .enumerate()
        .map(|(index, json)| parse_filter(json, &format!("{pointer}/{index}"), depth, budget))
        .collect()
}

/// Parses an object whose only member names the dialect. `budget` limits the total number of filters.
fn parse_filter(json: &Json, pointer: &str, depth: usize, budget: &mut usize) -> Result<Filter, FilterError> {
    if depth >= FILTER_DEPTH_MAX {
        return Err(error(pointer, format!("is nested deeper than {FILTER_DEPTH_MAX}")));
    }
    *budget = budget
        .checked_sub(1)
        .ok_or_else(|| error(pointer, format!("exceeds the limit of {FILTERS_MAX} filters")))?;
    let Some(object) = json.as_object().filter(|object| object.len() == 1) else {
        return Err(error(pointer, "is not an object with exactly one member, its dialect"));
    };
    let Some((dialect, json)) = object.iter().next() else {
        return Err(error(pointer, "has no dialect"));
    };
    let pointer = format!("{pointer}/{}", dialect.replace('~', "~0").replace('/', "~1"));
    match dialect.as_str() {
        "exact" => Ok(Filter::Text(Comparison::Exact, parse_operands(json, &pointer)?)),
        "prefix" => Ok(Filter::Text(Comparison::Prefix, parse_operands(json, &pointer)?)),
        "suffix" => Ok(Filter::Text(Comparison::Suffix, parse_operands(json, &pointer)?)),
        "all" | "any" => {
            let filters = parse_list(json, &pointer, depth + 1, budget)?;
            if filters.is_empty() {
                return Err(error(&pointer, "must contain at least one filter"));
            }
            Ok(if dialect == "all" { Filter::All(filters) } else { Filter::Any(filters) })
        }
        "not" => Ok(Filter::Not(Box::new(parse_filter(json, &pointer, depth + 1, budget)?))),
        "sql" => {
            let text =
                json.as_str().ok_or_else(|| error(&pointer, "is not a CESQL expression in a string"))?;
            let expression = Expression::parse(text).map_err(|e| error(&pointer, e.to_string()))?;
            match expression.unknown_function() {
                Some(function) => Err(error(&pointer, format!("calls unknown function {function}"))),
                None => Ok(Filter::Sql(expression)),
            }
        }
        _ => Err(error(
            &pointer,
            "is an unknown dialect: expected exact, prefix, suffix, all, any, not or sql",
        )),
    }
}

/// Parses the attribute names and values of an `exact`, `prefix` or `suffix` filter.
fn parse_operands(json: &Json, pointer: &str) -> Result<Vec<(String, String)>, FilterError> {
    let Some(object) = json.as_object().filter(|object| !object.is_empty()) else {
        return Err(error(pointer, "must be a non-empty object of attribute names and strings"));
    };
    object
        .iter()
        .map(|(name, value)| match value.as_str() {
            _ if name.is_empty() => Err(error(pointer, "has an empty attribute name")),
            Some(text) if !text.is_empty() => Ok((name.clone(), text.to_owned())),
            _ => Err(error(&format!("{pointer}/{name}"), "must be a non-empty string")),
        })
        .collect()
}

#[cfg(test)]
mod tests;
