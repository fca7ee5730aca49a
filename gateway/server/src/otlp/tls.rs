//! Builds the TLS settings for the collector from OpenTelemetry's certificate variables.
//!
//! As with the other standard variables, an unusable one causes a warning and is ignored.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};

use crate::config::{CollectorTls, FileVariable, read_certificates, read_key};

/// Returns `None` if the default settings apply. Blocks.
pub(super) fn client_config(files: &CollectorTls) -> Option<ClientConfig> {
    let authorities = files.authorities.as_ref().and_then(|file| or_warn(file, read_authorities(file)));
    if authorities.is_none() && files.identity.is_none() {
        return None;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .ok()?
        .with_root_certificates(authorities.unwrap_or_else(system_authorities));
    let with_identity = files.identity.as_ref().and_then(|(certificate_file, key_file)| {
        let chain = or_warn(certificate_file, read_certificates(&certificate_file.path))?;
        let key = or_warn(key_file, read_key(&key_file.path))?;
        let config = builder.clone().with_client_auth_cert(chain, key);
        let name = &certificate_file.name;
        or_warn(key_file, config.map_err(|error| format!("cannot be used with {name}: {error}")))
    });
    Some(with_identity.unwrap_or_else(|| builder.with_no_client_auth()))
}

fn read_authorities(file: &FileVariable) -> Result<RootCertStore, String> {
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(read_certificates(&file.path)?);
    if authorities.is_empty() {
        Err("does not contain a valid certificate".to_owned())
    } else {
        Ok(authorities)
    }
}

fn system_authorities() -> RootCertStore {
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    authorities
}

/// The warning omits the variable's value, which may be a private key that was pasted in place of its path.
fn or_warn<T>(file: &FileVariable, result: Result<T, String>) -> Option<T> {
    let name = &file.name;
    result
        .inspect_err(|reason| tracing::warn!("environment variable {name:?} is ignored; its file {reason}"))
        .ok()
}
