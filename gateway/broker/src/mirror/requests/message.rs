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
    Effects(Vec<Effect>, UserPages, LostStarts),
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

/// The users for the presence replies among a message's effects.
pub(super) struct UserPages(pub(super) Vec<UserPage>);

/// The indexes of the effects that report a lost start. They end the message, where release 0.1.4 ignores them.
#[derive(Default)]
pub(super) struct LostStarts(pub(super) Vec<usize>);

impl LostStarts {
    pub(super) fn of(effects: &mut [Effect]) -> Self {
        let flags = effects.iter_mut().map(Self::flag).enumerate();
        Self(flags.filter_map(|(index, flag)| flag.is_some_and(|flag| *flag).then_some(index)).collect())
    }

    pub(super) fn restore(self, effects: &mut [Effect]) {
        for index in self.0 {
            if let Some(flag) = effects.get_mut(index).and_then(Self::flag) {
                *flag = true;
            }
        }
    }

    fn flag(effect: &mut Effect) -> Option<&mut bool> {
        match effect {
            Effect::Reply(_, Ok(Reply::History(page))) => Some(&mut page.is_lost),
            Effect::Reply(_, Ok(Reply::Group(info))) => Some(&mut info.is_start_lost),
            _ => None,
        }
    }
}
