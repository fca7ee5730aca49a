//! Verifies the signature of a webhook. All three schemes use HMAC-SHA256:
//!
//! ```text
//! GitHub     X-Hub-Signature-256: sha256=<hex>         over <body>
//! Stripe     Stripe-Signature: t=<time>,v1=<hex>       over <time>.<body>
//! Standard   webhook-signature: v1,<base64>            over <webhook-id>.<webhook-timestamp>.<body>
//! ```
//!
//! An error completes the sentence "the request ...", and quotes nothing of the request.

use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use data_encoding::{BASE64, Encoding, HEXLOWER_PERMISSIVE};
use framegate_adaptor_api::axum::http::HeaderMap;
use framegate_adaptor_api::webhook::Secret;

/// How far a signed timestamp may be from the server's clock. A captured request is thus valid for twice this time, during
/// which the broker remembers its id.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    GitHub,
    Stripe,
    Standard,
}

impl Scheme {
    /// Converts a secret, as the sender shows it, to a key. An error does not contain the secret.
    pub(crate) fn key(self, secret: &str) -> Result<hmac::Key, &'static str> {
        const NO_PREFIX: &str = "must start with whsec_";
        let key = |bytes: &[u8]| Ok(hmac::Key::new(hmac::HMAC_SHA256, bytes));
        match self {
            _ if secret.is_empty() => Err("is empty"),
            Self::Stripe | Self::Standard if !secret.starts_with("whsec_") => Err(NO_PREFIX),
            Self::GitHub | Self::Stripe => key(secret.as_bytes()),
            Self::Standard => match Secret::parse(secret)? {
                Secret::Symmetric(bytes) => key(&bytes),
                Secret::Ed25519(_) => Err(NO_PREFIX),
            },
        }
    }
}

/// The scheme of a listener, and the keys that it accepts.
pub(crate) struct Verifier {
    pub(crate) scheme: Scheme,
    keys: Vec<hmac::Key>,
}

/// What the headers of a request state. None of it is verified yet.
pub(crate) struct Claim<'a> {
    /// The id of the delivery, unless it is in the body.
    pub(crate) id: Option<&'a str>,
    /// The signed text that precedes the body.
    prefix: String,
    /// A sender that is rotating its secret signs with both.
    signatures: Vec<Vec<u8>>,
}

impl Verifier {
    pub(crate) fn new(scheme: Scheme, keys: Vec<hmac::Key>) -> Self {
        Self { scheme, keys }
    }

    /// Reads the headers, and checks their timestamp against `now`, the time since the Unix epoch.
    pub(crate) fn claim<'a>(&self, headers: &'a HeaderMap, now: Duration) -> Result<Claim<'a>, &'static str> {
        let header = |name: &str| headers.get(name)?.to_str().ok().filter(|text| !text.is_empty());
        match self.scheme {
            Scheme::GitHub => {
                let signature =
                    header("x-hub-signature-256").ok_or("lacks the header X-Hub-Signature-256")?;
                Ok(Claim {
                    id: Some(header("x-github-delivery").ok_or("lacks the header X-GitHub-Delivery")?),
                    prefix: String::new(),
                    signatures: decode(signature, ',', "sha256=", &HEXLOWER_PERMISSIVE),
                })
            }
            Scheme::Stripe => {
                let list = header("stripe-signature").ok_or("lacks the header Stripe-Signature")?;
                let time = recent(list.split(',').find_map(|entry| entry.strip_prefix("t=")), now)?;
                let signatures = decode(list, ',', "v1=", &HEXLOWER_PERMISSIVE);
                Ok(Claim { id: None, prefix: format!("{time}."), signatures })
            }
            Scheme::Standard => {
                // Svix, from which the standard derives, has its own prefix.
                let header = |name: &str| {
                    header(&format!("webhook-{name}")).or_else(|| header(&format!("svix-{name}")))
                };
                let list = header("signature").ok_or("lacks the header webhook-signature")?;
                let id = header("id").ok_or("lacks the header webhook-id")?;
                let time = recent(header("timestamp"), now)?;
                let signatures = decode(list, ' ', "v1,", &BASE64);
                Ok(Claim { id: Some(id), prefix: format!("{id}.{time}."), signatures })
            }
        }
    }

    /// Returns whether one of the claim's signatures was made with one of the keys.
    pub(crate) fn accepts(&self, claim: &Claim<'_>, body: &[u8]) -> bool {
        self.keys.iter().any(|key| {
            let mut context = hmac::Context::with_key(key);
            context.update(claim.prefix.as_bytes());
            context.update(body);
            let tag = context.sign();
            claim.signatures.iter().any(|signature| verify_slices_are_equal(signature, tag.as_ref()).is_ok())
        })
    }
}

/// Decodes the entries of `list` that start with `prefix`.
fn decode(list: &str, separator: char, prefix: &str, encoding: &Encoding) -> Vec<Vec<u8>> {
    let entries = list.split(separator).filter_map(|entry| entry.strip_prefix(prefix));
    entries.filter_map(|entry| encoding.decode(entry.as_bytes()).ok()).collect()
}

/// Returns `time`, which counts seconds since the Unix epoch, if it is close to `now`.
fn recent(time: Option<&str>, now: Duration) -> Result<&str, &'static str> {
    let (text, seconds) =
        time.and_then(|text| Some((text, text.parse().ok()?))).ok_or("lacks a valid timestamp")?;
    if now.abs_diff(Duration::from_secs(seconds)) > CLOCK_DIFFERENCE_MAX {
        return Err("has a timestamp that is more than 5 minutes from the server's clock");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_may_be_five_minutes_off_in_either_direction() {
        let is_recent = |time| recent(Some(time), Duration::from_secs(1000)).is_ok();
        assert!(["700", "1000", "1300"].into_iter().all(is_recent));
        assert!(!["699", "1301", "", "-1", "1e3", "18446744073709551615"].into_iter().any(is_recent));
    }
}
