//! The parameters that all lists share: `search`, `sort`, `offset` and `max`.

use std::cmp::Ordering;

use axum::http::StatusCode;
use framegate_management::Error;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::input::integer;
use super::{ApiResult, Json, Query};

/// The shape of one list.
pub(super) struct Listing {
    /// The response member that holds the rows.
    member: &'static str,
    /// The fields in which `search` looks.
    searched: &'static [&'static str],
}

impl Listing {
    pub(super) fn new(member: &'static str, searched: &'static [&'static str]) -> Self {
        Self { member, searched }
    }

    /// Responds with one page of the matching rows, and with their `total` number.
    pub(super) fn respond<T: Serialize>(&self, query: &Query, rows: Vec<T>) -> ApiResult {
        self.respond_with(query, rows.len(), &|index| json!(rows[index]))
    }

    /// Works on row numbers, so that it is compiled once for all row types.
    fn respond_with(&self, query: &Query, count: usize, row: &dyn Fn(usize) -> Value) -> ApiResult {
        let offset = integer(query, "offset")?.unwrap_or(0);
        let max = integer(query, "max")?.unwrap_or(usize::MAX);
        let mut selected = match query.get("sort").filter(|sort| !sort.is_empty()) {
            Some(sort) => sorted(count, row, sort)?,
            None => (0..count).collect(),
        };
        if let Some(text) = query.get("search").filter(|text| !text.is_empty()) {
            let text = text.to_lowercase();
            selected.retain(|&index| self.contains(&row(index), &text));
        }
        let page = selected.iter().skip(offset).take(max).map(|&index| row(index)).collect();
        let members = [(self.member.to_owned(), page), ("total".to_owned(), selected.len().into())];
        Ok(Json(StatusCode::OK, Map::from_iter(members).into()))
    }

    fn contains(&self, row: &Value, lowercase: &str) -> bool {
        let mut fields = self.searched.iter().filter_map(|field| row[field].as_str());
        fields.any(|field| field.to_lowercase().contains(lowercase))
    }
}

/// Sorts row numbers by a field such as `name` or `-rates.published`. Equal rows keep their order, so pages
/// are stable.
fn sorted(count: usize, row: &dyn Fn(usize) -> Value, sort: &str) -> Result<Vec<usize>, Error> {
    let (field, is_descending) = sort.strip_prefix('-').map_or((sort, false), |field| (field, true));
    let mut keyed = Vec::with_capacity(count);
    for index in 0..count {
        let fields = row(index);
        let key = field.split('.').try_fold(&fields, |value, name| value.get(name));
        let Some(key) = key.filter(|key| is_scalar(key)) else {
            let members = fields.as_object().into_iter().flatten();
            let names: Vec<_> =
                members.filter(|(_, value)| is_scalar(value)).map(|(name, _)| &**name).collect();
            return Err(Error::bad_request(format!(
                "invalid sort {sort:?}: expected one of {}",
                names.join(", ")
            )));
        };
        keyed.push((key.clone(), index));
    }
    keyed.sort_by(|(a, _), (b, _)| if is_descending { compare(b, a) } else { compare(a, b) });
    Ok(keyed.into_iter().map(|(_, index)| index).collect())
}

fn is_scalar(value: &Value) -> bool {
    !value.is_object() && !value.is_array()
}

/// Orders scalars totally: null, then booleans, numbers and strings.
fn compare(a: &Value, b: &Value) -> Ordering {
    let rank = |value: &Value| (value.is_string(), value.is_number(), value.as_bool());
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    rank(a).cmp(&rank(b)).then(number(a).total_cmp(&number(b))).then(a.as_str().cmp(&b.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_sorted_by_nested_fields_with_null_first() {
        let rates = [json!(10), json!(null), json!(9.5)];
        let row = |index: usize| json!({"rates": {"acked": rates[index]}});
        let rates = |sort| -> Value {
            sorted(3, &row, sort).expect("sorted").into_iter().map(|index| rates[index].clone()).collect()
        };
        assert_eq!(rates("rates.acked"), json!([null, 9.5, 10]));
        assert_eq!(rates("-rates.acked"), json!([10, 9.5, null]));
        for sort in ["rates", "-", "rates.acked.x", "size"] {
            assert_eq!(sorted(3, &row, sort).expect_err(sort).status(), 400);
        }
    }
}
