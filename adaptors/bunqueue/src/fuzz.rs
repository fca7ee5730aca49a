//! Fuzzing entry points. They panic if a codec invariant is violated, so the server must not call them.

use bytes::{BufMut as _, BytesMut};

use crate::codec::{
    Cut, Item, Token, Tokens, Whole, json_units, next_packet, put_bool, put_bytes, put_float, put_int,
    put_list_head, put_nil, put_number, put_text, whole,
};

/// Splits `input` into packets, decodes each, and returns their number.
///
/// # Panics
/// If an invariant is violated.
#[doc(hidden)]
#[must_use]
pub fn fuzz_packets(input: &[u8]) -> usize {
    let (mut rest, mut packets) = (input, 0);
    loop {
        match next_packet(rest) {
            Cut::Whole { payload, bytes } => {
                let (packet, behind) = rest.split_at(bytes);
                assert_eq!(next_packet(packet), Cut::Whole { payload, bytes }, "trailing bytes changed the result");
                drop(fuzz_value(payload));
                (rest, packets) = (behind, packets + 1);
            }
            Cut::Partial { need } => {
                assert!(need > rest.len(), "{need} bytes are already available");
                return packets;
            }
            Cut::TooLong { bytes } => {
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
#[doc(hidden)]
#[must_use]
pub fn fuzz_value(bytes: &[u8]) -> Option<Vec<u8>> {
    let Some(Whole { raw, rest: [] }) = whole(bytes) else { return None };
    assert_eq!(raw.bytes(), bytes);
    let _ = json_units(raw);
    walk(raw.item());
    let mut again = BytesMut::new();
    for token in Tokens::of(raw) {
        match token {
            Token::List(count) => put_list_head(&mut again, count),
            Token::Map(count) => match u16::try_from(count) {
                Ok(count) => {
                    again.put_u8(0xDE);
                    again.put_u16(count);
                }
                Err(_) => {
                    again.put_u8(0xDF);
                    again.put_u32(count as u32);
                }
            },
            Token::One(item) => match item {
                Item::Nil => put_nil(&mut again),
                Item::Bool(flag) => put_bool(&mut again, flag),
                Item::Int(number) => put_int(&mut again, number),
                Item::Big(number) => put_float(&mut again, number),
                Item::Float(number) => put_number(&mut again, number),
                Item::Text(text) => put_text(&mut again, text),
                Item::BadText(bytes) | Item::Bytes(bytes) => put_bytes(&mut again, bytes),
                Item::Absent | Item::Time(..) | Item::Ext(..) => put_nil(&mut again),
                Item::List(_) | Item::Map(_) => panic!("expected a scalar"),
            },
        }
    }
    assert!(matches!(whole(&again), Some(Whole { rest: [], .. })), "re-encoded value is invalid");
    Some(again.into())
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
