//! An agent's registration: its card, its owner and how requests reach it.

use framegate_adaptor_api::state::Owner;
use framegate_broker::{BrokerError, Name, Principal};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::AgentCredentials;
use crate::document;
use crate::limits::AGENT_NAME_BYTES_MAX;
use crate::model::Version;

/// A registered agent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Agent {
    pub(crate) name: String,
    /// Incremented by every registration.
    pub(crate) version: u64,
    #[serde(flatten, serialize_with = "Owner::serialize_as_owner")]
    pub(crate) owner: Owner,
    /// The permissions that the registering token or JWT had then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) registrant: Option<Principal>,
    /// The login reference of the registering token. It contains no secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The last registration, in ms since the Unix epoch.
    pub(crate) changed_ms: u64,
    /// The card exactly as it was registered.
    pub(crate) card: Box<RawValue>,
    /// The card shown only to users who may call the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) extended: Option<Box<RawValue>>,
    /// The A2A server to forward requests to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) url: Option<String>,
    /// The webhook to post requests to. Without `url` or `hook`, the agent consumes its queue itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hook: Option<Webhook>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) credentials: Option<AgentCredentials>,
}

/// A webhook that receives an agent's requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Webhook {
    pub(crate) url: String,
    /// The signing secret, in Standard Webhooks format.
    pub(crate) secret: String,
}

/// Whether `text` is a valid agent name: letters, digits, `.`, `_`, `-` and `~`.
pub(crate) fn is_agent_name(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-~".contains(&byte);
    (1..=AGENT_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed) && !text.starts_with('.')
}

/// Returns the name of an agent's request queue. This succeeds for every valid agent name.
pub(crate) fn request_queue(agent: &str) -> Result<Name, BrokerError> {
    Name::declared(&format!("a2a/agents/{agent}/requests"))
}

impl Agent {
    /// The URL that the gateway calls, if any.
    pub(crate) fn endpoint(&self) -> Option<&str> {
        self.hook.as_ref().map(|hook| hook.url.as_str()).or(self.url.as_deref())
    }

    /// Returns the credentials if `other` has the URL that they were given for.
    pub(crate) fn credentials_for(&self, other: &Self) -> Option<&AgentCredentials> {
        self.credentials.as_ref().filter(|_| self.endpoint() == other.endpoint())
    }

    /// How requests reach the agent, as the admin API reports it.
    pub(crate) fn transport(&self) -> &'static str {
        match (&self.hook, &self.url) {
            (Some(_), _) => "web hook",
            (None, Some(_)) => "url",
            (None, None) => "queue",
        }
    }

    /// Creates an unregistered agent that represents a topic or the gateway itself.
    pub(crate) fn builtin(name: &str, card: &Value) -> Self {
        let card = serde_json::value::to_raw_value(card).unwrap_or_default();
        let name = name.to_owned();
        let owner = Owner::default();
        Self {
            name,
            version: 1,
            owner,
            registrant: None,
            token: None,
            changed_ms: 0,
            card,
            extended: None,
            url: None,
            hook: None,
            credentials: None,
        }
    }

    /// Parses the card.
    pub(crate) fn card(&self) -> Value {
        serde_json::from_str(self.card.get()).unwrap_or_default()
    }

    /// The card for use in a document, so that a list of cards takes no more memory than their text.
    pub(crate) fn card_payload(&self) -> Value {
        document::parse_payload(self.card.get().as_bytes()).unwrap_or_default()
    }

    /// URIs of the extensions that clients must support.
    pub(crate) fn required_extensions(&self) -> Vec<String> {
        let card = self.card();
        let declared =
            card.pointer("/capabilities/extensions").and_then(Value::as_array).into_iter().flatten();
        let required = declared.filter(|extension| extension["required"] == true);
        required.filter_map(|extension| extension["uri"].as_str().map(str::to_owned)).collect()
    }

    /// Whether the card lists `version`. A card that lists no versions accepts all.
    pub(crate) fn supports(&self, version: Version) -> bool {
        let card = self.card();
        let interfaces = card.get("supportedInterfaces").and_then(Value::as_array).into_iter().flatten();
        let new = interfaces.filter_map(|interface| interface["protocolVersion"].as_str());
        let old = card.get("protocolVersion").and_then(Value::as_str);
        let mut declared = new.chain(old).filter_map(Version::parse).peekable();
        declared.peek().is_none() || declared.any(|listed| listed == version)
    }
}

/// Returns the URL of a card's JSON-RPC interface.
pub(crate) fn jsonrpc_url(card: &Value) -> Option<String> {
    let interfaces = card.get("supportedInterfaces").and_then(Value::as_array).into_iter().flatten();
    let new = interfaces
        .filter(|interface| interface["protocolBinding"] == "JSONRPC")
        .find_map(|i| i["url"].as_str());
    let others = card.get("additionalInterfaces").and_then(Value::as_array).into_iter().flatten();
    let mut others =
        others.filter(|interface| interface["transport"] == "JSONRPC").filter_map(|i| i["url"].as_str());
    let is_preferred = card.get("preferredTransport").is_none_or(|transport| transport == "JSONRPC");
    let old = card.get("url").and_then(Value::as_str).filter(|_| is_preferred);
    new.or(old).or_else(|| others.next()).filter(|url| !url.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn agent(card: &Value) -> Agent {
        Agent::builtin("a", card)
    }

    #[test]
    fn a_stored_registrant_keeps_its_permissions() {
        use framegate_broker::{Access, Kind};

        let stored = r#"{"name": "g", "version": 1, "owner": "jwt:ann", "changed_ms": 0, "card": {}, "registrant": {
            "name": "jwt:ann", "tags": [], "topic_grants": [], "key_rules": [[]], "globs": [],
            "grants": [["/", [[null, "^own$", null], [null, null, null], [null, null, null]]]],
            "terms": {"expires_at_ms": 1, "connections_max": null, "is_loopback_only": false}}}"#;
        let registrant = serde_json::from_str::<Agent>(stored).unwrap().registrant.unwrap();
        let [vhost, own, other] = ["/", "own", "other"].map(Name::from_static);
        let may_write = |queue: Name| registrant.check(Access::Write, Kind::Queue, &queue, &vhost).is_ok();
        assert_eq!([own, other].map(may_write), [true, false]);
    }

    #[test]
    fn reads_versions_and_url_from_the_card() {
        let both = json!({"url": "http://old.example/", "protocolVersion": "0.3.0", "supportedInterfaces": [
            {"url": "http://rest.example/", "protocolBinding": "HTTP+JSON", "protocolVersion": "1.0"},
            {"url": "http://new.example/", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}]});
        assert!(agent(&both).supports(Version::V1) && agent(&both).supports(Version::V03));
        assert_eq!(jsonrpc_url(&both).as_deref(), Some("http://new.example/"));
        let old = json!({"url": "http://old.example/", "protocolVersion": "0.3.0"});
        assert!(!agent(&old).supports(Version::V1) && agent(&old).supports(Version::V03));
        assert_eq!(jsonrpc_url(&old).as_deref(), Some("http://old.example/"));
        let simple = json!({"name": "x"});
        assert!(agent(&simple).supports(Version::V1) && agent(&simple).supports(Version::V03));
        assert_eq!(jsonrpc_url(&simple), None);
        let other = json!({"url": "grpc.example:1", "preferredTransport": "GRPC",
            "additionalInterfaces": [{"url": "http://a.example/", "transport": "JSONRPC"}]});
        assert_eq!(jsonrpc_url(&other).as_deref(), Some("http://a.example/"));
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
