//! TLS settings of the client commands.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsProvider};

/// Trusts the system's certificate authorities, or those in `SSL_CERT_FILE`.
pub(super) fn config() -> TlsConfig {
    let authorities = rustls_native_certs::load_native_certs().certs;
    let authorities: Vec<_> = authorities.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    TlsConfig::builder()
        .provider(TlsProvider::Rustls)
        .root_certs(RootCerts::new_with_certs(&authorities))
        .unversioned_rustls_crypto_provider(Arc::new(default_provider()))
        .build()
}
