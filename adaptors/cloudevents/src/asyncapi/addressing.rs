//! How the clients of each protocol address a topic or queue.

use framegate_adaptor_api::internal::spell;
use framegate_broker::Kind;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

/// The characters that are escaped in a segment of a URL's path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');

/// A form of address. The servers that use the same form share a channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Addressing {
    /// The name itself.
    Plain,
    /// A path below `/v1`.
    Http,
    /// A STOMP destination.
    Stomp,
    /// The spelling that a protocol such as MQTT has registered for topics.
    Spelled(&'static str),
}

impl Addressing {
    /// Returns the form that a listener's protocol uses, or `None` if it has no known address for this kind.
    pub(super) fn of(protocol: &'static str, kind: Kind) -> Option<Self> {
        match (protocol, kind) {
            (_, Kind::Topic) if spell(protocol, "a.b") != "a.b" => Some(Self::Spelled(protocol)),
            ("amqp" | "messagex", _) | ("eventmesh", Kind::Topic) | ("bunqueue", Kind::Queue) => {
                Some(Self::Plain)
            }
            ("stomp", _) => Some(Self::Stomp),
            _ => None,
        }
    }

    /// Returns the id of this form's channel for the topic or queue with the id `id`.
    pub(super) fn channel_id(self, id: &str) -> String {
        match self {
            Self::Plain => id.to_owned(),
            Self::Http => format!("http.{id}"),
            Self::Stomp => format!("stomp.{id}"),
            Self::Spelled(protocol) => format!("{}.{id}", super::key(protocol)),
        }
    }

    /// Returns a name or pattern as these clients write it.
    pub(super) fn spell(self, name: &str) -> String {
        match self {
            Self::Spelled(protocol) => spell(protocol, name),
            _ => name.to_owned(),
        }
    }

    /// Returns a channel whose address has a parameter for each wildcard.
    pub(super) fn channel(self, kind: Kind, pattern: &str, vhost: &str) -> Value {
        let mut channel = json!({"address": null});
        let mut words = Vec::new();
        for (index, word) in pattern.split('.').enumerate() {
            if matches!(word, "*" | "#") {
                let parameter = format!("word{}", index + 1);
                let description = if word == "*" { "One word" } else { "Any number of words" };
                channel["parameters"][&parameter] = json!({"description": description});
                words.push(format!("{{{parameter}}}"));
            } else if let Some(word) = self.escape(word) {
                words.push(word);
            } else {
                // Only the title has the name.
                return json!({"address": null});
            }
        }
        let name = words.join(".");
        let noun = noun(kind);
        if self == Self::Plain {
            channel["bindings"]["amqp"] = amqp_binding(kind, &name, vhost);
        }
        channel["address"] = match self {
            Self::Http => format!("/{noun}s/{name}/events"),
            Self::Stomp => format!("/{noun}/{name}"),
            Self::Plain | Self::Spelled(_) => self.spell(&name),
        }
        .into();
        channel
    }

    /// Returns the bindings of the operation `send` or `receive`, if it needs any.
    pub(super) fn operation_bindings(self, kind: Kind, action: &str) -> Option<Value> {
        match (self, action, kind) {
            (Self::Http, "send", _) => Some(json!({"http": {"method": "POST"}})),
            (Self::Http, _, Kind::Topic) => {
                let query = json!({"type": "object", "required": ["group"], "properties": {"group": {"type": "string"}}});
                Some(json!({"http": {"method": "GET", "query": query}}))
            }
            (Self::Http, ..) => Some(json!({"http": {"method": "GET"}})),
            _ => None,
        }
    }

    /// Returns a word as it appears in an address, or `None` if AsyncAPI or the protocol forbids its characters.
    fn escape(self, word: &str) -> Option<String> {
        match self {
            Self::Http => Some(utf8_percent_encode(word, ESCAPED).to_string()),
            _ if word.contains(['{', '}', '?', '#']) => None,
            Self::Spelled("mqtt") if word.contains('+') => None,
            Self::Stomp => Some(word.replace('/', "%2F")),
            Self::Plain | Self::Spelled(_) => Some(word.to_owned()),
        }
    }
}

/// Returns the word for a topic or a queue.
pub(super) fn noun(kind: Kind) -> &'static str {
    if kind == Kind::Topic { "topic" } else { "queue" }
}

/// Tells AMQP clients whether the address is a routing key of `amq.topic` or the name of a queue.
fn amqp_binding(kind: Kind, address: &str, vhost: &str) -> Value {
    if kind == Kind::Topic {
        return json!({"is": "routingKey", "exchange": {"name": "amq.topic", "type": "topic", "vhost": vhost}});
    }
    let mut binding = json!({"is": "queue", "queue": {"vhost": vhost}});
    // A binding has no parameters.
    if !address.contains('{') {
        binding["queue"]["name"] = address.into();
    }
    binding
}
