//! Authenticates clients against the directory, and decides later whether their logins still hold.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::{Authenticator, Credentials, LoginError};
use framegate_broker::{LoginValidator, Name, Principal, Revocation};
use tokio::sync::watch;

use super::account::{CONFIGURED_USER, TokenAccount, UserAccount};
use super::directory::Directory;
use super::limits::PASSWORD_BYTES_MAX;
use super::password::with_digest;
use super::service::Identity;
use super::{GUEST, JWT_USER_PREFIX};

pub(super) const ANONYMOUS: &str = "anonymous";
/// The base64 characters of a fingerprint: enough to notice a change, but too few to identify a secret.
const FINGERPRINT_CHARS: usize = 5;

/// What a login was based on.
enum Basis {
    Anonymous,
    /// The configured rights of anonymous readers.
    Reader,
    /// The built-in `guest`, while the server has no credentials.
    Guest,
    /// A client certificate that names no user.
    Certificate,
    User {
        password_id: Arc<str>,
    },
    Token {
        digest: Arc<str>,
    },
}

struct Validator {
    /// Weak, because the broker keeps principals and the identity service keeps the broker.
    identity: Weak<Identity>,
    basis: Basis,
}

impl Validator {
    /// Returns the directory if the login is that of a user or token.
    fn directory_of_account(&self) -> Option<Arc<Directory>> {
        let has_credentials = matches!(self.basis, Basis::User { .. } | Basis::Token { .. });
        self.identity.upgrade().filter(|_| has_credentials).map(|identity| identity.directory())
    }
}

impl LoginValidator for Validator {
    fn revocation(&self, principal: &Principal, vhost: &str) -> Option<Revocation> {
        let directory = self.identity.upgrade()?.directory();
        let certified;
        let current = match &self.basis {
            Basis::Anonymous if directory.allows_anonymous() => principal,
            Basis::Guest if !directory.has_credentials() => principal,
            Basis::Anonymous => return Some(Revocation::LoginRequired),
            Basis::Reader => match &directory.configured.anonymous_reader {
                Some(reader) => reader,
                None => return Some(Revocation::LoginRequired),
            },
            // The connections of the built-in guest pass to a stored one with the same password.
            Basis::Guest => match directory.account(GUEST) {
                Some(account) if has_default_password(account) => account.principal(),
                _ => return Some(Revocation::LoginRequired),
            },
            Basis::Certificate => {
                let Some(current) = certificate_principal(&directory, principal.name()) else {
                    return Some(Revocation::CredentialsChanged);
                };
                certified = current;
                &certified
            }
            Basis::User { password_id } => match directory.account(principal.name()) {
                Some(account) if account.user.created_at_ms != principal.account() => {
                    return Some(Revocation::Deleted);
                }
                Some(account) if account.password_id == *password_id => account.principal(),
                Some(_) => return Some(Revocation::CredentialsChanged),
                None => return Some(Revocation::Deleted),
            },
            Basis::Token { digest } => match directory.token_with_digest(digest) {
                Some(account) if account.principal().name() == principal.name() => account.principal(),
                _ if directory.has_account(principal.name(), principal.account()) => {
                    return Some(Revocation::CredentialsChanged);
                }
                _ => return Some(Revocation::Deleted),
            },
        };
        if directory.vhost(vhost).is_none() {
            return Some(Revocation::VhostDeleted);
        }
        (!current.covers(principal, vhost)).then_some(Revocation::PermissionsReduced)
    }

    fn current_rights(&self, principal: &Principal) -> Option<Principal> {
        let directory = self.identity.upgrade()?.directory();
        match &self.basis {
            Basis::Token { digest } => {
                directory.token_with_digest(digest).map(|account| account.principal().clone())
            }
            Basis::User { .. } => {
                directory.account(principal.name()).map(|account| account.principal().clone())
            }
            Basis::Certificate => certificate_principal(&directory, principal.name()),
            _ => None,
        }
    }

    fn has_account(&self, principal: &Principal, id: u64) -> bool {
        self.directory_of_account().is_some_and(|directory| directory.reserves_account(principal.name(), id))
    }

    fn replaces_account(&self, principal: &Principal, id: u64) -> bool {
        let name = principal.name();
        let current = principal.account();
        self.directory_of_account().is_some_and(|directory| directory.replaces_account(name, current, id))
    }

