//! A certificate authority and a client for the TLS tests.
//!
//! The authority encodes DER (RFC 5280) directly, because `rcgen` cannot write the X.509 v1 certificates and
//! `NumericString` attributes that the tests need.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::amqp_spec::*;
use harness::peers::amqp::args;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 3;
const OCTET_STRING: u8 = 4;
pub(crate) const UTF8_STRING: u8 = 12;
pub(crate) const NUMERIC_STRING: u8 = 18;
const SET: u8 = 0x31;

// Attribute types under the OID 2.5.4.
const COMMON_NAME: u8 = 3;
const ORGANIZATION: u8 = 10;
pub(crate) const X121_ADDRESS: u8 = 24;
pub(crate) const PSEUDONYM: u8 = 65;

/// `ecdsa-with-SHA256`.
const SIGNATURE_ALGORITHM: &[u8] = &[SEQUENCE, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
/// `id-ecPublicKey` with `prime256v1`.
const KEY_ALGORITHM: &[u8] =
    &[SEQUENCE, 19, 6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
/// The validity period of every certificate: 2020 to 2049.
const VALIDITY: &[u8] = b"\x30\x1e\x17\x0d200101000000Z\x17\x0d491231235959Z";
/// A critical `basicConstraints` extension with `cA` set.
const CA_EXTENSION: &[u8] =
    &[SEQUENCE, 15, 6, 3, 0x55, 0x1d, 19, 1, 1, 0xff, OCTET_STRING, 5, SEQUENCE, 3, 1, 1, 0xff];
/// `subjectAltName`: 127.0.0.1.
const LOOPBACK_SAN: &[u8] =
    &[SEQUENCE, 15, 6, 3, 0x55, 0x1d, 17, OCTET_STRING, 8, SEQUENCE, 6, 0x87, 4, 127, 0, 0, 1];

/// A self-signed certificate authority.
pub(crate) struct Authority {
    name: &'static str,
    key: EcdsaKeyPair,
    /// Path of the CA certificate.
    pub(crate) file: PathBuf,
}

/// Paths of a certificate and its private key.
pub(crate) struct CertificateFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl CertificateFiles {
    /// Serves TLS with this certificate on an accepted connection.
    pub(crate) fn accept(&self, socket: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
        let certificate = CertificateDer::from_pem_file(&self.certificate).expect("a certificate");
        let key = PrivateKeyDer::from_pem_file(&self.key).expect("a key");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("protocol versions")
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .expect("a matching key");
        StreamOwned::new(ServerConnection::new(Arc::new(config)).expect("a connection"), socket)
    }

    /// Moves the expiry to the end of 2020. This breaks the signature, which a server does not check in its own
    /// certificate.
    pub(crate) fn expire(&self) {
        let mut der = CertificateDer::from_pem_file(&self.certificate).expect("a certificate").to_vec();
        let year = der.windows(6).position(|date| date == b"491231").expect("the expiry");
        der[year..year + 2].copy_from_slice(b"20");
        write_pem(&self.certificate, "CERTIFICATE", &der);
    }
}

impl Authority {
    pub(crate) fn new(dir: &Path, name: &'static str) -> Self {
        let (key, _) = new_key();
        let file = dir.join(format!("{name}.pem"));
        let authority = Self { name, key, file };
        let certificate = authority.sign(&subject(name), &authority.key, Some(CA_EXTENSION));
        write_pem(&authority.file, "CERTIFICATE", &certificate);
        authority
    }

    /// Issues a certificate for 127.0.0.1 with the given common name.
    pub(crate) fn certify(&self, name: &str) -> CertificateFiles {
        self.issue(name, &subject(name), Some(LOOPBACK_SAN))
    }

    /// Issues a certificate whose subject has the attribute 2.5.4.`kind` of ASN.1 type `tag`, followed by the
    /// common name.
    pub(crate) fn certify_with(&self, name: &str, kind: u8, tag: u8, value: &str) -> CertificateFiles {
        let subject =
            der(SEQUENCE, &[&attribute(kind, tag, value), &attribute(COMMON_NAME, UTF8_STRING, name)]);
        self.issue(name, &subject, Some(LOOPBACK_SAN))
    }

    /// Issues a certificate that is itself marked as a CA.
    pub(crate) fn certify_as_ca(&self, name: &str) -> CertificateFiles {
        self.issue(name, &subject(name), Some(CA_EXTENSION))
    }

    /// Issues an X.509 v1 certificate.
    pub(crate) fn certify_version_1(&self, name: &str) -> CertificateFiles {
        self.issue(name, &subject(name), None)
    }

    fn issue(&self, name: &str, subject_der: &[u8], extension: Option<&[u8]>) -> CertificateFiles {
        let (key, pkcs8) = new_key();
        let path = |suffix: &str| self.file.with_file_name(format!("{name}-by-{}.{suffix}", self.name));
        let files = CertificateFiles { certificate: path("pem"), key: path("key") };
        write_pem(&files.certificate, "CERTIFICATE", &self.sign(subject_der, &key, extension));
        write_pem(&files.key, "PRIVATE KEY", &pkcs8);
        files
    }

    /// Encodes and signs a certificate for `key`. It is X.509 v3 if it has an `extension`, and otherwise v1.
    fn sign(&self, subject_der: &[u8], key: &EcdsaKeyPair, extension: Option<&[u8]>) -> Vec<u8> {
        let bits = |bytes: &[u8]| der(BIT_STRING, &[&[0], bytes]);
        let public = der(SEQUENCE, &[KEY_ALGORITHM, &bits(key.public_key().as_ref())]);
        let extensions =
            extension.map(|extension| der(0xa3, &[&der(SEQUENCE, &[extension])])).unwrap_or_default();
        let serial = [2, 1, 1];
        let version: &[u8] = if extension.is_some() { &[0xa0, 3, 2, 1, 2] } else { &[] };
        let tbs_certificate = der(
            SEQUENCE,
            &[
                version,
                &serial,
                SIGNATURE_ALGORITHM,
                &subject(self.name),
                VALIDITY,
                subject_der,
                &public,
                &extensions,
            ],
        );
        let signature = self.key.sign(&SystemRandom::new(), &tbs_certificate).expect("sign certificate");
        der(SEQUENCE, &[&tbs_certificate, SIGNATURE_ALGORITHM, &bits(signature.as_ref())])
    }
}

fn new_key() -> (EcdsaKeyPair, Vec<u8>) {
    let kind = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(kind, &SystemRandom::new()).expect("a key");
    (EcdsaKeyPair::from_pkcs8(kind, pkcs8.as_ref()).expect("a key"), pkcs8.as_ref().to_vec())
}

/// Encodes a distinguished name of `O=Tests` and the common name.
fn subject(name: &str) -> Vec<u8> {
    der(
        SEQUENCE,
        &[&attribute(ORGANIZATION, UTF8_STRING, "Tests"), &attribute(COMMON_NAME, UTF8_STRING, name)],
    )
}

fn attribute(kind: u8, tag: u8, value: &str) -> Vec<u8> {
    der(SET, &[&der(SEQUENCE, &[&[6, 3, 0x55, 4, kind], &der(tag, &[value.as_bytes()])])])
}

/// Encodes a DER element: the tag, the length and the concatenated `parts`.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).expect("length fits its prefix");
    match u8::try_from(length) {
        Ok(short @ 0..0x80) => [&[tag, short], &content[..]].concat(),
        Ok(long) => [&[tag, 0x81, long], &content[..]].concat(),
        Err(_) => [&[tag, 0x82], &length.to_be_bytes()[..], &content].concat(),
    }
}

pub(crate) fn write_pem(file: &Path, label: &str, der: &[u8]) {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|l| std::str::from_utf8(l).expect("ASCII")).collect();
    let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"));
    std::fs::write(file, pem).expect("write");
}

