//! TLS termination for a listener: loads its certificates and limits the duration and number of handshakes.
//!
//! Clients resume their sessions with tickets, for which the server keeps no state. The keys of the tickets exist only in
//! memory, and rustls replaces them every six hours. A resumed session checks no certificate, so a new certificate gets new
//! keys, and a listener that requires client certificates resumes no sessions.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::failure_log::FailureLog;
use super::subject;
use super::tcp::Tcp;
use crate::auth::Logins;
use crate::config::{ClientName, ConfigError, Origins, TlsSection, read_certificates, read_key};

/// The time allowed for a handshake, including the wait for a permit.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent handshakes per listener. A client counts only once it has sent data.
const HANDSHAKES_MAX: usize = 1024;

const VERSION_1: &str = "is an X.509 v1 certificate, but v3 is required; reissue it with an extension such as \
    subjectAltName (openssl x509 -req -extfile FILE)";
const UNSUPPORTED_KEY: &str = "is damaged or of an unsupported type, such as RSA-PSS; use an RSA (2048 to 8192 \
    bits), ECDSA (P-256, P-384, P-521) or Ed25519 key";

/// A listener's TLS acceptor. Clones share the handshake limit.
#[derive(Clone)]
pub(crate) struct Tls(Arc<Shared>);

struct Shared {
    listener: &'static str,
    protocols: &'static [&'static str],
    config: ArcSwap<TlsConfig>,
    client_name: ClientName,
    users: Arc<Logins>,
    permits: Semaphore,
    failures: FailureLog,
}

/// What a listener has read from its certificate and key files.
pub(crate) struct TlsConfig {
    server: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    expiry: Option<jiff::Timestamp>,
}

/// An encrypted socket.
#[derive(Debug)]
pub(crate) struct TlsSocket {
    pub(super) stream: TlsStream<Tcp>,
    /// The user name from the client's certificate, if it presented one.
    pub(super) certificate_name: Option<String>,
}

impl Tls {
    /// Loads the certificates and key of `section`. `protocols` is the ALPN list.
    pub(crate) fn new(
        listener: &'static str,
        section: &TlsSection,
        protocols: &'static [&'static str],
        users: &Arc<Logins>,
        origins: &Origins,
    ) -> Result<Self, ConfigError> {
        Ok(Self(Arc::new(Shared {
            listener,
            protocols,
            config: ArcSwap::from_pointee(server_config(listener, section, protocols, origins, None)?),
            client_name: section.client_name,
            users: Arc::clone(users),
            permits: Semaphore::new(HANDSHAKES_MAX),
            failures: FailureLog::default(),
        })))
    }

    /// Reads the files of `section` for [`replace`](Self::replace). Blocks.
    pub(crate) fn load(&self, section: &TlsSection, origins: &Origins) -> Result<TlsConfig, ConfigError> {
        server_config(self.0.listener, section, self.0.protocols, origins, Some(&self.0.config.load_full()))
    }

    /// Uses `config` for new connections.
    pub(crate) fn replace(&self, config: TlsConfig) {
        self.0.config.store(Arc::new(config));
    }

    /// Returns when the certificate chain in use expires, in Unix milliseconds.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        u64::try_from(self.0.config.load().expiry?.as_millisecond()).ok()
    }

    /// Performs the server handshake. On failure, logs the reason and returns `None`.
    pub(crate) async fn handshake(&self, stream: TcpStream, peer: SocketAddr) -> Option<TlsSocket> {
        let shared = &self.0;
        let handshake = async {
            if stream.peek(&mut [0]).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let _permit = shared.permits.acquire().await.map_err(io::Error::other)?;
            let config = Arc::clone(&shared.config.load().server);
            TlsAcceptor::from(config).accept(Tcp::from(stream)).await
        };
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "handshake timed out after 10 s");
        match timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| Err(timed_out())) {
            Ok(stream) => {
                let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let certificate_name = certificate.and_then(|der| shared.user_name(der));
                Some(TlsSocket { stream, certificate_name })
            }
            Err(error) => {
                let listener = shared.listener;
                let error = explain_handshake_error(error);
                shared.failures.report(format_args!("{listener}: TLS handshake with {peer} failed"), &error);
                None
            }
        }
    }
}

impl Shared {
    /// Picks the spelling of a certificate's name that belongs to a user, or else the preferred one.
    fn user_name(&self, certificate: &[u8]) -> Option<String> {
        let names = subject::names(certificate, self.client_name);
        names.iter().find(|name| self.users.accepts_certificate(name)).or(names.first()).cloned()
    }
}

/// Replaces the error for an X.509 v1 client certificate, which rustls identifies only in its text.
fn explain_handshake_error(error: io::Error) -> io::Error {
    if error.to_string().contains("UnsupportedCertVersion") {
        return io::Error::new(error.kind(), format!("the client's certificate {VERSION_1}"));
    }
    error
}

