//! The TLS handshake with a remote broker, whose certificate is always verified.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use framegate_adaptor_api::task;
use framegate_broker::routes::relay::Stream;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::url::TlsOptions;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The files are read for every connection, so that a renewed certificate needs no restart.
pub(super) async fn connect(
    tcp: TcpStream,
    host: String,
    options: TlsOptions,
) -> Result<Box<dyn Stream>, String> {
    let name = ServerName::try_from(options.server_name.clone().unwrap_or(host))
        .map_err(|error| format!("TLS: {error}"))?;
    let config = task::run_blocking(move || load(&options)).await.map_err(|error| error.to_string())??;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
    Ok(Box::new(stream.map_err(|error| format!("TLS: {error}"))?))
}

fn load(options: &TlsOptions) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &options.authorities {
        Some(path) => certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("TLS: {error}"))?
        .with_root_certificates(roots);
    let (Some(certificate), Some(key)) = (&options.certificate, &options.key) else {
        return Ok(builder.with_no_client_auth());
    };
    // The parser's errors may quote the file.
    let key =
        PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|_| format!("{key:?} has no private key"))?;
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(|error| format!("TLS: {error}"))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(&read(path)?).map_while(Result::ok).collect();
    if found.is_empty() { Err(format!("{path:?} has no certificate")) } else { Ok(found) }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content))
        .map_err(|error| format!("cannot read {path:?}: {error}"))?;
    Ok(content)
}
