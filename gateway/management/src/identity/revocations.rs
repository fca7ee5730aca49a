//! Revokes the earlier tokens of a JWT user, in one vhost or everywhere.
//!
//! A revocation is a change of the directory, so it reaches every node and closes connections in the same way as the
//! deletion of a user.
//!
//! A permanent revocation is stored with the expiry `u64::MAX`, which release 0.1.4 honours too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::session::RevokeError;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Name, Principal};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::edit::check_count;
use super::limits::{
    PERMANENT_REVOCATION_BYTES, PERMANENT_REVOCATIONS_MAX, REVOCATIONS_MAX, VHOST_REVOCATIONS_MAX,
};
use super::records::Table;
use super::{ANY_VHOST, Change, Directory, Identity, IdentityError, JWT_USER_PREFIX, Outcome};

/// How far ahead an issuer's clock may be for a revocation to wait until the tokens in use are no longer in the future.
const CLOCK_LEAD_MAX_MS: u64 = 5000;

/// The default lifetime up to release 0.1.4. A stored revocation with exactly this lifetime is permanent.
const FORMER_DEFAULT_TTL_MS: u64 = 30 * 24 * 3600 * 1000;

/// The revocations of one user, by vhost. The entry `*` refuses the whole token. Release 0.1.3 does not know that
/// entry, so the vhost of the request always gets one too.
pub(super) type Cutoffs = BTreeMap<String, Cutoff>;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Cutoff {
    pub(super) issued_before_ms: u64,
    pub(super) expires_at_ms: u64,
}

impl Cutoff {
    /// An issue time in the future is wrong, so it cannot show that a token is newer than the revocation.
    fn covers(&self, issued_at_ms: u64, now_ms: u64) -> bool {
        (issued_at_ms < self.issued_before_ms || issued_at_ms > now_ms) && self.is_current(now_ms)
    }

    fn is_current(&self, now_ms: u64) -> bool {
        now_ms < self.expires_at_ms || self.is_permanent()
    }

    fn is_permanent(&self) -> bool {
        self.expires_at_ms == u64::MAX
            || self.expires_at_ms.checked_sub(self.issued_before_ms) == Some(FORMER_DEFAULT_TTL_MS)
    }
}

/// A request to revoke the tokens of a JWT user.
#[derive(Debug)]
pub struct JwtRevocation<'a> {
    actor: &'a Principal,
    vhost: &'a str,
    user: &'a str,
    ttl: Duration,
    is_everywhere: bool,
    /// The issue time of the newest token that must be refused.
    issued_until_ms: u64,
}

impl<'a> JwtRevocation<'a> {
    /// Revokes the tokens that were issued until now, in one vhost. A `ttl` of [`Duration::MAX`] is permanent.
    #[must_use]
    pub fn new(actor: &'a Principal, vhost: &'a str, user: &'a str, ttl: Duration) -> Self {
        Self { actor, vhost, user, ttl, is_everywhere: false, issued_until_ms: now_ms() }
    }

    /// Extends the revocation to every vhost, and to the tags.
    #[must_use]
    pub fn everywhere(self) -> Self {
        Self { is_everywhere: true, ..self }
    }

    /// Extends the revocation to those `logins` whose issuer's clock is a little fast. Their tokens would otherwise
    /// work again a moment later, once their issue time has passed.
    #[must_use]
    pub fn covering(self, logins: &[Principal]) -> Self {
        let latest_ms = self.issued_until_ms + CLOCK_LEAD_MAX_MS;
        let issue_times =
            logins.iter().filter_map(Principal::issued_at_ms).filter(|at_ms| *at_ms <= latest_ms);
        Self { issued_until_ms: issue_times.fold(self.issued_until_ms, u64::max), ..self }
    }

    /// Returns the user, such as `jwt:ann`.
    #[must_use]
    pub fn user(&self) -> &'a str {
        self.user
    }
}

/// Records a revocation, and removes those that have expired. Revoking a user again never makes a token valid sooner.
pub(super) fn add(
    table: &mut Table<Cutoffs>,
    user: &str,
    vhost: &str,
    new: Cutoff,
    now_ms: u64,
) -> Result<Outcome, IdentityError> {
    remove_expired(table, now_ms);
    let cutoffs = Arc::make_mut(table.entry(user.into(), Arc::default));
    if let Some(old) = cutoffs.get_mut(vhost) {
        let is_permanent = old.is_permanent() || new.is_permanent();
        old.issued_before_ms = old.issued_before_ms.max(new.issued_before_ms);
        old.expires_at_ms = if is_permanent { u64::MAX } else { old.expires_at_ms.max(new.expires_at_ms) };
        return Ok(Outcome::Updated);
    }
    cutoffs.insert(vhost.to_owned(), new);
    if !new.is_permanent() {
        let (in_vhost, total) = count(table, vhost, |cutoff| !cutoff.is_permanent());
        check_count("revocations with a ttl in this vhost", in_vhost, VHOST_REVOCATIONS_MAX)?;
        check_count("revocations with a ttl", total, REVOCATIONS_MAX)?;
    }
    Ok(Outcome::Created)
}

