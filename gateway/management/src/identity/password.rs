//! Password hashes: Argon2id, the salted digests that RabbitMQ exports, and Mosquitto's hashes.
//!
//! The server remembers a digest of each verified password, so HTTP Basic costs one hash rather than one per request. A
//! failed login takes as long as a hash, which hides whether the user exists.
//!
//! RabbitMQ cannot verify Argon2, and imports such a user without a password. An export keeps the hash in
//! `framegate_password_hash`, from which framegate restores it.

use std::fmt;

use argon2::password_hash::{self, PasswordHasher as _, PasswordVerifier as _, SaltString};
use argon2::{ARGON2ID_IDENT, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq as _;

use super::change::IdentityError;
use super::limits::{ARGON2_MEMORY_KIB_MAX, ARGON2_PASSES_MAX, PBKDF2_ITERATIONS_MAX};
use super::mosquitto_hash::MosquittoHash;

/// The length of the salt that precedes a digest.
const SALT_BYTES: usize = 4;
const ENCODED_BYTES_MAX: usize = 512;

/// A password hash. It serializes as the text of [`encode`](Self::encode), and `Debug` hides it.
///
/// # Examples
///
/// ```
/// use framegate_management::identity::PasswordHash;
///
/// let hash = PasswordHash::parse("sha256:AQIDBNqPWfLAx13X5LdOjl1zwluJG4uJHJr0NhW9OfRzXA2A")?;
/// assert!(hash.verify("example"));
/// # Ok::<(), framegate_management::identity::IdentityError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PasswordHash(Form);

#[derive(Clone, PartialEq, Eq)]
enum Form {
    /// A string in the PHC format.
    Argon2(String),
    /// The salt, followed by the digest of the salt and the password.
    Salted(Algorithm, Vec<u8>),
    /// The text of a [`MosquittoHash`].
    Mosquitto(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Algorithm {
    Sha256,
    Sha512,
    Md5,
}

impl Algorithm {
    const ALL: [Self; 3] = [Self::Sha256, Self::Sha512, Self::Md5];

    /// Returns our name for the algorithm, and RabbitMQ's.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Sha256 => ("sha256", "rabbit_password_hashing_sha256"),
            Self::Sha512 => ("sha512", "rabbit_password_hashing_sha512"),
            Self::Md5 => ("md5", "rabbit_password_hashing_md5"),
        }
    }

    fn hash(self, salt: &[u8], password: &str) -> Vec<u8> {
        fn salted<D: Digest>(salt: &[u8], password: &str) -> Vec<u8> {
            [salt, &D::new().chain_update(salt).chain_update(password).finalize()[..]].concat()
        }
        match self {
            Self::Sha256 => salted::<Sha256>(salt, password),
            Self::Sha512 => salted::<Sha512>(salt, password),
            Self::Md5 => salted::<Md5>(salt, password),
        }
    }
}

impl PasswordHash {
    /// Hashes a password with Argon2id, using 19 MiB and two passes. Blocks for tens of milliseconds.
    ///
    /// # Errors
    /// `Invalid` if Argon2 rejects the password's length.
    pub fn argon2(password: &str) -> Result<Self, IdentityError> {
        let salt = SaltString::encode_b64(&random_bytes::<16>()).map_err(invalid)?;
        let hash = Argon2::default().hash_password(password.as_bytes(), &salt).map_err(invalid)?;
        Ok(Self(Form::Argon2(hash.to_string())))
    }

    /// Hashes a password as RabbitMQ does by default, which is fast but no protection against guessing.
    pub(super) fn sha256(password: &str) -> Self {
        Self(Form::Salted(Algorithm::Sha256, Algorithm::Sha256.hash(&random_bytes::<SALT_BYTES>(), password)))
    }

    /// Reads the `hashing_algorithm` and `password_hash` of a RabbitMQ user. The default algorithm is
    /// SHA-256, and an empty hash gives `None`.
    ///
    /// # Errors
    /// `Invalid` if the algorithm is unknown or the hash does not fit it.
    pub fn from_rabbitmq(algorithm: Option<&str>, base64: &str) -> Result<Option<Self>, IdentityError> {
        let name = algorithm.unwrap_or(Algorithm::Sha256.names().1);
        let Some(algorithm) = Algorithm::ALL.into_iter().find(|known| known.names().1 == name) else {
            let expected = Algorithm::ALL.map(|known| known.names().1).join(", ");
            return Err(IdentityError::invalid(
                "hashing algorithm",
                name,
                format!("expected one of {expected}"),
            ));
        };
        if base64.is_empty() { Ok(None) } else { Self::salted(algorithm, base64).map(Some) }
    }

    /// Reads `$argon2id$...`, or a RabbitMQ hash with the prefix `sha256:`, `sha512:` or `md5:`.
    ///
    /// # Errors
    /// `Invalid` if the text has neither form, or if the hash takes over 256 MiB or 16 passes to verify.
    pub fn parse(text: &str) -> Result<Self, IdentityError> {
        if text.len() > ENCODED_BYTES_MAX {
            return Err(invalid(format_args!("longer than {ENCODED_BYTES_MAX} bytes")));
        }
        if text.starts_with("$6$") || text.starts_with("$7$") {
            return Err(invalid(format_args!(
                "a $6$ or $7$ hash must come from mosquitto_passwd, have at most {PBKDF2_ITERATIONS_MAX} \
                 iterations, and be set in the configuration file"
            )));
        }
        if text.starts_with('$') {
            check_argon2(text)?;
            return Ok(Self(Form::Argon2(text.to_owned())));
        }
        let (name, base64) = text.split_once(':').unwrap_or_default();
        match Algorithm::ALL.into_iter().find(|known| known.names().0 == name) {
            Some(algorithm) => Self::salted(algorithm, base64),
            None => Err(invalid("expected the prefix $argon2id$, sha256:, sha512: or md5:")),
        }
    }

    /// Like [`parse`](Self::parse), but also reads the hashes of `mosquitto_passwd`. Those must not be stored,
    /// because a stored user is read with `parse`.
    pub fn parse_configured(text: &str) -> Result<Self, IdentityError> {
        match Self::parse(text) {
            Err(_) if MosquittoHash::parse(text).is_some() => Ok(Self(Form::Mosquitto(text.to_owned()))),
            result => result,
        }
    }

    fn salted(algorithm: Algorithm, base64: &str) -> Result<Self, IdentityError> {
        let expected = algorithm.hash(&[0; SALT_BYTES], "").len();
        match STANDARD.decode(base64) {
            Ok(bytes) if bytes.len() == expected => Ok(Self(Form::Salted(algorithm, bytes))),
            _ => {
                Err(invalid(format_args!("expected {expected} bytes in base64 for {}", algorithm.names().0)))
            }
        }
    }

    /// Returns RabbitMQ's `hashing_algorithm` and `password_hash`, or `None` for an algorithm that it lacks.
    #[must_use]
    pub fn to_rabbitmq(&self) -> Option<(&'static str, String)> {
        match &self.0 {
            Form::Argon2(_) | Form::Mosquitto(_) => None,
            Form::Salted(algorithm, bytes) => Some((algorithm.names().1, STANDARD.encode(bytes))),
        }
    }

    /// Returns the text that [`parse`](Self::parse) reads.
    #[must_use]
    pub fn encode(&self) -> String {
        match &self.0 {
            Form::Argon2(text) | Form::Mosquitto(text) => text.clone(),
            Form::Salted(algorithm, bytes) => format!("{}:{}", algorithm.names().0, STANDARD.encode(bytes)),
        }
    }

    /// Returns `argon2id`, `sha256`, `sha512`, `md5` or `mosquitto`.
    #[must_use]
    pub fn algorithm(&self) -> &'static str {
        match &self.0 {
            Form::Argon2(_) => "argon2id",
            Form::Mosquitto(_) => "mosquitto",
            Form::Salted(algorithm, _) => algorithm.names().0,
        }
    }

    /// Returns whether `password` is the hashed one. For Argon2, this blocks as long as hashing does.
    #[must_use]
    pub fn verify(&self, password: &str) -> bool {
        match &self.0 {
            Form::Argon2(text) => password_hash::PasswordHash::new(text)
                .and_then(|hash| Argon2::default().verify_password(password.as_bytes(), &hash))
                .is_ok(),
            Form::Mosquitto(text) => {
                MosquittoHash::parse(text).is_some_and(|hash| hash.verify(password.as_bytes()))
            }
            Form::Salted(algorithm, bytes) => {
                algorithm.hash(&bytes[..SALT_BYTES], password).ct_eq(bytes).into()
            }
        }
    }

    /// Returns whether [`verify`](Self::verify) is too slow for an async thread.
    pub(super) fn is_slow(&self) -> bool {
        matches!(self.0, Form::Argon2(_) | Form::Mosquitto(_))
    }
}

