//! Provides subscription filters to other protocols.

use std::fmt;
use std::sync::Arc;

use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::EventFilter;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{FeedEvent, Filter, Name};
use serde_json::Value;

use super::Filters;
use crate::codec::Codec;
use crate::source::group::{NO_SQL, member_filter};

struct Parsed {
    filters: Filters,
    codec: Arc<Codec>,
}

/// Parses a filter, which sees the attributes that an HTTP subscriber with the same `accept` would receive.
pub(crate) fn parse(
    json: &Value,
    accept: Accept,
    adaptors: &Adaptors,
    state: &ServerState,
) -> Result<Arc<dyn EventFilter>, String> {
    let filters = Filters::parse(json).map_err(|error| match error.pointer.as_str() {
        "" => error.detail,
        pointer => format!("at {pointer} {}", error.detail),
    })?;
    Ok(Arc::new(Parsed { filters, codec: Codec::new(adaptors, state).with_accept(accept) }))
}

impl EventFilter for Parsed {
    fn matches(&self, event: &FeedEvent) -> bool {
        self.filters.matches_message(&self.codec, self.codec.feed_event(event))
    }

    fn for_group(&self, topic: &Name) -> Result<Option<Arc<dyn Filter>>, &'static str> {
        if self.filters.has_sql() {
            return Err(NO_SQL);
        }
        Ok((!self.filters.is_empty()).then(|| {
            member_filter(Name::default(), topic.clone(), self.filters.clone(), Arc::clone(&self.codec))
        }))
    }
}

impl fmt::Debug for Parsed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.filters, formatter)
    }
}
