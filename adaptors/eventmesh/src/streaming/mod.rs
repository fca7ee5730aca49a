//! Streaming sessions, in which an agent answers a client's prompts chunk by chunk.

pub(crate) mod agents;
pub(crate) mod chunk;
