//! Webhook signatures. The Standard Webhooks 1.0 scheme is:
//!
//! ```text
//! signed text        <webhook-id>.<webhook-timestamp>.<body bytes>
//! whsec_<base64>     24 to 64 bytes, HMAC-SHA256:       webhook-signature: v1,<base64>
//! whsk_<base64>      32 bytes (seed) or 64, Ed25519:     webhook-signature: v1a,<base64>   verified with whpk_<base64>
//! ```
//! During secret rotation the header has two entries, separated by a space.

use std::fmt;
use std::iter::once;
use std::time::UNIX_EPOCH;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use aws_lc_rs::{hmac, rand};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;

const SYMMETRIC: &str = "whsec_";
const PRIVATE: &str = "whsk_";
const PUBLIC: &str = "whpk_";
/// The length of a symmetric secret that Standard Webhooks allows.
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 24..=64;
const GENERATED_BYTES: usize = 32;
/// The length of an Ed25519 seed. Some libraries append the public key, which doubles the length of a secret.
const SEED_BYTES: usize = 32;

/// The scheme and keys with which requests are signed.
#[derive(Clone)]
#[non_exhaustive]
pub enum Signature {
    /// Requests are not signed.
    None,
    /// Standard Webhooks, with one header entry per secret.
    Standard(Vec<Secret>),
    /// The HMAC-SHA256 of the body in lower-case hexadecimal.
    HmacHex {
        /// The header that carries the signature.
        header: HeaderName,
        /// The HMAC key.
        secret: String,
    },
}

impl Signature {
    /// Returns [`Self::HmacHex`], or [`Self::None`] if there is no secret.
    #[must_use]
    pub fn hmac_hex(header: HeaderName, secret: Option<&str>) -> Self {
        secret.map_or(Self::None, |secret| Self::HmacHex { header, secret: secret.to_owned() })
    }

    pub(super) fn apply<'b>(
        &self,
        headers: &mut HeaderMap,
        id: &str,
        body: impl Iterator<Item = &'b [u8]> + Clone,
    ) {
        match self {
            Self::None => {}
            Self::Standard(secrets) => {
                // The receiver compares the timestamp with its own clock, so this is not broker time.
                sign_segments(headers, secrets, id, UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), body);
            }
            Self::HmacHex { header, secret } => {
                let tag = hmac_sha256(secret.as_bytes(), b"", body);
                let hex = HEXLOWER.encode(tag.as_ref());
                headers.extend(HeaderValue::try_from(hex).map(|value| (header.clone(), value)));
            }
        }
    }
}

/// A Standard Webhooks signing key. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub enum Secret {
    /// An HMAC-SHA256 key that is shared with the receiver.
    Symmetric(Vec<u8>),
    /// The seed of an Ed25519 key pair. The receiver holds the public key.
    Ed25519([u8; SEED_BYTES]),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl Secret {
    /// Generates a symmetric secret. Returns `None` if the system's random source fails.
    #[must_use]
    pub fn generate() -> Option<Self> {
        let mut bytes = vec![0; GENERATED_BYTES];
        rand::fill(&mut bytes).ok()?;
        Some(Self::Symmetric(bytes))
    }

    /// Parses a `whsec_` or `whsk_` secret.
    ///
    /// # Errors
    /// Returns a reason that does not contain the secret.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let decode = |text: &str| STANDARD.decode(text).map_err(|_| "must be base64 after its prefix");
        if let Some(encoded) = text.strip_prefix(SYMMETRIC) {
            let bytes = decode(encoded)?;
            if !SECRET_BYTES.contains(&bytes.len()) {
                return Err("must decode to 24 to 64 bytes");
            }
            return Ok(Self::Symmetric(bytes));
        }
        let Some(encoded) = text.strip_prefix(PRIVATE) else {
            return Err("must start with whsec_ or whsk_");
        };
        let bytes = decode(encoded)?;
        let seed = bytes.first_chunk().filter(|_| [SEED_BYTES, 2 * SEED_BYTES].contains(&bytes.len()));
        let seed = *seed.ok_or("must decode to 32 bytes, or 64 with the public key")?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| "is not a valid Ed25519 key")?;
        match bytes.get(SEED_BYTES..) {
            Some(public) if !public.is_empty() && public != pair.public_key().as_ref() => {
                Err("contains a public key that does not match the private key")
            }
            _ => Ok(Self::Ed25519(seed)),
        }
    }

    /// Encodes the secret for [`Self::parse`]. Show the result only to the secret's owner.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Symmetric(bytes) => format!("{SYMMETRIC}{}", STANDARD.encode(bytes)),
            Self::Ed25519(seed) => format!("{PRIVATE}{}", STANDARD.encode(seed)),
        }
    }

    /// Returns the `whpk_` public key of an Ed25519 secret.
    #[must_use]
    pub fn public_text(&self) -> Option<String> {
        let Self::Ed25519(seed) = self else { return None };
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
        Some(format!("{PUBLIC}{}", STANDARD.encode(pair.public_key())))
    }

    /// Returns one entry of the signature header.
    fn sign<'b>(&self, prefix: &[u8], body: impl Iterator<Item = &'b [u8]>) -> Option<String> {
        Some(match self {
            Self::Symmetric(key) => {
                let tag = hmac_sha256(key, prefix, body);
                format!("v1,{}", STANDARD.encode(tag))
            }
            Self::Ed25519(seed) => {
                let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
                // Ed25519 cannot sign incrementally.
                let mut parts: Vec<&[u8]> = body.collect();
                parts.insert(0, prefix);
                format!("v1a,{}", STANDARD.encode(pair.sign(&parts.concat())))
            }
        })
    }
}

