//! Reads and checks a listener's table `[protocols.socket.LISTENER]`.

use std::path::{Path, PathBuf};

use framegate_adaptor_api::prelude::Name;
use framegate_adaptor_api::serde::Deserialize;
use framegate_adaptor_api::serde_json::Value;
use framegate_adaptor_api::simple::read_settings;

use crate::content_type;
use crate::framing::Framing;
use crate::signature::{Scheme, Verifier};

const DELIMITER_BYTES_MAX: usize = 64;
const ANSWER_BYTES_MAX: usize = 1024;
const CONTENT_TYPE_BYTES_MAX: usize = 255;

/// The transport of a listener.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Tcp,
    Udp,
    Http,
}

/// The table as it is written. It has no `Debug`, because it holds secrets.
#[derive(Default, Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde", default, deny_unknown_fields)]
pub(crate) struct Keys {
    topic: Option<String>,
    content_type: Option<String>,
    answer: Option<Octets>,
    framing: Option<String>,
    delimiter: Option<Octets>,
    start: Option<Octets>,
    length_bytes: Option<usize>,
    little_endian: Option<bool>,
    replies: Option<bool>,
    connection_topic: Option<String>,
    signature: Option<String>,
    secret: Option<String>,
    secret_file: Option<PathBuf>,
    previous_secret: Option<String>,
}

/// A TOML string can hold only UTF-8, so other bytes are written as a list.
#[derive(Deserialize)]
#[serde(crate = "framegate_adaptor_api::serde", untagged)]
#[serde(expecting = "expected a string, or a list of numbers from 0 to 255")]
enum Octets {
    Text(String),
    List(Vec<u8>),
}

/// The checked settings of a listener, without its secrets.
#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) topic: String,
    content_type: Option<String>,
    pub(crate) answer: Option<Vec<u8>>,
    pub(crate) framing: Framing,
    pub(crate) has_replies: bool,
    pub(crate) connection_topic: Option<String>,
}

impl Settings {
    pub(crate) fn content_type(&self, packet: &[u8]) -> &str {
        self.content_type.as_deref().unwrap_or_else(|| content_type::detect(packet))
    }
}

/// Checks the table of a listener of this kind at startup.
pub(crate) fn check(kind: &str, table: &Value) -> Result<(), String> {
    let kind = match kind {
        "socket-udp" => Kind::Udp,
        "socket-http" => Kind::Http,
        _ => Kind::Tcp,
    };
    let keys: Keys = read_settings(table)?;
    keys.settings(kind)?;
    if kind == Kind::Http {
        keys.verifier()?;
    }
    Ok(())
}

impl Keys {
    pub(crate) fn settings(&self, kind: Kind) -> Result<Settings, String> {
        self.check_transport(kind)?;
        let topic =
            self.topic.as_deref().ok_or("topic: is required; name the topic that receives the packets")?;
        let framing = self.framing(kind)?;
        let answer_bytes_max = ANSWER_BYTES_MAX.min(framing.bytes_max());
        Ok(Settings {
            topic: checked_topic("topic", topic)?,
            content_type: self.content_type.as_deref().map(checked_content_type).transpose()?,
            answer: checked_bytes("answer", self.answer.as_ref(), answer_bytes_max)?,
            framing,
            // Anyone can forge the sender of a datagram, and most senders never read.
            has_replies: self.replies.unwrap_or(kind == Kind::Tcp),
            connection_topic: (self.connection_topic.as_deref())
                .map(|topic| checked_topic("connection_topic", topic))
                .transpose()?,
        })
    }

    /// Reads the secrets of an HTTP listener.
    pub(crate) fn verifier(&self) -> Result<Verifier, String> {
        const SCHEMES: &str = r#""github", "stripe" or "standard""#;
        let scheme = match self.signature.as_deref() {
            Some("github") => Scheme::GitHub,
            Some("stripe") => Scheme::Stripe,
            Some("standard") => Scheme::Standard,
            Some(other) => return Err(format!("signature = {other:?}: must be {SCHEMES}")),
            None => return Err(format!("signature: is required; set it to {SCHEMES}")),
        };
        let current = match (&self.secret, &self.secret_file) {
            (Some(secret), None) => ("secret", secret.clone()),
            (None, Some(path)) => ("secret_file", read_secret(path)?),
            _ => return Err("secret: set either secret or secret_file".to_owned()),
        };
        let previous = self.previous_secret.clone().map(|secret| ("previous_secret", secret));
        let keys = [current].into_iter().chain(previous).map(|(key, secret)| {
            scheme.key(&secret).map_err(|problem| format!("{key}: the secret {problem}"))
        });
        Ok(Verifier::new(scheme, keys.collect::<Result<_, _>>()?))
    }

