//! The stateless AMQP 0-9-1 codec: frames, methods, field tables, properties and content.

mod content;
mod field;
mod frame;
mod methods;
mod properties;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use content::{BASIC, ContentHeader, properties_bytes_max, put_content};
pub(crate) use field::{DecodeError, Long, Short};
pub(crate) use frame::{
    FRAME_MIN_BYTES, FRAME_OVERHEAD_BYTES, FrameType, FramingError, HEARTBEAT, PROTOCOL_HEADER, ParsedFrame,
    next_frame, put_frame, put_method,
};
pub(crate) use methods::{Method, MethodId};
pub(crate) use properties::Properties;
pub(crate) use table::{Entry, Table, TableWriter, Value};
