//! The result of a dry run of a publish.

use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::problem::Reason;

/// What a publish would meet, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explanation {
    /// What would become of the message.
    pub verdict: Verdict,
    /// Why the message would be refused or dropped.
    pub reason: Option<Reason>,
    /// The steps. Each follows the one that leads to it.
    pub steps: Vec<Step>,
    /// A similar key or name with which the message would get further.
    pub suggestion: Option<String>,
    /// Whether steps are left out.
    pub is_truncated: bool,
}

/// What would become of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// It reaches a queue, a group or a subscriber.
    Delivered,
    /// Only a topic keeps it, for later readers.
    Stored,
    /// The publish succeeds, but the message reaches nothing.
    Dropped,
    /// The publish fails.
    Refused,
}

/// One thing that a message would meet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The number of routes and queues that lead here.
    pub depth: usize,
    /// The kind of thing.
    pub kind: StepKind,
    /// Its name.
    pub name: String,
    /// What it does with the message.
    pub outcome: StepOutcome,
    /// Why, or what else to know.
    pub detail: String,
}

/// The kind of a [`Step`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names say it all")]
pub enum StepKind {
    Permission,
    Message,
    Schema,
    Exchange,
    Binding,
    Queue,
    Topic,
    Engine,
    Group,
    Subscribers,
    Session,
    Route,
}

impl StepKind {
    /// Returns the name in the admin API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Permission => "permission",
            Self::Message => "message",
            Self::Schema => "schema",
            Self::Exchange => "exchange",
            Self::Binding => "binding",
            Self::Queue => "queue",
            Self::Topic => "topic",
            Self::Engine => "engine",
            Self::Group => "group",
            Self::Subscribers => "subscribers",
            Self::Session => "session",
            Self::Route => "route",
        }
    }
}

/// What a [`Step`] does with the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepOutcome {
    /// It lets the message through.
    Passes,
    /// It gets a copy.
    Receives,
    /// This way ends here.
    Stops,
}

impl Step {
    pub(crate) fn new(kind: StepKind, name: &str, outcome: StepOutcome, detail: impl Into<String>) -> Self {
        Self { depth: 0, kind, name: name.to_owned(), outcome, detail: detail.into() }
    }
}

/// What the shard knows about one publish, without the routes that would forward it.
#[derive(Debug, Default)]
pub(crate) struct DryRun {
    pub(crate) envelope: Envelope,
    /// The exchanges and bindings.
    pub(crate) path: Vec<Step>,
    /// The destinations, with the name of each queue. The backlog of a route has no step of its own.
    pub(crate) destinations: Vec<(Option<Step>, Option<Name>)>,
    /// Whether a full queue would make the publish fail.
    pub(crate) is_refused: bool,
    /// The keys, patterns and names that the publisher may have meant.
    pub(crate) candidates: Vec<Name>,
}
