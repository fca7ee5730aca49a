//! The keys that verify signatures. A key fixes its algorithms, so a token cannot choose another kind.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::internal::read_text;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::token::{Token, algorithm_named, key_id};
use crate::config::{ConfigError, JwtKeySection, JwtSection, Origins, read_secret};

/// The maximum number of configured keys, and of keys in a fetched set.
pub(super) const KEYS_MAX: usize = 64;
/// The size of HS256's hash. RFC 7518 asks for more with the longer hashes, but 256 bits cannot be guessed either.
const SECRET_BYTES_MIN: usize = 32;
/// The sizes of a modulus that can be verified: 2,048 to 8,192 bits.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const ALGORITHMS: &str =
    "HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA";

pub(super) type Digest = [u8; 32];

pub(super) fn digest(bytes: impl AsRef<[u8]>) -> Digest {
    Sha256::digest(bytes).into()
}

pub(super) struct Key {
    pub(super) id: Option<String>,
    algorithms: Vec<Algorithm>,
    pub(super) decoding: DecodingKey,
    /// Identifies the key material.
    pub(super) digest: Digest,
}

impl Key {
    /// Returns whether this key may have signed a token, judging by its header.
    pub(super) fn fits(&self, token: &Token<'_>) -> bool {
        self.algorithms.contains(&token.algorithm)
            && (self.id.is_none() || token.key_id.is_none() || self.id == token.key_id)
    }

    /// Reads a public signing key of a JWKS, and ignores the members that verification does not need. Returns
    /// `None` for any other kind of key.
    pub(super) fn from_jwk(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk.get(name).and_then(Value::as_str);
        let bytes = |name| {
            let url_safe = text(name)?.trim_end_matches('=').replace('+', "-").replace('/', "_");
            URL_SAFE_NO_PAD.decode(url_safe).ok()
        };
        // Issuers that use Java's `BigInteger` add a leading zero, or drop those of a coordinate.
        let integer = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>());
        let point = |size: usize| {
            let pad = |value: Vec<u8>| Some([vec![0; size.checked_sub(value.len())?], value].concat());
            let uncompressed = [vec![4], pad(integer("x")?)?, pad(integer("y")?)?].concat();
            Some((DecodingKey::from_ec_der(&uncompressed), uncompressed))
        };
        if text("use").is_some_and(|usage| usage != "sig") || has_other_operations(jwk) {
            return None;
        }
        let (mut algorithms, (decoding, material)) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let n = integer("n").filter(|n| RSA_BYTES.contains(&n.len()))?;
                let e = integer("e")?;
                let decoding = DecodingKey::from_rsa_raw_components(&n, &e);
                (AlgorithmFamily::Rsa.algorithms().to_vec(), (decoding, [n, e].concat()))
            }
            ("EC", Some("P-256")) => (vec![Algorithm::ES256], point(32)?),
            ("EC", Some("P-384")) => (vec![Algorithm::ES384], point(48)?),
            ("OKP", Some("Ed25519")) => {
                let x = bytes("x")?;
                (vec![Algorithm::EdDSA], (DecodingKey::from_ed_der(&x), x))
            }
            // A symmetric key in a public document would let everyone sign.
            _ => return None,
        };
        if let Some(declared) = text("alg") {
            let declared = algorithm_named(declared)?;
            algorithms.retain(|algorithm| *algorithm == declared);
        }
        let id = jwk.get("kid").filter(|id| !id.is_null()).map(key_id);
        Some(Self { id, algorithms, decoding, digest: digest(material) })
    }
}

/// Returns whether a key's `key_ops` exclude signatures. Some issuers send an empty list, or that of the
/// private key.
pub(super) fn has_other_operations(jwk: &Value) -> bool {
    let is_other = |operation: &Value| operation != "verify" && operation != "sign";
    jwk["key_ops"].as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_other))
}

