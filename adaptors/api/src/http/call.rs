//! Request-reply over the broker.
//!
//! A responder on any protocol publishes to the queue in `replyto`, with the request's `emcorrelationid`.

use std::time::Duration;

use axum::http::HeaderMap;
use framegate_broker::{
    Answer, BrokerError, Connection, ConsumerId, Delivery, Effect, Name, Outbox, Publish, Reply, Request,
    RequestId,
};
use framegate_frame::names::{EMCORRELATIONID, REPLYTO};
use framegate_frame::{FrameError, Limits};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::http::client::Client;

const REPLIES: ConsumerId = ConsumerId(1);

/// The reason a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The broker rejected the request or is shutting down.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// Adding the reply attributes exceeded a frame limit.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// No reply arrived in time.
    #[error("no reply within {} ms", wait.as_millis())]
    Unanswered {
        /// The timeout.
        wait: Duration,
    },
}

/// Parses the timeout in a header such as `Prefer: wait=30`.
#[must_use]
pub fn preferred_wait(headers: &HeaderMap) -> Option<Duration> {
    let preferences = headers.get_all("prefer").iter().filter_map(|header| header.to_str().ok());
    preferences
        .flat_map(|text| text.split([',', ';']))
        .filter_map(|preference| preference.split_once('='))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))
        .and_then(|(_, seconds)| seconds.trim().parse().ok())
        .map(Duration::from_secs)
}

/// A temporary reply queue. Dropping it deletes the queue, and later replies are discarded.
pub struct Call {
    connection: Connection,
    outbox: Outbox,
    reply_to: Name,
}

impl Call {
    /// Creates a reply queue whose name starts with `prefix`.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn open(client: &Client, label: &str, prefix: &'static str) -> Result<Self, BrokerError> {
        let (connection, mut outbox) = client.connect(label)?;
        let request = Request::Mailbox { consumer: REPLIES, prefix };
        connection.submit(vec![(RequestId(1), request)]).await?;
        loop {
            for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
                if let Effect::Reply(RequestId(1), result) = effect {
                    return match result? {
                        Reply::Queue(queue) => Ok(Self { connection, outbox, reply_to: queue.name }),
                        _ => Err(BrokerError::Stopping),
                    };
                }
            }
        }
    }

    /// Returns the name of the reply queue.
    #[must_use]
    pub fn reply_to(&self) -> &Name {
        &self.reply_to
    }

    /// Publishes the request and waits up to `wait` for its reply. The request expires after the same time.
    ///
    /// # Errors
    /// Fails if the publish is rejected, the wait times out or the server stops.
    pub async fn send(
        mut self,
        publish: Publish,
        correlation: &str,
        wait: Duration,
        mut stopping: watch::Receiver<bool>,
    ) -> Result<Delivery, CallError> {
        let attributes = [(EMCORRELATIONID, Some(correlation)), (REPLYTO, Some(self.reply_to.as_str()))];
        let frame = publish.frame.with_attributes(&attributes, &Limits::GATEWAY.public())?;
        let ttl_ms = u64::try_from(wait.as_millis()).ok();
        let publish = Publish { frame, answer: Answer::Reply, ttl_ms, ..publish };
        self.connection.submit(vec![(RequestId(2), Request::Publish(publish))]).await?;
        tokio::select! {
            result = timeout(wait, self.reply(correlation)) => match result {
                Ok(reply) => Ok(reply?),
                Err(_) => Err(CallError::Unanswered { wait }),
            },
            Ok(_) = stopping.wait_for(|stopping| *stopping) => Err(BrokerError::Stopping.into()),
        }
    }

    /// Waits for the reply, or for the rejection of the publish.
    async fn reply(&mut self, correlation: &str) -> Result<Delivery, BrokerError> {
        loop {
            for effect in self.outbox.recv().await.ok_or(BrokerError::Stopping)? {
                match effect {
                    Effect::Reply(RequestId(2), Err(error)) => return Err(error),
                    Effect::Delivery(delivery)
                        if delivery.frame.attr(EMCORRELATIONID) == Some(correlation) =>
                    {
                        return Ok(delivery);
                    }
                    _ => {}
                }
            }
        }
    }
}
