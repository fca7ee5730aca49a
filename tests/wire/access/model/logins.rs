//! The kinds of login, their rights, and the protocols that accept them.

use std::collections::{BTreeMap, BTreeSet};

pub(super) type Vhost = &'static str;
pub(super) type Topic = &'static str;
pub(super) type Topics = BTreeSet<Topic>;

pub(super) const DEFAULT_VHOST: Vhost = "/";
pub(super) const VHOSTS: [Vhost; 2] = [DEFAULT_VHOST, "other"];
/// The topics that exist in each vhost.
pub(super) const TOPICS: [Topic; 3] = ["a", "b", "c"];
/// The topic that the backend consumes. Every login with scopes may publish to it, unless it has only a tag.
pub(super) const MODERATED: Topic = "rooms.one";

/// The kind of the logins that the login service decides.
pub(super) const LOGIN_SERVICE: &str = "LoginService";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// Publishes with `POST`, and subscribes with SSE.
    Http,
    WebSocket,
    Mqtt,
    MqttOverWebSocket,
    Amqp,
    Amqp10,
    Stomp,
    RawTcp,
}

impl Protocol {
    pub(super) const ALL: [Self; 8] = [
        Self::Http,
        Self::WebSocket,
        Self::Mqtt,
        Self::MqttOverWebSocket,
        Self::Amqp,
        Self::Amqp10,
        Self::Stomp,
        Self::RawTcp,
    ];

    pub(super) fn is_amqp(self) -> bool {
        matches!(self, Self::Amqp | Self::Amqp10)
    }
}

/// The permissions of an account in one vhost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Grant {
    /// The pattern `.*`, or scopes for every topic.
    Everything,
    Topics {
        read: Topics,
        write: Topics,
    },
}

impl Grant {
    pub(super) fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Topics { .. }, Self::Everything) => false,
            (Self::Topics { read, write }, Self::Topics { read: other_read, write: other_write }) => {
                read.is_superset(other_read) && write.is_superset(other_write)
            }
        }
    }
}

/// The users and tokens that the server knows by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    StoredUser,
    StoredToken,
    FileUser,
    FileToken,
    /// A user without a password, whom a client certificate names.
    Certificate,
    /// The `anonymous_user` of the MQTT, STOMP and raw TCP listeners.
    AnonymousUser,
    // These have scopes in place of permissions.
    StoredServiceUser,
    StoredBrowserToken,
    FileBrowserUser,
    FileServiceToken,
}

impl Account {
    pub(super) const ALL: [Self; 10] = [
        Self::StoredUser,
        Self::StoredToken,
        Self::FileUser,
        Self::FileToken,
        Self::Certificate,
        Self::AnonymousUser,
        Self::StoredServiceUser,
        Self::StoredBrowserToken,
        Self::FileBrowserUser,
        Self::FileServiceToken,
    ];

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn is_stored(self) -> bool {
        matches!(
            self,
            Self::StoredUser | Self::StoredToken | Self::StoredServiceUser | Self::StoredBrowserToken
        )
    }

    pub(super) fn is_token(self) -> bool {
        matches!(
            self,
            Self::StoredToken | Self::FileToken | Self::StoredBrowserToken | Self::FileServiceToken
        )
    }

    /// Returns the kind of the account's scopes, or `None` if it has permissions.
    pub(super) fn scopes(self) -> Option<Scopes> {
        match self {
            Self::StoredServiceUser | Self::FileServiceToken => Some(Scopes::Service),
            Self::StoredBrowserToken | Self::FileBrowserUser => Some(Scopes::Browser),
            _ => None,
        }
    }

    pub(super) fn has_secret(self) -> bool {
        !matches!(self, Self::Certificate | Self::AnonymousUser)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Definition {
    /// Numbers the account's passwords or tokens. It is 0 if the account has none.
    pub(super) secret: usize,
    pub(super) is_administrator: bool,
    pub(super) grants: BTreeMap<Vhost, Grant>,
}

/// The kinds of scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scopes {
    /// `read:topic:` and `write:topic:`.
    Service,
    /// `subscribe:topic:` and `publish:topic:`.
    Browser,
    /// Like `Service`, but with `publish:topic:` for [`MODERATED`].
    Mixed,
    /// `tag:administrator`, and every permission in every vhost.
    Administrator,
    /// `tag:administrator` alone.
    OnlyTag,
}

impl Scopes {
    pub(super) const ALL: [Self; 5] =
        [Self::Service, Self::Browser, Self::Mixed, Self::Administrator, Self::OnlyTag];
}

/// The claim `iat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IssuedAt {
    Now,
    Missing,
    InMilliseconds,
    AnHourAhead,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Jwt {
    /// Numbers all tokens in the order of signing.
    pub(super) serial: usize,
    pub(super) user: usize,
    /// The signing key, or `None` if the login service answers with these claims.
    pub(super) key: Option<usize>,
    pub(super) issued_at: IssuedAt,
    pub(super) scopes: Scopes,
    /// The vhost that the scopes name, or `None` for `*`.
    pub(super) vhost: Option<Vhost>,
    pub(super) read: Topics,
    pub(super) write: Topics,
}

/// What a client presents. It stays the same when the server stops accepting it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Login {
    Account {
        account: Account,
        secret: usize,
    },
    Jwt(Jwt),
    /// No credentials, on the routes of `auth.anonymous_read`.
    AnonymousReader,
}

impl Login {
    pub(super) fn account(&self) -> Option<Account> {
        match self {
            Self::Account { account, .. } => Some(*account),
            Self::Jwt(_) | Self::AnonymousReader => None,
        }
    }

    pub(super) fn jwt(&self) -> Option<&Jwt> {
        match self {
            Self::Jwt(jwt) => Some(jwt),
            Self::Account { .. } | Self::AnonymousReader => None,
        }
    }

    pub(super) fn scopes(&self) -> Option<Scopes> {
        self.account().map_or_else(|| self.jwt().map(|jwt| jwt.scopes), Account::scopes)
    }

    pub(super) fn kind(&self) -> String {
        match self {
            Self::Account { account, .. } => account.name(),
            Self::Jwt(Jwt { key: None, .. }) => LOGIN_SERVICE.to_owned(),
            Self::Jwt(jwt) => format!("{:?}", jwt.scopes),
            Self::AnonymousReader => format!("{self:?}"),
        }
    }

    /// Returns the protocols over which this login can be sent.
    pub(super) fn protocols(&self) -> Vec<Protocol> {
        match self.account() {
            Some(Account::Certificate) => vec![Protocol::Mqtt],
            Some(Account::AnonymousUser) => vec![Protocol::Mqtt, Protocol::Stomp, Protocol::RawTcp],
            Some(account) if account.is_token() => {
                Protocol::ALL.into_iter().filter(|protocol| !protocol.is_amqp()).collect()
            }
            None if *self == Self::AnonymousReader => vec![Protocol::Http, Protocol::WebSocket],
            _ => Protocol::ALL.to_vec(),
        }
    }

    /// Returns the vhosts to try. Clients without credentials use the listener's.
    pub(super) fn vhosts(&self) -> &'static [Vhost] {
        if self.account().is_some_and(|account| !account.has_secret()) { &[DEFAULT_VHOST] } else { &VHOSTS }
    }
}
