//! The client of one NATS server, which connects and reconnects in the background.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Auth, Client, ConnectError, ConnectErrorKind, ConnectOptions, Event};
use framegate_storage::StoreError;
use nkeys::KeyPair;

use crate::options::Options;
use crate::{Result, lock};

/// The client reconnects after three intervals without a reply.
const PING_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(250);

/// The request for the account's limits. It is the only one that the gateway's permissions need not allow.
pub(crate) const ACCOUNT_INFO: &str = "$JS.API.INFO";

/// Permission and reconnection errors. NATS reports these asynchronously, so a request only sees a timeout.
#[derive(Default)]
struct Errors {
    last: Mutex<Option<String>>,
    is_account_info_denied: AtomicBool,
}

pub(crate) struct Link {
    url: String,
    /// Empty until the first connection succeeds.
    client: OnceLock<Client>,
    errors: Arc<Errors>,
}

impl Link {
    pub(crate) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), client: OnceLock::new(), errors: Arc::default() }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Makes one attempt at the first connection.
    pub(crate) async fn connect(&self, options: &Options) -> Result<Client> {
        let connect = client_options(options, Arc::clone(&self.errors))?.connect(self.url.clone());
        let client = Box::pin(connect).await.map_err(|error| connect_error(&self.url, options, &error))?;
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// Returns the client if it has ever connected.
    pub(crate) fn client(&self) -> Option<&Client> {
        self.client.get()
    }

    /// Returns the client while it is connected. A disconnected client would buffer a request, and send it
    /// after the caller has given up.
    pub(crate) fn connected(&self) -> Option<&Client> {
        self.client().filter(|client| client.connection_state() == State::Connected)
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        lock(&self.errors.last).clone()
    }

    /// Returns whether the server has refused [`ACCOUNT_INFO`] since the last call.
    pub(crate) fn take_account_info_denial(&self) -> bool {
        self.errors.is_account_info_denied.swap(false, Ordering::Relaxed)
    }
}

fn client_options(options: &Options, errors: Arc<Errors>) -> Result<ConnectOptions> {
    let mut client = login_options(options)?
        .name(format!("{} {}", options.node, options.stream_name()))
        .ignore_discovered_servers()
        .ping_interval(PING_INTERVAL)
        .connection_timeout(CONNECT_TIMEOUT)
        .request_timeout(None)
        .reconnect_delay_callback(|attempts| {
            Duration::from_millis(attempts.saturating_sub(1) as u64 * 10).min(RECONNECT_DELAY_MAX)
        })
        .event_callback(move |event| {
            match event {
                Event::Connected => *lock(&errors.last) = None,
                Event::ServerError(error) if error.to_string().to_uppercase().contains(ACCOUNT_INFO) => {
                    errors.is_account_info_denied.store(true, Ordering::Relaxed);
                }
                Event::ServerError(error) => *lock(&errors.last) = Some(error.to_string()),
                Event::ClientError(error) => *lock(&errors.last) = Some(redact_pem(&error.to_string())),
                _ => {}
            }
            ready(())
        });
    if options.tls_first {
        client = client.tls_first();
    }
    if let Some(path) = &options.authority_file {
        client = client.add_root_certificates(path.clone()).require_tls(true);
    }
    if let (Some(certificate), Some(key)) = (&options.certificate_file, &options.key_file) {
        client = client.add_client_certificate(certificate.clone(), key.clone()).require_tls(true);
    }
    Ok(client)
}

/// Returns options that read the secret again for each connection, as the client does with its certificates.
/// While the secret cannot be read, the first one applies.
fn login_options(options: &Options) -> Result<ConnectOptions> {
    if let Some(path) = &options.credentials_file {
        return key_login("credentials_file", path.clone(), parse_credentials);
    }
    if let Some(path) = &options.nkey_file {
        return key_login("nkey_file", path.clone(), parse_nkey);
    }
    let Some(first) = options.password.as_ref().or(options.token.as_ref()).cloned() else {
        return Ok(ConnectOptions::new());
    };
    let user = options.user.clone();
    let current = options.current_password.clone();
    Ok(ConnectOptions::with_auth_callback(move |_| {
        let secret = current.as_ref().and_then(|read| read()).unwrap_or_else(|| first.clone());
        let mut auth = Auth::new();
        match &user {
            Some(user) => (auth.username, auth.password) = (Some(user.clone()), Some(secret)),
            None => auth.token = Some(secret),
        }
        ready(Ok(auth))
    }))
}