fn check_argon2(text: &str) -> Result<(), IdentityError> {
    let hash = password_hash::PasswordHash::new(text).map_err(invalid)?;
    if hash.algorithm != ARGON2ID_IDENT || hash.hash.is_none() {
        return Err(invalid("expected $argon2id$v=19$m=MEMORY,t=PASSES,p=LANES$SALT$HASH"));
    }
    hash.version.map(Version::try_from).transpose().map_err(invalid)?;
    // Check the raw numbers first, because `Params` multiplies them.
    let limits = [("m", ARGON2_MEMORY_KIB_MAX), ("t", ARGON2_PASSES_MAX), ("p", ARGON2_MEMORY_KIB_MAX / 8)];
    for (name, max) in limits {
        if let Some(value) = hash.params.get_decimal(name).filter(|value| *value > max) {
            return Err(invalid(format_args!("{name}={value} exceeds the limit of {max}")));
        }
    }
    Params::try_from(&hash).map(drop).map_err(invalid)
}

/// Builds an error that does not quote the hash.
fn invalid(reason: impl fmt::Display) -> IdentityError {
    IdentityError::Invalid(format!("invalid password hash: {reason}"))
}

pub(super) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    StdRng::from_os_rng().fill_bytes(&mut bytes);
    bytes
}

/// Returns the SHA-256 of a secret in base64, by which tokens are stored and looked up.
pub(super) fn digest(secret: &str) -> String {
    with_digest(secret, str::to_owned)
}

/// Passes the [`digest`] of a secret to `read`, without allocating.
pub(super) fn with_digest<T>(secret: &str, read: impl FnOnce(&str) -> T) -> T {
    let mut text = [0; 44];
    STANDARD.encode_slice(Sha256::digest(secret), &mut text).expect("32 bytes take 44 characters");
    read(std::str::from_utf8(&text).expect("base64 is ASCII"))
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:***", self.algorithm())
    }
}

impl TryFrom<String> for PasswordHash {
    type Error = IdentityError;

    fn try_from(text: String) -> Result<Self, IdentityError> {
        Self::parse_configured(&text)
    }
}

impl From<PasswordHash> for String {
    fn from(hash: PasswordHash) -> Self {
        hash.encode()
    }
}
