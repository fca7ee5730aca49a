//! The names that most plugins need: `use framegate_adaptor_api::prelude::*;`.

// For a `SimpleProtocol`.
pub use crate::register_protocol;
pub use crate::session::{Credentials, MessageFormat};
pub use crate::simple::{
    Command, Commands, Event, Input, Message, Opening, Output, ParseError, SimpleProtocol, Transport,
};

// For a `Session` and its adaptor.
pub use crate::adaptor::{AdaptError, Egress, Inbound, WireMessage, WireRef};
pub use crate::broker::{Effect, Name, Reply, Request, RequestId};
pub use crate::session::{Login, LoginError, Outbound, Progress, SessionContext, SessionError, Welcome};
pub use crate::store::StoreBatch;
pub use crate::{DefaultListener, FrameAdaptor, Mount, Protocol, ProtocolPlugin, Session, inventory};

// For HTTP routes and tasks.
pub use crate::http::{HttpContext, HttpError};