    /// Refuses the keys that have no effect on this transport.
    fn check_transport(&self, kind: Kind) -> Result<(), String> {
        const TCP: (&[Kind], &str) = (&[Kind::Tcp], "socket");
        const TCP_OR_UDP: (&[Kind], &str) = (&[Kind::Tcp, Kind::Udp], "socket or socket-udp");
        const HTTP: (&[Kind], &str) = (&[Kind::Http], "socket-http");
        let keys = [
            ("framing", self.framing.is_some(), TCP_OR_UDP),
            ("delimiter", self.delimiter.is_some(), TCP),
            ("start", self.start.is_some(), TCP),
            ("length_bytes", self.length_bytes.is_some(), TCP),
            ("little_endian", self.little_endian.is_some(), TCP),
            ("replies", self.replies.is_some(), TCP_OR_UDP),
            ("connection_topic", self.connection_topic.is_some(), TCP),
            ("signature", self.signature.is_some(), HTTP),
            ("secret", self.secret.is_some(), HTTP),
            ("secret_file", self.secret_file.is_some(), HTTP),
            ("previous_secret", self.previous_secret.is_some(), HTTP),
        ];
        match keys.iter().find(|(_, is_set, (kinds, _))| *is_set && !kinds.contains(&kind)) {
            Some((key, _, (_, kinds))) => {
                Err(format!("{key}: has an effect only on a listener of the kind {kinds}"))
            }
            None => Ok(()),
        }
    }

