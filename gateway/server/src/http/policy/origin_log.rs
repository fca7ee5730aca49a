//! Logs and counts the origins that a listener refuses. A page sees only a network error, so the log is where
//! its developer finds the cause.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use tokio::time::Instant;

use crate::listeners::ListenerStats;

/// Each message is logged once in this time.
const INTERVAL: Duration = Duration::from_secs(60);
/// The number of messages in one interval, because clients choose their origins.
const MESSAGES_MAX: usize = 10;
const MESSAGE_CHARS_MAX: usize = 400;
const ORIGIN_CHARS_MAX: usize = 100;

pub(super) struct OriginLog {
    stats: Arc<ListenerStats>,
    /// The messages of the last interval, and their times.
    recent: Mutex<Vec<(Instant, String)>>,
}

impl OriginLog {
    pub(super) fn new(stats: &Arc<ListenerStats>) -> Self {
        Self { stats: Arc::clone(stats), recent: Mutex::default() }
    }

    pub(super) fn origin_refused(&self, origin: &str) {
        let remedy = match origin {
            "null" => "serve the page over HTTP instead of from a file or a sandbox",
            _ => "add it to http.allowed_origins",
        };
        self.report(&format!("origin {:?} is not allowed: {remedy}", shorten(origin)));
    }

    pub(super) fn cookie_ignored(&self, origin: Option<&str>) {
        match origin.map(shorten) {
            Some(origin) => self.report(&format!(
                "origin {origin:?} may not use the login cookie: if it should, add it to http.allowed_origins"
            )),
            None => self.report("ignoring the login cookie of a request that has no Origin and is not from a script of this server"),
        }
    }

    /// Logs a message in which the client's text is already escaped.
    pub(super) fn report(&self, message: &str) {
        self.stats.origin_refused();
        let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
        if self.is_due(&message, Instant::now()) {
            tracing::warn!(listener = self.stats.name(), "{message}");
        }
    }

    fn is_due(&self, message: &str, now: Instant) -> bool {
        let mut recent = self.recent.locked();
        recent.retain(|(at, _)| now.duration_since(*at) < INTERVAL);
        let is_due = recent.len() < MESSAGES_MAX && recent.iter().all(|(_, logged)| logged != message);
        if is_due {
            recent.push((now, message.to_owned()));
        }
        is_due
    }
}

fn shorten(origin: &str) -> String {
    origin.chars().take(ORIGIN_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_repeated_only_after_the_interval() {
        let log = OriginLog::new(&Arc::new(ListenerStats::new("http")));
        let start = Instant::now();
        assert!(log.is_due("a", start) && log.is_due("b", start));
        assert!(!log.is_due("a", start + INTERVAL / 2));
        assert!(log.is_due("a", start + INTERVAL));
    }
}
