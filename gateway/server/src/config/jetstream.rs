//! The `[storage.jetstream]` section: the NATS servers that hold the log, and how to log in to them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::ConfigError;
use super::identities::SecretText;
use super::layers::Origins;
use super::secrets::{MASK, check_secret_source};

const NAME_BYTES_MAX: usize = 64;
/// A stream must hold several of its largest messages.
const STREAM_BYTES_MIN: u64 = 4 << 20;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct JetStreamSection {
    pub(crate) servers: Vec<String>,
    /// Part of every stream name and subject, so that several brokers can share a NATS account.
    pub(crate) name: String,
    pub(crate) replicas: u8,
    /// The size limit with which each shard's stream is created.
    pub(crate) max_bytes: Option<u64>,
    /// How long NATS may be unavailable before an owner gives up its shard.
    pub(crate) timeout_ms: u64,
    pub(crate) user: Option<String>,
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) password: SecretText,
    pub(crate) password_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) token: SecretText,
    pub(crate) token_file: Option<PathBuf>,
    /// A NATS `.creds` file.
    pub(crate) credentials_file: Option<PathBuf>,
    /// A file with a user's NKey seed.
    pub(crate) nkey_file: Option<PathBuf>,
    /// Starts TLS before the server's greeting.
    pub(crate) tls_first: bool,
    /// The authorities that sign the servers' certificates.
    pub(crate) authority_file: Option<PathBuf>,
    pub(crate) certificate_file: Option<PathBuf>,
    pub(crate) key_file: Option<PathBuf>,
}

impl Default for JetStreamSection {
    fn default() -> Self {
        Self {
            servers: vec!["nats://127.0.0.1:4222".to_owned()],
            name: "framegate".to_owned(),
            replicas: 3,
            max_bytes: None,
            timeout_ms: 30_000,
            user: None,
            password: SecretText::default(),
            password_file: None,
            token: SecretText::default(),
            token_file: None,
            credentials_file: None,
            nkey_file: None,
            tls_first: false,
            authority_file: None,
            certificate_file: None,
            key_file: None,
        }
    }
}

impl JetStreamSection {
    pub(crate) fn has_token(&self) -> bool {
        !self.token.is_empty() || self.token_file.is_some()
    }

    pub(super) fn validate(&self, origins: &Origins) -> Result<(), ConfigError> {
        let invalid = |key: &str, value: &str, detail: &str| {
            Err(origins.error(&format!("storage.jetstream.{key}"), value, detail))
        };
        if self.servers.is_empty() {
            return invalid("servers", "[]", "must list at least one NATS server");
        }
        for server in &self.servers {
            // Server URLs appear in logs and error messages.
            if server.contains('@') {
                return invalid(
                    "servers",
                    MASK,
                    "must not contain credentials; set user and password instead",
                );
            }
            if !is_server_url(server) {
                return invalid(
                    "servers",
                    &format!("{server:?}"),
                    "must be nats://HOST:PORT or tls://HOST:PORT",
                );
            }
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_allowed) {
            let detail = format!("must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores");
            return invalid("name", &format!("{:?}", self.name), &detail);
        }
        if let Some(bytes) = self.max_bytes.filter(|bytes| *bytes < STREAM_BYTES_MIN) {
            return invalid("max_bytes", &bytes.to_string(), &format!("must be at least {STREAM_BYTES_MIN}"));
        }
        if self.has_token() {
            let is_empty = self.token.is_empty();
            let has_file = self.token_file.is_some();
            check_secret_source(origins, "storage.jetstream", "token", is_empty, has_file)?;
        }
        let is_empty = self.password.is_empty();
        let has_file = self.password_file.is_some();
        match &self.user {
            Some(user) if self.credentials_file.is_some() => {
                return invalid("user", &format!("{user:?}"), "set either user or credentials_file");
            }
            Some(_) => check_secret_source(origins, "storage.jetstream", "password", is_empty, has_file)?,
            None if !is_empty || has_file => {
                return invalid("user", "(unset)", "is required with a password");
            }
            None => {}
        }
        match (&self.certificate_file, &self.key_file) {
            (Some(_), None) => invalid("key_file", "(unset)", "is required with certificate_file"),
            (None, Some(_)) => invalid("certificate_file", "(unset)", "is required with key_file"),
            _ => Ok(()),
        }
    }
}

/// Returns whether `url` names a NATS server. As in NATS clients, the scheme and the port are optional.
fn is_server_url(url: &str) -> bool {
    let (scheme, address) = url.split_once("://").unwrap_or(("nats", url));
    let address = address.trim_end_matches('/');
    matches!(scheme, "nats" | "tls")
        && (is_host_and_port(address) || is_host_and_port(&format!("{address}:4222")))
}

/// Returns whether `address` is a host name or an IP address, followed by a port other than 0.
pub(super) fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_name = !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    port.parse::<std::num::NonZeroU16>().is_ok()
        && (is_name || address.parse::<std::net::SocketAddr>().is_ok())
}
