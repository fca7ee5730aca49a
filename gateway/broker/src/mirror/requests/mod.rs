//! Carries the requests of a mirror's connections to the shard's owner, and their effects back.
//!
//! All connections share one channel. The owner opens its own [`Connection`](crate::Connection) for a client at the
//! first request, so a client that only subscribes to topics takes no memory there.
//!
//! Both sides always read the channel, because each connection has its own limits:
//!
//! | Direction | Limit |
//! |---|---|
//! | Requests | One batch, until the owner has admitted it |
//! | Effects | [`EFFECTS_UNREAD_BYTES_MAX`], until they have left the node's outbox |
//! | Deliveries | The delivery window, until they have been written to the client |
//!
//! Publishes without a connection, as over HTTP, share batches and one limit; see [`publish_queue`].

mod call;
mod clients;
mod encoding;
mod link;
mod message;
mod owner;
mod publish_queue;
mod publish_server;
#[cfg(test)]
mod tests;

pub use self::call::RestoreFilter;
pub(super) use self::clients::Requests;
pub use self::owner::{FindLogin, serve_requests};
pub use self::publish_queue::{Attempt, attempt_publish};
pub use self::publish_server::AdmitPublishes;
use crate::types::request::{Effect, Reply};

/// The size at which a message takes no further requests or effects.
const MESSAGE_BYTES: usize = 256 * 1024;
/// The owner sends a connection no more effects while this much has not left the node's outbox.
const EFFECTS_UNREAD_BYTES_MAX: usize = 4 * MESSAGE_BYTES;

/// Estimates the memory of an effect. Both sides must arrive at the same number.
fn effect_bytes(effect: &Effect) -> usize {
    const OVERHEAD_BYTES: usize = 256;
    // Includes the page of users.
    const PRESENCE_BYTES: usize = 64 * 1024;

    OVERHEAD_BYTES
        + match effect {
            Effect::Delivery(delivery) => delivery.frame.as_bytes().len(),
            Effect::Reply(_, Ok(Reply::History(page))) => {
                page.events.iter().map(|event| OVERHEAD_BYTES + event.frame.as_bytes().len()).sum()
            }
            Effect::Reply(_, Ok(Reply::Presence(_))) => PRESENCE_BYTES,
            _ => 0,
        }
}