/// The tickets of `previous` stay valid if the certificates are the same.
fn server_config(
    listener: &str,
    section: &TlsSection,
    protocols: &[&str],
    origins: &Origins,
    previous: Option<&TlsConfig>,
) -> Result<TlsConfig, ConfigError> {
    let file_error = |key: &str, file: &Path, reason: &dyn Display| {
        let path = format!("{:?}", file.display().to_string());
        origins.error(&format!("listeners.{listener}.tls.{key}"), path, reason.to_string())
    };
    let certificates =
        |key: &str, file: &Path| read_certificates(file).map_err(|reason| file_error(key, file, &reason));
    let chain = certificates("certificate_file", &section.certificate_file)?;
    if chain.first().is_some_and(|certificate| subject::is_version_1(certificate)) {
        return Err(file_error("certificate_file", &section.certificate_file, &VERSION_1));
    }
    let key =
        read_key(&section.key_file).map_err(|reason| file_error("key_file", &section.key_file, &reason))?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| file_error("certificate_file", &section.certificate_file, &error))?;
    let builder = match &section.client_authority_file {
        None => builder.with_no_client_auth(),
        Some(file) => {
            let mut authorities = RootCertStore::empty();
            for authority in certificates("client_authority_file", file)? {
                authorities
                    .add(authority)
                    .map_err(|error| file_error("client_authority_file", file, &error))?;
            }
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(authorities), provider).build();
            builder.with_client_cert_verifier(
                verifier.map_err(|e| file_error("client_authority_file", file, &e))?,
            )
        }
    };
    let expiry = chain.iter().filter_map(|certificate| subject::expiry(certificate)).min();
    let mut config = builder.with_single_cert(chain.clone(), key).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            file_error("key_file", &section.key_file, &format!("does not match certificate_file: {error}"))
        }
        rustls::Error::InvalidCertificate(reason) => {
            file_error("certificate_file", &section.certificate_file, &format!("is invalid: {reason}"))
        }
        _ => file_error("key_file", &section.key_file, &UNSUPPORTED_KEY),
    })?;
    // Each connection uses one ticket, so one replaces it.
    config.send_tls13_tickets = 1;
    if section.client_authority_file.is_some() {
        // A resumed session does not verify its certificate again, and can be renewed after that has expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    } else if let Some(previous) = previous.filter(|old| old.chain == chain && old.server.ticketer.enabled())
    {
        config.ticketer = Arc::clone(&previous.server.ticketer);
    } else {
        config.ticketer = Ticketer::new().map_err(|error| {
            file_error(
                "key_file",
                &section.key_file,
                &format!("cannot create keys for session tickets: {error}"),
            )
        })?;
    }
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(TlsConfig { server: Arc::new(config), chain, expiry })
}

#[cfg(test)]
mod tests {
    use rustls::server::ResolvesServerCertUsingSni;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::*;
    use crate::auth::AuthSettings;

    /// Creates an acceptor without a certificate, for handshakes that fail before needing one.
    fn tls(permits: usize) -> Tls {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let resolver = Arc::new(ResolvesServerCertUsingSni::new());
        let config = builder.expect("versions").with_no_client_auth().with_cert_resolver(resolver);
        let no_users = AuthSettings::load(&Default::default(), &[], &Origins::default()).expect("settings");
        Tls(Arc::new(Shared {
            listener: "toy",
            protocols: &[],
            config: ArcSwap::from_pointee(TlsConfig {
                server: Arc::new(config),
                chain: Vec::new(),
                expiry: None,
            }),
            client_name: ClientName::default(),
            users: Arc::new(Logins::new(no_users, None)),
            permits: Semaphore::new(permits),
            failures: FailureLog::default(),
        }))
    }

    async fn pair(input: &[u8]) -> (TcpStream, TcpStream, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("local address");
        let mut client = TcpStream::connect(address).await.expect("connect");
        client.write_all(input).await.expect("write");
        let (stream, peer) = listener.accept().await.expect("accept");
        (client, stream, peer)
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_handshake_times_out() {
        for input in [&b""[..], &[0x16, 3, 1]] {
            let (_client, stream, peer) = pair(input).await;
            let since = Instant::now();
            assert!(tls(1).handshake(stream, peer).await.is_none());
            assert!(since.elapsed() >= HANDSHAKE_TIMEOUT);
        }
    }

    #[tokio::test]
    async fn handshakes_wait_for_a_permit_but_silent_clients_hold_none() {
        let tls = tls(1);
        let (_silent, stream, peer) = pair(b"").await;
        let silent = tokio::spawn({
            let tls = tls.clone();
            async move { tls.handshake(stream, peer).await }
        });
        let (_client, stream, peer) = pair(b"GET / HTTP/1.1\r\n").await;
        assert!(tls.handshake(stream, peer).await.is_none(), "plain HTTP must fail the handshake");
        silent.abort();

        let permit = tls.0.permits.acquire().await.expect("permit");
        let (_client, stream, peer) = pair(b"GET / HTTP/1.1\r\n").await;
        let mut waiting = tokio::spawn({
            let tls = tls.clone();
            async move { tls.handshake(stream, peer).await }
        });
        assert!(timeout(Duration::from_millis(50), &mut waiting).await.is_err(), "no permit is free");
        drop(permit);
        assert!(waiting.await.expect("join").is_none());
    }
}
