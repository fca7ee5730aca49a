//! The client side of TLS on a link, configured by the node's own `[listeners.cluster.tls]`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tower::BoxError;

use crate::config::{TlsSection, read_certificates, read_key};

pub(super) struct LinkTls(TlsConnector);

impl LinkTls {
    /// Trusts `client_authority_file`, or else the system's authorities, and the node's own certificate.
    pub(super) fn new(section: &TlsSection) -> Result<Self, BoxError> {
        let read = |setting: &str, file: &Path| {
            read_certificates(file).map_err(|reason| format!("{setting} {reason}"))
        };
        let chain = read("certificate_file", &section.certificate_file)?;
        let key = read_key(&section.key_file).map_err(|reason| format!("key_file {reason}"))?;
        let own = chain.first().ok_or("certificate_file does not contain a certificate")?.clone();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &section.client_authority_file {
            Some(file) => read("client_authority_file", file)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        // The verifier needs at least one root, and a container image may have none.
        if roots.is_empty() {
            roots.add(own.clone())?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let authorities =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PeerVerifier { own, authorities }))
            .with_client_auth_cert(chain, key)?;
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the handshake with the node that advertises `address`.
    pub(super) async fn connect(&self, address: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Box::pin(self.0.connect(name, stream)).await
    }
}

/// Also accepts a peer that has this node's certificate and key, so that nodes can share a self-signed one.
#[derive(Debug)]
struct PeerVerifier {
    own: CertificateDer<'static>,
    authorities: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if *certificate == self.own {
            return Ok(ServerCertVerified::assertion());
        }
        self.authorities.verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}
