//! Who a login is, and which objects it owns.

use super::info::PresenceInfo;
use super::validator::SharedValidator;
use super::{Principal, Trust};
use crate::types::name::Name;

const DISPLAY_NAME_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, Default)]
pub(super) struct Identity {
    pub(super) name: Name,
    pub(super) account: u64,
    pub(super) trust: Trust,
    pub(super) may_be_forged: bool,
    pub(super) issued_at_ms: Option<u64>,
    pub(super) display_name: Option<Box<str>>,
    pub(super) presence_info: Option<PresenceInfo>,
    pub(super) is_named_in_messages: bool,
    pub(super) validator: Option<SharedValidator>,
}

impl Principal {
    /// The bit that is set in the [account id](Self::with_account) of a token, and clear in that of a user.
    pub const TOKEN_ACCOUNT: u64 = 1 << 52;

    /// The account id of [internal](Self::internal) logins, whose names a user or token may have too.
    pub(super) const INTERNAL_ACCOUNT: u64 = 1 << 53;

    /// The user's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.identity().name
    }

    /// Sets the id that distinguishes this user or token from earlier ones of the same name, whose stored
    /// sessions it must not inherit. The default is zero.
    #[must_use]
    pub fn with_account(mut self, account: u64) -> Self {
        self.identity_mut().account = account;
        let rights = self.rights_mut();
        rights.own = rights.own.take().map(|own| own.with_account(account));
        self
    }

    /// Returns the [account id](Self::with_account).
    #[must_use]
    pub fn account(&self) -> u64 {
        self.identity().account
    }

    /// Whether this login owns an object that records the name `owner` and an [account id](Self::account).
    ///
    /// A user, a token and an internal login of one name are different owners, but one that replaces another of
    /// its kind inherits, which is how a token is rotated. An object without an id belongs to every login of
    /// the name.
    #[must_use]
    pub fn is_owner(&self, owner: &str, account: Option<u64>) -> bool {
        let kinds = Self::TOKEN_ACCOUNT | Self::INTERNAL_ACCOUNT;
        let is_same_kind = |account: u64| (account ^ self.account()) & kinds == 0;
        *self.name() == owner && account.is_none_or(is_same_kind)
    }

    /// Whether the user may manage an object, such as a webhook, that `owner` created.
    #[must_use]
    pub fn may_manage(&self, owner: &str) -> bool {
        self.may_manage_owned(owner, None)
    }

    /// Like [`may_manage`](Self::may_manage), but tells [owners](Self::is_owner) of one name apart.
    #[must_use]
    pub fn may_manage_owned(&self, owner: &str, account: Option<u64>) -> bool {
        self.is_owner(owner, account) || self.is_administrator()
    }

    /// Marks the login of a token that carries its own permissions, such as a JWT, and sets when the token was
    /// issued, in ms since the Unix epoch. Use zero if the token does not say.
    #[must_use]
    pub fn with_issue_time_ms(mut self, at: u64) -> Self {
        self.identity_mut().issued_at_ms = Some(at);
        self
    }

    /// Returns the [issue time](Self::with_issue_time_ms) of the login's token.
    #[must_use]
    pub fn issued_at_ms(&self) -> Option<u64> {
        self.identity().issued_at_ms
    }

    /// Sets the name that other users see. Control characters and those that change the direction of text
    /// are removed, and the rest is cut to 128 bytes.
    #[must_use]
    pub fn with_display_name(mut self, name: &str) -> Self {
        let is_hidden =
            |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let mut plain = String::new();
        for c in name.trim_start().chars().filter(|c| !is_hidden(*c)) {
            if plain.len() + c.len_utf8() > DISPLAY_NAME_BYTES_MAX {
                break;
            }
            plain.push(c);
        }
        let plain = plain.trim();
        self.identity_mut().display_name = (!plain.is_empty()).then(|| plain.into());
        self
    }

    /// Returns the name that other users see, such as the `name` claim of a JWT.
    #[must_use]
    pub fn display_name(&self) -> Option<&str> {
        self.identity().display_name.as_deref()
    }

    /// Makes the broker name this user in the `framegateuser` extension of every message that it publishes.
    #[must_use]
    pub fn with_publisher_identity(mut self) -> Self {
        self.identity_mut().is_named_in_messages = true;
        self
    }

    /// Returns the [identity](Self::with_publisher_identity) that the user's messages carry, if any.
    #[must_use]
    pub fn publisher_identity(&self) -> Option<&Name> {
        self.identity().is_named_in_messages.then(|| self.name())
    }

    /// Marks a request that another site may have caused. Its subscriptions wait for a missing topic instead of
    /// creating it, and presence does not name the user.
    #[must_use]
    pub fn possibly_forged(mut self) -> Self {
        self.identity_mut().may_be_forged = true;
        self
    }

    pub(crate) fn may_be_forged(&self) -> bool {
        self.identity().may_be_forged
    }
}
