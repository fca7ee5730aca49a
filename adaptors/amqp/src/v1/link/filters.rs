//! The filters of a source. Only those of streams are supported.

use framegate_broker::feed;

use crate::codec::{MethodId, Table};
use crate::session::stream::parse_start;
use crate::session::stream_filter::StreamFilter;
use crate::v1::codec::{Descriptor, Item, Value};
use crate::v1::error::{self, Error};
use crate::v1::message::to_table;

/// Each filter, and the consumer argument of 0-9-1 that has the same meaning.
const ARGUMENTS: [(&str, &str); 3] = [
    ("rabbitmq:stream-offset-spec", "x-stream-offset"),
    ("rabbitmq:stream-filter", "x-stream-filter"),
    ("rabbitmq:stream-match-unfiltered", "x-stream-match-unfiltered"),
];

#[derive(Debug, Default)]
pub(super) struct Filters {
    pub(super) from: Option<feed::From>,
    pub(super) values: Option<StreamFilter>,
}

impl Filters {
    /// An unknown filter is refused, because its consumer would get messages that it has not asked for.
    pub(super) fn read(filters: Value<'_>) -> Result<Self, Error> {
        let mut arguments = Vec::new();
        let mut time_ms = None;
        for (key, item) in filters.entries() {
            let key = key.value.text().unwrap_or_default();
            let (name, value) = match item.value.described() {
                Some((Descriptor::Name(name), value)) => (name, value),
                Some((_, value)) => (key, value),
                None => (key, item.value),
            };
            let Some((_, argument)) = ARGUMENTS.into_iter().find(|(filter, _)| *filter == name) else {
                return Err(Error::not_implemented(format_args!("the filter {name:.100?}")));
            };
            // A table has only whole seconds.
            if let Value::Timestamp(ms) = value {
                time_ms = Some(u64::try_from(ms).unwrap_or(0));
            }
            arguments.push((argument, Item { value, encoded: &[] }));
        }
        let encoded = to_table(arguments.into_iter());
        let table = Table::parse(&encoded).unwrap_or_default();
        let invalid = |failure: crate::failure::Failure| Error::new(error::INVALID_FIELD, failure.reason());
        let from = match (parse_start(&table, MethodId::NONE).map_err(invalid)?, time_ms) {
            (Some(feed::From::Time(_)), Some(ms)) => Some(feed::From::Time(ms)),
            (from, _) => from,
        };
        Ok(Self { from, values: StreamFilter::from_arguments(&table, MethodId::NONE).map_err(invalid)? })
    }
}
