//! The `[listeners.NAME]` section: the address, vhost, TLS, PROXY and UDP settings of a listener.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `[listeners.NAME]`. Keys left out keep the listener's default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ListenerSection {
    /// For an additional listener, the name of the built-in listener whose protocol it serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<String>,
    /// `IP:PORT`, or `off`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) addr: Option<String>,
    /// The vhost of clients that do not select one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) vhost: Option<String>,
    /// The user as whom clients without credentials log in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) anonymous_user: Option<String>,
    /// Lets clients with wrong credentials log in as `anonymous_user` too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ignore_wrong_credentials: Option<bool>,
    /// If set, the listener accepts only TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<TlsSection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy_protocol: Option<ProxyProtocolSection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) udp: Option<UdpSection>,
}

/// `[listeners.NAME.udp]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct UdpSection {
    /// The time without a datagram after which a peer is forgotten.
    pub(crate) idle_timeout_ms: u64,
    /// The bytes that a peer may be sent for each byte that it has sent.
    pub(crate) amplification_max: u16,
}

impl Default for UdpSection {
    fn default() -> Self {
        Self { idle_timeout_ms: 120_000, amplification_max: 1 }
    }
}

/// `[listeners.NAME.proxy_protocol]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ProxyProtocolSection {
    /// Addresses and CIDR blocks whose connections start with a PROXY header.
    pub(crate) trusted_proxies: Vec<String>,
}

/// `[listeners.NAME.tls]`. The files are PEM and are read at startup and on reload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TlsSection {
    /// The server certificate, followed by any intermediate certificates.
    pub(crate) certificate_file: PathBuf,
    pub(crate) key_file: PathBuf,
    /// If set, clients must present a certificate signed by one of these authorities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client_authority_file: Option<PathBuf>,
    pub(crate) client_name: ClientName,
}

/// The part of a client certificate that is used as the user name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClientName {
    /// The whole subject, such as `CN=shop,O=Example`.
    #[default]
    DistinguishedName,
    /// The common name of the subject.
    CommonName,
    /// The certificate only admits the connection, and the client logs in as it would without one.
    None,
}
