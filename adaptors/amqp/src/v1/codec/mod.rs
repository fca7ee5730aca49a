//! The stateless AMQP 1.0 codec: values, frames and performatives.

pub(super) mod descriptor;
mod fields;
mod frame;
mod performative;
mod value;
mod writer;

pub(super) use self::fields::Fields;
pub(crate) use self::frame::is_header_prefix;
pub(super) use self::frame::{
    EMPTY_FRAME, Frame, FrameKind, HEADER, Parsed, SASL_HEADER, next_frame, put_frame, put_frame_before,
};
pub(super) use self::performative::{
    Attach, Begin, Disposition, Flow, Open, Performative, Terminus, Transfer,
};
pub(super) use self::value::{Descriptor, Item, Malformed, Value};
pub(super) use self::writer::Writer;