/// Refuses new permanent revocations beyond a quarter of the index's memory. A vhost may take half of that.
pub(super) fn check_memory(
    previous: &Table<Cutoffs>,
    current: &Table<Cutoffs>,
    index_bytes_max: usize,
) -> Result<(), IdentityError> {
    let max = (index_bytes_max / 4 / PERMANENT_REVOCATION_BYTES).min(PERMANENT_REVOCATIONS_MAX);
    for (_, old, new) in current.changes_since(previous) {
        for (vhost, cutoff) in new.into_iter().flat_map(|cutoffs| cutoffs.iter()) {
            if !cutoff.is_permanent() || old.and_then(|old| old.get(vhost)).is_some_and(Cutoff::is_permanent)
            {
                continue;
            }
            let (in_vhost, total) = count(current, vhost, Cutoff::is_permanent);
            if in_vhost > max / 2 || total > max {
                let remedy =
                    if max < PERMANENT_REVOCATIONS_MAX { ", or raise limits.index_bytes_max" } else { "" };
                return Err(IdentityError::Conflict(format!(
                    "permanent revocations fill their memory, which holds {} for a vhost and {max} in all; set ttl \
                     to the lifetime of your tokens{remedy}",
                    max / 2
                )));
            }
        }
    }
    Ok(())
}

/// Returns the number of selected revocations in `vhost`, and in all vhosts.
fn count(table: &Table<Cutoffs>, vhost: &str, is_selected: fn(&Cutoff) -> bool) -> (usize, usize) {
    let all = table.values().flat_map(|cutoffs| cutoffs.iter()).filter(|(_, cutoff)| is_selected(cutoff));
    all.fold((0, 0), |(in_vhost, total), (name, _)| (in_vhost + usize::from(name == vhost), total + 1))
}

fn remove_expired(table: &mut Table<Cutoffs>, now_ms: u64) {
    let is_current = |cutoff: &Cutoff| cutoff.is_current(now_ms);
    for (user, cutoffs) in table.clone().iter().filter(|(_, cutoffs)| !cutoffs.values().all(is_current)) {
        let mut kept = Cutoffs::clone(cutoffs);
        kept.retain(|_, cutoff| is_current(cutoff));
        if kept.is_empty() {
            table.remove(user);
        } else {
            table.insert(Arc::clone(user), Arc::new(kept));
        }
    }
}

impl Identity {
    /// Revokes a JWT user, as [`Authenticator::revoke`](framegate_adaptor_api::Authenticator::revoke) describes.
    ///
    /// # Errors
    /// See [`RevokeError`].
    pub async fn revoke_jwts(&self, revocation: JwtRevocation<'_>) -> Result<(), RevokeError> {
        let JwtRevocation { actor, vhost, user, ttl, is_everywhere, issued_until_ms } = revocation;
        if !user.starts_with(JWT_USER_PREFIX) || Name::declared(user).is_err() {
            let user: String = user.chars().take(80).collect();
            return Err(RevokeError::NotFound(format!("{user:?} is not a JWT user; expected jwt:SUBJECT")));
        }
        // `iat` usually counts whole seconds, so only the start of a second separates earlier tokens from later ones.
        // Waiting for it lets a client that is disconnected log in with a new token at once.
        let issued_before_ms = (issued_until_ms + 1).next_multiple_of(1000);
        sleep(Duration::from_millis(issued_before_ms.saturating_sub(now_ms()))).await;

        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        // The extra millisecond tells a chosen lifetime from the former default.
        let expires_at_ms =
            issued_before_ms.saturating_add(ttl_ms + u64::from(ttl_ms == FORMER_DEFAULT_TTL_MS));
        let change = Change::RevokeJwts {
            user: user.into(),
            vhost: vhost.into(),
            issued_before_ms,
            expires_at_ms,
            is_everywhere,
        };
        self.apply(actor, vec![change]).await.map_err(|error| match error {
            IdentityError::NotFound { .. } => RevokeError::NotFound(error.to_string()),
            IdentityError::Conflict(detail) => RevokeError::Limit(detail),
            IdentityError::Invalid(detail)
            | IdentityError::Changed(detail)
            | IdentityError::Unavailable(detail) => RevokeError::Unavailable(detail),
        })?;
        let actor = actor.name().as_str();
        let vhost = if is_everywhere { ANY_VHOST } else { vhost };
        tracing::info!(user = actor, action = "revoke JWTs", vhost, object = user, "administrative change");
        Ok(())
    }
}

