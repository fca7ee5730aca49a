//! Caches the issuer's JSON Web Key Set, and decides when to fetch it.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use framegate_management::identity::Identity;
use serde_json::Value;
use tokio::sync::Mutex;

use super::claims::shown;
use super::key_source::{KeySource, certificate_hint};
use super::keys::{Digest, KEYS_MAX, Key, digest, has_other_operations};
use super::token::key_id;
use crate::config::{ConfigError, JwtSection, Origins};
use crate::shutdown::blocking;

/// Tokens with unknown keys cause at most one fetch in this time, and failures at most one warning.
pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The time after a failed fetch at which a token with an unknown key may cause the next.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of key ids that are remembered. A forgotten id gets a retryable error until the next fetch.
const KEY_IDS_MAX: usize = 4 * KEYS_MAX;
const REFRESH_MS: std::ops::RangeInclusive<u64> = 1000..=86_400_000;

pub(super) struct Jwks {
    source: KeySource,
    refresh_interval: Duration,
    keys: ArcSwap<Vec<Arc<Key>>>,
    /// Locked during a fetch, so that other logins wait for its result.
    fetches: Arc<Mutex<Fetches>>,
}

#[derive(Default)]
struct Fetches {
    last_attempt: Option<Instant>,
    last_warning: Option<Instant>,
    /// Whether the last attempt succeeded.
    is_current: bool,
    /// The keys of the last set that cannot verify tokens, and have been reported.
    unsupported: Vec<String>,
    /// The key ids seen in tokens and sets, each with whether a fetch has succeeded since it was first seen.
    key_ids: VecDeque<(Digest, bool)>,
}

impl Fetches {
    /// Records a key id, and returns whether a fetch has succeeded since it was first seen.
    fn record_key_id(&mut self, id: &str) -> bool {
        let id = digest(id);
        if let Some((_, is_checked)) = self.key_ids.iter().find(|(known, _)| *known == id) {
            return *is_checked;
        }
        if self.key_ids.len() == KEY_IDS_MAX {
            self.key_ids.pop_front();
        }
        self.key_ids.push_back((id, false));
        false
    }
}

impl Jwks {
    /// Validates the settings without contacting the issuer. Returns `None` if there are only static keys.
    pub(super) fn load(section: &JwtSection, origins: &Origins) -> Result<Option<Self>, ConfigError> {
        let Some(source) = KeySource::load(section, origins)? else { return Ok(None) };
        if !REFRESH_MS.contains(&section.jwks_refresh_ms) {
            let expected = format!("must be between {} and {}", REFRESH_MS.start(), REFRESH_MS.end());
            return Err(origins.error("auth.jwt.jwks_refresh_ms", section.jwks_refresh_ms, expected));
        }
        Ok(Some(Self {
            source,
            refresh_interval: Duration::from_millis(section.jwks_refresh_ms),
            keys: ArcSwap::default(),
            fetches: Arc::default(),
        }))
    }

    pub(super) fn inherit(&self, previous: &Self) {
        if self.source.url() == previous.source.url() {
            self.keys.store(previous.keys());
        }
    }

    pub(super) fn keys(&self) -> Arc<Vec<Arc<Key>>> {
        self.keys.load_full()
    }

    /// Returns whether `keys` is the result of a fetch.
    pub(super) fn has_fetched(&self) -> bool {
        !self.keys.load().is_empty() || self.fetches.try_lock().is_ok_and(|fetches| fetches.is_current)
    }

    pub(super) fn refresh_interval(&self) -> Duration {
        self.refresh_interval
    }

    /// Returns the minimum time between a successful fetch and the next.
    pub(super) fn retry_interval(&self) -> Duration {
        self.refresh_interval.min(FETCH_INTERVAL_MIN)
    }

    /// Fetches the keys if they are at least `age` old and the rate limit allows it. A failure keeps the old
    /// keys. `identity` is notified if a key was withdrawn.
    ///
    /// Returns `false` if the issuer may have keys that are not known here: the last fetch failed, or it came
    /// before `wanted_id` was first seen.
    pub(super) async fn refresh(
        self: &Arc<Self>,
        age: Duration,
        wanted_id: Option<&str>,
        identity: &Arc<Identity>,
    ) -> bool {
        let mut fetches = Arc::clone(&self.fetches).lock_owned().await;
        let is_checked = wanted_id.is_none_or(|id| fetches.record_key_id(id));
        let pause = if fetches.is_current { age.max(self.retry_interval()) } else { RETRY_INTERVAL };
        if fetches.last_attempt.is_some_and(|at| at.elapsed() < pause) {
            return fetches.is_current && is_checked;
        }
        let this = Arc::clone(self);
        let identity = Arc::clone(identity);
        // The thread finishes the update even if the client that caused it disconnects.
        blocking(move || {
            let result = this.source.fetch().and_then(|set| this.replace_keys(&set, &mut fetches, &identity));
            // Counted from the end, so that the logins that waited do not each fetch again.
            fetches.last_attempt = Some(Instant::now());
            fetches.is_current = result.is_ok();
            if let Err(error) = result
                && fetches.last_warning.is_none_or(|at| at.elapsed() >= this.retry_interval())
            {
                fetches.last_warning = fetches.last_attempt;
                let hint = certificate_hint(&error.to_string());
                tracing::warn!(url = this.source.url(), "cannot fetch the JWT keys: {error}{hint}");
            }
            fetches.is_current
        })
        .await
    }

    /// Applies a fetched set. One without a usable key withdraws all keys.
    fn replace_keys(
        &self,
        set: &[Value],
        fetches: &mut Fetches,
        identity: &Identity,
    ) -> Result<(), Box<dyn Error>> {
        let mut keys = Vec::new();
        let mut unsupported = Vec::new();
        for jwk in set {
            match Key::from_jwk(jwk) {
                Some(key) => keys.push(Arc::new(key)),
                None if jwk["use"] == "enc" || has_other_operations(jwk) || unsupported.len() == KEYS_MAX => {
                }
                None => unsupported.push(shown(&jwk["kid"])),
            }
        }
        if keys.len() > KEYS_MAX {
            return Err(format!("the set has {} keys; the limit is {KEYS_MAX}", keys.len()).into());
        }
        if !unsupported.is_empty() && unsupported != fetches.unsupported {
            let expected = "expected RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519";
            tracing::warn!(
                url = self.source.url(),
                "ignoring the JWT keys {}: {expected}",
                unsupported.join(", ")
            );
        }
        fetches.unsupported = unsupported;
        for id in set.iter().filter_map(|jwk| jwk.get("kid")) {
            fetches.record_key_id(&key_id(id));
        }
        for (_, is_checked) in &mut fetches.key_ids {
            *is_checked = true;
        }
        let keys = Arc::new(keys);
        let previous = self.keys.swap(Arc::clone(&keys));
        if keys.is_empty() && (!previous.is_empty() || !fetches.is_current) {
            tracing::warn!(
                url = self.source.url(),
                "the JWT key set has no signing key, so its tokens are refused"
            );
        }
        if previous.iter().any(|old| keys.iter().all(|key| key.digest != old.digest)) {
            identity.notify();
        }
        Ok(())
    }
}
