//! Certificates for the tests of TLS, made anew each time: an authority, and what it signs. Writes DER (RFC 5280) by hand.

use std::path::{Path, PathBuf};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 3;
const OCTET_STRING: u8 = 4;
/// `ecdsa-with-SHA256`.
const ALGORITHM: &[u8] = &[SEQUENCE, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
/// `id-ecPublicKey` with `prime256v1`.
const KEY_KIND: &[u8] =
    &[SEQUENCE, 19, 6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
/// 2020 to 2049.
const VALIDITY: &[u8] = b"\x30\x1e\x17\x0d200101000000Z\x17\x0d491231235959Z";
/// `basicConstraints`, critical: an authority.
const IS_AUTHORITY: &[u8] =
    &[SEQUENCE, 15, 6, 3, 0x55, 0x1d, 19, 1, 1, 0xff, OCTET_STRING, 5, SEQUENCE, 3, 1, 1, 0xff];
/// `subjectAltName`: 127.0.0.1.
const IS_LOOPBACK: &[u8] =
    &[SEQUENCE, 15, 6, 3, 0x55, 0x1d, 17, OCTET_STRING, 8, SEQUENCE, 6, 0x87, 4, 127, 0, 0, 1];

/// Signs certificates.
pub(crate) struct Authority {
    name: &'static str,
    key: EcdsaKeyPair,
    /// Its own certificate.
    pub(crate) file: PathBuf,
}

/// Files of a certificate and its key.
pub(crate) struct Certified {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl Authority {
    pub(crate) fn new(folder: &Path, name: &'static str) -> Self {
        let (key, _) = new_key();
        let file = folder.join(format!("{name}.pem"));
        let authority = Self { name, key, file };
        let certificate = authority.sign(&subject(name), &authority.key, Some(IS_AUTHORITY));
        write_pem(&authority.file, "CERTIFICATE", &certificate);
        authority
    }

    /// A certificate for who answers on loopback, or goes by this common name.
    pub(crate) fn certify(&self, name: &str) -> Certified {
        self.issue(name, &subject(name), Some(IS_LOOPBACK))
    }

    /// A certificate whose subject is one attribute 2.5.4.`kind` with a value of type `tag`, then the common name.
    pub(crate) fn certify_with(&self, name: &str, kind: u8, tag: u8, value: &str) -> Certified {
        let subject = der(SEQUENCE, &[&attribute(kind, tag, value), &attribute(3, 12, name)]);
        self.issue(name, &subject, Some(IS_LOOPBACK))
    }

    /// An X.509 v1 certificate.
    pub(crate) fn certify_version_1(&self, name: &str) -> Certified {
        self.issue(name, &subject(name), None)
    }

    fn issue(&self, name: &str, owner: &[u8], extension: Option<&[u8]>) -> Certified {
        let (key, document) = new_key();
        let at = |ending: &str| self.file.with_file_name(format!("{name}-by-{}.{ending}", self.name));
        let certified = Certified { certificate: at("pem"), key: at("key") };
        write_pem(&certified.certificate, "CERTIFICATE", &self.sign(owner, &key, extension));
        write_pem(&certified.key, "PRIVATE KEY", &document);
        certified
    }

    fn sign(&self, owner: &[u8], key: &EcdsaKeyPair, extension: Option<&[u8]>) -> Vec<u8> {
        let bits = |bytes: &[u8]| der(BIT_STRING, &[&[0], bytes]);
        let public = der(SEQUENCE, &[KEY_KIND, &bits(key.public_key().as_ref())]);
        let extensions = extension.map(|one| der(0xa3, &[&der(SEQUENCE, &[one])])).unwrap_or_default();
        let serial = [2, 1, 1];
        let version: &[u8] = if extension.is_some() { &[0xa0, 3, 2, 1, 2] } else { &[] };
        let told = der(
            SEQUENCE,
            &[version, &serial, ALGORITHM, &subject(self.name), VALIDITY, owner, &public, &extensions],
        );
        let signature = self.key.sign(&SystemRandom::new(), &told).expect("signed");
        der(SEQUENCE, &[&told, ALGORITHM, &bits(signature.as_ref())])
    }
}

fn new_key() -> (EcdsaKeyPair, Vec<u8>) {
    let kind = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let document = EcdsaKeyPair::generate_pkcs8(kind, &SystemRandom::new()).expect("a key");
    (EcdsaKeyPair::from_pkcs8(kind, document.as_ref()).expect("a key"), document.as_ref().to_vec())
}

/// `O=Tests`, then the common name.
fn subject(name: &str) -> Vec<u8> {
    der(SEQUENCE, &[&attribute(10, 12, "Tests"), &attribute(3, 12, name)])
}

fn attribute(kind: u8, tag: u8, value: &str) -> Vec<u8> {
    der(0x31, &[&der(SEQUENCE, &[&[6, 3, 0x55, 4, kind], &der(tag, &[value.as_bytes()])])])
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).expect("short");
    match u8::try_from(length) {
        Ok(short @ 0..0x80) => [&[tag, short], &content[..]].concat(),
        Ok(long) => [&[tag, 0x81, long], &content[..]].concat(),
        Err(_) => [&[tag, 0x82], &length.to_be_bytes()[..], &content].concat(),
    }
}

pub(crate) fn write_pem(file: &Path, what: &str, der: &[u8]) {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|l| std::str::from_utf8(l).expect("ASCII")).collect();
    let pem = format!("-----BEGIN {what}-----\n{}\n-----END {what}-----\n", lines.join("\n"));
    std::fs::write(file, pem).expect("written");
}
