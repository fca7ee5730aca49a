//! The messages of the requests channel. Each is preceded by the connection's id on the node.

use super::call::{Call, Calls};
use crate::presence::UserPage;
use crate::shared::RemotePeer;
use crate::types::connection::ConnectionCommand;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Effect, Reply};

pub(super) enum ToOwner {
    /// A client has made no request yet. The owner opens a connection only to emit its broker events.
    Announce(RemotePeer),
    /// Opens the connection if necessary, and sets its principal, which is in JSON.
    Login {
        peer: RemotePeer,
        principal: String,
        protocol: Option<&'static str>,
        /// Lets the owner find the login in its own directory.
        reference: Option<String>,
    },
    /// Answered by `Admitted` or `Deferred`.
    Submit(Calls),
    Command(ConnectionCommand),
    /// Effects of this [size](super::effect_bytes) have left the outbox.
    Received(usize),
    /// Deliveries of this size have been written to the client.
    Written(usize),
    Close,
    /// Belongs to no connection.
    LoginFailed {
        vhost: Name,
        label: String,
        user: String,
        reason: String,
    },
    /// Belongs to no connection. Answered by at least one `Results`, or by `Deferred`.
    Publishes(PublishBatch),
}

pub(super) enum ToMirror {
    /// The connection has this id on the owner.
    Opened(ConnectionId),
    /// Without a connection, it announces that the owner takes `Publishes`.
    Admitted,
    /// The owner is stopping and has ignored the batch, which is for its successor. Without a connection, it applies to
    /// all unanswered and later `Publishes`.
    Deferred,
    /// Effects, and the pages of users for the presence replies among them.
    Effects(Vec<Effect>, UserPages),
    /// The connection's last message. Unanswered requests fail with this error.
    Ended(BrokerError),
    /// The owner's calendar time in ms. Belongs to no connection.
    Time(u64),
    /// Answers any number of publishes, and allows the next batch.
    Results(Vec<PublishResult>),
}

/// Publishes that were made without a connection, grouped by their login.
pub(super) type PublishBatch = Vec<(PublisherLogin, Vec<(RequestId, Call)>)>;

#[derive(PartialEq, Eq, Hash)]
pub(super) struct PublisherLogin {
    /// In JSON.
    pub(super) principal: String,
    pub(super) protocol: Option<&'static str>,
    pub(super) vhost: Name,
    /// Identifies the users and keys against which the node has checked the credentials.
    pub(super) users_version: u64,
}

pub(super) struct PublishResult {
    pub(super) id: RequestId,
    /// `None` if the owner has ignored the publish.
    pub(super) reply: Option<Result<Reply, BrokerError>>,
}

impl PublishResult {
    pub(super) fn ignored(id: RequestId) -> Self {
        Self { id, reply: None }
    }
}

/// Must be the last field of a message, because its encoding has an optional end.
pub(super) struct UserPages(pub(super) Vec<UserPage>);
