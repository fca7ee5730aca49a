//! Errors of outbound requests.

use super::ssrf::AddressRefused;

/// The reason that a request got no response. The message is shown to the webhook's owner.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The address filter rejected every address of the host.
    #[error(transparent)]
    Refused(#[from] AddressRefused),
    /// DNS resolution failed.
    #[error("{host} cannot be resolved")]
    Unknown {
        /// The host name.
        host: String,
    },
    /// The TCP connection could not be established.
    #[error("cannot connect: {cause}")]
    Connect {
        /// The operating system's error.
        cause: String,
    },
    /// The TLS handshake failed.
    #[error("TLS failed: {cause}")]
    Tls {
        /// The underlying error.
        cause: String,
    },
    /// The connection closed early, or the response was not valid HTTP.
    #[error("request failed: {cause}")]
    Broken {
        /// The underlying error.
        cause: String,
    },
    /// The request timed out.
    #[error("no response within {ms} ms")]
    Timeout {
        /// The timeout in milliseconds.
        ms: u64,
    },
}

impl SendError {
    pub(super) fn broken(cause: impl ToString) -> Self {
        Self::Broken { cause: cause.to_string() }
    }

    pub(super) fn tls(cause: impl ToString) -> Self {
        Self::Tls { cause: cause.to_string() }
    }

    pub(super) fn timeout(limit: std::time::Duration) -> Self {
        Self::Timeout { ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX) }
    }
}
