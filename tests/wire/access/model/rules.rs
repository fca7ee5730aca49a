//! The model: what the manual's pages on security, JWTs, permissions and MQTT allow each login to do.
//!
//! It does no I/O, and shares no code with the server.

use std::collections::{BTreeMap, BTreeSet};

use super::logins::{
    Account, DEFAULT_VHOST, Definition, Grant, IssuedAt, Jwt, Login, Protocol, Scopes, Topic, Topics, VHOSTS,
    Vhost,
};
use super::steps::{Revoker, Step};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Denial {
    /// The credentials are not accepted: 401 on HTTP.
    Refused,
    /// The login lacks a permission: 403 on HTTP.
    Forbidden,
}

pub(super) type Outcome<T = ()> = Result<T, Denial>;

/// A topic, and the way to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) protocol: Protocol,
    pub(super) vhost: Vhost,
    pub(super) topic: Topic,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Publish(Target),
    Subscribe(Target),
    /// Takes events from a topic's consumer group, by long polling.
    Consume(Target),
    /// Asks the admin API who the client is, which needs no tag.
    WhoAmI,
    /// Creates an administrator's token through the admin API.
    CreateToken,
}

/// What a step does to an open connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Open,
    Closed,
    /// The manual does not say whether it stays open.
    Unspecified,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Session {
    New,
    Resumed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Anonymous,
    Account(Account),
    JwtUser(usize),
}

impl Owner {
    pub(super) fn of(login: &Login) -> Self {
        match login {
            Login::Account { account: Account::AnonymousUser, .. } | Login::AnonymousReader => {
                Self::Anonymous
            }
            Login::Account { account, .. } => Self::Account(*account),
            Login::Jwt(jwt) => Self::JwtUser(jwt.user),
        }
    }
}

#[derive(Debug, Clone)]
struct Revocation {
    user: usize,
    /// `None` refuses the whole token.
    vhost: Option<Vhost>,
    /// The number of tokens that had been signed.
    signed: usize,
}

impl Revocation {
    fn covers(&self, jwt: &Jwt) -> bool {
        self.user == jwt.user && (jwt.serial < self.signed || jwt.issued_at != IssuedAt::Now)
    }
}

/// The rights of a valid login.
#[derive(Default)]
struct Rights {
    is_administrator: bool,
    grants: BTreeMap<Vhost, Grant>,
    /// The topics of the default vhost that it may subscribe to because they are public.
    public: Topics,
}

impl Rights {
    fn may_read(&self, target: Target) -> bool {
        self.grants.get(target.vhost).is_some_and(|grant| match grant {
            Grant::Everything => true,
            Grant::Topics { read, .. } => read.contains(target.topic),
        })
    }

    fn may_subscribe(&self, target: Target) -> bool {
        self.may_read(target) || (target.vhost == DEFAULT_VHOST && self.public.contains(target.topic))
    }

    fn may_publish(&self, login: &Login, target: Target) -> bool {
        // An AMQP user needs `write` on the exchange, whereas a topic's scope applies on every protocol.
        let needs_exchange = target.protocol.is_amqp() && login.scopes().is_none();
        self.grants.get(target.vhost).is_some_and(|grant| match grant {
            Grant::Everything => true,
            Grant::Topics { write, .. } => write.contains(target.topic) && !needs_exchange,
        })
    }
}

#[derive(Debug, Clone)]
pub(super) struct Model {
    /// Every login that has ever been valid or signed, oldest first.
    pub(super) logins: Vec<Login>,
    pub(super) accounts: BTreeMap<Account, Definition>,
    pub(super) keys: Vec<usize>,
    pub(super) public: Topics,
    /// The stored MQTT sessions of the default vhost.
    pub(super) sessions: BTreeMap<usize, Owner>,
    /// The sessions that logins have beside an anonymous one of the same number.
    separate_sessions: BTreeSet<(usize, Owner)>,
    revocations: Vec<Revocation>,
}

impl Model {
    pub(super) fn new(accounts: BTreeMap<Account, Definition>, public: Topics) -> Self {
        let mut logins = vec![Login::AnonymousReader];
        logins.extend(accounts.iter().map(|(&account, it)| Login::Account { account, secret: it.secret }));
        Self {
            logins,
            accounts,
            keys: vec![0],
            public,
            sessions: BTreeMap::new(),
            separate_sessions: BTreeSet::new(),
            revocations: Vec::new(),
        }
    }

