//! Names the queues of durable subscriptions.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use md5::{Digest as _, Md5};

/// RabbitMQ's prefix, which existing permission patterns expect.
pub(super) const QUEUE_PREFIX: &str = "stomp-subscription-";

/// Returns RabbitMQ's name, so that a subscription finds its imported queue. It is a digest of the binding key
/// and the id, as a pair of strings in Erlang's external term format. Both are shorter than 64 KiB.
pub(super) fn hashed(key: &str, id: &str) -> String {
    const PAIR: [u8; 3] = [131, 104, 2];
    const EMPTY_LIST: u8 = 106;
    const BYTE_LIST: u8 = 107;
    let mut term = PAIR.to_vec();
    for text in [key, id] {
        if text.is_empty() {
            term.push(EMPTY_LIST);
        } else {
            term.push(BYTE_LIST);
            term.extend(u16::try_from(text.len()).unwrap_or(u16::MAX).to_be_bytes());
            term.extend(text.bytes());
        }
    }
    format!("{QUEUE_PREFIX}{}", URL_SAFE_NO_PAD.encode(Md5::digest(term)))
}

/// Returns the name that release 0.1.1 gave to the queue of every durable subscription.
pub(super) fn literal(id: &str, destination: &str) -> String {
    format!("{QUEUE_PREFIX}{id}{destination}")
}
