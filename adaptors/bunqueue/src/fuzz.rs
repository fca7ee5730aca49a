//! Fuzzing entry points. They panic if a codec invariant is violated, so the server must not call them.

use bytes::BytesMut;

use crate::codec::{
    Framing, Item, Raw, Token, json_units, next_packet, put_array_header, put_bool, put_bytes, put_float,
    put_int, put_map_header, put_nil, put_number, put_text,
};

/// Splits `input` into packets, decodes each, and returns their number.
///
/// # Panics
/// If an invariant is violated.
#[must_use]
pub fn fuzz_packets(input: &[u8]) -> usize {
    let mut rest = input;
    let mut packets = 0;
    loop {
        match next_packet(rest) {
            Framing::Complete { payload, bytes } => {
                let (packet, remaining) = rest.split_at(bytes);
                assert_eq!(
                    next_packet(packet),
                    Framing::Complete { payload, bytes },
                    "trailing bytes changed the result"
                );
                drop(fuzz_value(payload));
                rest = remaining;
                packets += 1;
            }
            Framing::Partial { need } => {
                assert!(need > rest.len(), "{need} bytes are already available");
                return packets;
            }
            Framing::TooLong { bytes } => {
                assert!(bytes > crate::limits::PAYLOAD_BYTES_MAX);
                return packets;
            }
        }
    }
}

/// Decodes one value and re-encodes it, with nil in place of extensions. Returns `None` for invalid input.
///
/// # Panics
/// If an invariant is violated.
#[must_use]
pub fn fuzz_value(bytes: &[u8]) -> Option<Vec<u8>> {
    let raw = Raw::parse(bytes)?;
    assert_eq!(raw.bytes(), bytes);
    let _ = json_units(raw);
    walk(raw.item());
    let mut encoded = BytesMut::new();
    for token in raw.tokens() {
        match token {
            Token::List(count) => put_array_header(&mut encoded, count),
            Token::Map(count) => put_map_header(&mut encoded, count),
            Token::Scalar(scalar) => match scalar.item() {
                Item::Nil => put_nil(&mut encoded),
                Item::Bool(flag) => put_bool(&mut encoded, flag),
                Item::Int(number) => put_int(&mut encoded, number),
                Item::BigInt(number) => put_float(&mut encoded, number),
                Item::Float(number) => put_number(&mut encoded, number),
                Item::Text(text) => put_text(&mut encoded, text),
                Item::InvalidText(bytes) | Item::Bytes(bytes) => put_bytes(&mut encoded, bytes),
                Item::Undefined | Item::Time(..) | Item::Ext(..) => put_nil(&mut encoded),
                other => panic!("expected a scalar, got {other:?}"),
            },
            other => panic!("unexpected token {other:?}"),
        }
    }
    assert!(Raw::parse(&encoded).is_some(), "re-encoded value is invalid");
    Some(encoded.into())
}

/// Checks that each container's iterator yields the declared number of entries.
fn walk(item: Item<'_>) {
    match item {
        Item::List(list) => {
            assert_eq!(list.count(), list.map(|raw| walk(raw.item())).count());
        }
        Item::Map(map) => {
            assert_eq!(map.count(), map.map(|(_, value)| walk(value.item())).count());
        }
        _ => {}
    }
}
