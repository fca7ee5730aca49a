//! Posts the events of one subscription. A receiver that hangs holds up nobody else, and of its own events no more than a few.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use bytes::Bytes;
use framegate_adaptor_api::Adaptors;
use framegate_adaptor_api::post::{Answer, Idle, Sender, Sink, retry_after};
use framegate_broker::{
    Broker, BrokerError, Consume, ConsumerId, Define, Delivery, Effect, Lease, Member, Name, Outcome,
    Position, Principal, Request, RequestId, Seq, Settle,
};
use framegate_frame::names;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use serde_json::{Map, Value};
use tokio::time::{sleep, timeout};

use super::event::{self, egress};
use super::form;
use super::hooks::{Hook, Shape};
use crate::limits::{HOOK_ANSWER_BYTES_MAX, HOOK_PAUSE_MAX, HOOK_TIME_MAX, HOOK_WINDOW, LEDGER_AGAIN};

const CONSUMER: ConsumerId = ConsumerId(1);

/// What one subscription is posted with.
pub(crate) struct Worker {
    pub(crate) hook: Arc<Hook>,
    pub(crate) broker: Broker,
    pub(crate) vhost: Name,
    pub(crate) adaptors: Adaptors,
    pub(crate) sender: Arc<Sender>,
}

impl Worker {
    /// Posts until the task is ended or the broker stops.
    pub(crate) async fn run(self) {
        loop {
            match self.session().await {
                Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                Err(error) => {
                    tracing::warn!(url = self.hook.target.url, %error, "a subscriber cannot take its events");
                }
                Ok(()) => {}
            }
            sleep(LEDGER_AGAIN).await;
        }
    }

    /// A membership, until the group or the broker is gone.
    async fn session(&self) -> Result<(), BrokerError> {
        // its rights were looked at when it was made
        let owner = Principal::unrestricted(Name::new(&self.hook.user)?);
        let label = format!("eventmesh hook {}", self.hook.id);
        let (connection, mut outbox) = self.broker.connect(&owner, &self.vhost, &label)?;
        let group = self.hook.group()?;
        // no lease: a request has a time of its own
        let consume = Consume { prefetch: Some(HOOK_WINDOW), ..Consume::new(CONSUMER, group.topic.clone()) };
        let member = Member::of(group.name.clone());
        let define = (RequestId(1), Request::Define(Define::Group(group)));
        connection.submit(vec![define, (RequestId(2), Request::ConsumeGroup(consume, member))]).await?;
        let (idle, mut last) = (Idle::default(), 2);
        let mut posts = FuturesUnordered::new();
        loop {
            let (seqs, outcome) = tokio::select! {
                effects = outbox.recv() => {
                    for effect in effects.ok_or(BrokerError::Stopping)? {
                        match effect {
                            Effect::Delivery(delivery) => {
                                connection.written(delivery.window_bytes());
                                posts.push(self.post(delivery, &idle));
                            }
                            Effect::Reply(RequestId(2), Err(error)) => return Err(error),
                            Effect::Cancelled { .. } => return Ok(()),
                            _ => {}
                        }
                    }
                    continue;
                }
                Some(done) = posts.next(), if !posts.is_empty() => done,
            };
            last += 1;
            let settle = Settle { lease: Lease::Positions(CONSUMER, vec![seqs]), outcome, answer: false };
            connection.submit(vec![(RequestId(last), Request::Settle(settle))]).await?;
        }
    }

    /// Posts one event; gives what becomes of it.
    async fn post(&self, delivery: Delivery, idle: &Idle) -> (Seq, Outcome) {
        let seq = match delivery.position {
            Position::Queue(seq) => seq,
            Position::Topic(_, offset) => Seq(offset.0),
        };
        let Some((headers, body)) = self.request(&delivery) else { return (seq, Outcome::Undeliverable) };
        let Ok(sink) = Sink::parse(&self.hook.target.url, true) else { return (seq, Outcome::Reject) };
        let answered = async {
            let answer = self.sender.send(&sink, Method::POST, &headers, body, idle).await?;
            Ok(self.outcome(answer, idle).await)
        };
        let again = Outcome::Requeue { delay_ms: 0 };
        match timeout(HOOK_TIME_MAX, answered).await {
            Ok(Ok(outcome)) => (seq, outcome),
            Ok(Err(error)) => {
                let error: framegate_adaptor_api::post::SendError = error;
                tracing::debug!(url = self.hook.target.url, %error, "an event could not be posted");
                (seq, again)
            }
            Err(_) => (seq, again),
        }
    }

