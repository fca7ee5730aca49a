//! Entity tags, with which a change names the state of an object that its user has seen.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Returns the quoted entity tag of an object. `state` identifies the object and its settings, without any counter.
#[must_use]
pub fn etag(state: &Value) -> String {
    format!("\"{}\"", URL_SAFE_NO_PAD.encode(&Sha256::digest(state.to_string())[..15]))
}
