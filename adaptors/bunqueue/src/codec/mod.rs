//! Bytes of the wire: packets, and the MessagePack values in them. Never looks at commands.

mod from_json;
mod item;
mod json;
mod json_text;
mod packet;
mod write;

pub(crate) use from_json::{from_json, put_json, replace_lone_surrogates};
pub(crate) use item::{Item, List, Map, Raw, Token, Tokens, Whole, whole};
pub(crate) use json::{json_units, small_json, to_json};
pub(crate) use json_text::json_text;
pub(crate) use packet::{Cut, Packet, next_packet};
pub(crate) use write::{
    MapWriter, put_bool, put_bytes, put_float, put_int, put_list_head, put_nil, put_number, put_text,
    put_texts,
};
