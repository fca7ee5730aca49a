//! Splits a token into its parts. The `jsonwebtoken` crate refuses headers with unknown members that are not
//! strings, which RFC 7515 says to ignore, so it only checks the signature.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::session::{CREDENTIAL_BYTES_MAX, LoginError, TokenFault};
use jsonwebtoken::Algorithm;
use serde_json::{Map, Value};

use super::claims::{Claims, shown};
use super::keys::Key;

/// A token whose signature has not been checked.
pub(super) struct Token<'a> {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// The header and the payload.
    signed: &'a str,
    payload: &'a str,
    signature: &'a str,
}

pub(super) fn malformed(detail: &str) -> LoginError {
    LoginError::Token(TokenFault::Malformed, format!("the token is malformed: {detail}"))
}

impl<'a> Token<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, LoginError> {
        if text.len() > CREDENTIAL_BYTES_MAX {
            return Err(malformed(&format!("it is longer than {CREDENTIAL_BYTES_MAX} bytes")));
        }
        let (signed, signature) = text.rsplit_once('.').unwrap_or_default();
        let parts = signed.split_once('.').filter(|(_, payload)| !payload.contains('.'));
        let (header, payload) = parts.ok_or_else(|| malformed("expected three parts, separated by dots"))?;
        let header =
            object(header).ok_or_else(|| malformed("its header is not a JSON object in base64url"))?;
        let member = |name| header.get(name).filter(|value| !value.is_null());
        if member("crit").is_some() {
            return Err(malformed("critical header parameters are not supported"));
        }
        let name = member("alg").unwrap_or(&Value::Null);
        let algorithm = name.as_str().and_then(algorithm_named);
        let algorithm =
            algorithm.ok_or_else(|| malformed(&format!("its algorithm {} is not supported", shown(name))))?;
        Ok(Self { algorithm, key_id: member("kid").map(key_id), signed, payload, signature })
    }

    pub(super) fn is_signed_by(&self, key: &Key) -> bool {
        jsonwebtoken::crypto::verify(self.signature, self.signed.as_bytes(), &key.decoding, self.algorithm)
            .unwrap_or(false)
    }

    pub(super) fn claims(&self) -> Result<Claims, LoginError> {
        object(self.payload)
            .map(Claims)
            .ok_or_else(|| malformed("its payload is not a JSON object in base64url"))
    }
}

/// Reads an `alg`. `Ed25519` is the name in RFC 9864 for EdDSA with the only curve that is supported here.
pub(super) fn algorithm_named(name: &str) -> Option<Algorithm> {
    if name == "Ed25519" { Some(Algorithm::EdDSA) } else { name.parse().ok() }
}

/// Reads a `kid`, which some issuers write as a number.
pub(super) fn key_id(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn object(encoded: &str) -> Option<Map<String, Value>> {
    match framegate_broker::json::parse(&URL_SAFE_NO_PAD.decode(encoded).ok()?) {
        Ok(Value::Object(members)) => Some(members),
        _ => None,
    }
}
