//! A protocol's own channel between a mirror and the shard's owner, and the encoding of its messages.
//!
//! A channel message is a sequence of JSON values.

use bytes::Bytes;
use framegate_broker::mirror::Channel;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::state::ServerState;
use crate::http::client::HttpContext;

/// The size at which a channel message is complete.
const BATCH_BYTES: usize = 64 * 1024;

/// The two ends of a channel that a protocol's sessions need in order to run on a mirror.
///
/// A mirror opens the channel to each owner in turn. Either future is dropped when the link ends.
pub struct MirrorChannel {
    /// The name of the call that opens the channel. It ends with the version of the messages.
    pub service: &'static str,
    /// Runs the mirror's end, with the mirror's state.
    pub run: fn(&ServerState, Channel) -> BoxFuture<'_, ()>,
    /// Runs the owner's end, with the shard's context.
    pub serve: fn(&HttpContext, Channel) -> BoxFuture<'_, ()>,
    /// Called instead of `run` if the owner lacks the channel. New clients are then forwarded to the owner.
    pub decline: fn(&ServerState),
}

/// Sends values in order. Returns `None` if the channel has ended.
pub async fn send_values<T: Serialize>(outgoing: &mpsc::Sender<Bytes>, values: Vec<T>) -> Option<()> {
    let mut batch = Vec::new();
    let mut values = values.into_iter();
    while let Some(value) = values.next() {
        serde_json::to_writer(&mut batch, &value).ok()?;
        if batch.len() >= BATCH_BYTES || values.len() == 0 {
            outgoing.send(std::mem::take(&mut batch).into()).await.ok()?;
        }
    }
    Some(())
}

/// Returns the values of the next message, or `None` if the channel has ended or must end. Cancel-safe.
pub async fn receive_values<T: DeserializeOwned>(incoming: &mut mpsc::Receiver<Bytes>) -> Option<Vec<T>> {
    let message = incoming.recv().await?;
    let json = framegate_broker::json::sanitize(&message);
    let values: Result<_, _> = serde_json::Deserializer::from_slice(&json).into_iter().collect();
    // serde's own message may quote a secret from the input.
    values
        .inspect_err(|error| tracing::warn!(byte = error.column(), "malformed message from another gateway"))
        .ok()
}
