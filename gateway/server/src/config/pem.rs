//! Reads the PEM files that settings name. An error completes a sentence that starts with the file's name.

use std::io;
use std::path::Path;

use framegate_adaptor_api::internal::decode_text;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const ENCRYPTED_KEY: &str =
    "is encrypted; remove the passphrase with `openssl pkey -in ENCRYPTED -out PLAIN`";

/// Reads a file without its byte order mark. Other bytes are kept, because a comment may be in any encoding.
fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(file)?;
    Ok(decode_text(&bytes).map_or(bytes, String::into_bytes))
}

/// Reads the first private key of a PEM file.
pub(crate) fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let pem = read_pem(file).map_err(|error| format!("cannot be read: {error}"))?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        // Matches both the PKCS #8 label and the legacy `Proc-Type` header.
        let encrypted = String::from_utf8_lossy(&pem).contains("ENCRYPTED");
        if encrypted { ENCRYPTED_KEY.to_owned() } else { describe_pem_error(&error, "private key") }
    })
}

/// Reads the certificates of a PEM file, which must have at least one.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read =
        read_pem(file).map_err(pem::Error::Io).and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect());
    let all: Vec<CertificateDer<'static>> =
        read.map_err(|error| describe_pem_error(&error, "certificate"))?;
    if all.is_empty() { Err(describe_pem_error(&pem::Error::NoItemsFound, "certificate")) } else { Ok(all) }
}

/// Replaces the parser's message, which can quote a private key.
fn describe_pem_error(error: &pem::Error, item: &str) -> String {
    match error {
        pem::Error::Io(error) => format!("cannot be read: {error}"),
        pem::Error::NoItemsFound => format!("does not contain a PEM-encoded {item}"),
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "is not valid PEM: the BEGIN and END markers must each be on their own line".to_owned()
        }
        _ => "is not valid PEM: the base64 text is damaged".to_owned(),
    }
}
