//! The PROXY protocol, with which a load balancer passes on the address of its client.
//!
//! A trusted proxy must send a header, and no other peer may. If the header were optional, the clients of a
//! proxy that omits it could send their own.
//!
//! A header that says `LOCAL`, as those of health checks do, gives the connection the proxy's address. So does a
//! loopback client that a proxy on another machine reports, which therefore never counts as local.

mod header;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::webhook::IpNetwork;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

use self::header::{Header, Parsed};
use super::failure_log::FailureLog;
use crate::config::{ConfigError, Origins};

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Stands for a client whose address the proxy does not give. The proxy's own address might count as local.
const UNKNOWN_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The peers that may report the address of a client.
#[derive(Debug, Clone)]
pub(crate) struct ProxyList {
    entries: Vec<String>,
    blocks: Vec<IpNetwork>,
}

impl ProxyList {
    /// Parses the value of the configuration key `key`.
    pub(crate) fn parse(key: &str, entries: &[String], origins: &Origins) -> Result<Self, ConfigError> {
        let parse = |text: &String| {
            let expected = "expected an IP address or a CIDR block, such as \"10.0.0.0/8\"";
            text.parse().map_err(|_| origins.error(key, format!("{text:?}"), expected))
        };
        Ok(Self { entries: entries.to_vec(), blocks: entries.iter().map(parse).collect::<Result<_, _>>()? })
    }

    /// Returns the list as it was configured.
    pub(super) fn entries(&self) -> &[String] {
        &self.entries
    }

    pub(crate) fn contains(&self, peer: SocketAddr) -> bool {
        self.blocks.iter().any(|block| block.contains(peer.ip().to_canonical()))
    }
}

/// The two ends of a client's connection to a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Proxied {
    pub(super) client: SocketAddr,
    /// The address that the client connected to, if the proxy gives it.
    pub(super) local: Option<SocketAddr>,
}

/// The PROXY protocol of one listener.
#[derive(Debug)]
pub(crate) struct ProxyProtocol {
    listener: &'static str,
    trusted: ProxyList,
    failures: FailureLog,
}

impl ProxyProtocol {
    pub(super) fn new(listener: &'static str, trusted: ProxyList) -> Arc<Self> {
        Arc::new(Self { listener, trusted, failures: FailureLog::default() })
    }

    pub(super) fn trusts(&self, peer: SocketAddr) -> bool {
        self.trusted.contains(peer)
    }

    /// Reads the header of a trusted proxy. On failure, logs the reason and returns `None`.
    pub(super) async fn accept(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        proxy: SocketAddr,
    ) -> Option<Proxied> {
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "no complete PROXY header within 10 s");
        let header = timeout(HEADER_TIMEOUT, read_header(stream)).await.unwrap_or_else(|_| Err(timed_out()));
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        let (client, local) = match header.inspect_err(|error| self.report(proxy, error)).ok()? {
            Header::Local => (proxy, None),
            Header::Unknown => (UNKNOWN_CLIENT, None),
            // The loopback interface of another machine must not count as local here.
            Header::Tcp { source, .. } if is_loopback(source) && !is_loopback(proxy) => {
                (SocketAddr::new(proxy.ip(), source.port()), None)
            }
            Header::Tcp { source, destination } => (source, Some(destination)),
        };
        Some(Proxied { client, local })
    }

    /// Refuses a header in the first input of a peer that is not trusted. A protocol that skips invalid input
    /// would otherwise serve the clients of an unlisted proxy, and give no hint at the cause.
    pub(super) fn refuse_header(&self, input: &[u8], peer: SocketAddr) -> io::Result<()> {
        if !header::has_signature(input) {
            return Ok(());
        }
        let detail = format!(
            "it sent a PROXY header, but is not in listeners.{}.proxy_protocol.trusted_proxies",
            self.listener
        );
        let error = io::Error::new(ErrorKind::InvalidData, detail);
        self.report(peer, &error);
        Err(error)
    }

    fn report(&self, peer: SocketAddr, error: &io::Error) {
        self.failures.report(format_args!("{}: refused the connection from {peer}", self.listener), error);
    }
}

async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Header> {
    let mut input = Vec::new();
    loop {
        match header::parse(&input).map_err(|detail| io::Error::new(ErrorKind::InvalidData, detail))? {
            Parsed::Complete(header) => return Ok(header),
            Parsed::Incomplete(bytes) => {
                let start = input.len();
                input.resize(start + bytes, 0);
                stream.read_exact(&mut input[start..]).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    async fn client_of(input: &str, proxy: &str) -> Option<String> {
        let (mut sender, mut stream) = duplex(128);
        sender.write_all(input.as_bytes()).await.expect("write");
        let protocol = ProxyProtocol::new("toy", ProxyList { entries: Vec::new(), blocks: Vec::new() });
        let proxied = protocol.accept(&mut stream, proxy.parse().expect("an address")).await;
        proxied.map(|proxied| proxied.client.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_header_times_out() {
        for input in ["", "PROXY TCP4 192.0"] {
            assert_eq!(client_of(input, "127.0.0.1:9").await, None);
        }
    }

    #[tokio::test]
    async fn only_a_local_proxy_has_local_clients() {
        let input = "PROXY TCP4 127.0.0.2 127.0.0.1 5 6\r\n";
        assert_eq!(client_of(input, "127.0.0.1:9").await.as_deref(), Some("127.0.0.2:5"));
        assert_eq!(client_of(input, "192.0.2.1:9").await.as_deref(), Some("192.0.2.1:5"));
    }
}
