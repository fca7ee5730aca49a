//! Caches verified tokens by their text, so that a repeated login checks no signature and parses no claims.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use framegate_broker::Principal;
use framegate_broker::lock::LockExt as _;
use framegate_management::identity::{Directory, Identity};

use super::JwtSettings;
use super::keys::Key;

/// A token's hash selects one of these sets. A login visits only that one.
const SETS: usize = 1024;
const TOKENS_PER_SET_MAX: usize = 32;
const TEXT_BYTES_PER_SET_MAX: usize = 32 * 1024;

/// Identifies everything except the time that a verification depends on.
///
/// These values are immutable, and a change replaces them. A weak reference keeps an address from being reused.
pub(super) struct Basis {
    settings: Weak<JwtSettings>,
    fetched_keys: Weak<Vec<Arc<Key>>>,
    /// Its vhosts expand the scopes, its revocations restrict them, and its tokens take precedence over JWTs.
    directory: Weak<Directory>,
}

impl Basis {
    pub(super) fn new(settings: &Arc<JwtSettings>, identity: &Identity) -> Self {
        Self {
            settings: Arc::downgrade(settings),
            fetched_keys: settings.jwks.as_ref().map(|jwks| Arc::downgrade(&jwks.keys())).unwrap_or_default(),
            directory: Arc::downgrade(&identity.directory()),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        self.settings.ptr_eq(&other.settings)
            && self.fetched_keys.ptr_eq(&other.fetched_keys)
            && self.directory.ptr_eq(&other.directory)
    }
}

/// The result of a successful verification.
pub(super) struct Verified {
    pub(super) principal: Principal,
    pub(super) basis: Basis,
    /// A time at which `nbf` was satisfied. It matters if the clock is set back.
    pub(super) at_ms: u64,
}

impl Verified {
    fn is_unexpired(&self, now_ms: u64) -> bool {
        self.principal.expires_at_ms().is_some_and(|at_ms| now_ms < at_ms)
    }
}

struct Entry {
    hash: u64,
    /// Lets a search by user skip an entry without reading its principal.
    user_hash: u64,
    text: Box<str>,
    verified: Verified,
}

/// A set-associative cache. Only valid tokens enter it, so invalid ones cannot displace anything.
#[derive(Default)]
pub(super) struct VerifiedTokens {
    hasher: RandomState,
    sets: OnceLock<Box<[Mutex<Vec<Entry>>]>>,
}

impl VerifiedTokens {
    /// Returns the login of a token that was verified on `basis` and is valid at `now_ms`.
    pub(super) fn get(&self, text: &str, basis: &Basis, now_ms: u64) -> Option<Principal> {
        let hash = self.hasher.hash_one(text);
        let set = self.lock(hash);
        // The hash has a secret key and is compared first, so the time of this search reveals no token.
        let verified = &set.iter().find(|entry| entry.hash == hash && *entry.text == *text)?.verified;
        (verified.basis.is_same(basis) && verified.at_ms <= now_ms && verified.is_unexpired(now_ms))
            .then(|| verified.principal.clone())
    }

    /// Adds a token, and removes those of its set that have expired.
    pub(super) fn insert(&self, text: &str, verified: Verified) {
        if text.len() > TEXT_BYTES_PER_SET_MAX {
            return;
        }
        let hash = self.hasher.hash_one(text);
        let mut set = self.lock(hash);
        set.retain(|old| old.hash != hash && old.verified.is_unexpired(verified.at_ms));
        let text_bytes = |set: &[Entry]| set.iter().map(|entry| entry.text.len()).sum::<usize>();
        while set.len() == TOKENS_PER_SET_MAX || text_bytes(&set) + text.len() > TEXT_BYTES_PER_SET_MAX {
            // Evicting the oldest would make every login miss when too many tokens are used in turn.
            let victim = self.hasher.hash_one((hash, verified.at_ms)) as usize % set.len();
            set.swap_remove(victim);
        }
        let user_hash = self.hasher.hash_one(verified.principal.name().as_str());
        set.push(Entry { hash, user_hash, text: text.into(), verified });
    }

    /// Returns the unexpired logins of a user. This visits every set.
    pub(super) fn logins_of(&self, user: &str, now_ms: u64) -> Vec<Principal> {
        let (user_hash, mut logins) = (self.hasher.hash_one(user), Vec::new());
        for set in self.sets.get().into_iter().flatten() {
            for Entry { verified, .. } in set.locked().iter().filter(|entry| entry.user_hash == user_hash) {
                if verified.principal.name().as_str() == user && verified.is_unexpired(now_ms) {
                    logins.push(verified.principal.clone());
                }
            }
        }
        logins
    }

    fn lock(&self, hash: u64) -> MutexGuard<'_, Vec<Entry>> {
        let sets = self.sets.get_or_init(|| (0..SETS).map(|_| Mutex::default()).collect());
        sets[hash as usize % SETS].locked()
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;

    use super::*;

    fn basis() -> Basis {
        Basis { settings: Weak::new(), fetched_keys: Weak::new(), directory: Weak::new() }
    }

    /// Fills a cache with tokens that were verified at 1,000 ms and expire at 2,000 ms.
    fn cache_of(tokens: impl IntoIterator<Item = String>) -> VerifiedTokens {
        let cache = VerifiedTokens::default();
        let principal = Principal::unrestricted(Name::from_static("ann")).with_expiry_ms(2000);
        for token in tokens {
            let principal = principal.clone();
            cache.insert(&token, Verified { principal, basis: basis(), at_ms: 1000 });
        }
        cache
    }

    #[test]
    fn token_is_found_from_its_verification_until_its_expiry() {
        let cache = cache_of(["a".to_owned()]);
        let found = [999, 1000, 1999, 2000].map(|now_ms| cache.get("a", &basis(), now_ms).is_some());
        assert_eq!(found, [false, true, true, false]);
        assert!(cache.get("b", &basis(), 1000).is_none());
    }

    #[test]
    fn token_is_not_found_after_the_keys_have_changed() {
        let changed = Basis { fetched_keys: Arc::downgrade(&Arc::default()), ..basis() };
        assert!(cache_of(["a".to_owned()]).get("a", &changed, 1000).is_none());
    }

    #[test]
    fn number_and_size_of_the_tokens_are_bounded() {
        for (count, bytes, kept_max) in [(60_000, 8, 32_768), (8000, 8192, 4096)] {
            let tokens = || (0..count).map(|index| format!("{index:08}") + &"x".repeat(bytes - 8));
            let cache = cache_of(tokens());
            let sets = cache.sets.get().unwrap().iter();
            let kept: usize = sets.map(|set| set.lock().unwrap().len()).sum();
            assert!((kept_max * 9 / 10..=kept_max).contains(&kept), "{kept} of {count}");
        }
    }
}
