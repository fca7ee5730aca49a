//! A webhook as the admin API lists it.

use axum::http::Uri;
use serde::{Deserialize, Serialize};

/// A row of the list [`StatusLists::WEBHOOKS`](crate::state::StatusLists::WEBHOOKS).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WebhookStatus {
    /// The protocol that the webhook was registered with.
    pub protocol: String,
    /// The id within that protocol.
    pub id: String,
    /// The user who registered it.
    pub owner: Option<String>,
    /// The owner's [account id](framegate_broker::Principal::account), which the admin API does not show.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<u64>,
    /// The receiver, without the credentials and the query, which may be secret.
    pub url: String,
    /// The topic or queue, or `None` for all job queues.
    pub source: Option<String>,
    /// Whether it skips some events of its source. Only a dry run shows this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filtered: bool,
    /// The consumer group that tracks the deliveries. The admin API takes the missing counts from it.
    pub group: Option<String>,
    /// `active`, `paused`, `suspended` by the server, or a state of the protocol.
    pub state: String,
    /// Events that have not been delivered yet. The admin API adds those of `group`.
    pub pending: Option<u64>,
    /// Events that were delivered since the shard started.
    pub delivered: Option<u64>,
    /// Events that could not be delivered since the group was created, or else since the shard started.
    pub failed: Option<u64>,
    /// Events that wait to be resent or discarded, or `None` if the protocol keeps none.
    pub dead_letters: Option<u64>,
    /// Dead letters that their age and size limits have removed.
    pub dead_letters_evicted: Option<u64>,
    /// Why the latest request failed.
    pub error: Option<String>,
    /// The time of the next attempt in Unix milliseconds, while the sender pauses for an unavailable receiver.
    pub next_attempt_ms: Option<u64>,
    /// The time at which the first failed event is due again, in Unix milliseconds.
    pub next_retry_ms: Option<u64>,
}

impl WebhookStatus {
    /// Creates a row, removing the credentials and the query from `url`.
    #[must_use]
    pub fn new(protocol: &str, id: &str, url: &str, state: &str) -> Self {
        let protocol = protocol.to_owned();
        let id = id.to_owned();
        let state = state.to_owned();
        Self { protocol, id, url: redact(url, true).unwrap_or_default(), state, ..Self::default() }
    }

    /// Removes the path of the URL too. Many receivers accept any request that knows it.
    pub fn hide_path(&mut self) {
        self.url = redact(&self.url, false).unwrap_or_default();
    }
}

fn redact(url: &str, keeps_path: bool) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let host = uri.authority()?.as_str().rsplit('@').next()?;
    Some(format!("{}://{host}{}", uri.scheme_str()?, if keeps_path { uri.path() } else { "" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_parts_of_the_url_are_removed() {
        let mut status = WebhookStatus::new("p", "1", "https://ann:pw@example.org:8443/a/b?key=1", "active");
        assert_eq!(status.url, "https://example.org:8443/a/b");
        status.hide_path();
        assert_eq!(status.url, "https://example.org:8443");
        assert_eq!(WebhookStatus::new("p", "1", "not a url", "active").url, "");
    }
}