    fn framing(&self, kind: Kind) -> Result<Framing, String> {
        let implied = match kind {
            Kind::Udp | Kind::Http => "datagram",
            Kind::Tcp if self.delimiter.is_some() || self.start.is_some() => "delimiter",
            Kind::Tcp if self.length_bytes.is_some() || self.little_endian.is_some() => "length",
            Kind::Tcp => "lines",
        };
        let name = self.framing.as_deref().unwrap_or(implied);
        let framing = match (name, kind) {
            ("lines", _) => Framing::Lines,
            ("delimiter", Kind::Tcp) => self.delimited()?,
            ("length", Kind::Tcp) => match self.length_bytes {
                Some(bytes @ (1 | 2 | 4)) => {
                    Framing::Length { bytes, is_little_endian: self.little_endian == Some(true) }
                }
                Some(bytes) => return Err(format!("length_bytes = {bytes}: must be 1, 2 or 4")),
                None => {
                    return Err(
                        "length_bytes: is required for a length prefix; set it to 1, 2 or 4".to_owned()
                    );
                }
            },
            (_, Kind::Tcp) => {
                return Err(format!(r#"framing = {name:?}: must be "lines", "delimiter" or "length""#));
            }
            ("datagram", _) => Framing::Datagram,
            _ => return Err(format!(r#"framing = {name:?}: must be "datagram" or "lines""#)),
        };
        let keys = [
            ("delimiter", self.delimiter.is_some(), "delimiter"),
            ("start", self.start.is_some(), "delimiter"),
            ("length_bytes", self.length_bytes.is_some(), "length"),
            ("little_endian", self.little_endian.is_some(), "length"),
        ];
        match keys.iter().find(|(_, is_set, owner)| *is_set && *owner != name) {
            Some((key, ..)) => Err(format!("{key}: has no effect with the framing {name:?}")),
            None => Ok(framing),
        }
    }

    fn delimited(&self) -> Result<Framing, String> {
        let end = checked_bytes("delimiter", self.delimiter.as_ref(), DELIMITER_BYTES_MAX)?;
        let end =
            end.ok_or("delimiter: is required for this framing; set it to the bytes that end a packet")?;
        let start = checked_bytes("start", self.start.as_ref(), DELIMITER_BYTES_MAX)?.unwrap_or_default();
        if memchr::memmem::find(&start, &end).is_some() {
            return Err("start: must not contain the delimiter; omit it, because empty packets are ignored"
                .to_owned());
        }
        Ok(Framing::Delimited { start, end })
    }
}

fn checked_topic(key: &str, topic: &str) -> Result<String, String> {
    Name::topic(topic).map(|_| topic.to_owned()).map_err(|error| format!("{key}: {error}"))
}

fn checked_content_type(text: &str) -> Result<String, String> {
    let is_printable = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if !text.contains('/') || !is_printable || text.len() > CONTENT_TYPE_BYTES_MAX {
        return Err(format!(r#"content_type = {text:?}: must be a media type, such as "text/plain""#));
    }
    // Consumers would get the attributes that are written in such a packet.
    if text.to_ascii_lowercase().contains("application/cloudevents") {
        return Err(format!(
            "content_type = {text:?}: would let a device choose the attributes of its events"
        ));
    }
    Ok(text.to_owned())
}

fn checked_bytes(key: &str, value: Option<&Octets>, bytes_max: usize) -> Result<Option<Vec<u8>>, String> {
    let bytes = match value {
        None => return Ok(None),
        Some(Octets::Text(text)) => text.as_bytes(),
        Some(Octets::List(bytes)) => bytes.as_slice(),
    };
    if !(1..=bytes_max).contains(&bytes.len()) {
        return Err(format!("{key}: has {} bytes, but must have 1 to {bytes_max}", bytes.len()));
    }
    // In single quotes, TOML keeps the backslash, and no packet would ever end.
    let is_escape = |pair: &[u8]| pair[0] == b'\\' && b"nrtux0".contains(&pair[1]);
    if matches!(value, Some(Octets::Text(_))) && key != "answer" && bytes.windows(2).any(is_escape) {
        return Err(format!(
            "{key}: has a literal backslash; write an escape in double quotes, or list the bytes"
        ));
    }
    Ok(Some(bytes.to_vec()))
}

/// Returns the first line of a file.
fn read_secret(path: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("secret_file = \"{}\": cannot be read: {error}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::serde_json::json;

    use super::*;

    #[test]
    fn mistakes_are_refused_with_their_key() {
        let [tcp, udp, http] = ["socket", "socket-udp", "socket-http"];
        for (kind, mut table, message) in [
            (tcp, json!({"topic": "a.*"}), "topic: "),
            (tcp, json!({"connection_topic": "#"}), "connection_topic: "),
            (tcp, json!({"topics": "a"}), "unknown field `topics`"),
            (tcp, json!({"framing": "datagram"}), r#"framing = "datagram": must be "lines","#),
            (udp, json!({"framing": "length"}), r#"framing = "length": must be "datagram" or"#),
            (tcp, json!({"framing": "delimiter"}), "delimiter: is required"),
            (tcp, json!({"start": "<"}), "delimiter: is required"),
            (tcp, json!({"delimiter": ""}), "delimiter: has 0 bytes"),
            (tcp, json!({"delimiter": [256]}), "a list of numbers from 0 to 255"),
            (tcp, json!({"delimiter": "\\r\\n"}), "delimiter: has a literal backslash"),
            (tcp, json!({"delimiter": "~", "start": "~"}), "start: must not contain the delimiter"),
            (tcp, json!({"delimiter": ";", "length_bytes": 2}), "length_bytes: has no effect"),
            (tcp, json!({"delimiter": ";", "framing": "lines"}), "delimiter: has no effect"),
            (tcp, json!({"little_endian": true}), "length_bytes: is required"),
            (tcp, json!({"length_bytes": 3}), "length_bytes = 3: must be"),
            (tcp, json!({"length_bytes": 1, "answer": "a".repeat(256)}), "must have 1 to 255"),
            (tcp, json!({"content_type": "json"}), "must be a media type"),
            (tcp, json!({"content_type": "Application/CloudEvents+json"}), "choose the attributes"),
            (
                tcp,
                json!({"secret": "hunter2"}),
                "secret: has an effect only on a listener of the kind socket-http",
            ),
            (udp, json!({"delimiter": ";"}), "delimiter: has an effect only"),
            (udp, json!({"connection_topic": "c"}), "connection_topic: has an effect only"),
            (http, json!({"replies": true}), "replies: has an effect only"),
            (http, json!({"secret": "hunter2"}), "signature: is required"),
            (http, json!({"signature": "slack"}), r#"signature = "slack": must be"#),
            (http, json!({"signature": "github"}), "set either secret or secret_file"),
            (http, json!({"signature": "github", "secret": "hunter2", "secret_file": "f"}), "set either"),
            (http, json!({"signature": "github", "secret": ""}), "secret: the secret is empty"),
            (http, json!({"signature": "github", "secret_file": ""}), "cannot be read"),
            (http, json!({"signature": "stripe", "secret": "hunter2"}), "must start with whsec_"),
            (http, json!({"signature": "standard", "secret": "whsec_hunter2"}), "must be base64"),
            (http, json!({"signature": "github", "secret": "a", "previous_secret": ""}), "previous_secret: "),
        ] {
            table.as_object_mut().unwrap().entry("topic").or_insert_with(|| "t".into());
            let error = check(kind, &table).unwrap_err();
            assert!(error.contains(message) && !error.contains("hunter2"), "{table}: {error}");
        }
    }
}