pub(crate) type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Returns a listener's `tls` setting as an inline TOML table.
pub(crate) fn tls_setting(server: &CertificateFiles, clients: Option<&Path>) -> String {
    let clients = clients.map(|file| format!(", client_authority_file = {file:?}")).unwrap_or_default();
    format!("{{ certificate_file = {:?}, key_file = {:?}{clients} }}", server.certificate, server.key)
}

/// Connects with `trusted` as the only root and an optional client certificate.
pub(crate) fn connect(address: &str, trusted: &Authority, identity: Option<&CertificateFiles>) -> TlsStream {
    connect_with(address, client_config(trusted, identity))
}

/// Returns the settings for [`connect_with`]. Connections that share them offer to resume earlier sessions.
pub(crate) fn client_config(trusted: &Authority, identity: Option<&CertificateFiles>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&trusted.file).expect("a certificate")).expect("an authority");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("default TLS versions").with_root_certificates(roots);
    let config = match identity {
        None => config.with_no_client_auth(),
        Some(identity) => {
            let chain = vec![CertificateDer::from_pem_file(&identity.certificate).expect("a certificate")];
            let key = PrivateKeyDer::from_pem_file(&identity.key).expect("a key");
            config.with_client_auth_cert(chain, key).expect("key matches certificate")
        }
    };
    Arc::new(config)
}

pub(crate) fn connect_with(address: &str, config: Arc<ClientConfig>) -> TlsStream {
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    let connection = ClientConnection::new(config, name).expect("a client");
    StreamOwned::new(connection, TcpStream::connect(address).expect("connect"))
}

/// Reads an AMQP method frame and returns its class and method ids and its arguments.
pub(crate) fn read_method(stream: &mut impl Read) -> ((u8, u8), Vec<u8>) {
    let mut head = [0; 7];
    stream.read_exact(&mut head).expect("a frame");
    let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    let mut payload = vec![0; size + 1];
    stream.read_exact(&mut payload).expect("read payload");
    ((payload[1], payload[3]), payload[4..size].to_vec())
}

/// Logs in with `EXTERNAL`. Returns the `connection.start` arguments and the ids of the response method.
pub(crate) fn log_in(stream: &mut TlsStream) -> (Vec<u8>, (u8, u8)) {
    stream.write_all(b"AMQP\0\0\x09\x01").expect("write");
    let ((class, method), start) = read_method(stream);
    assert_eq!((u16::from(class), u16::from(method)), CONNECTION_START);
    let capabilities = [("authentication_failure_close", harness::peers::amqp::Field::Bool(true))];
    let properties = [("capabilities", harness::peers::amqp::Field::Table(capabilities.to_vec()))];
    let (class, method) = CONNECTION_START_OK;
    let login =
        args().short(class).short(method).table(&properties).text("EXTERNAL").long_text(b"").text("en_US").0;
    let size = u32::try_from(login.len()).expect("length fits its prefix").to_be_bytes();
    stream.write_all(&[&[FRAME_METHOD, 0, 0], &size[..], &login, &[FRAME_END]].concat()).expect("write");
    (start, read_method(stream).0)
}
