//! Declarations of exchanges, queues, topics and bindings.

pub use crate::types::exchange::{ExchangeKind, HashOn, HashProperty};
use crate::types::name::Name;
pub use crate::types::properties::{Overflow, QueueProperties};

/// A typed value of a binding argument or a message header.
#[derive(Debug, Clone, PartialEq)]
pub enum HeaderValue<'a> {
    /// No value.
    Null,
    /// A boolean.
    Bool(bool),
    /// Any integer type.
    Int(i64),
    /// Any floating-point type.
    Float(f64),
    /// A UTF-8 string.
    Text(std::borrow::Cow<'a, str>),
    /// A byte string.
    Bytes(std::borrow::Cow<'a, [u8]>),
    /// Seconds since the Unix epoch.
    Time(u64),
}

impl HeaderValue<'_> {
    /// Converts the value into one that owns its data.
    #[must_use]
    pub fn into_owned(self) -> HeaderValue<'static> {
        match self {
            Self::Null => HeaderValue::Null,
            Self::Bool(v) => HeaderValue::Bool(v),
            Self::Int(v) => HeaderValue::Int(v),
            Self::Float(v) => HeaderValue::Float(v),
            Self::Text(v) => HeaderValue::Text(v.into_owned().into()),
            Self::Bytes(v) => HeaderValue::Bytes(v.into_owned().into()),
            Self::Time(v) => HeaderValue::Time(v),
        }
    }
}

/// Named arguments of a binding, in the order given.
pub type Arguments = Vec<(Name, HeaderValue<'static>)>;

/// An exchange to declare.
#[derive(Debug, Clone, PartialEq)]
pub struct ExchangeSpec {
    /// The exchange name.
    pub name: Name,
    /// The routing algorithm.
    pub kind: ExchangeKind,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether clients are barred from publishing to the exchange.
    pub internal: bool,
    /// The exchange that receives unroutable messages.
    pub alternate: Option<Name>,
}

/// A queue to declare.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Define, Name, Overflow, QueueSpec, Request};
///
/// let mut spec = QueueSpec { name: Name::declared("orders")?, durable: true, ..QueueSpec::default() };
/// spec.properties.length_max = Some(10_000);
/// spec.properties.overflow = Overflow::RejectPublish;
/// let request = Request::Define(Define::Queue(spec));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
pub struct QueueSpec {
    /// The queue name. If empty, the broker generates one that starts with `prefix`.
    pub name: Name,
    /// The prefix of a generated name.
    pub prefix: &'static str,
    /// Whether the queue survives a restart. Exclusive queues never do.
    pub durable: bool,
    /// Whether the queue is private to the declaring connection and deleted when that closes.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// Ordering, limits and dead-lettering.
    pub properties: QueueProperties,
}

/// A topic to declare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSpec {
    /// The topic name.
    pub name: Name,
    /// The maximum age of an event, or `None` for the default in `Limits`.
    pub age_ms_max: Option<u64>,
    /// The maximum total size in frame bytes, or `None` for the default in `Limits`.
    pub bytes_max: Option<u64>,
}

impl TopicSpec {
    /// A retention limit that is never reached: the largest integer that JSON clients read exactly.
    pub const UNLIMITED: u64 = (1 << 53) - 1;

    /// A stream: a topic with only the given limits, to which the default retention does not apply.
    #[must_use]
    pub fn stream(name: Name, age_ms_max: Option<u64>, bytes_max: Option<u64>) -> Self {
        let unlimited = Some(Self::UNLIMITED);
        Self { name, age_ms_max: age_ms_max.or(unlimited), bytes_max: bytes_max.or(unlimited) }
    }

    /// Returns whether the topic is a stream: it sets both limits, so the default retention does not apply.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.age_ms_max.is_some() && self.bytes_max.is_some()
    }
}

/// The destination of a binding.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum BindTarget {
    /// A queue.
    Queue(Name),
    /// Another exchange.
    Exchange(Name),
    /// A topic. A `Queue` target resolves to this if only a topic has that name.
    Topic(Name),
}

/// A binding to create or remove.
#[derive(Debug, Clone, PartialEq)]
pub struct BindingSpec {
    /// The source exchange.
    pub exchange: Name,
    /// The destination.
    pub target: BindTarget,
    /// The binding key or pattern.
    pub key: Name,
    /// The match criteria for a headers exchange.
    pub arguments: Arguments,
}
