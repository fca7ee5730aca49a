//! The query parameters of lists: `sort`, `sort_reverse`, `columns`, `page`, `page_size`, `name` and
//! `use_regex`.

use std::cmp::Ordering;
use std::ops::Range;

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use framegate_adaptor_api::http::Query;
use framegate_management::TopicOrder;
use regex_lite::RegexBuilder;
use serde_json::{Map, Value, json};

use super::error::{ApiError, ApiResult};

const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;
const COLUMNS_MAX: usize = 256;
/// The compiled size of a name pattern, which bounds the work per character.
const PATTERN_BYTES_MAX: usize = 16 * 1024;

/// Returns the rows as an array, or as one page if the query has `page`.
pub(super) fn list(mut rows: Vec<Value>, query: &Query) -> ApiResult<Value> {
    let columns = Columns::parse(query)?;
    if let Some(path) = parameter(query, "sort") {
        rows.sort_by(|a, b| compare(lookup(a, path), lookup(b, path)));
    }
    if query.get("sort_reverse") == Some("true") {
        rows.reverse();
    }
    let Some(page) = Page::parse(query)? else {
        return Ok(rows.into_iter().map(|row| columns.select(row)).collect());
    };
    let total_count = rows.len();
    filter_by_name(&mut rows, query)?;
    let filtered_count = rows.len();
    let rows = rows.into_iter().skip(page.rows().start).take(page.size).collect();
    page.to_json(rows, &columns, filtered_count, total_count)
}

/// The parameters `page` and `page_size`.
#[derive(Clone, Copy)]
pub(super) struct Page {
    number: usize,
    size: usize,
}

impl Page {
    pub(super) fn parse(query: &Query) -> ApiResult<Option<Self>> {
        let Some(number) = page_parameter(query, "page", usize::MAX)? else { return Ok(None) };
        let size = page_parameter(query, "page_size", PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_DEFAULT);
        Ok(Some(Self { number, size }))
    }

    /// Returns the positions of the page's rows.
    pub(super) fn rows(self) -> Range<usize> {
        (self.number - 1).saturating_mul(self.size)..self.number.saturating_mul(self.size)
    }

    pub(super) fn to_json(
        self,
        rows: Vec<Value>,
        columns: &Columns<'_>,
        filtered_count: usize,
        total_count: usize,
    ) -> ApiResult<Value> {
        let Self { number: page, size: page_size } = self;
        let page_count = filtered_count.div_ceil(page_size);
        if page > page_count.max(1) {
            let reason =
                format!("Page out of range, page: {page} page size: {page_size}, len: {filtered_count}");
            return Err(ApiError::new(StatusCode::BAD_REQUEST, "page_out_of_range", reason));
        }
        let mut result = json!({
            "page": page,
            "page_count": page_count,
            "page_size": page_size,
            "item_count": rows.len(),
            "filtered_count": filtered_count,
            "total_count": total_count,
        });
        result["items"] = rows.into_iter().map(|row| columns.select(row)).collect();
        Ok(result)
    }
}

/// Returns the order of a list that is not filtered, if it is one in which topics are indexed.
pub(super) fn plain_order(query: &Query) -> Option<TopicOrder> {
    if parameter(query, "name").is_some() || query.get("sort_reverse") == Some("true") {
        return None;
    }
    match parameter(query, "sort") {
        None | Some("vhost") => Some(TopicOrder::Vhost),
        Some("name") => Some(TopicOrder::Name),
        Some(_) => None,
    }
}

/// Returns the text that the names on a page must contain, unless the filter is a pattern.
pub(super) fn searched_text(query: &Query) -> Option<&str> {
    parameter(query, "name").filter(|_| query.get("use_regex") != Some("true"))
}

/// Says in a header that a list omits topics of a large vhost, because RabbitMQ's formats have no place for it.
pub(super) fn mark_partial(mut response: Response, is_partial: bool) -> Response {
    if is_partial {
        response.headers_mut().insert("framegate-partial", HeaderValue::from_static("true"));
    }
    response
}

/// Returns a parameter unless it is empty. Some clients send `?sort=`.
fn parameter<'a>(query: &'a Query, name: &str) -> Option<&'a str> {
    query.get(name).filter(|value| !value.is_empty())
}

fn page_parameter(query: &Query, name: &str, max: usize) -> ApiResult<Option<usize>> {
    let Some(text) = parameter(query, name) else { return Ok(None) };
    text.parse().ok().filter(|number| (1..=max).contains(number)).map(Some).ok_or_else(|| {
        let range = if max == usize::MAX { "at least 1".to_owned() } else { format!("1 to {max}") };
        let reason = format!("invalid {name} '{text:.40}': expected an integer of {range}");
        ApiError::new(StatusCode::BAD_REQUEST, "invalid_pagination_parameters", reason)
    })
}

/// Keeps the rows whose name contains the parameter `name`, or matches it as a pattern, in any letter case.
fn filter_by_name(rows: &mut Vec<Value>, query: &Query) -> ApiResult<()> {
    let Some(filter) = parameter(query, "name") else { return Ok(()) };
    if query.get("use_regex") == Some("true") {
        // This runs on every row without yielding, so it must not backtrack.
        let pattern = RegexBuilder::new(filter).case_insensitive(true).size_limit(PATTERN_BYTES_MAX).build();
        let pattern = pattern.map_err(|error| format!("invalid name '{filter:.80}': {error}"))?;
        rows.retain(|row| row["name"].as_str().is_some_and(|name| pattern.is_match(name)));
    } else {
        let filter = filter.to_lowercase();
        rows.retain(|row| row["name"].as_str().is_some_and(|name| name.to_lowercase().contains(&filter)));
    }
    Ok(())
}

fn lookup<'a>(row: &'a Value, path: &str) -> &'a Value {
    path.split('.').try_fold(row, |value, key| value.get(key)).unwrap_or(&Value::Null)
}

/// Orders missing values first, then booleans, numbers and strings.
fn compare(a: &Value, b: &Value) -> Ordering {
    let number = |value: &Value| value.as_f64().unwrap_or(f64::NEG_INFINITY);
    (a.as_str().cmp(&b.as_str())).then(number(a).total_cmp(&number(b))).then(a.as_bool().cmp(&b.as_bool()))
}

/// The dotted paths in the parameter `columns`. Without any, rows are returned whole.
pub(super) struct Columns<'a>(Vec<&'a str>);

impl<'a> Columns<'a> {
    pub(super) fn parse(query: &'a Query) -> ApiResult<Self> {
        let paths: Vec<_> =
            parameter(query, "columns").into_iter().flat_map(|text| text.split(',')).collect();
        if paths.len() > COLUMNS_MAX {
            return Err(format!("too many columns ({}): expected at most {COLUMNS_MAX}", paths.len()).into());
        }
        Ok(Self(paths))
    }

    pub(super) fn select(&self, value: Value) -> Value {
        match value {
            Value::Object(members) if !self.0.is_empty() => self.select_members(members).into(),
            Value::Array(items) => items.into_iter().map(|item| self.select(item)).collect(),
            other => other,
        }
    }

    fn select_members(&self, members: Map<String, Value>) -> Map<String, Value> {
        let select = |(key, value): (String, Value)| {
            if self.0.contains(&key.as_str()) {
                return Some((key, value));
            }
            let nested = self.0.iter().filter_map(|path| path.strip_prefix(key.as_str())?.strip_prefix('.'));
            let nested = Columns(nested.collect());
            (!nested.0.is_empty()).then(|| (key, nested.select(value)))
        };
        members.into_iter().filter_map(select).collect()
    }
}
