//! CloudEvents 1.0 over HTTP, Server-Sent Events, WebSocket and webhooks.
//!
//! - [`CloudEventsAdaptor`] converts events to frames and back. JSON is the only supported event format.
//! - HTTP routes publish in binary, structured and batched mode, and poll or stream topics, queues and
//!   consumer groups.
//! - The WebSocket endpoint speaks `framegate.v1.json` and the standard binding, `cloudevents.json`.
//! - Webhooks post a topic's events to a URL, with signatures, retries and dead-lettering.
//! - Subscriptions can filter by attributes, including with a CESQL [`Expression`].
//!
//! # Lossy conversions
//!
//! | Input | Output |
//! |---|---|
//! | Typed extension in binary mode | A string; types are preserved only from JSON to JSON |
//! | Whitespace, member order and escapes in the envelope | Compact JSON in canonical order |
//! | `data` string with a content type other than JSON | The same text with normalized escapes |
//! | `data_base64` with a JSON or text content type | `data`, if the bytes are valid for that type |
//! | `empopck`, `emmqoffset`, `emmqpartition`, `emorigin`, `framegatetopic`, `framegateuser` | Removed, because the server sets them |
//! | Invalid attribute name from another protocol | Reduced to lower-case letters and digits; dropped if in use |
//! | Attribute value with control characters | Dropped |
//! | MessagePack that JSON can represent | `data` with `application/json` |
//! | MessagePack with binary, unknown extensions or non-string keys | `data_base64` with its own content type |
//! | Stream chunk | Not delivered |

mod adaptor;
mod asyncapi;
mod codec;
mod event;
mod expiry;
mod filter;
mod http;
mod limits;
mod metrics;
mod openapi;
mod presence;
mod preview;
mod settings;
mod source;
mod sse;
mod webhook;
mod wire_codec;
mod ws;

use std::sync::Arc;

use framegate_adaptor_api::http::origin::BrowserApi;
use framegate_adaptor_api::internal::BrokerHooks;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, inventory, submit_bundled};
use framegate_broker::ReservedNames;

pub use crate::adaptor::CloudEventsAdaptor;
use crate::adaptor::NAME;
pub use crate::filter::{Attributes, EvalError, Expression, Failure, ParseError, Value};
use crate::metrics::Counters;
use crate::settings::Settings;

const SHARED: DefaultListener = DefaultListener::Shared("http");

const MOUNTS: &[Mount] = &[
    Mount::http(NAME, SHARED, http::router),
    Mount::websocket("cloudevents-ws", SHARED, ws::PATH, ws::SUBPROTOCOLS, ws::open),
];

submit_bundled! {
    Protocol::new(NAME, MOUNTS)
        .check(|section| Settings::read(section).map(drop))
        .adaptor(|| Arc::new(CloudEventsAdaptor))
        .headers(adaptor::headers)
        .preview(preview::render)
        .private_filter(wire_codec::filter_private)
        .counters(|state| state.get::<Counters>().snapshot(), Counters::HELP)
        .browser_api(BrowserApi::new(NAME, "/v1/", http::access::EXPOSED_HEADERS).with_stream(sse::ROUTE))
        .vhost_routes(&[http::VHOST_ROUTES])
        .broker_hooks(BrokerHooks {
            route_filter: Some(filter::route::compile),
            event_filter: Some(filter::hook::parse),
            member_filter: Some(source::group::restore_filter),
            ..BrokerHooks::NONE
        })
}

inventory::submit! { wire_codec::JSON_CODEC }
inventory::submit! {
    ReservedNames {
        // Hides the secrets in records that have not been migrated yet.
        private_queues: &[webhook::LEGACY_QUEUE],
        reply_prefixes: &[http::call::REPLY_PREFIX],
        is_private_group: |group| webhook::webhook_of_group(group).is_some(),
        webhook_of_group: webhook::webhook_of_group,
        ..ReservedNames::NONE
    }
}
