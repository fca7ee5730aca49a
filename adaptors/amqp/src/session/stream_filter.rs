//! Filters a stream by the `x-stream-filter-value` header.
//!
//! A consumer lists values in `x-stream-filter`, and sets `x-stream-match-unfiltered` to also receive
//! messages without the header. Unlike RabbitMQ's filter, this one has no false positives.

use framegate_adaptor_api::Egress;
use framegate_broker::HeaderValue;

use crate::codec::{MethodId, Table, Value};
use crate::failure::Failure;
use crate::limits::FILTER_VALUES_MAX;

const FILTER_HEADER: &str = "x-stream-filter-value";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamFilter {
    values: Vec<Box<[u8]>>,
    match_unfiltered: bool,
}

impl StreamFilter {
    /// Reads the filter from the arguments of `basic.consume`. Fails with 406 for a wrong type or too many
    /// values.
    pub(crate) fn from_arguments(arguments: &Table<'_>, method: MethodId) -> Result<Option<Self>, Failure> {
        let invalid = || {
            Failure::precondition(method, "invalid x-stream-filter: expected a string or an array of strings")
        };
        let mut values: Vec<Box<[u8]>> = Vec::new();
        match arguments.get("x-stream-filter") {
            None => return Ok(None),
            Some(Value::Str(value)) => values.push(value.into()),
            Some(Value::Array(array)) => {
                for item in array.iter() {
                    let Value::Str(value) = item else { return Err(invalid()) };
                    if values.len() == FILTER_VALUES_MAX {
                        let text = format!("x-stream-filter has more than {FILTER_VALUES_MAX} values");
                        return Err(Failure::precondition(method, text));
                    }
                    values.push(value.into());
                }
            }
            Some(_) => return Err(invalid()),
        }
        let match_unfiltered = arguments.get("x-stream-match-unfiltered") == Some(Value::Bool(true));
        Ok(Some(Self { values, match_unfiltered }))
    }

    pub(crate) fn matches(&self, message: &Egress<'_>) -> bool {
        let mut is_match = None;
        message.headers.read(message.frame, &mut |name, value| {
            if let (FILTER_HEADER, HeaderValue::Text(text)) = (name, value) {
                is_match = Some(self.values.iter().any(|accepted| **accepted == *text.as_bytes()));
            }
        });
        is_match.unwrap_or(self.match_unfiltered)
    }
}