    fn session_account(&self, principal: &Principal) -> u64 {
        let account = principal.account();
        self.directory_of_account()
            .map_or(account, |directory| directory.session_account(principal.name(), account))
    }

    fn predecessor_deleted_ms(&self, principal: &Principal) -> u64 {
        self.directory_of_account().map_or(0, |directory| {
            directory.records.settings.predecessor_deleted_ms(principal.name(), principal.account())
        })
    }

    fn reuses_name_of(&self, principal: &Principal, account: Option<u64>) -> bool {
        self.directory_of_account()
            .is_some_and(|directory| directory.reuses_name(principal.name(), principal.account(), account))
    }

    fn reference(&self, principal: &Principal) -> Option<String> {
        let name = principal.name().as_str();
        Some(match &self.basis {
            Basis::Anonymous => "anonymous".to_owned(),
            Basis::Reader => "reader".to_owned(),
            Basis::Guest => "guest".to_owned(),
            Basis::Certificate => format!("certificate {name}"),
            Basis::User { password_id: secret_id } | Basis::Token { digest: secret_id } => {
                let kind = if matches!(self.basis, Basis::User { .. }) { "user" } else { "token" };
                let account = principal.account();
                format!("{kind} {account} {} {name}", fingerprint(name, account, secret_id))
            }
        })
    }
}

/// Changes when an account is created again or gets another secret.
fn fingerprint(name: &str, account: u64, secret_id: &str) -> String {
    with_digest(&format!("{name} {account} {secret_id}"), |digest| digest[..FINGERPRINT_CHARS].to_owned())
}

/// Returns the rights of a certificate without a user, unless its name belongs to another login.
fn certificate_principal(directory: &Directory, name: &str) -> Option<Principal> {
    let is_taken = directory.account(name).is_some()
        || !directory.tokens_named(name).is_empty()
        || name.starts_with(JWT_USER_PREFIX)
        || [ANONYMOUS, GUEST].contains(&name);
    let rights = directory.configured.certificate_rights.as_ref().filter(|_| !is_taken)?;
    // With this account, a device keeps its session when the configuration gives it a user.
    Some(rights(Name::declared(name).ok()?)?.with_account(CONFIGURED_USER))
}

fn has_default_password(account: &UserAccount) -> bool {
    account.user.password.as_ref().is_some_and(|hash| !hash.is_slow() && hash.verify(GUEST))
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator").finish_non_exhaustive()
    }
}

impl Identity {
    /// Logs in an anonymous reader, if the configuration admits them.
    #[must_use]
    pub fn anonymous_reader(&self) -> Option<Principal> {
        let reader = self.directory().configured.anonymous_reader.clone()?;
        Some(self.issue(reader, Basis::Reader))
    }