    /// Head and body; None: it cannot be written.
    fn request(&self, delivery: &Delivery) -> Option<(HeaderMap, Bytes)> {
        let adaptors = &self.adaptors;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().to_string();
        let mut headers = HeaderMap::new();
        let mut set = |name: &'static str, value: &str| {
            let value = HeaderValue::from_str(value).ok()?;
            headers.insert(HeaderName::from_static(name), value);
            Some(())
        };
        let body: Bytes = match &self.hook.shape {
            Shape::Event { secret } => {
                let body = event::write(adaptors, egress(delivery, adaptors.headers())).ok()?;
                set("content-type", "application/cloudevents+json")?;
                set("x-em-timestamp", &now)?;
                set("x-em-delivery-id", &format!("{}-{}", delivery.origin.id, delivery.origin.seq))?;
                if let Some(secret) = secret {
                    set("x-em-signature", &signature(secret, &body))?;
                }
                body
            }
            Shape::Form => {
                set("content-type", "application/x-www-form-urlencoded")?;
                set("code", if self.hook.is_call { "106" } else { "105" })?;
                for (name, value) in
                    [("language", "JAVA"), ("version", "1.0"), ("eventmeshcluster", "framegate")]
                {
                    set(name, value)?;
                }
                self.form(delivery, &now)?.into()
            }
        };
        Some((headers, body))
    }

    fn form(&self, delivery: &Delivery, now: &str) -> Option<String> {
        let frame = &delivery.frame;
        let attribute = |name: &str| frame.attr(name).unwrap_or_default();
        let mut message = bytes::BytesMut::new();
        crate::mesh::put_message(&mut message, egress(delivery, self.adaptors.headers()));
        let message: Map<String, Value> = serde_json::from_slice(&message).ok()?;
        let id = if attribute("bizseqno").is_empty() { attribute(names::ID) } else { attribute("bizseqno") };
        Some(form::write(&[
            ("content", message["body"].as_str()?),
            ("bizseqno", id),
            ("uniqueId", attribute("uniqueid")),
            ("randomNo", now),
            ("topic", &self.hook.topic),
            ("extFields", &message["properties"].to_string()),
        ]))
    }

    /// What the receiver says of an event.
    async fn outcome(&self, mut answer: Answer, idle: &Idle) -> Outcome {
        let again = |delay_ms| Outcome::Requeue { delay_ms };
        let outcome = match answer.status {
            200..=299 if self.hook.shape == Shape::Form => {
                let mut body = Vec::new();
                while let Some(Ok(data)) = answer.data().await {
                    if body.len() + data.len() > HOOK_ANSWER_BYTES_MAX {
                        break;
                    }
                    body.extend_from_slice(&data);
                }
                let said: Value = serde_json::from_slice(&body).unwrap_or_default();
                // 2: again, 5: nobody listens there now
                if matches!(said["retCode"].as_i64(), Some(2 | 5)) { again(0) } else { Outcome::Ack }
            }
            200..=299 => Outcome::Ack,
            // it will never take this one
            410 | 415 => Outcome::Reject,
            429 | 503 => {
                let after =
                    retry_after(&answer.headers, SystemTime::now()).unwrap_or_default().min(HOOK_PAUSE_MAX);
                again(u64::try_from(after.as_millis()).unwrap_or_default())
            }
            _ => again(0),
        };
        answer.finish(idle).await;
        outcome
    }
}

/// Lower-case hex HMAC-SHA256 of a body.
fn signature(secret: &str, body: &[u8]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), body);
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_lower_case_hex() {
        // printf '1|/s|t' | openssl dgst -sha256 -hmac key
        let expected = "88e9c61933d31c68a7d17efec5d7860ca00221950cd05c92344d38d18fa2b386";
        assert_eq!(signature("key", b"1|/s|t"), expected);
    }
}