/// Adds the Standard Webhooks headers. `time_s` is the Unix time of this attempt, in seconds.
pub fn sign<'s>(
    headers: &mut HeaderMap,
    secrets: impl IntoIterator<Item = &'s Secret>,
    id: &str,
    time_s: u64,
    body: &[u8],
) {
    sign_segments(headers, secrets, id, time_s, once(body));
}

fn sign_segments<'s, 'b>(
    headers: &mut HeaderMap,
    secrets: impl IntoIterator<Item = &'s Secret>,
    id: &str,
    time_s: u64,
    body: impl Iterator<Item = &'b [u8]> + Clone,
) {
    let signed = signatures(secrets, id, time_s, body);
    for (name, text) in
        [("webhook-id", id), ("webhook-timestamp", &time_s.to_string()), ("webhook-signature", &signed)]
    {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(name, value);
        }
    }
}

fn signatures<'s, 'b>(
    secrets: impl IntoIterator<Item = &'s Secret>,
    id: &str,
    time_s: u64,
    body: impl Iterator<Item = &'b [u8]> + Clone,
) -> String {
    let prefix = format!("{id}.{time_s}.");
    let entries: Vec<String> =
        secrets.into_iter().filter_map(|secret| secret.sign(prefix.as_bytes(), body.clone())).collect();
    entries.join(" ")
}

fn hmac_sha256<'b>(key: &[u8], prefix: &[u8], body: impl Iterator<Item = &'b [u8]>) -> hmac::Tag {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    context.update(prefix);
    body.for_each(|segment| context.update(segment));
    context.sign()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vector of the Standard Webhooks libraries.
    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    fn signatures<const N: usize>(secrets: [&Secret; N], id: &str, time_s: u64, body: &[u8]) -> String {
        super::signatures(secrets, id, time_s, body.chunks(3))
    }

    #[test]
    fn hmac_hex_matches_rfc_4231() {
        let mut headers = HeaderMap::new();
        let signature = Signature::hmac_hex(HeaderName::from_static("x-signature"), Some("Jefe"));
        signature.apply(
            &mut headers,
            "",
            ["what do ya ", "want for nothing?"].map(str::as_bytes).into_iter(),
        );
        assert_eq!(
            headers["x-signature"],
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }

    #[test]
    fn matches_the_standard_webhooks_test_vector() {
        let secret = Secret::parse(SECRET).unwrap();
        let signed =
            signatures([&secret], "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert_eq!(secret.text(), SECRET);
    }

    #[test]
    fn ed25519_signature_verifies_with_the_public_key() {
        let secret = Secret::parse(&format!("whsk_{}", STANDARD.encode([7; 32]))).unwrap();
        let signed = signatures([&secret], "m", 1, b"body");
        let signature = STANDARD.decode(signed.strip_prefix("v1a,").unwrap()).unwrap();
        let public = secret.public_text().unwrap();
        let public = STANDARD.decode(public.strip_prefix("whpk_").unwrap()).unwrap();
        let key =
            aws_lc_rs::signature::UnparsedPublicKey::new(&aws_lc_rs::signature::ED25519, public.clone());
        assert!(key.verify(b"m.1.body", &signature).is_ok());
        assert!(key.verify(b"m.2.body", &signature).is_err());
        let both = [&[7; 32][..], &public].concat();
        assert_eq!(Secret::parse(&format!("whsk_{}", STANDARD.encode(both))), Ok(secret));
    }

    #[test]
    fn signs_with_every_secret_and_redacts_debug_output() {
        let old = Secret::parse(SECRET).unwrap();
        let new = Secret::generate().unwrap();
        assert_eq!(signatures([&new, &old], "m", 1, b"x").split(' ').count(), 2);
        assert_ne!(Secret::generate(), Secret::generate());
        assert_eq!(format!("{old:?}"), "(secret)");
        assert_eq!((old.public_text(), new.text().starts_with("whsec_")), (None, true));
    }

    #[test]
    fn rejects_invalid_secrets() {
        let mismatched = [7; 64];
        for (text, reason) in [
            ("secret".to_owned(), "must start"),
            ("whsec_%%".to_owned(), "base64"),
            (format!("whsec_{}", STANDARD.encode([0; 23])), "24 to 64"),
            (format!("whsec_{}", STANDARD.encode([0; 65])), "24 to 64"),
            (format!("whsk_{}", STANDARD.encode([0; 33])), "32 bytes"),
            (format!("whsk_{}", STANDARD.encode(mismatched)), "does not match"),
        ] {
            assert!(Secret::parse(&text).unwrap_err().contains(reason), "{reason}");
        }
    }
}