    /// Repeats the login that has this [reference](LoginValidator::reference), with the current permissions.
    /// Returns `None` if its credentials have changed. The caller must check the result for revocation.
    #[must_use]
    pub fn restore_login(&self, reference: &str) -> Option<Principal> {
        let directory = self.directory();
        match reference.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["anonymous"] => Some(self.anonymous_login()),
            ["certificate", ..] => self.certificate_login(&directory, reference.split_once(' ')?.1),
            ["reader"] => self.anonymous_reader(),
            ["guest"] => Some(self.built_in(GUEST, Basis::Guest)),
            ["user", _, expected, name] => directory
                .account(name)
                .filter(|account| {
                    fingerprint(name, account.user.created_at_ms, &account.password_id) == expected
                })
                .map(|account| self.user_login(account)),
            ["token", _, expected, name] => directory
                .tokens_named(name)
                .iter()
                .find(|account| fingerprint(name, account.id(), &account.digest) == expected)
                .map(|account| self.login_of_token(&directory, account)),
            _ => None,
        }
    }

    /// Logs in the user or token that [replaces](LoginValidator::replaces_account) the missing one with this
    /// reference.
    #[must_use]
    pub fn successor_login(&self, reference: &str) -> Option<Principal> {
        let directory = self.directory();
        let (login, account) = match reference.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["user", account, _, name] => (self.user_login(directory.account(name)?), account),
            ["token", account, _, name] => match directory.tokens_named(name) {
                [token] => (self.login_of_token(&directory, token), account),
                _ => return None,
            },
            _ => return None,
        };
        directory.replaces_account(login.name(), login.account(), account.parse().ok()?).then_some(login)
    }

    async fn login(&self, credentials: &Credentials, anonymous: bool) -> Result<Principal, LoginError> {
        let directory = self.directory();
        let anonymous = anonymous && directory.allows_anonymous();
        let principal = match credentials {
            Credentials::Anonymous if anonymous => Some(self.anonymous_login()),
            Credentials::Anonymous => return Err(LoginError::Required),
            Credentials::Password { user, password } if !directory.has_credentials() => {
                (anonymous && user == GUEST && password.0 == GUEST)
                    .then(|| self.built_in(GUEST, Basis::Guest))
            }
            Credentials::Password { password, .. } if password.0.len() > PASSWORD_BYTES_MAX => None,
            Credentials::Password { user, password } => {
                let account = directory.account(user);
                let is_valid =
                    self.hasher.verify(user, account, &password.0, directory.has_slow_hashes()).await?;
                // The user may have been changed during the wait for a hash.
                let current = self.directory();
                let is_unchanged =
                    |now: &&Arc<UserAccount>| account.is_some_and(|a| a.password_id == now.password_id);
                current
                    .account(user)
                    .filter(|_| is_valid)
                    .filter(is_unchanged)
                    .map(|now| self.user_login(now))
            }
            Credentials::Token(secret) => self.token_login(&secret.0),
            Credentials::Certificate(name) => self.certificate_login(&directory, name),
        };
        principal.ok_or(LoginError::Refused)
    }

    fn built_in(&self, name: &'static str, basis: Basis) -> Principal {
        self.issue(Principal::unrestricted(Name::from_static(name)), basis)
    }

    fn user_login(&self, account: &UserAccount) -> Principal {
        self.issue(account.principal().clone(), Basis::User { password_id: Arc::clone(&account.password_id) })
    }

    fn certificate_login(&self, directory: &Directory, name: &str) -> Option<Principal> {
        match directory.account(name) {
            Some(account) => Some(self.user_login(account)),
            None => Some(self.issue(certificate_principal(directory, name)?, Basis::Certificate)),
        }
    }

    fn anonymous_login(&self) -> Principal {
        self.anonymous_login.get_or_init(|| self.built_in(ANONYMOUS, Basis::Anonymous)).clone()
    }

    fn token_login(&self, secret: &str) -> Option<Principal> {
        let directory = self.directory();
        // The time of a lookup by digest says nothing about the secret.
        let account = with_digest(secret, |digest| directory.token_with_digest(digest))
            .filter(|account| !account.is_expired(now_ms()))?;
        Some(self.login_of_token(&directory, account))
    }

    fn login_of_token(&self, directory: &Directory, account: &TokenAccount) -> Principal {
        let issue =
            || self.issue(account.principal().clone(), Basis::Token { digest: Arc::clone(&account.digest) });
        let login = account.login.get_or_init(issue).clone();
        // The tokens of one name are one owner, but each has its own permissions.
        if directory.tokens_named(login.name()).len() > 1 { login.with_partial_rights() } else { login }
    }

    fn issue(&self, principal: Principal, basis: Basis) -> Principal {
        principal.with_validator(Arc::new(Validator { identity: self.this.clone(), basis }))
    }
}

impl Authenticator for Identity {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(self.login(credentials, anonymous))
    }

    fn authenticate_now(&self, token: Option<&str>, anonymous: bool) -> Option<Principal> {
        match token {
            Some(secret) => self.token_login(secret),
            None => (anonymous && self.allows_anonymous()).then(|| self.anonymous_login()),
        }
    }

    fn principals(&self, name: &str, anonymous: bool) -> Option<Vec<Principal>> {
        let directory = self.directory();
        let now_ms = now_ms();
        // Only a login, which has a validator, knows which earlier accounts of its name it continues.
        let user = directory.account(name).map(|account| self.user_login(account));
        let tokens = directory.tokens_named(name).iter().filter(|account| !account.is_expired(now_ms));
        let built_in = [ANONYMOUS, GUEST]
            .into_iter()
            .filter(|built_in| *built_in == name && anonymous && directory.allows_anonymous())
            .map(|name| Principal::unrestricted(Name::from_static(name)));
        Some(
            user.into_iter()
                .chain(tokens.map(|account| self.login_of_token(&directory, account)))
                .chain(built_in)
                .collect(),
        )
    }

    fn allows_anonymous(&self) -> bool {
        self.directory().allows_anonymous()
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.subscribe())
    }
}
