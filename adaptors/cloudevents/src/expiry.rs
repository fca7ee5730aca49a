//! The warning that lets a client renew its token before the server closes its connection.

use std::time::Duration;

use framegate_broker::Principal;

use crate::limits::EXPIRY_WARNING_MS;

/// When a login expires and when its client is warned, in ms since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpiryWarning {
    pub(crate) expires_at_ms: u64,
    due_at_ms: u64,
}

impl ExpiryWarning {
    /// Returns `None` if the login does not expire. A short-lived token gets its warning halfway, or a client
    /// that renews on each warning would do so in a loop.
    pub(crate) fn new(principal: &Principal, now_ms: u64) -> Option<Self> {
        let expires_at_ms = principal.expires_at_ms()?;
        let lead_ms = (expires_at_ms.saturating_sub(now_ms) / 2).min(EXPIRY_WARNING_MS);
        Some(Self { expires_at_ms, due_at_ms: expires_at_ms - lead_ms })
    }

    /// Returns how long to wait before asking again, or `None` if the warning is due. The wait is short enough
    /// to notice a step of the system clock.
    pub(crate) fn wait(self, now_ms: u64) -> Option<Duration> {
        let remaining_ms = self.due_at_ms.saturating_sub(now_ms);
        (remaining_ms > 0).then(|| Duration::from_millis(remaining_ms.min(2 * EXPIRY_WARNING_MS)))
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;

    use super::*;

    #[test]
    fn warns_30_seconds_ahead_or_halfway_if_that_is_later() {
        let user = Principal::unrestricted(Name::from_static("ann"));
        assert_eq!(ExpiryWarning::new(&user, 0), None);
        for (expires_at_ms, due_at_ms) in
            [(3_601_000, 3_571_000), (61_000, 31_000), (11_000, 6000), (900, 900)]
        {
            let warning = ExpiryWarning::new(&user.clone().with_expiry_ms(expires_at_ms), 1000).unwrap();
            assert_eq!(warning.wait(due_at_ms - 1), Some(Duration::from_millis(1)));
            assert_eq!(warning.wait(due_at_ms), None);
        }
    }
}
