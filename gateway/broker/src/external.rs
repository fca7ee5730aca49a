//! Topics that are stored in an engine such as Kafka.
//!
//! The engine holds such a topic, and the local topic of the same name is a copy:
//!
//! - A publish to it goes to the engine's [`TopicSink`] only, and is confirmed when the engine has answered.
//! - A message that the broker itself publishes to it waits in the engine's
//!   [outbound queue](ExternalTopics::outbound_queue).
//! - A reader of the engine fills the copy with [`WriteBatch::push_external`](crate::WriteBatch::push_external).
//!
//! Declare the topics in [`Config::external_topics`](crate::Config::external_topics).

pub use crate::topology::patterns_overlap;
pub use crate::types::external::{
    EngineFailure, ExternalMessage, ExternalPosition, ExternalTopics, MessageSource, SendCallback,
    SendResult, TopicSink, parent_topic,
};
