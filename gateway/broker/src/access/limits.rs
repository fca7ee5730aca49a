//! How long, from where and how much a login may use the server.

use std::net::IpAddr;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::Principal;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limits {
    pub(super) expires_at_ms: Option<u64>,
    pub(super) connections_max: Option<u32>,
    pub(super) is_loopback_only: bool,
    pub(super) per_user: UserLimits,
}

/// What all logins of one user may use together. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserLimits {
    /// The sustained rate of published messages.
    pub publishes_per_second: Option<NonZeroU32>,
    /// The rate at which publishing and subscribing may create topics.
    pub new_topics_per_hour: Option<NonZeroU32>,
    /// The webhooks of each protocol in a vhost.
    pub webhooks_max: Option<NonZeroU32>,
}

impl Principal {
    /// Sets the time, in ms since the Unix epoch, at which this login's connections are closed.
    #[must_use]
    pub fn with_expiry_ms(mut self, at: u64) -> Self {
        self.limits_mut().expires_at_ms = Some(at);
        self
    }

    /// Returns when the login expires, in ms since the Unix epoch.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.inner.limits.expires_at_ms
    }

    /// Limits the number of connections that the user may have open.
    #[must_use]
    pub fn with_connections_max(mut self, max: u32) -> Self {
        self.limits_mut().connections_max = Some(max);
        self
    }

    /// Returns how many connections the user may have open.
    #[must_use]
    pub fn connections_max(&self) -> Option<u32> {
        self.inner.limits.connections_max
    }

    /// Accepts the user only from loopback addresses.
    #[must_use]
    pub fn loopback_only(mut self) -> Self {
        self.limits_mut().is_loopback_only = true;
        self
    }

    /// Returns whether the user may log in from this address.
    #[must_use]
    pub fn allows_peer(&self, peer: IpAddr) -> bool {
        !self.inner.limits.is_loopback_only || peer.to_canonical().is_loopback()
    }

    /// Limits the user's publishes, new topics and webhooks.
    #[must_use]
    pub fn with_limits(mut self, limits: UserLimits) -> Self {
        self.limits_mut().per_user = limits;
        self
    }

    pub(crate) fn limits(&self) -> &UserLimits {
        &self.inner.limits.per_user
    }
}
