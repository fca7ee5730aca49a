//! The in-memory log of a subscription's recent delivery attempts.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use framegate_adaptor_api::util::now_ms;
use framegate_broker::lock::LockExt as _;
use serde_json::Value;

use super::attempts::Attempt;
use crate::limits::{WEBHOOK_HISTORIES_MAX, WEBHOOK_HISTORY_MAX};

/// The length at which an event's id is cut off, so that a publisher cannot make the histories large.
const EVENT_ID_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct History {
    attempts: Mutex<VecDeque<Attempt>>,
    delivered: AtomicU64,
    /// The time of a paused sender's next attempt in Unix milliseconds, or 0.
    next_attempt_ms: AtomicU64,
}

/// The histories of a vhost that have more than one attempt, in the order in which they got their second.
#[derive(Default)]
pub(super) struct Histories(Mutex<VecDeque<Weak<History>>>);

impl Histories {
    /// Adds an attempt to a history. If too many are long, the first of them keeps only its last attempt.
    pub(super) fn push(&self, history: &Arc<History>, attempt: Attempt) {
        if history.push(attempt) != 2 {
            return;
        }
        let mut long = self.0.locked();
        long.push_back(Arc::downgrade(history));
        if long.len() > WEBHOOK_HISTORIES_MAX {
            long.retain(|history| history.strong_count() > 0);
        }
        if long.len() > WEBHOOK_HISTORIES_MAX
            && let Some(first) = long.pop_front().and_then(|history| history.upgrade())
        {
            let mut attempts = first.attempts.locked();
            *attempts = Vec::from_iter(attempts.pop_back()).into();
            attempts.shrink_to_fit();
        }
    }
}

impl History {
    /// Returns the number of attempts that are now kept.
    fn push(&self, mut attempt: Attempt) -> usize {
        if attempt.outcome == "delivered" {
            self.delivered.fetch_add(attempt.events as u64, Ordering::Relaxed);
        }
        attempt.event_id.truncate(attempt.event_id.floor_char_boundary(EVENT_ID_BYTES_MAX));
        attempt.event_id.shrink_to_fit();
        let mut attempts = self.attempts.locked();
        match attempts.len() {
            0 => attempts.reserve_exact(1),
            WEBHOOK_HISTORY_MAX => _ = attempts.pop_front(),
            _ => {}
        }
        attempts.push_back(attempt);
        attempts.len()
    }

    /// Returns the number of events that the receiver has accepted. The group's acks include filtered events.
    pub(super) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    pub(super) fn set_pause(&self, remaining: Option<Duration>) {
        let at_ms = remaining.map_or(0, |remaining| now_ms().saturating_add(remaining.as_millis() as u64));
        self.next_attempt_ms.store(at_ms, Ordering::Relaxed);
    }

    /// Returns the time of the next attempt if the sender is paused.
    pub(super) fn next_attempt_ms(&self) -> Option<u64> {
        Some(self.next_attempt_ms.load(Ordering::Relaxed)).filter(|at_ms| *at_ms > now_ms())
    }

    /// Returns why the latest attempt failed, if it did.
    pub(super) fn last_error(&self) -> Option<String> {
        let attempts = self.attempts.locked();
        let failed = attempts.back().filter(|attempt| attempt.outcome != "delivered")?;
        Some(failed.response.clone().map_or_else(|error| error, |status| format!("HTTP status {status}")))
    }

    /// Returns the attempts, newest first.
    pub(super) fn json(&self) -> Value {
        self.attempts.locked().iter().rev().map(Attempt::json).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::webhook::event_ref::EventRef;

    fn attempt(number: u32) -> Attempt {
        Attempt {
            id: "m".to_owned(),
            event_id: "e".to_owned(),
            event_ref: EventRef::parse("3-7").unwrap(),
            events: 1,
            number,
            at_ms: 0,
            duration_ms: 3,
            response: if number.is_multiple_of(2) { Ok(500) } else { Err("timed out".to_owned()) },
            outcome: "retry",
        }
    }

    #[test]
    fn lists_recent_attempts_newest_first() {
        let history = History::default();
        for number in 1..=WEBHOOK_HISTORY_MAX as u32 + 5 {
            history.push(attempt(number));
        }
        let rendered = history.json();
        assert_eq!(rendered.as_array().map(Vec::len), Some(WEBHOOK_HISTORY_MAX));
        let newest = json!({"id": "m", "eventId": "e", "ref": "3-7", "offset": 7, "events": 1, "attempt": 105,
            "time": "1970-01-01T00:00:00Z", "durationMs": 3, "outcome": "retry", "error": "timed out"});
        assert_eq!(rendered[0], newest);
        assert_eq!(rendered[1]["status"], 500);
    }

    #[test]
    fn beyond_the_limit_the_first_histories_keep_only_their_last_attempt() {
        let histories = Histories::default();
        let all = Vec::from_iter((0..=WEBHOOK_HISTORIES_MAX).map(|_| Arc::<History>::default()));
        for history in &all {
            (1..=3).for_each(|number| histories.push(history, attempt(number)));
        }
        assert_eq!(all[0].json(), json!([attempt(3).json()]));
        assert!(all[1..].iter().all(|history| history.attempts.locked().len() == 3));
    }
}
