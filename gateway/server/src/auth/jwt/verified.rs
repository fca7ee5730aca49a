//! Caches verified tokens by their text, so that a repeated login checks no signature and parses no claims.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use framegate_adaptor_api::util::now_ms;
use framegate_broker::Principal;
use framegate_broker::lock::LockExt as _;
use framegate_management::identity::{Directory, Identity};
use tokio::time::sleep;

use super::JwtSettings;
use super::keys::Key;
use super::limits::{JWT_CACHE_BYTES_MAX, JWT_CACHE_SWEEP_INTERVAL};

/// A token's hash selects one of these sets. A lookup visits only that one, which has about ten tokens
/// when the cache is full.
const SETS: usize = 1024;
const ENTRIES_BYTES_MAX: usize = JWT_CACHE_BYTES_MAX - SETS * size_of::<Mutex<Vec<Entry>>>();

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
    /// When the result must be forgotten. The login does not expire earlier.
    pub(super) until_ms: u64,
}

impl Verified {
    fn is_unexpired(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

struct Entry {
    hash: u64,
    /// Lets a search by user skip an entry without reading its principal.
    user_hash: u64,
    /// The estimated memory of this entry, with its text and its login.
    bytes: usize,
    text: Box<str>,
    verified: Verified,
}

/// A cache whose sets share one limit of memory. Only valid tokens enter it, so invalid ones cannot displace anything.
#[derive(Default)]
pub(super) struct VerifiedTokens {
    hasher: RandomState,
    sets: OnceLock<Box<[Mutex<Vec<Entry>>]>>,
    /// The sum of the entries' sizes. It changes only under the lock of the entry's set.
    bytes: AtomicUsize,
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

    /// Adds a token whose login takes `login_bytes`, and evicts others until the cache is within its limit.
    pub(super) fn insert(&self, text: &str, verified: Verified, login_bytes: usize) {
        let bytes = size_of::<Entry>() + text.len() + login_bytes;
        if bytes > ENTRIES_BYTES_MAX {
            return;
        }
        let hash = self.hasher.hash_one(text);
        let user_hash = self.hasher.hash_one(verified.principal.name().as_str());
        let random = self.hasher.hash_one((hash, verified.at_ms));
        let mut set = self.lock(hash);
        self.remove(&mut set, &|old| old.hash == hash);
        set.reserve_exact(1);
        set.push(Entry { hash, user_hash, bytes, text: text.into(), verified });
        self.bytes.fetch_add(bytes, Relaxed);
        drop(set);
        self.evict(random, hash);
    }

    /// Removes random tokens, except `spared_hash`, until the cache is within its limit. Evicting the oldest would
    /// make every login miss when too many tokens are used in turn.
    fn evict(&self, mut random: u64, spared_hash: u64) {
        while self.bytes() > ENTRIES_BYTES_MAX {
            random = self.hasher.hash_one(random);
            let mut set = self.lock(random);
            if let Some(index) = (random as usize / SETS).checked_rem(set.len()) {
                let victim = set[index].hash;
                self.remove(&mut set, &|entry| entry.hash == victim && victim != spared_hash);
            }
        }
    }

    /// Removes expired tokens at intervals. This never returns.
    pub(super) async fn sweep(&self) {
        loop {
            sleep(JWT_CACHE_SWEEP_INTERVAL).await;
            self.remove_expired(now_ms());
        }
    }

    fn remove_expired(&self, now_ms: u64) {
        for set in self.sets.get().into_iter().flatten() {
            self.remove(&mut set.locked(), &|entry| !entry.verified.is_unexpired(now_ms));
        }
    }

    fn remove(&self, set: &mut Vec<Entry>, is_removed: &dyn Fn(&Entry) -> bool) {
        for entry in set.extract_if(.., |entry| is_removed(entry)) {
            self.bytes.fetch_sub(entry.bytes, Relaxed);
        }
        // Spare capacity would be outside the limit.
        set.shrink_to_fit();
    }

    /// Returns the estimated memory of the tokens and their logins.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Returns the unexpired logins of a user. This visits every set.
    pub(super) fn logins_of(&self, user: &str, now_ms: u64) -> Vec<Principal> {
        let user_hash = self.hasher.hash_one(user);
        let mut logins = Vec::new();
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
    fn cache_of(tokens: impl IntoIterator<Item = String>, login_bytes: usize) -> VerifiedTokens {
        let cache = VerifiedTokens::default();
        let principal = Principal::unrestricted(Name::from_static("ann")).with_expiry_ms(2000);
        for token in tokens {
            let principal = principal.clone();
            cache.insert(
                &token,
                Verified { principal, basis: basis(), at_ms: 1000, until_ms: 2000 },
                login_bytes,
            );
        }
        cache
    }

    #[test]
    fn token_is_found_from_its_verification_until_its_expiry() {
        let cache = cache_of(["a".to_owned()], 0);
        let found = [999, 1000, 1999, 2000].map(|now_ms| cache.get("a", &basis(), now_ms).is_some());
        assert_eq!(found, [false, true, true, false]);
        assert!(cache.get("b", &basis(), 1000).is_none());
    }

    #[test]
    fn token_is_not_found_after_the_keys_have_changed() {
        let changed = Basis { fetched_keys: Arc::downgrade(&Arc::default()), ..basis() };
        assert!(cache_of(["a".to_owned()], 0).get("a", &changed, 1000).is_none());
    }

    #[test]
    fn expired_tokens_are_removed_with_their_size() {
        let cache = cache_of(["a", "b", "a"].map(str::to_owned), 100);
        cache.remove_expired(1999);
        assert_eq!(cache.bytes(), 2 * (size_of::<Entry>() + 101));
        cache.remove_expired(2000);
        assert_eq!(cache.bytes(), 0);
        assert!(cache.get("a", &basis(), 1000).is_none());
    }

    #[test]
    fn size_of_the_logins_is_bounded_and_the_newest_is_kept() {
        for (count, login_bytes, kept) in [(400, 100_000, 167), (3, 10 << 20, 1), (3, 16 << 20, 0)] {
            let tokens = || (0..count).map(|index: usize| index.to_string());
            let cache = cache_of(tokens(), login_bytes);
            let is_kept = |token: &String| cache.get(token, &basis(), 1000).is_some();
            assert_eq!(tokens().filter(is_kept).count(), kept);
            assert_eq!(tokens().next_back().is_some_and(|token| is_kept(&token)), kept > 0);
        }
    }
}
