//! Posts what becomes of a task to a client's URL: each event in order, again until it is taken or not wanted. Where it stands is kept
//! with the task, so that after a restart nothing is left out; what was posted last may come twice.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::post::{Idle, Sink, sign};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::gateway::Gateway;
use crate::clock::now_ms;
use crate::courier::requested_delay;
use crate::desk::{Body, Item, Push};
use crate::document;
use crate::limits::{AGAIN, POST_TIME, POSTS_MAX, PUSH_LOOK};
use crate::metrics::{COUNTERS, Counters};
use crate::shape::{Version, task_down};

impl Gateway {
    /// Begins to post by a configuration. Ends with the task or the configuration.
    pub(crate) fn notify(self: &Arc<Self>, key: &str, name: &str) {
        let (gateway, key, name) = (Arc::clone(self), key.to_owned(), name.to_owned());
        let mut stopping = self.http.stopping.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = gateway.post_all(&key, &name) => {}
                _ = async { drop(stopping.wait_for(|stopping| *stopping).await) } => {}
            }
        });
    }

    async fn post_all(&self, key: &str, name: &str) {
        let idle = Idle::default();
        while let Some((push, mut follow)) = self.desk.pushing(key, name) {
            // whether the configuration is still there is looked at again now and then
            let Ok(item) = timeout(PUSH_LOOK, follow.next()).await else { continue };
            let (body, last) = match item {
                Item::Event(event) => {
                    let body = match &event.body {
                        Body::Result { .. } if push.version == Version::V1 => event.result(Version::V1),
                        Body::Result { .. } => self.task(key),
                        Body::Error(_) | Body::End => None,
                    };
                    (body, event.last)
                }
                Item::Gone => (self.whole(key, push.version), false),
            };
            let next = follow.position();
            if let Some(body) = body {
                self.post(key, &push, next, body, &idle).await;
            }
            let pushed = self.desk.change(key, |record| {
                if let Some(push) = record.push.iter_mut().find(|push| push.name == name) {
                    push.next = next;
                }
                Ok(record.is_over() && next >= record.next)
            });
            let Ok(is_over) = pushed else { return };
            if last || is_over {
                // without a keeper the server is stopping
                let _ = self.keep(key, Vec::new()).await;
            }
            if is_over {
                return;
            }
        }
    }

    /// The task as 0.3 receivers get it.
    fn task(&self, key: &str) -> Option<Bytes> {
        let mut task = self.desk.look(key)?.record.task;
        task_down(&mut task);
        Some(Bytes::from(document::to_string(&task)))
    }

    fn whole(&self, key: &str, version: Version) -> Option<Bytes> {
        match version {
            Version::V1 => Some(Bytes::from(document::to_string(&self.desk.look(key)?.record.result()))),
            Version::V03 => self.task(key),
        }
    }

    /// Posts what stands before event `next`, unless the configuration is deleted meanwhile.
    async fn post(&self, key: &str, push: &Push, next: u64, body: Bytes, idle: &Idle) {
        let Some((sink, mut headers)) = self.target(push) else { return };
        for attempt in 0..POSTS_MAX {
            if self.desk.pushing(key, &push.name).is_none() {
                return;
            }
            if let Some(secret) = push.secret() {
                sign(&mut headers, [&secret], &format!("{}-{next}", push.name), now_ms() / 1000, &body);
            }
            let sent = self.sender.send(&sink, Method::POST, &headers, body.clone(), idle);
            let answer = timeout(POST_TIME, sent).await.ok().and_then(Result::ok);
            let status = answer.as_ref().map_or(503, |answer| answer.status);
            let requested = answer.as_ref().map(requested_delay).unwrap_or_default();
            if let Some(answer) = answer {
                answer.finish(idle).await;
            }
            let counter = if status < 300 { &COUNTERS.pushed } else { &COUNTERS.failed_pushes };
            Counters::add(counter, 1);
            if !matches!(status, 408 | 425 | 429 | 500..) {
                return;
            }
            sleep(AGAIN.saturating_mul(1 << attempt).max(requested)).await;
        }
        tracing::warn!(url = %sink, "a receiver of push notifications does not answer; an event is given up");
    }

    /// Where to, and with which headers. None: the settings of now forbid it.
    fn target(&self, push: &Push) -> Option<(Sink, HeaderMap)> {
        let text = |pointer: &str| push.config.pointer(pointer).and_then(Value::as_str);
        let sink = self.settings.sink(text("/url")?).ok()?;
        let kind = if push.version == Version::V1 { "application/a2a+json" } else { "application/json" };
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        if let Some(token) = text("/token").and_then(|token| HeaderValue::from_str(token).ok()) {
            headers.insert("x-a2a-notification-token", token);
        }
        if let (Some(scheme), Some(credentials)) =
            (text("/authentication/scheme"), text("/authentication/credentials"))
            && push.secret().is_none()
            && let Ok(value) = HeaderValue::from_str(&format!("{scheme} {credentials}"))
        {
            headers.insert(header::AUTHORIZATION, value);
        }
        Some((sink, headers))
    }
}
