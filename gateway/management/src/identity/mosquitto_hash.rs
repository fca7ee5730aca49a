//! The password hashes that `mosquitto_passwd` writes.

use std::num::NonZeroU32;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::pbkdf2;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use sha2::{Digest as _, Sha512};
use subtle::ConstantTimeEq as _;

use super::limits::{ARGON2_MEMORY_KIB_MAX, ARGON2_PASSES_MAX, PBKDF2_ITERATIONS_MAX};

const DIGEST_BYTES: usize = 64;

pub(super) struct MosquittoHash {
    function: Function,
    salt: Vec<u8>,
    digest: [u8; DIGEST_BYTES],
}

enum Function {
    /// `$6$`: SHA-512 of the password and the salt. It is unrelated to the `$6$` of crypt(3).
    Sha512,
    /// `$7$`: PBKDF2 with HMAC-SHA-512, and this many iterations.
    Pbkdf2(NonZeroU32),
    /// Mosquitto's salt has 64 bytes, which is more than the `argon2` crate reads from a PHC string.
    Argon2(Params),
}

impl MosquittoHash {
    /// Returns `None` if the text is malformed, or if its cost exceeds the limits.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.split('$').collect();
        let (function, salt, digest) = match fields[..] {
            ["", "6", salt, digest] => (Function::Sha512, salt, digest),
            ["", "7", iterations, salt, digest] => {
                let iterations = NonZeroU32::new(parse_cost(iterations, PBKDF2_ITERATIONS_MAX)?)?;
                (Function::Pbkdf2(iterations), salt, digest)
            }
            ["", "argon2id", "v=19", costs, salt, digest] => {
                let (memory, passes) = costs.strip_prefix("m=")?.strip_suffix(",p=1")?.split_once(",t=")?;
                let memory = parse_cost(memory, ARGON2_MEMORY_KIB_MAX)?;
                let passes = parse_cost(passes, ARGON2_PASSES_MAX)?;
                (Function::Argon2(Params::new(memory, passes, 1, Some(DIGEST_BYTES)).ok()?), salt, digest)
            }
            _ => return None,
        };
        let decode = |base64: &str| STANDARD_NO_PAD.decode(base64.trim_end_matches('=')).ok();
        Some(Self { function, salt: decode(salt)?, digest: decode(digest)?.try_into().ok()? })
    }

    /// Returns whether `password` is the hashed one. Blocks.
    pub(super) fn verify(self, password: &[u8]) -> bool {
        let Self { function, salt, digest } = self;
        match function {
            Function::Sha512 => {
                let actual = Sha512::new().chain_update(password).chain_update(salt).finalize();
                actual[..].ct_eq(&digest[..]).into()
            }
            Function::Pbkdf2(iterations) => {
                pbkdf2::verify(pbkdf2::PBKDF2_HMAC_SHA512, iterations, &salt, password, &digest).is_ok()
            }
            Function::Argon2(params) => {
                let mut actual = [0_u8; DIGEST_BYTES];
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
                argon2.hash_password_into(password, &salt, &mut actual).is_ok()
                    && bool::from(actual[..].ct_eq(&digest[..]))
            }
        }
    }
}

fn parse_cost(text: &str, max: u32) -> Option<u32> {
    text.parse::<u32>().ok().filter(|cost| *cost <= max)
}
