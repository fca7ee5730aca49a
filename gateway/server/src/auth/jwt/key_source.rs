//! Downloads the issuer's JSON Web Key Set, directly or through OpenID Connect discovery.
//!
//! Each fetch reads the discovery document again, so the key set may move. The document's `issuer` is ignored,
//! because tokens are checked against the configured one, and a provider may have another name in a private network.

use std::error::Error;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_adaptor_api::internal::read_text;
use framegate_adaptor_api::webhook::Sink;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::Value;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};
use ureq::{Agent, Proxy};

use crate::config::{ConfigError, JwtSection, Origins};

/// Covers both the discovery document and the key set.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;
const EXPECTED_URL: &str = "expected an https URL without credentials; an http URL needs a loopback address or \
                            auth.jwt.jwks_plain_http";

/// The URL of a key set or discovery document, with the client that fetches it.
pub(super) struct KeySource {
    url: String,
    /// Whether `url` uses HTTPS.
    is_secure: bool,
    plain_http: bool,
    agent: Agent,
}

/// A key set, or a discovery document that names one.
#[derive(Deserialize)]
struct Document {
    keys: Option<Vec<Value>>,
    jwks_uri: Option<String>,
}

impl KeySource {
    /// Validates the settings without contacting the issuer. Returns `None` if there are only static keys.
    pub(super) fn load(section: &JwtSection, origins: &Origins) -> Result<Option<Self>, ConfigError> {
        let (key, value, url) = match (&section.jwks_url, section.issuer.first()) {
            (Some(url), _) => ("auth.jwt.jwks_url", url, url.clone()),
            (None, Some(issuer)) if section.keys.is_empty() => {
                ("auth.jwt.issuer", issuer, discovery_url(issuer, origins)?)
            }
            (None, _) => return reject_unused_settings(section, origins).map(|()| None),
        };
        let plain_http = section.jwks_plain_http;
        let sink =
            parse_url(&url, plain_http).ok_or_else(|| origins.error(key, quote_url(value), EXPECTED_URL))?;
        let agent = agent(&load_authorities(section, origins)?, load_proxy(section, origins)?);
        Ok(Some(Self { url, is_secure: sink.secure, plain_http, agent }))
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the entries of the key set. Blocks for up to `FETCH_TIMEOUT`.
    pub(super) fn fetch(&self) -> Result<Vec<Value>, Box<dyn Error>> {
        let deadline = Instant::now() + FETCH_TIMEOUT;
        let document = self.get(&self.url, deadline)?;
        if let Some(keys) = document.keys {
            return Ok(keys);
        }
        let uri = document.jwks_uri.ok_or("the document has neither keys nor a jwks_uri")?;
        self.fetch_discovered(&uri, deadline)
            .map_err(|error| format!("jwks_uri {}: {error}", quote_url(&uri)).into())
    }

    fn fetch_discovered(&self, uri: &str, deadline: Instant) -> Result<Vec<Value>, Box<dyn Error>> {
        self.check_jwks_uri(uri)?;
        Ok(self.get(uri, deadline)?.keys.ok_or("the document has no keys")?)
    }

    fn check_jwks_uri(&self, uri: &str) -> Result<(), &'static str> {
        let sink = parse_url(uri, self.plain_http).ok_or(EXPECTED_URL)?;
        if self.is_secure && !sink.secure {
            return Err("expected an https URL, because the discovery document has one");
        }
        Ok(())
    }

    fn get(&self, url: &str, deadline: Instant) -> Result<Document, Box<dyn Error>> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let mut response = self.agent.get(url).config().timeout_global(Some(timeout)).build().call()?;
        if response.status() != 200 {
            return Err(format!("the issuer answered {}", response.status()).into());
        }
        let body = response.body_mut().with_config().limit(DOCUMENT_BYTES_MAX).read_to_vec()?;
        Ok(framegate_broker::json::parse::<Document>(&body)?)
    }
}

