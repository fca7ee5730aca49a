//! TLS clients, and a tunnel through which the plain clients reach an HTTP listener that has TLS.

use std::io;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CipherSuite, ClientConfig, RootCertStore};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificate::Certificate;
use crate::servers::Server;

/// Returns the variables that give framegate's HTTP listener a certificate.
pub(crate) fn environment(certificate: &Certificate) -> [(&str, &str); 2] {
    [
        ("FRAMEGATE_LISTENERS__HTTP__TLS__CERTIFICATE_FILE", &certificate.file),
        ("FRAMEGATE_LISTENERS__HTTP__TLS__KEY_FILE", &certificate.key_file),
    ]
}

/// Starts a server with a self-signed certificate, and replaces its HTTP address with the tunnel's.
pub(super) fn behind_tunnel(
    runtime: &Runtime,
    start: impl Fn(&Certificate) -> io::Result<Server>,
) -> io::Result<Server> {
    let certificate = Certificate::create()?;
    let mut server = start(&certificate)?;
    let http1 = client_config(&certificate)?;
    let mut http2 = http1.clone();
    http2.alpn_protocols = vec![b"h2".to_vec()];
    let connectors = [http1, http2].map(|config| TlsConnector::from(Arc::new(config)));
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = std::mem::replace(&mut server.http, listener.local_addr()?.to_string());
    runtime.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            // An error closes the client's connection, which fails the run.
            tokio::spawn(forward(client, connectors.clone(), address.clone()));
        }
    });
    Ok(server)
}

pub(crate) fn client_config(certificate: &Certificate) -> io::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&certificate.file).map_err(io::Error::other)?)
        .map_err(io::Error::other)?;
    let mut provider = default_provider();
    // Browsers prefer this suite.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Ok(ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

pub(crate) async fn connect(connector: &TlsConnector, address: &str) -> io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    connector.connect(ServerName::try_from("localhost").map_err(io::Error::other)?, socket).await
}

/// Offers HTTP/2 to the server if the client starts with that protocol's preface.
async fn forward(
    mut client: TcpStream,
    [http1, http2]: [TlsConnector; 2],
    address: String,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut start = [0; 3];
    client.peek(&mut start).await?;
    let mut server = connect(if start == *b"PRI" { &http2 } else { &http1 }, &address).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}
