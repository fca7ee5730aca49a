//! A copy of the message that a route's target has refused.
//!
//! A broker counts each message that a lost connection held against its queue's delivery limit, and AMQP cannot
//! ask whether a target has space. A route that has lost its source while blocked therefore retries this copy,
//! and consumes again only after the target has confirmed it.
//!
//! RabbitMQ ends the connection of a blocked relay after 30 seconds if more than 8 MiB wait. It renews a
//! quorum queue only for a consumer, so that queue can expire while the relay retries the copy. A refused
//! message above 64 MiB is not stored, so every restart counts against its limit. Deleting the route discards
//! the copy.

use std::collections::BTreeSet;

use framegate_broker::routes::relay::NO_REFUSED_MESSAGE;

use super::window::Message;
use crate::codec::{Properties, Table};

const VERSION: u8 = 1;
/// A larger message is not stored. RabbitMQ accepts 16 MiB by default.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// The headers in which a quorum queue counts deliveries.
const DELIVERY_HEADERS: [&[u8]; 2] = [b"x-delivery-count", b"x-acquired-count"];

/// Encodes the version, and then the exchange, key, properties and body, each after its 32-bit length.
pub(super) fn encode(message: &Message) -> Vec<u8> {
    if message.bytes() > BYTES_MAX {
        return NO_REFUSED_MESSAGE.to_vec();
    }
    let mut encoded = vec![VERSION];
    for part in [&message.exchange, &message.key, &message.properties, &message.body] {
        encoded.extend_from_slice(&(part.len() as u32).to_be_bytes());
        encoded.extend_from_slice(part);
    }
    encoded
}

/// Returns `None` for any other format. The source still has the message, so that loses nothing.
pub(super) fn decode(encoded: &[u8]) -> Option<Message> {
    let mut rest = encoded.strip_prefix(&[VERSION])?;
    let mut next = || {
        let (length, tail) = rest.split_first_chunk::<4>()?;
        let (part, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        rest = tail;
        Some(part.to_vec())
    };
    Some(Message { tag: 0, exchange: next()?, key: next()?, properties: next()?, body: next()? })
}

/// Returns whether a delivery has the same address and content as the refused message.
pub(super) fn matches(copy: &Message, delivery: &Message) -> bool {
    let (Ok(mut ours), Ok(mut theirs)) =
        (Properties::parse(&copy.properties), Properties::parse(&delivery.properties))
    else {
        return false;
    };
    own_headers(ours.headers.take()) == own_headers(theirs.headers.take())
        && ours == theirs
        && (&copy.exchange, &copy.key, &copy.body) == (&delivery.exchange, &delivery.key, &delivery.body)
}

/// Returns the encoded headers that a redelivery does not change. RabbitMQ may reorder them.
fn own_headers(table: Option<Table<'_>>) -> BTreeSet<&[u8]> {
    let mut headers = BTreeSet::new();
    let entries = table.unwrap_or_default().iter();
    headers.extend(entries.filter(|entry| !DELIVERY_HEADERS.contains(&entry.key)).map(|entry| entry.encoded));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &[u8] = b"\x01\0\0\0\x01e\0\0\0\x01k\0\0\0\x02\0\0\0\0\0\x04body";

    #[test]
    fn version_1_is_read_and_written_and_other_formats_are_ignored() {
        let message = decode(VERSION_1).unwrap();
        assert_eq!(
            [&message.exchange[..], &message.key[..], &message.body[..]],
            ["e", "k", "body"].map(str::as_bytes)
        );
        assert_eq!(encode(&message), VERSION_1);
        assert!(decode(NO_REFUSED_MESSAGE).is_none());
        assert!(decode(&VERSION_1[..VERSION_1.len() - 1]).is_none());
    }

    #[test]
    fn largest_message_of_a_default_rabbitmq_is_kept() {
        let message = Message { body: vec![7; 16 << 20], ..decode(VERSION_1).unwrap() };
        assert!(decode(&encode(&message)).unwrap().body == message.body);
    }
}
