//! Compares a login with the current users and tokens, which may have changed since.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::Principal;
use crate::types::callback::{DropGuard, contain};
use crate::types::name::Name;

const VALIDATOR: &str = "login validator";

/// A validator only reads, so a panic in it cannot expose a broken state.
pub(super) type SharedValidator = Arc<AssertUnwindSafe<DropGuard<dyn LoginValidator>>>;

/// Why a login is no longer valid. It displays as the reason for closing a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Revocation {
    /// The user or token no longer exists.
    #[error("the user or token was deleted")]
    Deleted,
    /// The password, token or signing key was replaced.
    #[error("the credentials were changed")]
    CredentialsChanged,
    /// A tag or permission was removed or changed.
    #[error("the permissions were changed")]
    PermissionsReduced,
    /// The vhost no longer exists.
    #[error("the vhost was deleted")]
    VhostDeleted,
    /// The server no longer serves anonymous clients.
    #[error("the server now requires a login")]
    LoginRequired,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The tokens of the user were revoked.
    #[error("the token was revoked")]
    TokenRevoked,
}

/// Compares an earlier login with the current users and permissions.
pub trait LoginValidator: fmt::Debug + Send + Sync {
    /// Returns why `principal` may no longer use `vhost`, or `None` if it may. This must not block.
    /// A panic revokes the login.
    fn revocation(&self, principal: &Principal, vhost: &str) -> Option<Revocation>;

    /// Returns the permissions that the user of `principal` has now, if the validator knows them.
    fn current_rights(&self, _principal: &Principal) -> Option<Principal> {
        None
    }

    /// Returns whether a user or token with the name of `principal` and this
    /// [account id](Principal::with_account) exists, or is missing without having been deleted.
    fn has_account(&self, _principal: &Principal, _account: u64) -> bool {
        false
    }

    /// Returns whether `principal` replaces a missing account of its name, and so owns its sessions.
    fn replaces_account(&self, _principal: &Principal, _account: u64) -> bool {
        false
    }

    /// Returns the account id that the sessions of `principal` record. It must be the principal's own, or one
    /// that the principal [replaces](Self::replaces_account).
    fn session_account(&self, principal: &Principal) -> u64 {
        principal.account()
    }

    /// Returns when the last account that `principal` succeeds under its name was deleted, in ms since the Unix
    /// epoch, or zero.
    fn predecessor_deleted_ms(&self, _principal: &Principal) -> u64 {
        0
    }

    /// Returns whether `principal` has only the name of the `account` that created an object, because that account
    /// was deleted. `None` is the account of an object that recorded none.
    fn reuses_name_of(&self, _principal: &Principal, _account: Option<u64>) -> bool {
        false
    }

    /// Returns a text from which the login can be [restored](crate::Broker::set_login_restorer) after a
    /// restart. It is stored in the log, so it must contain neither a secret nor NUL.
    fn reference(&self, _principal: &Principal) -> Option<String> {
        None
    }
}

impl Principal {
    /// Sets what [`revocation`](Self::revocation) asks.
    #[must_use]
    pub fn with_validator(mut self, validator: Arc<dyn LoginValidator>) -> Self {
        self.identity_mut().validator = Some(Arc::new(AssertUnwindSafe(DropGuard::new(validator))));
        self
    }

    /// Returns why this login's connections to `vhost` must be closed, apart from its expiry.
    #[must_use]
    pub fn revocation(&self, vhost: &str) -> Option<Revocation> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.revocation(self, vhost))
            .unwrap_or(Some(Revocation::PermissionsReduced))
    }

    /// Returns whether this login has the name `user`, and the user or token with that name and `account` was
    /// deleted.
    pub(crate) fn succeeds_deleted(&self, user: &Name, account: u64) -> bool {
        let has_account = |known: &dyn LoginValidator| {
            contain(VALIDATOR, || known.has_account(self, account)).unwrap_or(false)
        };
        self.name() == user && self.account() != account && !self.validator().is_some_and(has_account)
    }

    /// Returns whether this login has the id `account`, or [replaces](LoginValidator::replaces_account) it.
    #[must_use]
    pub fn continues_account(&self, account: u64) -> bool {
        let replaces = |known: &dyn LoginValidator| {
            contain(VALIDATOR, || known.replaces_account(self, account)).unwrap_or(false)
        };
        self.account() == account || self.validator().is_some_and(replaces)
    }

    /// Returns the account id that the login's sessions and tasks record.
    #[must_use]
    pub fn session_account(&self) -> u64 {
        let account = self.account();
        self.validator()
            .map_or(account, |known| contain(VALIDATOR, || known.session_account(self)).unwrap_or(account))
    }

    /// Returns the system time up to which data that records only this login's name belongs to a deleted user or
    /// token. It is zero if there is none.
    #[must_use]
    pub fn predecessor_deleted_ms(&self) -> u64 {
        self.validator()
            .and_then(|known| contain(VALIDATOR, || known.predecessor_deleted_ms(self)))
            .unwrap_or(0)
    }

    /// Returns whether this login [reuses the name](LoginValidator::reuses_name_of) of a deleted account.
    #[must_use]
    pub fn reuses_name_of(&self, account: Option<u64>) -> bool {
        self.validator()
            .is_some_and(|known| contain(VALIDATOR, || known.reuses_name_of(self, account)).unwrap_or(true))
    }

    /// Returns the login's [reference](LoginValidator::reference), which differs between the tokens of one name.
    #[must_use]
    pub fn login_reference(&self) -> Option<String> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.reference(self))?
    }

    pub(super) fn current_rights(&self) -> Option<Self> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.current_rights(self))?
    }

    fn validator(&self) -> Option<&(dyn LoginValidator + 'static)> {
        self.identity().validator.as_ref()?.get()
    }
}
