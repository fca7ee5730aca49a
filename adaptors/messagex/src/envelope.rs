//! Validates a command's envelope in this order: version, type, request id, command, other members, payload.
//!
//! ```text
//! {"version":1,"type":"COMMAND","command":"...","requestId":"...","payload":{...}}
//! ```
//!
//! A line of JSON may omit `version`, `type` and `requestId`. The default request id is `line-N`.

use std::borrow::Cow;

use framegate_adaptor_api::internal::JsonScanner;

use crate::commands::{self, COMMANDS, Command};
use crate::errors::{Code, Failure, truncated, unknown_reason};
use crate::json::{self, JsonType};
use crate::limits::REQUEST_ID_BYTES_MAX;
use crate::schema::Members;

const VERSION: i64 = 1;
const MEMBERS: [&str; 5] = ["version", "type", "requestId", "command", "payload"];

/// A command with a valid envelope.
#[derive(Debug)]
pub(crate) struct Envelope<'a> {
    /// The JSON of a string or a number, as the client wrote it.
    pub(crate) request_id: Cow<'a, str>,
    /// An entry of the command table.
    pub(crate) command: &'static Command,
    /// The name or alias that the client used.
    pub(crate) name: Cow<'a, str>,
    /// A JSON object.
    pub(crate) payload: &'a str,
    /// The members of `payload`, if they were found on the way and all belong to the command's schema.
    pub(crate) members: Option<Members<'a>>,
}

/// An invalid envelope, with its request id if that is readable.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidEnvelope<'a> {
    pub(crate) request_id: Option<Cow<'a, str>>,
    pub(crate) failure: Failure,
}

/// Parses the envelope of a packet, and reports the first invalid field. `line` is the number of a line of JSON.
pub(crate) fn parse(payload: &[u8], line: Option<u64>) -> Result<Envelope<'_>, InvalidEnvelope<'_>> {
    let reject =
        |code, message: String| InvalidEnvelope { request_id: None, failure: Failure::new(code, message) };
    let text = std::str::from_utf8(payload).map_err(|error| {
        reject(Code::InvalidJson, format!("Payload is not UTF-8 at byte {}", error.valid_up_to()))
    })?;
    let mut fields = Fields::read(text).map_err(|error| {
        if json::is_valid(text) {
            reject(Code::InvalidMessage, "Message must be a JSON object".to_owned())
        } else {
            let advice = if line.is_some() { "; send one object per line" } else { "" };
            reject(Code::InvalidJson, format!("Payload is not JSON: {error}{advice}"))
        }
    })?;
    if line.is_some() {
        fields.version.get_or_insert("1");
        fields.kind.get_or_insert("\"COMMAND\"");
    }
    // The error echoes a valid request id even if an earlier field is invalid.
    let request_id = match fields.request_id {
        Some(raw) => is_request_id(raw).then_some(Cow::Borrowed(raw)),
        None => line.map(|number| Cow::Owned(format!("\"line-{number}\""))),
    };
    match fields.check(request_id.is_some()) {
        Ok((command, name, payload)) => {
            let request_id = request_id.unwrap_or_default();
            Ok(Envelope { request_id, command, name, payload, members: fields.members })
        }
        Err(failure) => Err(InvalidEnvelope { request_id, failure }),
    }
}

fn is_request_id(raw: &str) -> bool {
    match json::type_of(raw) {
        JsonType::Number => raw.len() <= REQUEST_ID_BYTES_MAX,
        _ => json::text(raw).is_some_and(|id| (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())),
    }
}

/// The members of the envelope as raw JSON.
#[derive(Default)]
struct Fields<'a> {
    version: Option<&'a str>,
    kind: Option<&'a str>,
    request_id: Option<&'a str>,
    command: Option<&'a str>,
    payload: Option<&'a str>,
    /// The entry for `command`, if that is known.
    entry: Option<(&'static Command, Cow<'a, str>)>,
    members: Option<Members<'a>>,
    /// The first member that is unknown or repeated.
    surplus: Option<Cow<'a, str>>,
}

impl<'a> Fields<'a> {
    fn read(text: &'a str) -> Result<Self, serde_json::Error> {
        let mut fields = Self::default();
        let mut scanner = JsonScanner::new(text);
        let object = scanner.object(|scanner, name| fields.read_member(scanner, name));
        object.and_then(|_| scanner.end()).ok_or_else(|| json::object_error(text))?;
        Ok(fields)
    }

    fn read_member(&mut self, scanner: &mut JsonScanner<'a>, name: Cow<'a, str>) -> Option<()> {
        // Clients name the command before its payload, which then needs no second pass.
        let schema = self.entry.as_ref().filter(|_| name == "payload").map(|(command, _)| command.fields);
        let value = match schema.and_then(|schema| Members::scan(schema, scanner)) {
            Some((payload, members)) => {
                self.members = Some(members);
                payload
            }
            None => scanner.value()?.text,
        };
        let field = match &*name {
            "version" => &mut self.version,
            "type" => &mut self.kind,
            "requestId" => &mut self.request_id,
            "command" => {
                self.entry = json::text(value).and_then(|name| Some((commands::find(&name)?, name)));
                &mut self.command
            }
            "payload" => &mut self.payload,
            _ => {
                self.surplus.get_or_insert(name);
                return Some(());
            }
        };
        if field.replace(value).is_some() {
            self.surplus.get_or_insert(name);
        }
        Some(())
    }

