//! The JSON header of a package. The Java client and server write it as:
//!
//! ```text
//! {"cmd":..,"code":..,"desc":..,"seq":..,"properties":{..},"command":..}
//! ```
//!
//! The parser ignores unknown members and `command`, which duplicates `cmd`.

use std::borrow::Cow;

use bytes::{BufMut as _, BytesMut};
use serde::Deserialize;

use crate::codec::command::Command;
use crate::codec::json::put_json;

/// The status code and description of a successful response.
pub(crate) const SUCCESS: (i64, &str) = (0, "success");
/// The status code of a failed request.
pub(crate) const FAIL: i64 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Header<'a> {
    pub(crate) command: Command,
    /// The status code, which is 0 in requests.
    pub(crate) code: i64,
    /// Correlates a response with its request. Empty if the client sent none.
    pub(crate) seq: Cow<'a, str>,
    /// The `protocoltype` property.
    pub(crate) protocol: Option<Cow<'a, str>>,
}

/// An invalid header, which closes the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("invalid package header: {0}")]
    Json(String),
    #[error("unknown command {0}")]
    Command(String),
}

#[derive(Deserialize)]
struct RawHeader<'a> {
    #[serde(borrow)]
    cmd: &'a serde_json::value::RawValue,
    #[serde(default)]
    code: Option<i64>,
    #[serde(default, borrow)]
    seq: Option<Cow<'a, str>>,
    #[serde(default, borrow)]
    properties: Option<Properties<'a>>,
}

#[derive(Deserialize)]
struct Properties<'a> {
    #[serde(default, borrow)]
    protocoltype: Option<Cow<'a, str>>,
}

impl<'a> Header<'a> {
    pub(crate) fn parse(json: &'a [u8]) -> Result<Self, HeaderError> {
        let raw: RawHeader<'a> =
            serde_json::from_slice(json).map_err(|error| HeaderError::Json(error.to_string()))?;
        let command = raw.cmd.get();
        let parsed = match serde_json::from_str::<u64>(command) {
            Ok(number) => Command::from_ordinal(number),
            Err(_) => {
                serde_json::from_str::<Cow<'_, str>>(command).ok().and_then(|name| Command::from_name(&name))
            }
        };
        Ok(Self {
            command: parsed.ok_or_else(|| HeaderError::Command(command.chars().take(80).collect()))?,
            code: raw.code.unwrap_or(0),
            seq: raw.seq.unwrap_or_default(),
            protocol: raw.properties.and_then(|properties| properties.protocoltype),
        })
    }
}

/// Writes a response header. `seq` is that of the request.
pub(crate) fn put_response(
    buffer: &mut BytesMut,
    command: Command,
    (code, description): (i64, &str),
    seq: &str,
) {
    put_start(buffer, command, code);
    buffer.put_slice(b",\"desc\":");
    put_json(buffer, description);
    put_end(buffer, command, seq, None);
}

/// Writes the header of a pushed message. `protocol` names the body format.
pub(crate) fn put_push(buffer: &mut BytesMut, command: Command, seq: &str, protocol: &str) {
    put_start(buffer, command, SUCCESS.0);
    put_end(buffer, command, seq, Some(protocol));
}

fn put_start(buffer: &mut BytesMut, command: Command, code: i64) {
    buffer.put_slice(b"{\"cmd\":\"");
    buffer.put_slice(command.as_str().as_bytes());
    buffer.put_slice(b"\",\"code\":");
    buffer.put_slice(if code == 0 { b"0" } else { b"1" });
}

fn put_end(buffer: &mut BytesMut, command: Command, seq: &str, protocol: Option<&str>) {
    // A package without a sequence makes the Java client drop the connection.
    buffer.put_slice(b",\"seq\":");
    put_json(buffer, seq);
    buffer.put_slice(b",\"properties\":{");
    if let Some(protocol) = protocol {
        buffer.put_slice(b"\"protocoltype\":");
        put_json(buffer, protocol);
    }
    buffer.put_slice(b"},\"command\":\"");
    buffer.put_slice(command.as_str().as_bytes());
    buffer.put_slice(b"\"}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_command_by_name_or_ordinal() {
        for cmd in ["\"LISTEN_REQUEST\"", "12"] {
            let json =
                format!("{{\"x\":[1],\"cmd\":{cmd},\"seq\":\"7\",\"properties\":{{\"a\":1}},\"command\":3}}");
            let header = Header::parse(json.as_bytes()).unwrap();
            assert_eq!((header.command, header.code, &*header.seq), (Command::ListenRequest, 0, "7"));
        }
        assert!(matches!(Header::parse(b"oops"), Err(HeaderError::Json(_))));
        assert_eq!(
            Header::parse(br#"{"cmd":"NO_SUCH_CMD"}"#),
            Err(HeaderError::Command("\"NO_SUCH_CMD\"".to_owned()))
        );
        assert!(matches!(Header::parse(br#"{"cmd":99}"#), Err(HeaderError::Command(_))));
    }

    #[test]
    fn headers_match_the_java_server() {
        let mut buffer = BytesMut::new();
        put_response(&mut buffer, Command::HelloResponse, SUCCESS, "1000000001");
        let expected = r#"{"cmd":"HELLO_RESPONSE","code":0,"desc":"success","seq":"1000000001","properties":{},"command":"HELLO_RESPONSE"}"#;
        assert_eq!(&buffer[..], expected.as_bytes());
        buffer.clear();
        put_push(&mut buffer, Command::RequestToClient, "3002", "eventmeshmessage");
        let expected = r#"{"cmd":"REQUEST_TO_CLIENT","code":0,"seq":"3002","properties":{"protocoltype":"eventmeshmessage"},"command":"REQUEST_TO_CLIENT"}"#;
        assert_eq!(&buffer[..], expected.as_bytes());
    }
}