    pub(super) fn tokens_signed(&self) -> usize {
        self.logins.iter().filter_map(Login::jwt).count()
    }

    pub(super) fn apply(&mut self, step: &Step) {
        match step {
            Step::Create(account, definition) => {
                self.accounts.insert(*account, definition.clone());
                self.add_login(*account, definition.secret);
            }
            Step::Rotate(account, secret) => {
                self.definition(*account).secret = *secret;
                self.add_login(*account, *secret);
            }
            Step::SetGrant(account, vhost, grant) => {
                self.definition(*account).grants.insert(vhost, grant.clone());
            }
            Step::SetAdministrator(account, has_tag) => self.definition(*account).is_administrator = *has_tag,
            Step::Delete(account) => {
                self.accounts.remove(account);
                // The sessions of an account that has left the file stay, without a living owner.
                if account.is_stored() {
                    self.sessions.retain(|_, owner| *owner != Owner::Account(*account));
                    self.separate_sessions.retain(|(_, owner)| *owner != Owner::Account(*account));
                }
            }
            Step::Sign(tokens) => self.logins.extend(tokens.iter().cloned().map(Login::Jwt)),
            Step::Revoke { user, by } => {
                let vhost = match by {
                    Revoker::Administrator => None,
                    Revoker::AdministratorIn(vhost) => Some(*vhost),
                    Revoker::Moderator => Some(DEFAULT_VHOST),
                };
                self.revocations.push(Revocation { user: *user, vhost, signed: self.tokens_signed() });
            }
            Step::SetKeys(keys) => self.keys.clone_from(keys),
            Step::SetPublicTopics(topics) => self.public.clone_from(topics),
            Step::OpenSession(login, id) => match self.open_session(login, *id) {
                Ok(_) if self.is_separate(login, *id) => {
                    self.separate_sessions.insert((*id, Owner::of(login)));
                }
                Ok(_) => {
                    self.sessions.insert(*id, Owner::of(login));
                }
                Err(_) => {}
            },
            Step::ReloadInvalidFile
            | Step::Restart
            | Step::Kill
            | Step::FillSessions { .. }
            | Step::PublishExpiring(_) => {}
        }
    }

    fn definition(&mut self, account: Account) -> &mut Definition {
        self.accounts.get_mut(&account).expect("a step changes only an account that exists")
    }

    fn add_login(&mut self, account: Account, secret: usize) {
        let login = Login::Account { account, secret };
        if !self.logins.contains(&login) {
            self.logins.push(login);
        }
    }

    fn rights(&self, login: &Login) -> Outcome<Rights> {
        match login {
            Login::Account { account, secret } => {
                let definition = self.accounts.get(account).filter(|it| it.secret == *secret);
                let Definition { is_administrator, grants, .. } = definition.ok_or(Denial::Refused)?.clone();
                Ok(Rights { is_administrator, grants, public: Topics::new() })
            }
            Login::Jwt(jwt) => self.rights_of_jwt(jwt),
            Login::AnonymousReader => Ok(Rights { public: self.public.clone(), ..Rights::default() }),
        }
    }

    fn rights_of_jwt(&self, jwt: &Jwt) -> Outcome<Rights> {
        let is_revoked = |vhost| self.revocations.iter().any(|it| it.vhost == vhost && it.covers(jwt));
        // Public topics give every token access to their vhost, and the scopes for `*` never run out of vhosts.
        let has_any_vhost = jwt.vhost.is_none() && jwt.scopes != Scopes::OnlyTag;
        let mut vhosts = Vec::from_iter(jwt.vhost);
        vhosts.extend((!self.public.is_empty()).then_some(DEFAULT_VHOST));
        let has_lost_last_vhost =
            !has_any_vhost && !vhosts.is_empty() && vhosts.iter().all(|vhost| is_revoked(Some(vhost)));
        if jwt.key.is_some_and(|key| !self.keys.contains(&key)) || is_revoked(None) || has_lost_last_vhost {
            return Err(Denial::Refused);
        }
        let grant = match jwt.scopes {
            Scopes::OnlyTag => None,
            Scopes::Administrator => Some(Grant::Everything),
            _ => Some(Grant::Topics { read: jwt.read.clone(), write: jwt.write.clone() }),
        };
        let is_kept = |vhost: &Vhost| jwt.vhost.is_none_or(|it| it == *vhost) && !is_revoked(Some(vhost));
        Ok(Rights {
            is_administrator: matches!(jwt.scopes, Scopes::Administrator | Scopes::OnlyTag),
            grants: VHOSTS.into_iter().filter(is_kept).filter_map(|it| Some((it, grant.clone()?))).collect(),
            public: if is_revoked(Some(DEFAULT_VHOST)) { Topics::new() } else { self.public.clone() },
        })
    }

