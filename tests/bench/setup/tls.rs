//! A tunnel through which the plain clients reach an HTTP listener that has TLS.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use crate::certificate::Certificate;
use crate::servers::Server;

/// Starts a server with a self-signed certificate, and replaces its HTTP address with the tunnel's.
pub(super) fn behind_tunnel(
    runtime: &Runtime,
    start: impl Fn(&[(&str, &str)]) -> io::Result<Server>,
) -> io::Result<Server> {
    let certificate = Certificate::create()?;
    let mut server = start(&[
        ("FRAMEGATE_LISTENERS__HTTP__TLS__CERTIFICATE_FILE", certificate.file.as_str()),
        ("FRAMEGATE_LISTENERS__HTTP__TLS__KEY_FILE", certificate.key_file.as_str()),
    ])?;
    let connector = connector(Path::new(&certificate.file))?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = std::mem::replace(&mut server.http, listener.local_addr()?.to_string());
    runtime.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            // An error closes the client's connection, which fails the run.
            tokio::spawn(forward(client, connector.clone(), address.clone()));
        }
    });
    Ok(server)
}

fn connector(certificate: &Path) -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(certificate).map_err(io::Error::other)?)
        .map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn forward(mut client: TcpStream, connector: TlsConnector, address: String) -> io::Result<()> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    client.set_nodelay(true)?;
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    let mut server = connector.connect(name, socket).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}
