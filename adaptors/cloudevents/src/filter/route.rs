//! Provides CloudEvents SQL as the language of route filters.

use std::sync::Arc;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{Egress, ServerState};
use framegate_broker::Delivery;
use framegate_broker::routes::Predicate;

use super::Expression;
use super::view::ConsumerView;
use crate::codec::Codec;

/// Compiles a route filter, which sees the attributes that `converter` gives a subscriber.
pub(crate) fn compile(text: &str, converter: &Converter) -> Result<Predicate, String> {
    let expression = Expression::parse(text).map_err(|error| error.to_string())?;
    if let Some(function) = expression.unknown_function() {
        return Err(format!("unknown function {function}"));
    }
    let adaptors = Adaptors::collect().map_err(|error| error.to_string())?;
    let codec = Codec::new(&adaptors, &ServerState::default()).with_converter(converter.clone());
    Ok(Arc::new(move |Delivery { envelope, frame, origin, .. }, headers| {
        expression.passes(&ConsumerView::new(&codec, Egress { envelope, frame, origin, headers }))
    }))
}