impl Directory {
    /// Iterates over the vhosts in which the JWT of `login` is revoked.
    pub fn revoked_vhosts(&self, login: &Principal) -> impl Iterator<Item = &str> + use<'_> {
        let issued_at_ms = login.issued_at_ms().unwrap_or(0);
        let cutoffs = self.records.revocations.get(login.name().as_str());
        cutoffs
            .into_iter()
            .flat_map(|cutoffs| cutoffs.iter())
            .filter(move |(_, cutoff)| cutoff.covers(issued_at_ms, now_ms()))
            .map(|(vhost, _)| vhost.as_str())
    }

    /// Returns whether the JWT of `login` is revoked as a whole.
    #[must_use]
    pub fn is_revoked_everywhere(&self, login: &Principal) -> bool {
        self.revoked_vhosts(login).any(|vhost| vhost == ANY_VHOST)
    }

    /// Returns the revocations in the form of [`stored_entries`](Self::stored_entries).
    pub fn stored_revocations(&self) -> Result<Vec<(String, String)>, IdentityError> {
        self.records.revocation_entries()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CUTOFF: Cutoff = Cutoff { issued_before_ms: 1000, expires_at_ms: 5000 };

    #[test]
    fn full_vhost_refuses_only_new_users_until_revocations_expire() {
        let cutoffs = Arc::new(Cutoffs::from([("/".to_owned(), CUTOFF)]));
        let full: Table<Cutoffs> = (0..VHOST_REVOCATIONS_MAX)
            .map(|n| (Arc::from(format!("jwt:{n}")), Arc::clone(&cutoffs)))
            .collect();
        for (user, vhost, now_ms, users) in [
            ("jwt:ann", "/", 4999, None),
            ("jwt:0", "/", 4999, Some(VHOST_REVOCATIONS_MAX)),
            ("jwt:ann", "other", 4999, Some(VHOST_REVOCATIONS_MAX + 1)),
            ("jwt:ann", "/", 5000, Some(1)),
        ] {
            let mut table = full.clone();
            let result = add(&mut table, user, vhost, CUTOFF, now_ms);
            assert_eq!(result.ok().map(|_| table.len()), users, "{user} in {vhost} at {now_ms}");
        }
    }

    #[test]
    fn permanent_revocations_have_their_own_limit_which_spares_stored_ones() {
        let permanent = Cutoff { expires_at_ms: u64::MAX, ..CUTOFF };
        let cutoffs = Arc::new(Cutoffs::from([("/".to_owned(), permanent)]));
        let stored: Table<Cutoffs> = (0..VHOST_REVOCATIONS_MAX)
            .map(|n| (Arc::from(format!("jwt:{n}")), Arc::clone(&cutoffs)))
            .collect();
        for (user, vhost, cutoff, index_mib, is_accepted) in [
            ("jwt:ann", "/", permanent, 1024, true),
            ("jwt:ann", "/", permanent, 64, false),
            ("jwt:ann", "other", permanent, 64, true),
            ("jwt:ann", "other", permanent, 32, false),
            ("jwt:ann", "/", CUTOFF, 1, true),
            ("jwt:0", "/", Cutoff { issued_before_ms: 2000, ..permanent }, 1, true),
        ] {
            let mut table = stored.clone();
            add(&mut table, user, vhost, cutoff, 2000).unwrap();
            let result = check_memory(&stored, &table, index_mib << 20);
            assert_eq!(result.is_ok(), is_accepted, "{user} in {vhost} with {index_mib} MiB");
        }
    }

    #[test]
    fn second_revocation_does_not_shorten_the_first() {
        let mut table = Table::<Cutoffs>::default();
        for cutoff in [CUTOFF, Cutoff { issued_before_ms: 2000, expires_at_ms: 3000 }] {
            add(&mut table, "jwt:ann", "/", cutoff, 2000).unwrap();
        }
        let merged = table.get("jwt:ann").unwrap()["/"];
        assert_eq!((merged.issued_before_ms, merged.expires_at_ms), (2000, 5000));
    }
}