pub(super) fn parse_algorithm(name: &str) -> Result<Algorithm, String> {
    name.to_ascii_uppercase().replace("EDDSA", "EdDSA").parse().map_err(|_| format!("expected {ALGORITHMS}"))
}

/// Reads the shared secret of the key at `path`.
pub(super) fn read_hmac_secret(
    key: &JwtKeySection,
    path: &str,
    origins: &Origins,
) -> Result<String, ConfigError> {
    let secret =
        read_secret(&key.secret.0, key.secret_file.as_deref(), &format!("{path}.secret_file"), origins)?;
    if secret.len() < SECRET_BYTES_MIN {
        let detail = format!("must have at least {SECRET_BYTES_MIN} bytes");
        return Err(origins.error(&format!("{path}.secret"), "***", detail));
    }
    Ok(secret)
}

/// Reads the configured keys.
pub(super) fn load(section: &JwtSection, origins: &Origins) -> Result<Vec<Arc<Key>>, ConfigError> {
    if section.keys.len() > KEYS_MAX {
        return Err(origins.error("auth.jwt.keys", "[..]", format!("must have at most {KEYS_MAX} keys")));
    }
    let keys = section.keys.iter().enumerate();
    keys.map(|(index, key)| load_key(key, &format!("auth.jwt.keys[{index}]"), origins).map(Arc::new))
        .collect()
}

fn load_key(section: &JwtKeySection, path: &str, origins: &Origins) -> Result<Key, ConfigError> {
    let error =
        |key: &str, value: String, detail: &str| origins.error(&format!("{path}.{key}"), value, detail);
    let invalid_algorithm = |detail: &str| error("algorithm", format!("{:?}", section.algorithm), detail);
    let algorithm = parse_algorithm(&section.algorithm).map_err(|detail| invalid_algorithm(&detail))?;
    let name = format!("{algorithm:?}");
    let secrets = usize::from(!section.secret.is_empty()) + usize::from(section.secret_file.is_some());

    let (material, decoding) = match (algorithm.family(), &section.public_key_file, secrets) {
        (AlgorithmFamily::Hmac, None, 1) => {
            let secret = read_hmac_secret(section, path, origins)?;
            let decoding = DecodingKey::from_secret(secret.as_bytes());
            (secret, decoding)
        }
        (AlgorithmFamily::Hmac, ..) => {
            return Err(invalid_algorithm("needs either secret or secret_file, and no public_key_file"));
        }
        (family, Some(file), 0) => {
            let invalid = |detail: &str| error("public_key_file", format!("{file:?}"), detail);
            let pem = read_text(file).map_err(|e| invalid(&format!("cannot be read: {e}")))?;
            if pem.contains("PRIVATE KEY") {
                return Err(invalid(
                    "holds a private key; extract the public one with `openssl pkey -pubout`",
                ));
            }
            let decoding = match family {
                AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(pem.as_bytes()),
                AlgorithmFamily::Ec => DecodingKey::from_ec_pem(pem.as_bytes()),
                _ => DecodingKey::from_ed_pem(pem.as_bytes()),
            };
            let decoding =
                decoding.map_err(|_| invalid(&format!("is not a PEM-encoded public key for {name}")))?;
            // The sizes are those of a compressed and an uncompressed point.
            match (algorithm, decoding.as_bytes().len()) {
                (Algorithm::ES256, 33 | 65) | (Algorithm::ES384, 49 | 97) => {}
                (Algorithm::ES256 | Algorithm::ES384, _) => {
                    return Err(invalid(&format!(
                        "has the wrong curve for {name}; use ES256 with a P-256 key, or ES384 with a P-384 key"
                    )));
                }
                _ => {}
            }
            (pem, decoding)
        }
        _ => return Err(invalid_algorithm("needs public_key_file, and no secret")),
    };
    let digest = digest(json!([name, material.trim()]).to_string());
    Ok(Key { id: section.id.clone(), algorithms: vec![algorithm], decoding, digest })
}
