//! Delivers push notifications in order and at least once.
//!
//! The position of each configuration is stored with its task, so delivery resumes after a restart.
//!
//! A notification that gets no response, or the status 408, 425, 429 or 5xx, is attempted 8 times over about
//! 2 minutes.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, header};
use bytes::Bytes;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::webhook::{Attempt, Endpoint, Payload, RetryPolicy, Signature, Verdict};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::Gateway;
use crate::document;
use crate::limits::{PUSH_ATTEMPTS_MAX, PUSH_CHECK_INTERVAL, RETRY_AFTER_MAX, RETRY_DELAY};
use crate::model::{Version, View, task_to_v03};
use crate::tasks::{EventBody, LogItem, PushConfig};

/// Delivers notifications until the task ends, the configuration is deleted or the server stops.
pub(super) fn spawn(gateway: &Arc<Gateway>, key: String, name: String) {
    let gateway = Arc::clone(gateway);
    let mut stopping = gateway.http.stopping.clone();
    task::spawn(async move {
        let Some(task) = gateway.tasks.snapshot(&key, View::SUMMARY) else { return };
        let Some(push) = task.record.push.iter().find(|push| push.name == name) else { return };
        let access = gateway.task_access(&task.record, push);
        drop(task);
        let removed = async {
            while gateway.tasks.push_config(&key, &name).is_some() || access.is_granted() {
                sleep(PUSH_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = access.run(|| run(&gateway, &key, &name)) => {}
            // A suspended delivery would otherwise outlive its configuration.
            () = removed => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    });
}

async fn run(gateway: &Gateway, key: &str, name: &str) {
    let Some((push, mut events)) = gateway.tasks.push_config(key, name) else { return };
    let sink = match gateway.settings.sink(push.config["url"].as_str().unwrap_or_default()) {
        Ok(sink) => sink,
        Err(error) => {
            tracing::warn!(%error, "push notification URL is not allowed by the current settings");
            return;
        }
    };
    let url = sink.to_string();
    let endpoint = Endpoint::new(gateway.push_client.clone(), sink).with_headers(headers(gateway, &push));
    let signature = push.secret().map_or(Signature::None, |secret| Signature::Standard(vec![secret]));
    let policy = retry_policy();
    let is_active = || gateway.tasks.push_config(key, name).is_some();
    let count = |attempt: &Attempt| match attempt.verdict {
        Verdict::Delivered => gateway.counters.pushed.increment(),
        _ => gateway.counters.failed_pushes.increment(),
    };
    while is_active() {
        let Ok(item) = timeout(PUSH_CHECK_INTERVAL, events.next()).await else { continue };
        let next = events.position();
        if let Some(body) = body(gateway, key, push.version, &item) {
            let payload = Payload::new(HeaderMap::new(), body).with_id(format!("{name}-{next}"));
            let verdict = endpoint.deliver(&payload, &signature, &policy, is_active, count).await;
            if verdict == Some(Verdict::Retry) {
                tracing::warn!(url, "dropping push notification after the last attempt");
            }
        }
        let Ok(is_finished) = gateway.tasks.modify(key, |task| task.advance_push(name, next)) else { return };
        if is_finished || matches!(item, LogItem::Event(event) if event.last) {
            // If this fails, a restart only repeats some notifications.
            let _ = gateway.store.save_task(key).await;
        }
        if is_finished {
            return;
        }
    }
}

fn retry_policy() -> RetryPolicy {
    let classify = |status| match status {
        ..300 => Verdict::Delivered,
        408 | 425 | 429 | 500.. => Verdict::Retry,
        _ => Verdict::Reject,
    };
    RetryPolicy::new(classify)
        .delays((0..PUSH_ATTEMPTS_MAX).map(|attempt| RETRY_DELAY * (1 << attempt)))
        .attempts_max(PUSH_ATTEMPTS_MAX)
        .retry_after(|_| true, RETRY_AFTER_MAX)
}

/// Builds the body of a notification. A 1.0 receiver gets each event. A 0.3 receiver, or one that has missed
/// events, gets the whole task.
fn body(gateway: &Gateway, key: &str, version: Version, item: &LogItem) -> Option<Bytes> {
    if let LogItem::Event(event) = item
        && (version == Version::V1 || !matches!(event.body, EventBody::Result { .. }))
    {
        return event.result(version);
    }
    let mut record = gateway.tasks.snapshot(key, View::FULL)?.record;
    let result = if version == Version::V1 {
        record.into_result()
    } else {
        task_to_v03(&mut record.task);
        record.task
    };
    Some(document::to_string(&result).into())
}

fn headers(gateway: &Gateway, push: &PushConfig) -> HeaderMap {
    let member = |pointer: &str| push.config.pointer(pointer).and_then(Value::as_str);
    let content_type = if push.version == Version::V1 { "application/a2a+json" } else { "application/json" };
    let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(content_type))]);
    let mut insert = |name: &'static str, option, value: &str| match HeaderValue::from_str(value) {
        Ok(value) => drop(headers.insert(name, value)),
        Err(_) => gateway.warn_ignored(option, "it is not a valid header value"),
    };
    if let Some(token) = member("/token") {
        insert("x-a2a-notification-token", "token", token);
    }
    if push.secret().is_none() {
        match (member("/authentication/scheme"), member("/authentication/credentials")) {
            (Some(scheme), Some(credentials)) => {
                insert("authorization", "authentication", &format!("{scheme} {credentials}"));
            }
            (None, None) => {}
            _ => gateway.warn_ignored("authentication", "it needs both a scheme and credentials"),
        }
    }
    headers
}