/// The key with which a user signs the server's challenge. Without a JWT, the public key identifies the user.
struct UserKey {
    jwt: Option<String>,
    key: KeyPair,
}

/// Returns options that log in with the key in the file `path`. Errors name `setting`.
fn key_login(
    setting: &str,
    path: PathBuf,
    parse: fn(&str) -> Result<UserKey, String>,
) -> Result<ConnectOptions> {
    let read = move |path: &Path| -> Result<UserKey, String> {
        parse(&std::fs::read_to_string(path).map_err(|error| error.to_string())?)
    };
    let first = read(&path).map_err(|error| StoreError::Misconfigured {
        detail: format!("invalid {setting} {}: {error}", path.display()),
    })?;
    Ok(ConnectOptions::with_auth_callback(move |nonce| {
        let current = read(&path);
        let UserKey { jwt, key } = current.as_ref().unwrap_or(&first);
        let mut auth = Auth::new();
        auth.jwt = jwt.clone();
        auth.signature = key.sign(&nonce).ok();
        auth.nkey = jwt.is_none().then(|| key.public_key());
        ready(Ok(auth))
    }))
}

/// Parses a seed file. It may have other lines, such as the public key.
fn parse_nkey(text: &str) -> Result<UserKey, String> {
    let seed = text.lines().map(str::trim).find(|line| line.starts_with("SU"));
    let key = seed.and_then(|seed| KeyPair::from_seed(seed).ok());
    Ok(UserKey { jwt: None, key: key.ok_or("expected a user's NKey seed, which starts with SU")? })
}

/// Parses the JWT and the key of a `.creds` file. Each is one line between two lines of dashes.
fn parse_credentials(text: &str) -> Result<UserKey, String> {
    let lines: Vec<&str> = text.lines().collect();
    let is_value = |line: &str| {
        !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.=".contains(&byte))
    };
    let mut values = lines.windows(3).filter_map(|lines| match *lines {
        [before, value, after] if before.ends_with("---") && after.starts_with("---") && is_value(value) => {
            Some(value)
        }
        _ => None,
    });
    let (Some(jwt), Some(seed)) = (values.next(), values.next()) else {
        return Err("expected a user JWT and an NKey seed".to_owned());
    };
    Ok(UserKey {
        jwt: Some(jwt.to_owned()),
        key: KeyPair::from_seed(seed).map_err(|error| error.to_string())?,
    })
}

/// Replaces the PEM parser's errors that quote the file, which may hold a private key. The NATS client passes
/// them on only as text.
fn redact_pem(message: &str) -> String {
    let quoting = ["missing section end marker", "illegal section start"];
    match quoting.into_iter().find_map(|text| message.split_once(text)) {
        Some((context, _)) => format!("{context}the BEGIN and END markers must each be on their own line"),
        None => message.to_owned(),
    }
}

fn connect_error(url: &str, options: &Options, error: &ConnectError) -> StoreError {
    // rustls reports a failed handshake as an I/O error with invalid data.
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref::<std::io::Error>());
    let is_handshake =
        source.and_then(std::io::Error::get_ref).is_some_and(|inner| inner.is::<async_nats::rustls::Error>());
    let detail = match error.kind() {
        ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
            format!("NATS at {url} rejected the credentials: {}", error.kind())
        }
        kind if kind == ConnectErrorKind::Tls || is_handshake => {
            format!("TLS to NATS at {url} failed: {}", redact_pem(&error.to_string()))
        }
        kind => {
            let mut detail = format!("cannot connect to NATS at {url}: {error}");
            // Such a server sends no greeting, so each side waits for the other.
            if kind == ConnectErrorKind::TimedOut && !options.tls_first {
                detail += " (set tls_first if the server has handshake_first)";
            }
            return StoreError::Unavailable { detail };
        }
    };
    StoreError::Misconfigured { detail }
}