    /// Returns whether a login is valid, and has permissions of its own in the default vhost.
    pub(super) fn has_default_vhost(&self, login: &Login) -> bool {
        self.rights(login).is_ok_and(|rights| rights.grants.contains_key(DEFAULT_VHOST))
    }

    pub(super) fn outcome(&self, login: &Login, action: Action) -> Outcome {
        let rights = self.rights(login)?;
        let is_anonymous = *login == Login::AnonymousReader;
        let is_browser = login.scopes() == Some(Scopes::Browser);
        let is_allowed = match action {
            Action::Publish(target) => rights.may_publish(login, target),
            Action::Subscribe(target) => rights.may_subscribe(target),
            Action::Consume(target) => rights.may_read(target) && !is_browser,
            Action::WhoAmI => !is_anonymous,
            Action::CreateToken => rights.is_administrator,
        };
        match (is_allowed, is_anonymous) {
            (true, _) => Ok(()),
            (false, true) => Err(Denial::Refused),
            (false, false) => Err(Denial::Forbidden),
        }
    }

    /// Returns what the change from `before` to this state does to a connection that subscribed to `target` in the
    /// state `opened`.
    pub(super) fn fate(&self, opened: &Self, before: &Self, login: &Login, target: Target) -> Fate {
        let Ok(new) = self.rights(login) else { return Fate::Closed };
        let [at_login, old] = [opened, before].map(|it| it.rights(login).expect("the login was valid"));
        let grant = new.grants.get(target.vhost);
        let ends = |held: &Rights| {
            let held_grant = held.grants.get(target.vhost);
            // The server can compare scopes, but not regular expressions.
            let is_wider = match login.scopes() {
                Some(_) => grant.zip(held_grant).is_some_and(|(grant, held)| grant.includes(held)),
                None => grant == Some(&Grant::Everything),
            };
            (grant != held_grant && !is_wider) || (held.is_administrator && !new.is_administrator)
        };
        let has_lost_public_topic = login.account().is_none() && !self.public.is_superset(&before.public);
        if ends(&at_login) || !new.may_subscribe(target) {
            Fate::Closed
        } else if ends(&old) || has_lost_public_topic {
            // The login loses only what it has gained since it connected, or a public topic that is not in use.
            Fate::Unspecified
        } else {
            Fate::Open
        }
    }

    /// Returns the outcome of connecting without a clean start, for a login that is invalid or has the default
    /// vhost.
    pub(super) fn open_session(&self, login: &Login, id: usize) -> Outcome<Session> {
        self.rights(login)?;
        if self.is_separate(login, id) {
            let exists = self.separate_sessions.contains(&(id, Owner::of(login)));
            return Ok(if exists { Session::Resumed } else { Session::New });
        }
        match self.sessions.get(&id) {
            None => Ok(Session::New),
            Some(owner) if *owner == Owner::of(login) || *owner == Owner::Anonymous => Ok(Session::Resumed),
            Some(Owner::Account(account)) if !self.accounts.contains_key(account) => Ok(Session::New),
            Some(_) => Err(Denial::Forbidden),
        }
    }

    /// The model's sessions have no subscriptions, so only a trusted login takes over an anonymous one.
    fn is_separate(&self, login: &Login, id: usize) -> bool {
        self.separate_sessions.contains(&(id, Owner::of(login)))
            || (login.scopes() == Some(Scopes::Browser) && self.sessions.get(&id) == Some(&Owner::Anonymous))
    }
}

/// Returns whether the backend's consumers skip a login's message once its lifetime is over.
pub(super) fn lifetime_applies(login: &Login) -> bool {
    !matches!(login.scopes(), Some(Scopes::Browser | Scopes::Mixed))
}
