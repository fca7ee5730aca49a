//! The routes of this protocol but for web hooks (`webhook::table`). What does not stand here is not served; `describe` says for each
//! what it is.

use super::resource::Resource;

/// What a route does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Does {
    /// Publishes to the topic of the path.
    Publish,
    /// Publishes to the topic that the event or the query names.
    PublishAnywhere,
    /// Waits for events as a member of a group.
    Poll,
    /// Waits for messages of a queue.
    PollQueue,
    /// Publishes an event and waits for its reply.
    Call,
    /// Who hears of a topic.
    Presence,
    /// What a topic keeps.
    History,
    /// Settles what polls gave.
    Settle,
    /// A stream of events.
    Stream,
    /// The head of a stream's answer.
    StreamHead,
    /// All this as a document.
    Describe,
}

impl Does {
    /// Events are sent to it.
    pub(super) fn publishes(self) -> bool {
        matches!(self, Self::Publish | Self::PublishAnywhere | Self::Call)
    }
}

/// All of them.
pub(super) const RESOURCES: &[Resource<Does>] = &[
    Resource { path: "/v1/topics/{*topic}/events", takes: &[("GET", Does::Poll), ("POST", Does::Publish)] },
    Resource { path: "/v1/topics/{*topic}/request", takes: &[("POST", Does::Call)] },
    Resource { path: "/v1/topics/{*topic}/presence", takes: &[("GET", Does::Presence)] },
    Resource { path: "/v1/topics/{*topic}/history", takes: &[("GET", Does::History)] },
    Resource { path: "/v1/queues/{*queue}/events", takes: &[("GET", Does::PollQueue)] },
    Resource { path: "/v1/events", takes: &[("POST", Does::PublishAnywhere)] },
    Resource { path: "/v1/acks", takes: &[("POST", Does::Settle)] },
    Resource { path: "/v1/sse", takes: &[("GET", Does::Stream), ("HEAD", Does::StreamHead)] },
    Resource { path: "/v1/openapi.json", takes: &[("GET", Does::Describe)] },
];
