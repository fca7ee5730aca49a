//! The names that most plugins need: `use framegate_adaptor_api::prelude::*;`.

// For a `SimpleProtocol`.
pub use crate::simple::{
    Command, Commands, Event, Input, Message, Opening, Output, ParseError, SimpleProtocol,
};
pub use crate::{Credentials, MessageFormat, register_protocol};

// For a `Session` and its adaptor.
pub use crate::broker::{Effect, Name, Reply, Request, RequestId};
pub use crate::store::StoreBatch;
pub use crate::{
    AdaptError, AdaptorPlugin, DefaultListener, Egress, FrameAdaptor, Inbound, Login, LoginError, Mount,
    Outbound, Progress, ProtocolPlugin, Session, SessionContext, SessionError, Welcome, WireMessage, WireRef,
    inventory,
};
