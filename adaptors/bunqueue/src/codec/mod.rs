//! The wire format: length-prefixed packets, MessagePack values, and job payloads.

mod attributes;
mod job;
mod json;
mod packet;
pub(crate) mod result;
mod value;

pub(crate) use attributes::Attributes;
pub(crate) use framegate_adaptor_api::msgpack::*;
pub(crate) use job::JobCodec;
pub(crate) use json::{json_units, to_bounded_json};
pub(crate) use packet::{Framing, Packet, next_packet};
pub(crate) use value::{as_map, as_text, parse_map};
