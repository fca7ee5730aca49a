//! The token by which a relay recognizes a vhost of a framegate, whatever address or proxy leads to it.
//!
//! It is sent in the reserved field of `connection.open-ok`, which comes from the vhost's owner even in a cluster.
//! It changes with the owner, but so do the connections of the relays.

use std::hash::{BuildHasher as _, RandomState};

use framegate_adaptor_api::ServerState;
use framegate_broker::routes::relay::{Location, Relay, Target};

use super::window::Message;

/// The client capability that asks for the token.
pub(crate) const CAPABILITY: &str = "framegate.place";
pub(super) const CYCLE: &str = "the route forms a cycle: its target exchange routes to its source queue";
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

/// Returns whether a URL hides that both ends are in one vhost, or `None` until both have reported their `tokens`.
///
/// The copy of a shovel that connected another broker to this server is such a relay.
pub(super) fn is_loopback(relay: &Relay, tokens: &[Option<String>; 2]) -> Option<bool> {
    let [Some(source), Some(target)] = tokens else { return None };
    let has_url = matches!(
        (&relay.source.location, &relay.target.location),
        (Location::Remote(_), _) | (_, Location::Remote(_))
    );
    // The queue of a draining relay is no longer bound.
    Some(source == target && has_url && !relay.source.is_draining)
}

/// Returns whether a message would be published with the exchange and key that have led it to the source.
pub(super) fn would_return(message: &Message, target: &Target) -> bool {
    !target.exchange.is_empty()
        && message.exchange == target.exchange.as_bytes()
        && target.key.as_ref().is_none_or(|key| message.key == key.as_bytes())
}
