//! Durable subscriptions of HTTP clients, and their delivery by polling or streaming.

pub(crate) mod mailbox;
pub(crate) mod poll;
pub(crate) mod replies;
pub(crate) mod stream;
pub(crate) mod subscription;
