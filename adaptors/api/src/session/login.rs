//! Credentials, and the request and result of a login.

use framegate_broker::{BrokerError, ConnectionId, Name};

/// The size of a token or password that every protocol must accept, which is enough for a JWT.
pub const CREDENTIAL_BYTES_MAX: usize = 16 * 1024;

/// The credentials of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    /// Name and password.
    Password {
        /// User name.
        user: String,
        /// Password, never logged.
        password: Secret,
    },
    /// A bearer token.
    Token(Secret),
    /// The name in a verified client certificate.
    Certificate(String),
    /// No credentials. Accepted only if the listener allows anonymous access.
    Anonymous,
}

impl Credentials {
    /// Creates credentials from a user name and a password.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self::Password { user: user.into(), password: Secret(password.into()) }
    }

    /// Creates credentials from a bearer token.
    pub fn token(token: impl Into<String>) -> Self {
        Self::Token(Secret(token.into()))
    }
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Asks the driver to authenticate a client and open its broker connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The client's credentials.
    pub credentials: Credentials,
    /// The vhost to open. `None` selects the listener's.
    pub vhost: Option<String>,
}

impl Login {
    /// Creates a login to the listener's vhost.
    #[must_use]
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials, vhost: None }
    }

    /// Selects a vhost.
    #[must_use]
    pub fn with_vhost(self, vhost: impl Into<String>) -> Self {
        Self { vhost: Some(vhost.into()), ..self }
    }
}

/// The reason a login failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// Unknown user, wrong password or token.
    #[error("login refused")]
    Refused,
    /// Anonymous clients are not allowed here.
    #[error("credentials are required")]
    Required,
    /// The credentials are valid, but the broker rejected the connection.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// A JWT was refused. The text explains the fault to the client.
    #[error("JWT refused: {1}")]
    Token(TokenFault, String),
    /// The credentials cannot be checked now, so the client should keep them and retry.
    #[error(
        "the login cannot be verified now, because the login service, the issuer's keys or the authenticator are unavailable; try again later"
    )]
    Unavailable,
}

impl LoginError {
    /// Returns a stable code for the cause of a refusal, such as `token_expired`, or `None` if the
    /// credentials are not at fault.
    #[must_use]
    pub fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Refused => Some("invalid"),
            Self::Required => Some("missing"),
            Self::Token(fault, _) => Some(fault.as_str()),
            Self::Broker(_) | Self::Unavailable => None,
        }
    }

    /// Returns `refusal`, a protocol's usual text for invalid credentials, with the cause if one is known.
    #[must_use]
    pub fn explain(&self, refusal: &str) -> String {
        match self {
            Self::Refused | Self::Required => refusal.to_owned(),
            Self::Token(_, detail) => format!("{refusal}: {detail}"),
            Self::Broker(_) | Self::Unavailable => self.to_string(),
        }
    }

    /// Returns whether the client sent credentials that did not identify a user. A protocol whose clients
    /// always send some may then fall back to anonymous access.
    #[must_use]
    pub fn is_unverified(&self) -> bool {
        matches!(self, Self::Refused | Self::Token(..) | Self::Unavailable)
    }
}

/// What is wrong with a JWT. A fault in its claims is reported only if its signature is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenFault {
    /// `exp` has passed.
    Expired,
    /// `nbf` is in the future.
    NotYetValid,
    /// The token cannot be parsed, or exceeds a limit.
    Malformed,
    /// No key with the token's algorithm and key id verifies the signature.
    BadSignature,
    /// No key has the token's algorithm and key id.
    UnknownKey,
    /// `iss` is not the configured issuer.
    WrongIssuer,
    /// The token is meant for another service.
    WrongAudience,
    /// A required claim is absent or invalid.
    MissingClaim,
    /// The token was issued before its user was revoked.
    Revoked,
}

impl TokenFault {
    /// Returns the code that clients see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "token_expired",
            Self::NotYetValid => "token_not_yet_valid",
            Self::Malformed => "token_malformed",
            Self::BadSignature => "bad_signature",
            Self::UnknownKey => "unknown_key",
            Self::WrongIssuer => "wrong_issuer",
            Self::WrongAudience => "wrong_audience",
            Self::MissingClaim => "missing_claim",
            Self::Revoked => "token_revoked",
        }
    }
}

/// A successful login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    /// Id of the broker connection.
    pub connection: ConnectionId,
    /// The user.
    pub user: Name,
    /// Tells apart users and tokens that have the same name.
    pub account: u64,
    /// The opened vhost.
    pub vhost: Name,
}
