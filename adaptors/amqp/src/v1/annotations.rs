//! The annotations of the outcome `modified`. The broker keeps each value in its AMQP 1.0 encoding.

use bytes::BytesMut;
use framegate_adaptor_api::Outbound;
use framegate_broker::limits::ANNOTATION_BYTES_MAX;
use framegate_broker::{Annotations, Envelope, HeaderValue, Name};

use super::codec::{Item, Value};
use super::message::to_table;
use crate::codec::Table;
use crate::{deaths, headers};

/// The annotations and headers that the server writes, or that stand for a property.
const RESERVED: [&str; 7] = [
    "x-basic-type",
    "x-cc",
    "x-delivery-count",
    "x-exchange",
    "x-opt-deaths",
    "x-routing-key",
    "x-stream-offset",
];

/// Reads the annotations of an outcome. One that cannot be kept is only logged, so that the outcome still applies.
pub(super) fn read(map: Value<'_>, out: &mut Outbound) -> Option<Annotations> {
    let mut annotations = None::<Annotations>;
    let mut ignored = None;
    for (key, item) in map.entries() {
        let name = key.value.text().unwrap_or_default();
        // The standard reserves all names that do not start with `x-`.
        let is_allowed = name.starts_with("x-")
            && name.is_ascii()
            && !RESERVED.contains(&name)
            && !deaths::is_header(name.as_bytes());
        let is_kept = is_allowed
            && Name::new(name)
                .is_ok_and(|name| annotations.get_or_insert_default().insert(&name, item.encoded));
        if !is_kept {
            ignored = Some(name);
        }
    }
    if let Some(name) = ignored {
        out.log_error(format_args!(
            "the annotation {name:.100?} of modified was ignored; it must start with x-, must not be one of the \
             server's, and may have {ANNOTATION_BYTES_MAX} bytes"
        ));
    }
    annotations.filter(|annotations| annotations.iter().next().is_some())
}

/// Iterates over the annotations that consumers have added to a message.
pub(super) fn entries(envelope: &Envelope) -> impl Iterator<Item = (&str, Item<'_>)> {
    let entries = envelope.annotations.iter().flat_map(Annotations::iter);
    entries.filter_map(|(name, mut value)| Some((name.as_str(), Item::parse(&mut value).ok()?)))
}

/// Returns whether a consumer has added an annotation of this name, which replaces the publisher's.
pub(crate) fn replaces(envelope: &Envelope, name: &[u8]) -> bool {
    envelope.annotations.as_ref().is_some_and(|annotations| annotations.contains(name))
}

/// Encodes those annotations as a table of AMQP 0-9-1, without its length.
pub(crate) fn to_headers(envelope: &Envelope) -> BytesMut {
    to_table(entries(envelope))
}

/// Reports those annotations as headers, for operators who browse a queue.
pub(crate) fn visit(envelope: &Envelope, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let encoded = to_headers(envelope);
    for entry in Table::parse(&encoded).unwrap_or_default().iter() {
        visit(&String::from_utf8_lossy(entry.key), headers::typed(&entry.value));
    }
}
