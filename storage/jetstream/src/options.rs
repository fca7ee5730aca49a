//! Configuration of the JetStream backend.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_nats::ServerAddr;
use framegate_storage::StoreError;

const NAME_BYTES_MAX: usize = 64;
const CLAIM_FIELD_BYTES_MAX: usize = 1024;
const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);

type PasswordSource = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// Configuration of a [`JetStreamStore`](crate::JetStreamStore). [`Options::new`] returns the defaults.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The `nats://` or `tls://` URLs to connect to. Servers that the cluster advertises are not used.
    pub servers: Vec<String>,
    /// Distinguishes deployments that share a NATS account (default `framegate`).
    pub name: String,
    /// Selects the stream (default 0). Within its store, every shard is `ShardId(0)`.
    pub shard: u8,
    /// Number of copies of the stream, from 1 to 5 (default 3).
    pub replicas: usize,
    /// The size limit with which the stream is created (default none). An existing stream keeps its limit.
    pub max_bytes: Option<u64>,
    /// How long an operation is retried before it fails with `Unavailable` (default 30 s).
    pub timeout: Duration,
    /// This node's name, which is stored in its claims.
    pub node: String,
    /// The address at which other nodes reach this one, which is stored in its claims.
    pub address: Option<String>,
    /// A digest that is stored in claims, so that nodes can compare their settings (default empty).
    pub config_digest: String,
    /// Stored in each claim, and reported as `Owner::settings`. At most 16 KiB.
    pub settings: String,
    /// The time without a write after which others may replace this owner (default 2 s).
    pub lease: Duration,
    /// The NATS user. Requires `password`.
    pub user: Option<String>,
    /// The password of `user`.
    pub password: Option<String>,
    /// An authentication token, instead of `user`.
    pub token: Option<String>,
    /// Called before each connection, so that the password or token can be rotated. If it returns `None`,
    /// `password` or `token` applies.
    pub current_password: Option<PasswordSource>,
    /// A NATS credentials file with a JWT and an NKey seed. It is read again before each connection.
    pub credentials_file: Option<PathBuf>,
    /// A file with a user's NKey seed. It is read again before each connection.
    pub nkey_file: Option<PathBuf>,
    /// Starts TLS before the server's greeting, for servers with `handshake_first`. Makes TLS mandatory.
    pub tls_first: bool,
    /// PEM certificates to trust instead of the system's. Makes TLS mandatory.
    pub authority_file: Option<PathBuf>,
    /// A PEM client certificate. Requires `key_file` and makes TLS mandatory.
    pub certificate_file: Option<PathBuf>,
    /// The PEM private key of `certificate_file`.
    pub key_file: Option<PathBuf>,
    /// The size at which an extent, the unit in which the log is purged, is closed (default 64 MiB).
    pub extent_bytes: u64,
    /// Largest block in record bytes (default 160 MiB, so that a frame of 128 MiB fits; at most 1 GiB).
    pub block_bytes_max: usize,
    /// Lets a replaced owner continue to write, which loses data. Used to validate fault checkers.
    #[cfg(feature = "faults")]
    pub no_fencing: bool,
}

impl Options {
    /// Returns the default options for `servers`.
    #[must_use]
    pub fn new(servers: Vec<String>) -> Self {
        Self {
            servers,
            name: "framegate".to_owned(),
            shard: 0,
            replicas: 3,
            max_bytes: None,
            timeout: Duration::from_secs(30),
            node: "framegate".to_owned(),
            address: None,
            config_digest: String::new(),
            settings: String::new(),
            lease: Duration::from_secs(2),
            user: None,
            password: None,
            token: None,
            current_password: None,
            credentials_file: None,
            nkey_file: None,
            tls_first: false,
            authority_file: None,
            certificate_file: None,
            key_file: None,
            extent_bytes: 64 << 20,
            block_bytes_max: 160 << 20,
            #[cfg(feature = "faults")]
            no_fencing: false,
        }
    }

    /// Returns the name of the shard's stream.
    #[must_use]
    pub fn stream_name(&self) -> String {
        format!("FG_{}_{}", self.name, self.shard)
    }

    /// Validates the options without contacting a server.
    ///
    /// # Errors
    /// `Misconfigured`, naming the option.
    pub fn check(&self) -> Result<(), StoreError> {
        self.check_servers()
            .and_then(|()| self.check_limits())
            .and_then(|()| self.check_credentials())
            .map_err(|detail| StoreError::Misconfigured { detail })
    }

