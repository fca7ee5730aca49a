//! The metadata mapping that all protocols share: ids, topics, headers and trace context.

mod binding;
mod headers;
pub(crate) mod reply;
mod trace;

use std::borrow::Cow;

pub use binding::{
    EVENT_PREFIXES, EventHeaders, context_headers, strip_event_prefix, visit_unmapped_headers,
};
use framegate_frame::names;
pub use headers::{attribute_name, header_text, visit_extensions, visit_headers};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use reply::job_failure;
pub use trace::TraceContext;

use crate::Egress;

/// The extension attribute that names the topic or routing key of a delivered event.
pub const TOPIC: &str = "framegatetopic";
/// The extension attribute that holds the timestamp of a topic engine's record, in Unix milliseconds.
pub const RECORD_TIMESTAMP: &str = "framegatetimestamp";
/// The event type of a message that was published without one.
pub const DEFAULT_TYPE: &str = "framegate.message";
/// The name of the CloudEvents adaptor. A frame's attributes are CloudEvents attributes.
pub(crate) const EVENT_ADAPTOR: &str = "cloudevents";

/// Characters to escape in a generated `source`. The slash is not escaped, because it is the name of the
/// default vhost.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':');

/// Returns the publisher's id, or a generated one that is the same in every redelivery.
#[must_use]
pub fn id(message: Egress<'_>) -> Cow<'_, str> {
    match message.frame.attr(names::ID) {
        Some(id) if !id.is_empty() => id.into(),
        _ => format!("{}-{}", message.origin.id, message.origin.seq).into(),
    }
}

/// Returns the `source` of a message that was published without one: `/<vhost>/<exchange>`.
#[must_use]
pub fn default_source(message: Egress<'_>) -> String {
    let vhost = utf8_percent_encode(&message.origin.vhost, ESCAPED);
    format!("/{vhost}/{}", utf8_percent_encode(&message.envelope.exchange, ESCAPED))
}

/// Returns the routing key or, if it is empty, the name of the queue or topic.
#[must_use]
pub fn topic(message: Egress<'_>) -> &str {
    match message.envelope.key() {
        "" => message.origin.name.as_str(),
        key => key,
    }
}
