//! The TLS handshake with a remote broker, whose certificate is always verified.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use framegate_broker::routes::relay::Stream;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::task;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The TLS parameters of a URL.
#[derive(Clone, Default, PartialEq)]
pub(super) struct TlsOptions {
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    server_name: Option<String>,
    alpn: Option<String>,
}

impl TlsOptions {
    /// Applies a parameter. Returns `false` if it does not concern TLS.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        let invalid = |expected: &str| format!("invalid {name} {value:?}: expected {expected}");
        match name {
            "cacertfile" => self.authorities = Some(value.into()),
            "certfile" => self.certificate = Some(value.into()),
            "keyfile" => self.key = Some(value.into()),
            "server_name_indication" => self.server_name = Some(value.into()),
            "alpn" if (1..=255).contains(&value.len()) => self.alpn = Some(value.into()),
            "alpn" => return Err(invalid("1 to 255 bytes")),
            "verify" if value == "verify_peer" => {}
            "verify" => return Err(invalid("verify_peer; name a private authority in cacertfile")),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.certificate.is_some() != self.key.is_some() {
            return Err("a client certificate needs both certfile and keyfile".to_owned());
        }
        Ok(())
    }

    pub(super) fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }
}

/// The files are read for every connection, so that a renewed certificate needs no restart.
pub(super) async fn connect(
    tcp: TcpStream,
    host: String,
    options: TlsOptions,
) -> Result<Box<dyn Stream>, String> {
    let name = ServerName::try_from(options.server_name.clone().unwrap_or(host))
        .map_err(|error| format!("TLS: {error}"))?;
    let alpn = options.alpn.clone();
    let mut config =
        task::run_blocking(move || load(&options)).await.map_err(|error| error.to_string())??;
    config.alpn_protocols.extend(alpn.map(String::into_bytes));
    let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
    Ok(Box::new(stream.map_err(|error| explain(&error))?))
}

/// Adds the remedy to the error of a handshake. rustls identifies some causes only in its text.
fn explain(error: &std::io::Error) -> String {
    let remedies = [
        ("UnknownIssuer", "; name the authority of the broker's certificate in the URL's cacertfile"),
        ("UnsupportedCertVersion", "; the broker's certificate is X.509 v1, and must be reissued as v3"),
        (
            "not valid for",
            "; the broker's certificate needs a subjectAltName with the host, or with the URL's server_name_indication",
        ),
    ];
    let text = error.to_string();
    let remedy = remedies.iter().find(|(cause, _)| text.contains(cause)).map_or("", |(_, remedy)| remedy);
    format!("TLS: {text}{remedy}")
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
