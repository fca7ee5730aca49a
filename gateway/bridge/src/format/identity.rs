//! The header `framegate-signature`, which carries the publisher's identity through an engine.
//!
//! Any client of the engine can write `framegateuser`, so a reader takes the user only from this header. It is
//! the base64 of an HMAC-SHA256 followed by the user. The HMAC covers the whole record, and its key is stored
//! with the vhost.

use std::time::Duration;

use aws_lc_rs::{constant_time, hmac, rand};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_broker::{Broker, Name};
use framegate_engine::Record;

use super::headers::SIGNATURE;

const NAMESPACE: &str = "framegate.signing";
const KEY: &str = "records";
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 32;
/// How long a start waits for a new key to be stored. A full disk must not prevent the start.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Signs and verifies the records of one vhost.
pub(super) struct Signer(hmac::Key);

impl Signer {
    pub(super) fn new(secret: &[u8]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Reads the vhost's key, and creates it if there is none.
    pub(super) async fn load(broker: &Broker, vhost: &Name) -> Result<Self, String> {
        let store = broker.kv_store(vhost, NAMESPACE);
        if let Some(secret) = store.get(KEY).await.map_err(|error| error.to_string())? {
            return Ok(Self::new(&secret));
        }
        let mut secret = [0; KEY_BYTES];
        rand::fill(&mut secret).map_err(|_| "the system has no random numbers")?;
        let stored = tokio::time::timeout(STORE_TIMEOUT, store.put(KEY, &secret)).await;
        stored.map_err(|_| "the store did not accept the key")?.map_err(|error| error.to_string())?;
        Ok(Self::new(&secret))
    }

    /// Adds the signature to a record that is otherwise complete.
    pub(super) fn sign(&self, topic: &str, user: &str, record: &mut Record) {
        let signed = [self.tag(topic, user.as_bytes(), record).as_ref(), user.as_bytes()].concat();
        record.headers.push((SIGNATURE.to_owned(), STANDARD.encode(signed).into()));
    }

    /// Returns the user of a record that was signed with this key for `topic`, and has not changed since.
    pub(super) fn verify(&self, topic: &str, record: &Record) -> Option<String> {
        let signed = STANDARD.decode(record.header(SIGNATURE)?).ok()?;
        let (tag, user) = signed.split_at_checked(TAG_BYTES)?;
        constant_time::verify_slices_are_equal(tag, self.tag(topic, user, record).as_ref()).ok()?;
        String::from_utf8(user.to_vec()).ok()
    }

    fn tag(&self, topic: &str, user: &[u8], record: &Record) -> hmac::Tag {
        // An engine may reorder headers.
        let mut headers: Vec<&(String, Bytes)> =
            record.headers.iter().filter(|(name, _)| name != SIGNATURE).collect();
        headers.sort();
        let mut context = hmac::Context::with_key(&self.0);
        let mut add = |part: &[u8]| {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        };
        add(topic.as_bytes());
        add(user);
        add(record.key.as_deref().unwrap_or_default());
        add(record.value.as_deref().unwrap_or_default());
        for (name, value) in headers {
            add(name.as_bytes());
            add(value);
        }
        context.sign()
    }
}
