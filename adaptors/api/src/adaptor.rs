//! The types with which a [`FrameAdaptor`](crate::FrameAdaptor) converts messages, and the adaptors of a server.

pub use crate::plugin::adaptor::{AdaptError, Egress, Inbound, WireMessage, encode_with_to_wire};
pub use crate::plugin::partial::{InboundOptions, PartialInbound};
pub use crate::plugin::preview::Preview;
pub use crate::plugin::readable::{ReadablePlugin, readable};
pub use crate::plugin::registry::{AdaptorLayer, Adaptors, RegistryError};
pub use crate::plugin::wire_ref::{WireField, WireRef};