    fn check_servers(&self) -> Result<(), String> {
        if self.servers.is_empty() {
            return Err("invalid servers []: expected at least one URL".to_owned());
        }
        for server in &self.servers {
            // URLs appear in logs and errors.
            if let Some((_, host)) = server.rsplit_once('@') {
                return Err(format!(
                    "the URL of server {host:?} contains credentials: set user and password instead"
                ));
            }
            let url = server.parse().map(ServerAddr::into_inner);
            if !url.is_ok_and(|url| url.has_host() && matches!(url.scheme(), "nats" | "tls")) {
                return Err(format!(
                    "invalid server {server:?}: expected nats://HOST:PORT or tls://HOST:PORT"
                ));
            }
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), String> {
        let Self { name, replicas, block_bytes_max, .. } = self;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!(
                "invalid name {name:?}: expected 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_'"
            ));
        }
        if !(1..=5).contains(replicas) {
            return Err(format!("invalid replicas {replicas}: expected 1 to 5"));
        }
        if !(1..=1 << 30).contains(block_bytes_max) {
            return Err(format!("invalid block_bytes_max {block_bytes_max}: expected 1 to 1 GiB"));
        }
        for (key, value) in [("timeout", self.timeout), ("lease", self.lease)] {
            if !(Duration::from_millis(10)..=DURATION_MAX).contains(&value) {
                return Err(format!("invalid {key} {value:?}: expected 10 ms to 24 hours"));
            }
        }
        if self.settings.len() > 16 * 1024 {
            return Err(format!(
                "invalid settings of {} bytes: expected at most 16 KiB",
                self.settings.len()
            ));
        }
        for (key, len) in [
            ("node", self.node.len()),
            ("config_digest", self.config_digest.len()),
            ("address", self.address.as_ref().map_or(0, String::len)),
        ] {
            if len > CLAIM_FIELD_BYTES_MAX {
                return Err(format!(
                    "invalid {key} of {len} bytes: expected at most {CLAIM_FIELD_BYTES_MAX}"
                ));
            }
        }
        Ok(())
    }

    fn check_credentials(&self) -> Result<(), String> {
        if self.user.is_some() != self.password.is_some() {
            return Err("user and password must be set together".to_owned());
        }
        let logins = [
            ("user", self.user.is_some()),
            ("token", self.token.is_some()),
            ("credentials_file", self.credentials_file.is_some()),
            ("nkey_file", self.nkey_file.is_some()),
        ];
        let mut chosen = logins.into_iter().filter_map(|(key, is_set)| is_set.then_some(key));
        if let (Some(first), Some(second)) = (chosen.next(), chosen.next()) {
            return Err(format!("{first} and {second} cannot both be set"));
        }
        if self.certificate_file.is_some() != self.key_file.is_some() {
            return Err("certificate_file and key_file must be set together".to_owned());
        }
        for (key, path) in [
            ("credentials_file", &self.credentials_file),
            ("nkey_file", &self.nkey_file),
            ("authority_file", &self.authority_file),
            ("certificate_file", &self.certificate_file),
            ("key_file", &self.key_file),
        ] {
            let Some(path) = path else { continue };
            std::fs::File::open(path)
                .map_err(|error| format!("cannot read {key} {}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// Returns the full name of one of the shard's subjects.
    pub(crate) fn subject(&self, suffix: &str) -> String {
        format!("fg.{}.{}.{suffix}", self.name, self.shard)
    }

    pub(crate) fn is_fencing(&self) -> bool {
        #[cfg(feature = "faults")]
        return !self.no_fencing;
        #[cfg(not(feature = "faults"))]
        true
    }
}

/// Omits the credentials.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("stream", &self.stream_name())
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_named() {
        let check = |change: fn(&mut Options), expected: &str| {
            let mut options = Options::new(vec!["127.0.0.1:1".into()]);
            options.check().expect("the defaults are valid");
            change(&mut options);
            let error = options.check().expect_err(expected).to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        };
        check(|o| o.servers.clear(), "invalid servers []");
        check(|o| o.servers.push(String::new()), "invalid server \"\"");
        check(|o| o.servers.push("http://a".into()), "invalid server \"http://a\"");
        check(|o| o.servers.push("nats://u:hunter2@a".into()), "server \"a\" contains credentials");
        check(|o| o.name = "a.b".into(), "invalid name \"a.b\"");
        check(|o| o.replicas = 6, "invalid replicas 6");
        check(|o| o.lease = Duration::ZERO, "invalid lease 0ns");
        check(|o| o.password = Some("hunter2".into()), "user and password");
        check(|o| (o.token, o.nkey_file) = (Some("hunter2".into()), Some("k".into())), "token and nkey_file");
        check(|o| o.key_file = Some("k".into()), "certificate_file and key_file");
        check(|o| o.authority_file = Some("missing.pem".into()), "cannot read authority_file missing.pem");
    }
}
