//! Opens outbound connections: DNS, the SSRF check, TCP and TLS.
//!
//! This replaces hyper's `HttpConnector`, whose resolver hook is skipped for IP literals.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::Uri;
use hyper::rt::ReadBufCursor;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{OnceCell, OwnedSemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::capacity::Capacity;
use super::error::SendError;
use super::ssrf::AddressFilter;

/// The number of a host's addresses that are tried.
const ADDRESSES_MAX: usize = 4;

pub(super) struct Connector {
    capacity: Arc<Capacity>,
    filter: AddressFilter,
    timeout: Duration,
    /// Initialized by the first HTTPS request, because loading the system's certificates is slow.
    tls: OnceCell<TlsConnector>,
}

impl Connector {
    pub(super) fn new(filter: AddressFilter, timeout: Duration, capacity: Arc<Capacity>) -> Self {
        Self { capacity, filter, timeout, tls: OnceCell::new() }
    }

    /// Replaces the default TLS settings.
    pub(super) fn with_tls(self, config: ClientConfig) -> Self {
        Self { tls: OnceCell::new_with(Some(Arc::new(config).into())), ..self }
    }

    pub(super) fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// Opens a connection. This has its own timeout, because the pool lets a connection attempt outlive the
    /// request that started it.
    pub(super) async fn connect(self: Arc<Self>, uri: Uri) -> Result<Transport, SendError> {
        timeout(self.timeout, self.open(&uri)).await.map_err(|_| SendError::timeout(self.timeout))?
    }

    async fn open(&self, uri: &Uri) -> Result<Transport, SendError> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let permit = self.capacity.acquire().await;
        let tcp = self.connect_tcp(host, uri.port_u16().unwrap_or_default()).await?;
        let stream: Box<dyn Stream> = if uri.scheme_str() == Some("https") {
            let load = || async { spawn_blocking(load_tls).await.map_err(SendError::tls)? };
            let tls = self.tls.get_or_try_init(load).await?;
            let name = ServerName::try_from(host.to_owned()).map_err(SendError::tls)?;
            Box::new(tls.connect(name, tcp).await.map_err(SendError::tls)?)
        } else {
            Box::new(tcp)
        };
        Ok(Transport {
            io: TokioIo::new(stream),
            write_timeout: self.timeout,
            stalled: None,
            _permit: permit,
        })
    }

    /// Returns whether the filter rejects every address of the host.
    pub(super) async fn refuses(&self, host: &str) -> bool {
        let Ok(Ok(resolved)) = timeout(self.timeout, lookup_host((host, 0))).await else { return false };
        let allowed = self.allowed_addresses(host, resolved.map(|address| address.ip()));
        matches!(allowed, Err(SendError::Refused(_)))
    }

    async fn connect_tcp(&self, host: &str, port: u16) -> Result<TcpStream, SendError> {
        // `lookup_host` returns an IP literal unchanged, so literals pass through the filter too.
        let resolved = lookup_host((host, port)).await.into_iter().flatten();
        let addresses = self.allowed_addresses(host, resolved.map(|address| address.ip()))?;
        let time_per_address = self.timeout / u32::try_from(addresses.len()).unwrap_or(1);
        let mut failure = io::ErrorKind::TimedOut;
        for address in addresses {
            failure = match timeout(time_per_address, TcpStream::connect((address, port))).await {
                Ok(Ok(stream)) => {
                    // Ignore the error: without `TCP_NODELAY` the connection still works, only with more
                    // latency.
                    let _ = stream.set_nodelay(true);
                    return Ok(stream);
                }
                Ok(Err(error)) => error.kind(),
                Err(_) => io::ErrorKind::TimedOut,
            };
        }
        Err(SendError::Connect { cause: failure.to_string() })
    }

    /// Returns at least one address, or the first rejection.
    fn allowed_addresses(
        &self,
        host: &str,
        resolved: impl Iterator<Item = IpAddr>,
    ) -> Result<Vec<IpAddr>, SendError> {
        let mut rejection = None;
        let mut allowed = Vec::new();
        for address in resolved {
            match self.filter.check(address) {
                Ok(()) => allowed.push(address),
                Err(error) => rejection = rejection.or(Some(error)),
            }
        }
        if allowed.is_empty() {
            return Err(
                rejection.map_or_else(|| SendError::Unknown { host: host.to_owned() }, SendError::from)
            );
        }
        allowed.truncate(ADDRESSES_MAX);
        Ok(allowed)
    }
}

/// Trusts the system's certificate authorities, or those in `SSL_CERT_FILE`.
fn load_tls() -> Result<TlsConnector, SendError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(SendError::tls(
            "no trusted certificate authorities found; install them or set SSL_CERT_FILE",
        ));
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(SendError::tls)?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()).into())
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// An open connection, which counts against the connection limit until it is dropped.
pub(super) struct Transport {
    io: TokioIo<Box<dyn Stream>>,
    write_timeout: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Transport {
    /// Fails a write that makes no progress. Closing a connection flushes it first, so a peer that stops
    /// reading could otherwise keep it open after the request has timed out.
    fn limit_stall<T>(&mut self, cx: &mut Context<'_>, write: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if write.is_ready() {
            self.stalled = None;
            return write;
        }
        let timer = self.stalled.get_or_insert_with(|| Box::pin(sleep(self.write_timeout)));
        timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Connection for Transport {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for Transport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.limit_stall(cx, write)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.io).poll_flush(cx);
        self.limit_stall(cx, flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shutdown = Pin::new(&mut self.io).poll_shutdown(cx);
        self.limit_stall(cx, shutdown)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn select(networks: &[&str], resolved: &[&str]) -> Result<Vec<String>, SendError> {
        let filter = AddressFilter::new(networks.iter().map(|network| network.parse().unwrap()).collect());
        let resolved = resolved.iter().map(|address| address.parse().unwrap());
        let allowed = Connector::new(filter, TIMEOUT, Arc::default()).allowed_addresses("host", resolved)?;
        Ok(allowed.iter().map(IpAddr::to_string).collect())
    }

    #[test]
    fn selects_only_allowed_addresses() {
        assert_eq!(select(&[], &["10.0.0.1", "1.1.1.1", "::1"]).unwrap(), ["1.1.1.1"]);
        assert_eq!(
            select(&[], &["fe80::1", "::1"]).unwrap_err().to_string(),
            "fe80::1 is not allowed: it is link-local"
        );
        assert_eq!(select(&[], &[]), Err(SendError::Unknown { host: "host".to_owned() }));
        assert_eq!(select(&["127.0.0.0/8"], &["127.0.0.1", "10.0.0.1"]).unwrap(), ["127.0.0.1"]);
        assert_eq!(select(&[], &["1.1.1.1"; 5]).unwrap().len(), 4);
    }

    #[tokio::test]
    async fn plain_http_does_not_load_certificates() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/", listener.local_addr().unwrap()).parse().unwrap();
        let connector =
            Connector::new(AddressFilter::new(vec!["127.0.0.1".parse().unwrap()]), TIMEOUT, Arc::default());
        assert!(connector.open(&uri).await.is_ok());
        assert!(!connector.tls.initialized());
    }

    #[tokio::test(start_paused = true)]
    async fn write_fails_when_the_peer_stops_reading() {
        let (stream, _peer) = tokio::io::duplex(1);
        let transport = Transport {
            io: TokioIo::new(Box::new(stream)),
            write_timeout: TIMEOUT,
            stalled: None,
            _permit: None,
        };
        let error = TokioIo::new(transport).write_all(b"ab").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
