//! The token by which a relay recognizes a vhost of a framegate, whatever address or proxy leads to it.
//!
//! It is sent in the reserved field of `connection.open-ok`, which comes from the vhost's owner even in a cluster.
//! It changes with the owner, but so do the connections of the relays.

use std::hash::{BuildHasher as _, RandomState};

use framegate_adaptor_api::ServerState;

/// The client capability that asks for the token.
pub(crate) const CAPABILITY: &str = "framegate.place";
const PREFIX: &str = "framegate:";

#[derive(Default)]
struct Key(RandomState);

pub(crate) fn token(state: &ServerState, vhost: &str) -> String {
    format!("{PREFIX}{:016x}", state.get::<Key>().0.hash_one(vhost))
}

/// Returns `None` for whatever another broker puts into the field.
pub(super) fn parse(field: &[u8]) -> Option<String> {
    std::str::from_utf8(field).ok().filter(|text| text.starts_with(PREFIX)).map(str::to_owned)
}
