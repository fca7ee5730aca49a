//! The in-memory log of a subscription's recent delivery attempts.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use framegate_adaptor_api::util::now_ms;
use framegate_broker::lock::LockExt as _;
use serde_json::{Value, json};

use crate::event::format_time;
use crate::limits::WEBHOOK_HISTORY_MAX;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The `webhook-id` header.
    pub(crate) id: String,
    pub(crate) events: usize,
    /// The attempt number of the first event in the request, starting at 1.
    pub(crate) number: u32,
    /// The start of the request, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) duration_ms: u64,
    /// The status code, or an error message.
    pub(crate) response: Result<u16, String>,
    /// One of `delivered`, `retry`, `rejected` and `gone`.
    pub(crate) outcome: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    attempts: Mutex<VecDeque<Attempt>>,
    delivered: AtomicU64,
    /// The time of a paused sender's next attempt in Unix milliseconds, or 0.
    next_attempt_ms: AtomicU64,
}

impl History {
    pub(crate) fn push(&self, attempt: Attempt) {
        if attempt.outcome == "delivered" {
            self.delivered.fetch_add(attempt.events as u64, Ordering::Relaxed);
        }
        let mut attempts = self.attempts.locked();
        if attempts.len() == WEBHOOK_HISTORY_MAX {
            attempts.pop_front();
        }
        attempts.push_back(attempt);
    }

    /// Returns the number of events that the receiver has accepted. The group's acks include filtered events.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    pub(crate) fn set_pause(&self, remaining: Option<Duration>) {
        let at_ms = remaining.map_or(0, |remaining| now_ms().saturating_add(remaining.as_millis() as u64));
        self.next_attempt_ms.store(at_ms, Ordering::Relaxed);
    }

    /// Returns the time of the next attempt if the sender is paused.
    pub(crate) fn next_attempt_ms(&self) -> Option<u64> {
        Some(self.next_attempt_ms.load(Ordering::Relaxed)).filter(|at_ms| *at_ms > now_ms())
    }

    /// Returns why the latest attempt failed, if it did.
    pub(crate) fn last_error(&self) -> Option<String> {
        let attempts = self.attempts.locked();
        let failed = attempts.back().filter(|attempt| attempt.outcome != "delivered")?;
        Some(failed.response.clone().map_or_else(|error| error, |status| format!("HTTP status {status}")))
    }

    /// Returns the attempts, newest first.
    pub(crate) fn json(&self) -> Value {
        let attempts = self.attempts.locked();
        let rendered = attempts.iter().rev().map(|attempt| {
            let mut rendered = json!({
                "id": attempt.id, "events": attempt.events, "attempt": attempt.number, "time": format_time(attempt.at_ms),
                "durationMs": attempt.duration_ms, "outcome": attempt.outcome,
            });
            match &attempt.response {
                Ok(status) => rendered["status"] = (*status).into(),
                Err(error) => rendered["error"] = error.as_str().into(),
            }
            rendered
        });
        Value::Array(rendered.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_recent_attempts_newest_first() {
        let history = History::default();
        for number in 1..=WEBHOOK_HISTORY_MAX as u32 + 5 {
            let response = if number % 2 == 0 { Ok(500) } else { Err("timed out".to_owned()) };
            let id = "m".to_owned();
            let outcome = "retry";
            history.push(Attempt { id, events: 1, number, at_ms: 0, duration_ms: 3, response, outcome });
        }
        let rendered = history.json();
        assert_eq!(rendered.as_array().map(Vec::len), Some(WEBHOOK_HISTORY_MAX));
        let newest = json!({"id": "m", "events": 1, "attempt": 105, "time": "1970-01-01T00:00:00Z", "durationMs": 3,
            "outcome": "retry", "error": "timed out"});
        assert_eq!(rendered[0], newest);
        assert_eq!(rendered[1]["status"], 500);
    }
}