fn discovery_url(issuer: &str, origins: &Origins) -> Result<String, ConfigError> {
    if !issuer.contains("://") || issuer.contains('{') {
        let detail =
            "add a key, or set jwks_url; OpenID discovery needs an issuer that is a URL without placeholders";
        return Err(origins.error("auth.jwt.keys", "[]", detail));
    }
    Ok(format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))
}

/// Returns `None` for an invalid URL, and for one whose requests others could read or alter.
pub(super) fn parse_url(url: &str, plain_http: bool) -> Option<Sink> {
    Sink::parse(url, true).ok().filter(|sink| sink.secure || plain_http || is_loopback(&sink.host))
}

/// Quotes a URL for an error message, unless it may contain credentials.
pub(super) fn quote_url(url: &str) -> String {
    if url.contains('@') { "***".to_owned() } else { format!("{url:?}") }
}

fn reject_unused_settings(section: &JwtSection, origins: &Origins) -> Result<(), ConfigError> {
    for (key, value) in [
        (
            "auth.jwt.jwks_authority_file",
            section.jwks_authority_file.as_ref().map(|file| format!("{file:?}")),
        ),
        ("auth.jwt.jwks_proxy", section.jwks_proxy.as_ref().map(|secret| format!("{secret:?}"))),
        ("auth.jwt.jwks_plain_http", section.jwks_plain_http.then(|| "true".to_owned())),
    ] {
        if let Some(value) = value {
            return Err(origins.error(key, value, "needs jwks_url"));
        }
    }
    Ok(())
}

fn load_authorities(
    section: &JwtSection,
    origins: &Origins,
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let Some(file) = &section.jwks_authority_file else {
        return Ok(rustls_native_certs::load_native_certs().certs);
    };
    read_authorities(file, "auth.jwt.jwks_authority_file", origins)
}

pub(super) fn read_authorities(
    file: &Path,
    key: &str,
    origins: &Origins,
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let error = |detail: &str| origins.error(key, format!("{file:?}"), detail);
    let pem = read_text(file).map_err(|e| error(&format!("cannot be read: {e}")))?;
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok();
    all.filter(|all| !all.is_empty()).ok_or_else(|| error("does not contain PEM-encoded certificates"))
}

fn load_proxy(section: &JwtSection, origins: &Origins) -> Result<Option<Proxy>, ConfigError> {
    let Some(url) = section.jwks_proxy.as_ref().map(|secret| secret.0.as_str()) else { return Ok(None) };
    if url.starts_with("http://")
        && let Ok(proxy) = Proxy::new(url)
        && proxy.uri().port_u16().is_some()
    {
        return Ok(Some(proxy));
    }
    Err(origins.error("auth.jwt.jwks_proxy", quote_url(url), "expected http://[USER:PASSWORD@]HOST:PORT"))
}

/// Suggests a remedy for a self-signed certificate. It reads the text, because rustls has no variant for
/// `CaUsedAsEndEntity`.
pub(super) fn certificate_hint(error: &str) -> &'static str {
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

/// Builds a client that follows no redirects, and ignores the environment's proxy variables.
fn agent(authorities: &[CertificateDer<'_>], proxy: Option<Proxy>) -> Agent {
    let authorities: Vec<_> = authorities.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    let tls = TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(RootCerts::new_with_certs(&authorities))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .build();
    Agent::config_builder()
        .tls_config(tls)
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .max_idle_connections(0)
        .build()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_https_document_cannot_name_a_key_set_without_tls() {
        let url = "https://id.example".to_owned();
        let source = KeySource { url, is_secure: true, plain_http: true, agent: agent(&[], None) };
        assert!(source.check_jwks_uri("https://keys.example/keys").is_ok());
        for uri in ["http://id.example/keys", "http://localhost/keys", "/keys"] {
            assert!(source.check_jwks_uri(uri).is_err(), "{uri}");
        }
    }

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
