//! Warnings about a request that succeeds, but probably does not do what its sender meant.

use std::fmt::Display;
use std::time::Duration;

use serde::Serialize;

use super::spelling::{is_built_in, is_slash_filter, with_dots};
use crate::ServerState;
use crate::connections::{LogLimit, truncate};

const WARNINGS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 1024;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const LOG_BURST: u64 = 20;

/// The warnings of one request. A JSON reply has them as the array `warnings`, which is absent when empty, and
/// the command line prints that array to standard error. An empty list neither allocates nor locks.
///
/// ```
/// use framegate_adaptor_api::serde_json::{json, to_value};
/// use framegate_adaptor_api::{ServerState, Warnings};
///
/// let mut warnings = Warnings::default();
/// warnings.push("write orders.* instead of orders*");
/// warnings.log(&ServerState::default());
/// let reply = to_value(warnings.attach(json!({"ok": true}))).unwrap();
/// assert_eq!(reply, json!({"ok": true, "warnings": ["write orders.* instead of orders*"]}));
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Warnings(Vec<String>);

/// The rate limit that the warnings of all requests share.
struct WarningLog(LogLimit);

#[derive(Serialize)]
struct Reply<T> {
    #[serde(flatten)]
    members: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Warnings {
    /// Adds a warning, which should name the mistake and show the right form. The list keeps the first 16
    /// distinct warnings, and the first 1,024 bytes of each.
    pub fn push(&mut self, warning: impl Display) {
        if self.0.len() < WARNINGS_MAX {
            let text = truncate(&warning.to_string(), TEXT_BYTES_MAX).to_owned();
            if !self.0.contains(&text) {
                self.0.push(text);
            }
        }
    }

    /// Warns of a topic whose words are separated by slashes, as in MQTT's `cmnd/plug/POWER`.
    pub fn check_topic(&mut self, topic: &str) {
        // A dot in an MQTT topic is a slash here, so `spBv1/0.plant.NDATA` is intended.
        let has_more_slashes = topic.contains('/') && topic.matches('/').count() > topic.matches('.').count();
        if is_slash_filter(topic) || (has_more_slashes && !is_built_in(topic)) {
            self.push(format_args!(
                "topic '{}' has slashes, but dots separate the words of a topic here, as in '{}'",
                topic.escape_debug(),
                with_dots(topic).escape_debug()
            ));
        }
    }

    /// Like [`Self::check_topic`], and also warns of a wildcard that has no effect, as in `orders*` or `orders.+`.
    pub fn check_pattern(&mut self, pattern: &str) {
        let is_inside_word = pattern.split('.').any(|word| word.len() > 1 && word.contains(['*', '#']));
        // These are wildcards in MQTT and NATS.
        let is_foreign = pattern.split(['.', '/']).any(|word| matches!(word, "+" | ">"));
        if (is_inside_word || is_foreign) && !is_slash_filter(pattern) {
            let prefix = pattern.split(['*', '#', '+', '>']).next().unwrap_or_default();
            let words = prefix.split(['.', '/']).filter(|word| !word.is_empty());
            let example = words.chain(["#"]).collect::<Vec<_>>().join(".");
            self.push(format_args!(
                "topic '{}' has a wildcard without effect; write * or # as a whole word between dots, as in '{}'",
                pattern.escape_debug(),
                example.escape_debug()
            ));
        } else {
            self.check_topic(pattern);
        }
    }

    /// Returns the warnings, for a reply that is not encoded with serde.
    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// Logs the warnings. A server logs 20 at once, and then one every 10 seconds.
    pub fn log(&self, state: &ServerState) {
        for warning in &self.0 {
            let log = state.get_or_init(|| WarningLog(LogLimit::new(LOG_INTERVAL, LOG_BURST)));
            if let Some(suppressed) = log.0.acquire() {
                tracing::warn!(suppressed = (suppressed > 0).then_some(suppressed), "{warning}");
            }
        }
    }

    /// Adds the member `warnings` to `reply`, which must serialize as an object, unless the list is empty.
    #[must_use]
    pub fn attach<T: Serialize>(self, reply: T) -> impl Serialize {
        Reply { members: reply, warnings: self.0 }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reply_without_warnings_is_unchanged() {
        let reply = json!({"ok": true});
        assert_eq!(json!(Warnings::default().attach(&reply)), reply);
    }

    #[test]
    fn warnings_are_distinct_and_bounded() {
        let mut warnings = Warnings::default();
        warnings.push("€".repeat(TEXT_BYTES_MAX));
        (0..100).for_each(|number| warnings.push(number / 2));
        let texts = warnings.as_slice();
        assert_eq!((texts.len(), texts[0].len()), (WARNINGS_MAX, TEXT_BYTES_MAX - 1));
        assert_eq!(texts[1..3], ["0", "1"]);
    }
}
