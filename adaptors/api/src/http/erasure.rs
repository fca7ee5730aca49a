//! Erases the topics of a pattern for an HTTP request.

use std::time::Duration;

use framegate_broker::internal::Erased;
use framegate_broker::{BrokerError, Name};

use super::client::Client;
use super::timeout::extend_timeout;
use crate::task;

/// How much longer than other requests an erasure may take. After that, it goes on without a reply.
const ERASURE_WAIT: Duration = Duration::from_secs(600);
/// The pause between two slices, in which other clients have the shard and the disk to themselves.
const PAUSE: Duration = Duration::from_millis(1);

/// Erases and deletes the topics that match a pattern, and returns once that is durable. Once it has begun, it
/// continues and is logged even if the request is cancelled.
///
/// # Errors
/// The broker's error, or `Invalid` if an engine stores a matching topic. The other topics are then erased.
pub async fn erase_topics(client: &Client, pattern: &str) -> Result<Erased, BrokerError> {
    let pattern = Name::topic_or_pattern(pattern)?;
    if pattern.ends_with('.') {
        let reason = "ends with a dot; in a URL, write the wildcard # as %23";
        return Err(BrokerError::Invalid { what: "pattern", value: pattern.to_string(), reason });
    }
    extend_timeout(ERASURE_WAIT);
    let Client { broker, principal, vhost } = client.clone();
    let mut eraser = broker.topic_eraser(&principal, &vhost, &pattern).await?;
    let erased = task::run(async move {
        let user = principal.name().as_str();
        let vhost = vhost.as_str();
        let object = pattern.as_str();
        // A crash can end the erasure before the second line.
        tracing::info!(user, vhost, pattern = object, "erasing topics");
        loop {
            if let Some(erased @ Erased { topics, events, .. }) = eraser.advance().await? {
                tracing::info!(
                    user,
                    action = "erase topics",
                    vhost,
                    object,
                    topics,
                    events,
                    "administrative change"
                );
                return Ok::<_, BrokerError>(erased);
            }
            tokio::time::sleep(PAUSE).await;
        }
    });
    match erased.await.map_err(|_| BrokerError::Stopping)?? {
        Erased { engine_topic: Some(topic), .. } => {
            let reason =
                "is stored in an external engine, so remove its events there; the other topics were erased";
            Err(BrokerError::Invalid { what: "topic", value: topic.to_string(), reason })
        }
        erased => Ok(erased),
    }
}
