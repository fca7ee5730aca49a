//! Requests that the server itself sends, to URLs that clients name: web hooks and the like. Every protocol that posts something takes
//! this, so that one guard decides where to.

mod capacity;
mod guard;
mod limits;
mod retry_after;
mod sender;
mod signature;
mod sink;

pub use capacity::limit_connections;
pub use guard::{Block, Guard, Refused};
pub use retry_after::retry_after;
pub use sender::{Answer, Idle, SendError, Sender};
pub use signature::{Secret, sign};
pub use sink::Sink;
