//! MessageX protocol version 1: length-prefixed JSON, or lines of JSON, over TCP.
//!
//! `docs/protocols/messagex.md` describes the commands. `commands/sdk.rs` describes the dialect of the MessageX SDKs.
//!
//! A message must fit a packet of 1 MiB.
//!
//! # Conversion losses
//!
//! | from | to | lost |
//! |---|---|---|
//! | MessageX | MessageX | white space in JSON, and the order of `properties` if they all map to attributes or the envelope |
//! | MessageX | others | `appId`, unknown properties; arrays and objects in headers become JSON text |
//! | others | MessageX | nested header tables, `specversion`; bytes in headers become base64 text; only the content type distinguishes text from JSON |
//! | others | MessageX | messages whose JSON is larger than a packet: settled as undeliverable |
//!
//! `tests/conversion.rs` checks this table.

mod adaptor;
mod blocked;
mod body;
mod codec;
mod commands;
mod consumers;
mod delivery;
mod envelope;
mod errors;
mod handler;
mod headers;
mod http;
mod json;
mod limits;
mod lines;
mod mistakes;
mod outgoing;
mod output;
mod pending;
mod preview;
mod private_filter;
mod properties;
mod schema;
mod session;
mod settings;
mod streams;
mod topics;
mod unsettled;

use std::sync::Arc;

use framegate_adaptor_api::{DefaultListener, Mount, Protocol, submit_bundled};
use framegate_broker::ReservedNames;

use crate::headers::ADAPTOR;
use crate::session::MessagexSession;
use crate::settings::Settings;

/// The default ports are those of the MessageX broker.
const PORT: u16 = 5678;
const HTTP_PORT: u16 = 3000;

const MOUNTS: &[Mount] = &[
    Mount::stream(ADAPTOR, DefaultListener::Port(PORT), |context| Box::new(MessagexSession::new(context))),
    Mount::http("messagex-http", DefaultListener::Off(HTTP_PORT), http::router),
];

submit_bundled! {
    Protocol::new(ADAPTOR, MOUNTS)
        .check(|section| Settings::parse(section).map(drop))
        .adaptor(|| Arc::new(adaptor::Messagex))
        .headers(headers::read)
        .replace_user(headers::replace_user)
        .preview(preview::render)
        .private_filter(private_filter::filter)
}

inventory::submit! {
    ReservedNames { reply_prefixes: &[commands::GENERATED_PREFIX], ..ReservedNames::NONE }
}
