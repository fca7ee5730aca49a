//! The CloudEvents data model, its validation, and its JSON and binary-mode encodings.

mod attribute_list;
mod attributes;
mod binary;
mod chunks;
mod error;
mod frame;
mod hints;
mod json_attributes;
mod json_read;
mod json_write;
mod media;
mod model;
mod rules;
mod time;
mod uri;

pub(crate) use attribute_list::AttributeList;
pub(crate) use attributes::{AttributeVisitor, hints_of, scalar_of, visit};
pub(crate) use binary::{BinaryFormat, HeaderEncoding};
pub(crate) use chunks::DataChunks;
pub(crate) use error::{EventError, Location, Violation, Violations};
pub(crate) use frame::{EVENT_LIMITS, to_frame};
pub(crate) use hints::Hints;
pub(crate) use json_read::{BatchError, read_batch, read_event, read_event_as, write_pointer};
pub(crate) use json_write::{BareData, DataFormat, JsonFormat, Receipt, join_batch, media_type};
pub(crate) use model::{Data, Event, Form, Scalar};
pub(crate) use rules::check_value;
pub(crate) use time::{format_time, to_unix_ms};

#[cfg(test)]
mod tests;
