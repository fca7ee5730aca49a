//! MessagePack values and their conversion to and from JSON.
//!
//! `rmp-serde` and `rmp` encode and decode the values. This module adds what they lack: borrowing a nested
//! value without decoding it ([`Raw`]), and the conventions of JavaScript clients (`undefined`, map16
//! headers, and float64 for large integers).
//!
//! ```
//! use bytes::BytesMut;
//! use framegate_adaptor_api::msgpack;
//!
//! let mut packed = BytesMut::new();
//! assert!(msgpack::from_json(br#"{"id": 7}"#, &mut packed));
//! assert_eq!(msgpack::to_json(&packed).unwrap(), br#"{"id":7}"#);
//! ```

mod decode;
mod encode;
mod from_json;
mod to_json;

pub use decode::{Item, List, Map, Raw, Token, Tokens};
pub use encode::{
    MapWriter, put_array_header, put_bool, put_bytes, put_bytes_header, put_float, put_int, put_map_header,
    put_nil, put_number, put_string_array, put_string_header, put_text,
};
pub use from_json::{from_json, put_json, replace_lone_surrogates};
pub(crate) use to_json::JSON_EXPANSION_MAX;
pub use to_json::{to_json, to_json_lossy, to_json_value};

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;
