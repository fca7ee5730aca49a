//! An agent as it is registered: its card as it came, its owner, how it is reached.

use framegate_broker::{BrokerError, Name};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::document;
use crate::limits::AGENT_NAME_BYTES_MAX;
use crate::shape::Version;

/// A registered agent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Agent {
    pub(crate) name: String,
    /// Counts registrations.
    pub(crate) version: u64,
    /// The user that registered it.
    pub(crate) owner: String,
    /// The last registration, in ms since the Unix epoch.
    pub(crate) changed_ms: u64,
    /// The card, byte for byte.
    pub(crate) card: Box<RawValue>,
    /// The card that only those see who may call the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) extended: Option<Box<RawValue>>,
    /// The A2A server that the gateway calls; None: there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) url: Option<String>,
    /// Where requests are posted to. Without either the agent takes them from its queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hook: Option<Hook>,
}

/// A web hook that gets an agent's requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub(crate) url: String,
    /// What they are signed with, in its usual form.
    pub(crate) secret: String,
}

/// Whether a text can name an agent: letters, digits, `.`, `_`, `-` and `~`.
pub(crate) fn is_agent_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-~".contains(&byte);
    (1..=AGENT_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed) && !text.starts_with('.')
}

/// The queue that holds an agent's requests.
///
/// # Errors
/// Never for a name of an agent.
pub(crate) fn queue_of(agent: &str) -> Result<Name, BrokerError> {
    Name::declared(&format!("a2a/agents/{agent}/requests"))
}

impl Agent {
    /// How requests reach the agent, in a word.
    pub(crate) fn way(&self) -> &'static str {
        match (&self.hook, &self.url) {
            (Some(_), _) => "web hook",
            (None, Some(_)) => "url",
            (None, None) => "queue",
        }
    }

    /// An agent that nobody has registered: a part of the gateway.
    pub(crate) fn inner(name: &str, card: &Value) -> Self {
        let card = serde_json::value::to_raw_value(card).unwrap_or_default();
        let (name, owner) = (name.to_owned(), String::new());
        Self { name, version: 1, owner, changed_ms: 0, card, extended: None, url: None, hook: None }
    }

    /// The card, read.
    pub(crate) fn card(&self) -> Value {
        serde_json::from_str(self.card.get()).unwrap_or_default()
    }

    /// The card for use in a document, so that a list of cards takes no more memory than their text.
    pub(crate) fn card_payload(&self) -> Value {
        document::parse_payload(self.card.get().as_bytes()).unwrap_or_default()
    }

    /// URIs of the extensions without which the agent cannot be called.
    pub(crate) fn required_extensions(&self) -> Vec<String> {
        let card = self.card();
        let all = card.pointer("/capabilities/extensions").and_then(Value::as_array).into_iter().flatten();
        let required = all.filter(|extension| extension["required"] == true);
        required.filter_map(|extension| extension["uri"].as_str().map(str::to_owned)).collect()
    }

    /// The generations that the agent speaks, by its card. One that says nothing takes what comes.
    pub(crate) fn speaks(&self, version: Version) -> bool {
        let card = self.card();
        let interfaces = card.get("supportedInterfaces").and_then(Value::as_array).into_iter().flatten();
        let new = interfaces.filter_map(|interface| interface["protocolVersion"].as_str());
        let old = card.get("protocolVersion").and_then(Value::as_str);
        let mut all = new.chain(old).filter_map(Version::read).peekable();
        all.peek().is_none() || all.any(|spoken| spoken == version)
    }
}

/// Where a card says that JSON-RPC is spoken.
pub(crate) fn url_of(card: &Value) -> Option<String> {
    let interfaces = card.get("supportedInterfaces").and_then(Value::as_array).into_iter().flatten();
    let new = interfaces
        .filter(|interface| interface["protocolBinding"] == "JSONRPC")
        .find_map(|i| i["url"].as_str());
    let others = card.get("additionalInterfaces").and_then(Value::as_array).into_iter().flatten();
    let mut others =
        others.filter(|interface| interface["transport"] == "JSONRPC").filter_map(|i| i["url"].as_str());
    let is_first = card.get("preferredTransport").is_none_or(|transport| transport == "JSONRPC");
    let old = card.get("url").and_then(Value::as_str).filter(|_| is_first);
    new.or(old).or_else(|| others.next()).filter(|url| !url.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn agent(card: &Value) -> Agent {
        Agent::inner("a", card)
    }

    #[test]
    fn the_card_says_what_is_spoken_and_where() {
        let both = json!({"url": "http://old.example/", "protocolVersion": "0.3.0", "supportedInterfaces": [
            {"url": "http://rest.example/", "protocolBinding": "HTTP+JSON", "protocolVersion": "1.0"},
            {"url": "http://new.example/", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}]});
        assert!(agent(&both).speaks(Version::V1) && agent(&both).speaks(Version::V03));
        assert_eq!(url_of(&both).as_deref(), Some("http://new.example/"));
        let old = json!({"url": "http://old.example/", "protocolVersion": "0.3.0"});
        assert!(!agent(&old).speaks(Version::V1) && agent(&old).speaks(Version::V03));
        assert_eq!(url_of(&old).as_deref(), Some("http://old.example/"));
        let simple = json!({"name": "x"});
        assert!(agent(&simple).speaks(Version::V1) && agent(&simple).speaks(Version::V03));
        assert_eq!(url_of(&simple), None);
        let other = json!({"url": "grpc.example:1", "preferredTransport": "GRPC",
            "additionalInterfaces": [{"url": "http://a.example/", "transport": "JSONRPC"}]});
        assert_eq!(url_of(&other).as_deref(), Some("http://a.example/"));
    }

    #[test]
    fn names_are_one_segment() {
        for (name, allowed) in
            [("echo-1.b_c", true), ("", false), ("a/b", false), ("..", false), ("\u{e9}", false)]
        {
            assert_eq!(is_agent_name(name), allowed, "{name}");
        }
    }
}
