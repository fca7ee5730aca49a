//! Verifies the signatures with which an app's backend authorizes subscriptions and API requests.

use aws_lc_rs::hmac;
use data_encoding::HEXLOWER_PERMISSIVE;
use framegate_adaptor_api::axum::http::Method;
use framegate_adaptor_api::http::Query;
use md5::{Digest as _, Md5};
use percent_encoding::percent_decode_str;

use crate::limits::CLOCK_SKEW_MAX;

/// An app's key and secret.
pub(crate) struct Verifier {
    key: String,
    secret: hmac::Key,
}

impl Verifier {
    pub(crate) fn new(key: &str, secret: &str) -> Self {
        Self { key: key.to_owned(), secret: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()) }
    }

    /// Checks a client's `auth`, which is `KEY:SIGNATURE`.
    pub(crate) fn check_auth(&self, auth: &str, text: &str) -> Result<(), &'static str> {
        match auth.split_once(':') {
            None => Err("auth is missing, or is not KEY:SIGNATURE"),
            Some((key, _)) if key != self.key => Err("auth does not start with the app's key"),
            Some((_, signature)) if self.is_signed(text, signature) => Ok(()),
            Some(_) => Err("the signature in auth is invalid; check the app's secret"),
        }
    }

    /// Checks an API request before its body is read. [`check_body`] must follow.
    pub(crate) fn check_request(
        &self,
        method: &Method,
        path: &str,
        query: &Query,
        now_s: u64,
    ) -> Result<(), String> {
        if query.get("auth_key") != Some(self.key.as_str()) {
            return Err("auth_key is missing, or is not the app's key".to_owned());
        }
        let timestamp = query.get("auth_timestamp").unwrap_or_default();
        let skew_s = CLOCK_SKEW_MAX.as_secs();
        if !timestamp.parse::<u64>().is_ok_and(|time_s| time_s.abs_diff(now_s) <= skew_s) {
            return Err(format!(
                "auth_timestamp '{timestamp:.40}' is not within {skew_s} seconds of the server's time, {now_s}"
            ));
        }
        let signed = query.iter().filter(|(name, _)| *name != "auth_signature");
        let mut pairs: Vec<_> = signed.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        pairs.sort_unstable();
        let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let parameters = pairs.join("&");
        let signature = query.get("auth_signature").unwrap_or_default();
        let is_signed = |path: &str| self.is_signed(&format!("{method}\n{path}\n{parameters}"), signature);
        // A library may sign the path before its HTTP client escapes it.
        if is_signed(path) || is_signed(&percent_decode_str(path).decode_utf8_lossy()) {
            return Ok(());
        }
        Err("auth_signature is invalid; check the app's secret, and that no proxy changes the path"
            .to_owned())
    }

    fn is_signed(&self, text: &str, signature: &str) -> bool {
        decode_hex(signature).is_some_and(|tag| hmac::verify(&self.secret, text.as_bytes(), &tag).is_ok())
    }
}

/// Checks that `body` is the one whose digest the request has signed.
pub(crate) fn check_body(query: &Query, body: &[u8]) -> Result<(), &'static str> {
    match query.get("body_md5") {
        None if body.is_empty() => Ok(()),
        Some(digest) if decode_hex(digest) == Some(Md5::digest(body).to_vec()) => Ok(()),
        _ => Err("body_md5 is missing, or does not match the body"),
    }
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}
