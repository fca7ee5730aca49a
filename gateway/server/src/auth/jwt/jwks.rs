//! Fetches and caches the issuer's JSON Web Key Set.

use std::collections::VecDeque;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use framegate_adaptor_api::webhook::Sink;
use framegate_management::identity::Identity;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};

use super::claims::shown;
use super::keys::{Digest, KEYS_MAX, Key, digest, has_other_operations};
use super::token::key_id;
use crate::config::{ConfigError, JwtSection, Origins, read_text};
use crate::shutdown::blocking;

/// Tokens with unknown keys cause at most one fetch in this time, and failures at most one warning.
pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The time after a failed fetch at which a token with an unknown key may cause the next.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;
/// The number of key ids that are remembered. A forgotten id gets a retryable error until the next fetch.
const KEY_IDS_MAX: usize = 4 * KEYS_MAX;
const REFRESH_MS: std::ops::RangeInclusive<u64> = 1000..=86_400_000;

pub(super) struct Jwks {
    url: String,
    agent: Agent,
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

#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
}

impl Jwks {
    /// Validates the settings without contacting the issuer. Returns `None` without a `jwks_url`.
    pub(super) fn load(section: &JwtSection, origins: &Origins) -> Result<Option<Self>, ConfigError> {
        let authority_error = |detail: &str| {
            let file = section.jwks_authority_file.clone().unwrap_or_default();
            origins.error("auth.jwt.jwks_authority_file", format!("{file:?}"), detail)
        };
        let Some(url) = &section.jwks_url else {
            return section
                .jwks_authority_file
                .as_ref()
                .map_or(Ok(None), |_| Err(authority_error("needs jwks_url")));
        };
        // A URL with credentials is refused, and must not be printed.
        let masked = if url.contains('@') { "***".to_owned() } else { format!("{url:?}") };
        let sink = Sink::parse(url, true).ok().filter(|sink| sink.secure || is_loopback(&sink.host));
        let Some(sink) = sink else {
            let expected = "expected an https URL without credentials, or an http URL of a loopback address";
            return Err(origins.error("auth.jwt.jwks_url", masked, expected));
        };
        if !REFRESH_MS.contains(&section.jwks_refresh_ms) {
            let expected = format!("must be between {} and {}", REFRESH_MS.start(), REFRESH_MS.end());
            return Err(origins.error("auth.jwt.jwks_refresh_ms", section.jwks_refresh_ms, expected));
        }
        let authorities = match &section.jwks_authority_file {
            Some(file) => {
                let pem = read_text(file).map_err(|e| authority_error(&format!("cannot be read: {e}")))?;
                let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
                let all = all.filter(|all| !all.is_empty());
                all.ok_or_else(|| authority_error("does not contain PEM-encoded certificates"))?
            }
            None if sink.secure => rustls_native_certs::load_native_certs().certs,
            None => Vec::new(),
        };
        Ok(Some(Self {
            url: url.clone(),
            agent: agent(&authorities),
            refresh_interval: Duration::from_millis(section.jwks_refresh_ms),
            keys: ArcSwap::default(),
            fetches: Arc::default(),
        }))
    }

    pub(super) fn inherit(&self, previous: &Self) {
        if self.url == previous.url {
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
        let (this, identity) = (Arc::clone(self), Arc::clone(identity));
        // The thread finishes the update even if the client that caused it disconnects.
        blocking(move || {
            let result = this.fetch().and_then(|set| this.replace_keys(&set, &mut fetches, &identity));
            // Counted from the end, so that the logins that waited do not each fetch again.
            (fetches.last_attempt, fetches.is_current) = (Some(Instant::now()), result.is_ok());
            if let Err(error) = result
                && fetches.last_warning.is_none_or(|at| at.elapsed() >= this.retry_interval())
            {
                fetches.last_warning = fetches.last_attempt;
                let hint = certificate_hint(&error.to_string());
                tracing::warn!(url = this.url, "cannot fetch the JWT keys: {error}{hint}");
            }
            fetches.is_current
        })
        .await
    }

    fn fetch(&self) -> Result<Vec<Value>, Box<dyn Error>> {
        let mut response = self.agent.get(&self.url).call()?;
        if response.status() != 200 {
            return Err(format!("the issuer answered {}", response.status()).into());
        }
        let body = response.body_mut().with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec()?;
        Ok(serde_json::from_slice::<Document>(&body)?.keys)
    }

    /// Applies a fetched set. One without a usable key withdraws all keys.
    fn replace_keys(
        &self,
        set: &[Value],
        fetches: &mut Fetches,
        identity: &Identity,
    ) -> Result<(), Box<dyn Error>> {
        let (mut keys, mut unsupported) = (Vec::new(), Vec::new());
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
            tracing::warn!(url = self.url, "ignoring the JWT keys {}: {expected}", unsupported.join(", "));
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
            tracing::warn!(url = self.url, "the JWT key set has no signing key, so its tokens are refused");
        }
        if previous.iter().any(|old| keys.iter().all(|key| key.digest != old.digest)) {
            identity.notify();
        }
        Ok(())
    }
}

/// Suggests a remedy for a self-signed certificate. It reads the text, because rustls has no variant for
/// `CaUsedAsEndEntity`.
fn certificate_hint(error: &str) -> &'static str {
    if error.contains("CaUsedAsEndEntity") {
        "; the issuer presents a CA certificate; create one with basicConstraints=CA:FALSE, and set \
         auth.jwt.jwks_authority_file to it"
    } else if error.contains("UnknownIssuer") {
        "; set auth.jwt.jwks_authority_file to the certificate of the issuer's certificate authority"
    } else {
        ""
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Builds a client that follows no redirects and uses no proxy.
fn agent(authorities: &[CertificateDer<'_>]) -> Agent {
    let authorities: Vec<_> = authorities.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    let tls = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(RootCerts::new_with_certs(&authorities))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .build();
    Agent::config_builder()
        .tls_config(tls)
        .proxy(None)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .max_idle_connections(0)
        .timeout_global(Some(FETCH_TIMEOUT))
        .build()
        .into()
}

#[cfg(test)]
mod tests {
    use super::certificate_hint;

    #[test]
    fn untrusted_certificate_gets_a_remedy() {
        for (error, remedy) in [
            ("io: invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))", "CA:FALSE"),
            ("io: invalid peer certificate: UnknownIssuer", "jwks_authority_file"),
        ] {
            assert!(certificate_hint(error).contains(remedy), "{error}");
        }
        assert_eq!(certificate_hint("the issuer answered 404"), "");
    }
}