    fn check(
        &mut self,
        has_valid_request_id: bool,
    ) -> Result<(&'static Command, Cow<'a, str>, &'a str), Failure> {
        let invalid = |message: &str| Failure::new(Code::InvalidMessage, message);
        if self.version.and_then(json::integer) != Some(VERSION) {
            let version = truncated(self.version.unwrap_or("none"));
            let message = format!("Version {version} is not supported, only {VERSION}");
            return Err(Failure::new(Code::UnsupportedVersion, message));
        }
        if self.kind.and_then(json::text).as_deref() != Some("COMMAND") {
            return Err(invalid("Field 'type' must be \"COMMAND\""));
        }
        if !has_valid_request_id {
            return Err(invalid("Field 'requestId' must be a number, or a string of 1 to 255 bytes"));
        }
        let Some((command, name)) = self.entry.take() else {
            let Some(name) = self.command.and_then(json::text) else {
                return Err(invalid("Field 'command' must be a string"));
            };
            let names = COMMANDS.iter().map(|command| command.name);
            let message = format!("Command '{}' {}", truncated(&name), unknown_reason(&name, names));
            return Err(Failure::new(Code::UnknownCommand, message));
        };
        if let Some(member) = self.surplus.as_deref() {
            let reason = if MEMBERS.contains(&member) {
                "is repeated".to_owned()
            } else if command.fields.iter().any(|field| field.name == member) {
                "belongs in 'payload'".to_owned()
            } else {
                unknown_reason(member, MEMBERS)
            };
            return Err(invalid(&format!("Field '{}' {reason}", truncated(member))));
        }
        let payload = self.payload.unwrap_or("{}");
        if json::type_of(payload) != JsonType::Object {
            return Err(invalid("Field 'payload' must be an object"));
        }
        Ok((command, name, payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(text: &str) -> (Code, Option<String>) {
        let error = parse(text.as_bytes(), None).unwrap_err();
        (error.failure.code, error.request_id.map(Cow::into_owned))
    }

    #[test]
    fn fields_are_validated_in_order() {
        let id = || Some("\"r\"".to_owned());
        for (text, code, request_id) in [
            ("{", Code::InvalidJson, None),
            ("", Code::InvalidJson, None),
            ("{} {}", Code::InvalidJson, None),
            ("[1", Code::InvalidJson, None),
            ("\u{feff}{}", Code::InvalidJson, None),
            ("[1]", Code::InvalidMessage, None),
            ("\"x\"", Code::InvalidMessage, None),
            ("null", Code::InvalidMessage, None),
            ("{}", Code::UnsupportedVersion, None),
            (r#"{"version":2,"requestId":"r"}"#, Code::UnsupportedVersion, id()),
            (r#"{"version":"1","requestId":"r"}"#, Code::UnsupportedVersion, id()),
            (r#"{"version":1,"requestId":"r"}"#, Code::InvalidMessage, id()),
            (r#"{"version":1,"type":"EVENT","requestId":"r"}"#, Code::InvalidMessage, id()),
            (r#"{"version":1,"type":"COMMAND","command":"PING"}"#, Code::InvalidMessage, None),
            (r#"{"version":1,"type":"COMMAND","requestId":"","command":"PING"}"#, Code::InvalidMessage, None),
            (r#"{"version":1,"type":"COMMAND","requestId":[],"command":"PING"}"#, Code::InvalidMessage, None),
            (r#"{"version":1,"type":"COMMAND","requestId":7}"#, Code::InvalidMessage, Some("7".to_owned())),
            (r#"{"version":1,"type":"COMMAND","requestId":"r"}"#, Code::InvalidMessage, id()),
            (r#"{"version":1,"type":"COMMAND","requestId":"r","command":"NO"}"#, Code::UnknownCommand, id()),
            (
                r#"{"version":1,"type":"COMMAND","requestId":"r","command":"NO","payload":[]}"#,
                Code::UnknownCommand,
                id(),
            ),
            (
                r#"{"version":1,"type":"COMMAND","requestId":"r","command":"PING","payload":[]}"#,
                Code::InvalidMessage,
                id(),
            ),
            (
                r#"{"version":1,"type":"COMMAND","requestId":"r","command":"PING","payload":null}"#,
                Code::InvalidMessage,
                id(),
            ),
        ] {
            assert_eq!(parse_error(text), (code, request_id), "{text}");
        }
        assert_eq!(parse(b"\"\xff\"", None).unwrap_err().failure.code, Code::InvalidJson);
        let long = format!(r#"{{"version":1,"type":"COMMAND","requestId":"{}"}}"#, "r".repeat(256));
        assert_eq!(parse_error(&long), (Code::InvalidMessage, None));
    }

    #[test]
    fn names_are_unescaped_and_the_payload_is_optional() {
        let text = r#"{"version":1,"type":"COMMAND","requestId":"r","\u0063ommand":"\u0050ING"}"#;
        let envelope = parse(text.as_bytes(), None).unwrap();
        assert_eq!((&*envelope.request_id, envelope.command.name, envelope.payload), ("\"r\"", "PING", "{}"));
    }
}
