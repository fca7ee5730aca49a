//! The questions that can be asked of a login. [`Principal::decide`](super::Principal) answers them all.

use crate::types::error::{Access, Kind};

/// Something that a login may or may not do in a vhost.
///
/// Topics are also the routing keys of the exchange `amq.topic`. Where a key is optional, `None` stands for every key.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Action<'a> {
    /// Connects to the vhost.
    Enter,
    /// Uses a queue, topic or exchange.
    Use(Access, Kind, &'a str),
    /// The part of `Use` that depends on the permission patterns, and not on topic permissions.
    UseName(Access, Kind, &'a str),
    /// The part that depends on topic permissions: uses a routing or binding key of an exchange.
    UseKey(Access, &'a str, Option<&'a str>),
    /// Publishes to an exchange with a key, or binds it with a key.
    UseExchange(Access, &'a str, Option<&'a str>),
    /// Like `UseExchange`, but with only the permissions on the topics that the key matches.
    UseTopicAsKey(Access, &'a str, &'a str),
    /// Uses a queue that a request reaches through a job, schedule or worker without naming it.
    UseUnnamedQueue(Access, &'a str),

    /// Has some write permission, and so can publish to something.
    WriteAny,
    /// Makes a queue or exchange pass its messages on to an exchange, with a fixed key or with their own.
    Forward(&'a str, Option<&'a str>),
    /// Sends a reply to a queue, either by its name or through the default exchange.
    Reply(&'a str),
    /// Sends a reply to an address that is the name of a topic.
    ReplyToTopic(&'a str),
    /// Publishes to the stored sessions that subscribe to a key.
    SendToSessions(&'a str),
    /// Changes the retained message of a topic to which the login may publish.
    Retain(&'a str),
    /// Gives a message to a topic a lifetime or a delay.
    SetTiming(&'a str),

    /// Reads every queue and topic by name. Topic permissions may still exclude keys.
    ReadAllNames,
    /// Has some read permission on queues or topics.
    ReadAny,
    /// Reads at least one of the topics that a pattern matches.
    ReadSomeTopics(&'a str),
    /// Reads every topic that a pattern matches.
    ReadAllTopics(&'a str),
    /// Receives the events of a topic through the queue of the same name.
    ReadTopicThroughQueue(&'a str),
    /// Reads a topic as a trusted reader: not anonymously, through a browser scope, or because the topic is public.
    /// Only such a reader learns of every subscriber, and receives `baggage` and `tracestate`.
    ReadAsService(&'a str),
    /// Receives a message with this key in a stored session.
    Receive(Option<&'a str>),
    /// Receives every message that matches a pattern in a stored session.
    ReceiveAll(&'a str),
    /// Subscribes a stored session to a pattern.
    SubscribeSession(&'a str),
    /// Makes a stored session a member of a shared subscription to a pattern.
    SubscribeShared(&'a str),
    /// Takes messages away from the other readers of a queue or topic, or settles their deliveries.
    Consume(Kind, &'a str),
    /// Uses what a consumer group reads: a topic, or every topic that a pattern matches.
    UseGroupTopic(Access, &'a str),
    /// Joins a consumer group of a topic, by the topic and the group's name.
    JoinGroup(&'a str, &'a str),
    /// Keeps receiving a topic through a webhook that already exists.
    KeepWebhook(&'a str),

    /// Finds an object in lists.
    See(Kind, &'a str),
    /// Finds every topic in lists.
    SeeAllTopics,
    /// Learns whether a queue exists.
    ProbeQueue(&'a str),
    /// Learns the name or the state of a topic's consumer groups.
    SeeGroups(&'a str),
    /// Learns who subscribes to the topics that the login may read. Without `ReadAsService`, that covers only the
    /// users who have announced themselves.
    SeePresence,
    /// Learns the user names and addresses of the members of consumer groups.
    SeeGroupMembers,
    /// Is named in the presence of the topics to which it subscribes.
    AppearInPresence,

    /// Adds or deletes a route that reads from or writes to a queue or topic.
    Route(Access, Kind, &'a str),
    /// Adds or deletes a route for the topics that match a pattern.
    RoutePattern(Access, &'a str),
    /// Revokes the tokens of a JWT user in the vhost.
    Revoke,
    /// Revokes them in every vhost, together with their tags.
    RevokeEverywhere,

    /// Creates a missing queue or topic by reading it.
    CreateByReading {
        /// Whether it is a queue or a topic.
        kind: Kind,
        /// Its name.
        name: &'a str,
        /// Whether the vhost has fewer than half of the objects that its limit allows.
        has_room: bool,
    },
    /// Uses the part of the limits on stored sessions that is reserved for services.
    UseSessionReserve,
    /// Uses the part of the vhost's connections that is reserved for clients that log in.
    UseConnectionReserve,
}
