//! One event to one receiver: body, signature, three attempts.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::post::{Idle, SendError, Sender, Sink};
use framegate_broker::{JobEvent, JobEventKind};
use serde_json::json;
use tokio::time::sleep;

use super::{Hook, status};
use crate::adaptor::data_of;
use crate::clock::now_ms;
use crate::codec::{json_text, whole};
use crate::limits::{HOOK_ATTEMPTS_MAX, HOOK_PAUSE, JSON_BYTES_MAX};
use crate::news::{Audience, Hub};

const EVENT: HeaderName = HeaderName::from_static("x-webhook-event");
const TIMESTAMP: HeaderName = HeaderName::from_static("x-webhook-timestamp");
const SIGNATURE: HeaderName = HeaderName::from_static("x-webhook-signature");

/// What is posted of an event.
pub(super) struct Notice {
    /// As web hooks name it.
    pub(super) event: &'static str,
    at_ms: u64,
    pub(super) body: Bytes,
}

impl Notice {
    /// None: web hooks do not hear of it.
    pub(super) fn of(event: &JobEvent) -> Option<Self> {
        let value = |bytes: &[u8]| whole(bytes).and_then(|found| json_text(found.raw, JSON_BYTES_MAX));
        let mut more = Vec::new();
        let mut put = |name: &'static str, value: Option<String>| {
            more.extend(value.map(|value| (name, value)));
        };
        let name = match &event.kind {
            JobEventKind::Pushed => "job.pushed",
            JobEventKind::Pulled => "job.started",
            JobEventKind::Completed(result) => {
                put("data", result.as_deref().and_then(value));
                "job.completed"
            }
            JobEventKind::Failed { error, .. } => {
                put("data", event.frame.as_ref().and_then(|frame| value(&data_of(frame))));
                put("error", error.as_deref().map(|error| json!(error).to_string()));
                "job.failed"
            }
            JobEventKind::Progress(progress, _) => {
                put("progress", Some(json!(progress).to_string()));
                "job.progress"
            }
            _ => return None,
        };
        let id = event.id.as_deref().unwrap_or_default();
        let mut body =
            json!({"event": name, "timestamp": event.at_ms, "jobId": id, "queue": event.queue.as_str()})
                .to_string();
        // Appended as text, because a JSON tree of job data takes many times its size.
        for (name, value) in more {
            body.pop();
            body.extend([",\"", name, "\":", &value, "}"]);
        }
        Some(Self { event: name, at_ms: event.at_ms, body: Bytes::from(body) })
    }

    fn headers(&self, secret: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(EVENT, HeaderValue::from_static(self.event));
        headers.insert(TIMESTAMP, HeaderValue::from(self.at_ms));
        let signature = secret.and_then(|secret| HeaderValue::try_from(signature(secret, &self.body)).ok());
        headers.extend(signature.map(|signature| (SIGNATURE, signature)));
        headers
    }
}

/// HMAC-SHA256 of a body in lower-case hexadecimal digits.
fn signature(secret: &str, body: &[u8]) -> String {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, secret.as_bytes());
    aws_lc_rs::hmac::sign(&key, body).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What requests to one receiver have in common.
pub(super) struct Receiver {
    pub(super) hook: Hook,
    pub(super) sink: Sink,
    pub(super) sender: Arc<Sender>,
    pub(super) idle: Idle,
    pub(super) hub: Arc<Hub>,
}

impl Receiver {
    /// Sends, three times at most, and notes what became of it.
    pub(super) async fn deliver(&self, notice: &Notice) {
        let headers = notice.headers(self.hook.secret.as_deref());
        for attempt in 1..=HOOK_ATTEMPTS_MAX {
            match self.post(&headers, notice.body.clone()).await {
                Ok(200..=299) => {
                    self.tell("webhook:fired", notice);
                    return status::note(&self.hook.id, Some(now_ms()));
                }
                Ok(status) => tracing::debug!(url = self.hook.url, status, "a web hook was not taken"),
                Err(error) => tracing::debug!(url = self.hook.url, %error, "a web hook was not sent"),
            }
            if attempt < HOOK_ATTEMPTS_MAX {
                sleep(HOOK_PAUSE * attempt).await;
            }
        }
        tracing::warn!(url = self.hook.url, event = notice.event, "a web hook was given up");
        status::note(&self.hook.id, None);
        self.tell("webhook:failed", notice);
    }

    fn tell(&self, name: &'static str, notice: &Notice) {
        let hook = &self.hook;
        if self.hub.is_on() {
            let data = json!({"webhookId": hook.id, "url": hook.url, "event": notice.event});
            self.hub.tell_to(Audience::Webhook(Box::new(hook.clone())), name, data);
        }
    }

    async fn post(&self, headers: &HeaderMap, body: Bytes) -> Result<u16, SendError> {
        let answer = self.sender.send(&self.sink, Method::POST, headers, body, &self.idle).await?;
        let status = answer.status;
        answer.finish(&self.idle).await;
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use framegate_broker::Name;

    fn event(kind: JobEventKind) -> JobEvent {
        let (queue, id) = (Name::from_static("mails"), Some(Arc::from("j1")));
        JobEvent { number: 1, kind, queue, id, at_ms: 1_700_000_000_000, frame: None }
    }

    #[test]
    fn body_says_what_happened() {
        let result = Some(Bytes::from_static(b"\x81\xA2ok\xC3"));
        let notice = Notice::of(&event(JobEventKind::Completed(result))).unwrap();
        let body: serde_json::Value = serde_json::from_slice(&notice.body).unwrap();
        let expected = json!({"event": "job.completed", "timestamp": 1_700_000_000_000_u64, "jobId": "j1", "queue": "mails", "data": {"ok": true}});
        assert_eq!(body, expected);
        assert!(Notice::of(&event(JobEventKind::Paused)).is_none());
    }

    #[test]
    fn signature_is_that_of_rfc_4231() {
        let text = signature("Jefe", b"what do ya want for nothing?");
        assert_eq!(text, "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843");
        let notice = Notice::of(&event(JobEventKind::Pushed)).unwrap();
        assert!(notice.headers(None).get(SIGNATURE).is_none());
        assert_eq!(notice.headers(Some("s")).get(SIGNATURE).unwrap().len(), 64);
    }
}
