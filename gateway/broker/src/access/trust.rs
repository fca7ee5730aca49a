//! The mark that tells browsers and anonymous clients from services.

use super::Principal;

/// How far a login is trusted, from the most to the least. Every rule about browsers and anonymous clients reads this.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Trust {
    /// A user or token, which cooperates with the other services of its vhost.
    #[default]
    Service,
    /// A token with browser scopes. It is a service only as far as its other scopes reach.
    Browser,
    /// A client without credentials that has the permissions of its listener's `anonymous_user`.
    AnonymousUser,
    /// A client without credentials that may only read public topics.
    AnonymousReader,
}

impl Trust {
    /// Returns whether anyone can log in as this client.
    pub(crate) fn is_anonymous(self) -> bool {
        matches!(self, Self::AnonymousUser | Self::AnonymousReader)
    }
}

impl Principal {
    /// Lowers the login's trust. It is never raised.
    #[must_use]
    pub fn with_trust(mut self, trust: Trust) -> Self {
        self.identity_mut().trust = self.trust().max(trust);
        self
    }

    pub(crate) fn trust(&self) -> Trust {
        self.identity().trust
    }

    /// Returns whether [`Action::ReadAsService`](super::Action::ReadAsService) holds for every topic.
    pub(crate) fn always_reads_as_service(&self) -> bool {
        self.trust() == Trust::Service && self.rights().own.is_none()
    }

    /// Marks a client that sent no credentials, and may only read public topics.
    #[must_use]
    pub fn anonymous_reader(self) -> Self {
        self.with_trust(Trust::AnonymousReader)
    }

    /// Returns whether this is an [anonymous reader](Self::anonymous_reader).
    #[must_use]
    pub fn is_anonymous_reader(&self) -> bool {
        self.trust() == Trust::AnonymousReader
    }

    /// Marks a login that has browser scopes, and sets the rights that it has without them. These are also its
    /// [own rights](Self::with_own_rights).
    #[must_use]
    pub fn with_service_rights(self, service: Self) -> Self {
        self.with_trust(Trust::Browser).with_own_rights(service)
    }

    /// Returns the login without its browser scopes, which allow only subscribing, history, presence and
    /// publishing. Check any other use of a topic, such as a webhook, against the result.
    #[must_use]
    pub fn service_rights(&self) -> &Self {
        self.without_browser_scopes().unwrap_or(self)
    }

    /// Like [`service_rights`](Self::service_rights), but `None` for a login that has no browser scopes.
    pub(crate) fn without_browser_scopes(&self) -> Option<&Self> {
        self.rights().own.as_ref().filter(|_| self.trust() != Trust::Service)
    }
}
