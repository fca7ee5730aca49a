//! The client of one NATS server, which connects and reconnects in the background.

use std::future::ready;
use std::path::Path;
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

    /// Makes one attempt at the first connection.
    pub(crate) async fn connect(&self, options: &Options) -> Result<Client> {
        let connect = client_options(options, Arc::clone(&self.errors))?.connect(self.url.clone());
        let client = Box::pin(connect).await.map_err(|error| connect_error(&self.url, &error))?;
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
    if let Some(path) = options.credentials_file.clone() {
        let invalid = |error| StoreError::Misconfigured {
            detail: format!("invalid credentials_file {}: {error}", path.display()),
        };
        let first = read_credentials(&path).map_err(invalid)?;
        return Ok(ConnectOptions::with_auth_callback(move |nonce| {
            let current = read_credentials(&path);
            let (jwt, key) = current.as_ref().unwrap_or(&first);
            let mut auth = Auth::new();
            (auth.jwt, auth.signature) = (Some(jwt.clone()), key.sign(&nonce).ok());
            ready(Ok(auth))
        }));
    }
    let (Some(user), Some(first)) = (options.user.clone(), options.password.clone()) else {
        return Ok(ConnectOptions::new());
    };
    let current = options.current_password.clone();
    Ok(ConnectOptions::with_auth_callback(move |_| {
        let password = current.as_ref().and_then(|read| read()).unwrap_or_else(|| first.clone());
        let mut auth = Auth::new();
        (auth.username, auth.password) = (Some(user.clone()), Some(password));
        ready(Ok(auth))
    }))
}

/// Reads the JWT and the key of a `.creds` file. Each is one line between two lines of dashes.
fn read_credentials(path: &Path) -> std::result::Result<(String, KeyPair), String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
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
    Ok((jwt.to_owned(), KeyPair::from_seed(seed).map_err(|error| error.to_string())?))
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

fn connect_error(url: &str, error: &ConnectError) -> StoreError {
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
        _ => {
            return StoreError::Unavailable { detail: format!("cannot connect to NATS at {url}: {error}") };
        }
    };
    StoreError::Misconfigured { detail }
}
