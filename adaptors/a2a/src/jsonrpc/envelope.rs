//! JSON-RPC 2.0 envelopes. IDs, parameters and results stay raw JSON, so they round-trip exactly.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fault::{Fault, FaultKind};

/// A JSON-RPC request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call {
    /// The ID as JSON.
    pub(crate) id: String,
    pub(crate) method: String,
    /// The parameters as a JSON object.
    pub(crate) params: String,
}

#[derive(Deserialize)]
struct Request<'a> {
    #[serde(default, borrow)]
    jsonrpc: Option<&'a RawValue>,
    #[serde(default, borrow)]
    id: Option<&'a RawValue>,
    #[serde(default, borrow)]
    method: Option<&'a RawValue>,
    #[serde(default, borrow)]
    params: Option<&'a RawValue>,
}

/// The ID of a response to a request whose own ID could not be parsed.
pub(crate) const NO_ID: &str = "null";

impl Call {
    /// Parses a request. An error includes the ID to respond with.
    pub(crate) fn parse(body: &[u8]) -> Result<Self, (String, Fault)> {
        let without_id = |fault| (NO_ID.to_owned(), fault);
        let invalid = |text: &'static str| without_id(Fault::new(FaultKind::Request, text));
        let raw: &RawValue = serde_json::from_slice(body).map_err(|error| {
            without_id(Fault::new(FaultKind::Parse, format!("Invalid JSON payload: {error}")))
        })?;
        if raw.get().starts_with('[') {
            return Err(invalid("Batch requests are not supported"));
        }
        let parsed: Request<'_> =
            serde_json::from_str(raw.get()).map_err(|_| invalid("Request payload validation error"))?;
        let id = parsed.id.map_or(NO_ID, RawValue::get);
        if !id.starts_with(['"', '-', 'n']) && !id.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(invalid("The id must be a string, a number or null"));
        }
        let invalid_with_id = |text: &'static str| (id.to_owned(), Fault::new(FaultKind::Request, text));
        if parsed.jsonrpc.map(RawValue::get) != Some("\"2.0\"") {
            return Err(invalid_with_id("The member jsonrpc must be \"2.0\""));
        }
        let method = parsed.method.and_then(|method| serde_json::from_str::<String>(method.get()).ok());
        let method = method.ok_or_else(|| invalid_with_id("The member method must be a string"))?;
        let params = parsed.params.map_or("{}", RawValue::get);
        if !params.starts_with('{') {
            let fault = Fault::new(FaultKind::Params, "The member params must be an object");
            return Err((id.to_owned(), fault));
        }
        Ok(Self { id: id.to_owned(), method, params: params.to_owned() })
    }

    /// Encodes a request.
    pub(crate) fn write(id: &str, method: &str, params: &str) -> Vec<u8> {
        format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"{method}","params":{params}}}"#).into_bytes()
    }
}

/// The raw `result` or `error` of a JSON-RPC response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RpcResponse {
    Result(Bytes),
    Error(Bytes),
}

#[derive(Deserialize)]
struct Response<'a> {
    #[serde(borrow)]
    #[expect(dead_code, reason = "its presence distinguishes a response from other objects")]
    jsonrpc: &'a RawValue,
    #[serde(default, borrow)]
    result: Option<&'a RawValue>,
    #[serde(default, borrow)]
    error: Option<&'a RawValue>,
}

impl RpcResponse {
    /// Parses a response without copying, or returns `None` if `body` is not one.
    pub(crate) fn parse(body: &Bytes) -> Option<Self> {
        let parsed: Response<'_> = serde_json::from_slice(body).ok()?;
        let slice = |raw: &RawValue| body.slice_ref(raw.get().as_bytes());
        match (parsed.result, parsed.error) {
            (Some(result), None) => Some(Self::Result(slice(result))),
            (_, Some(error)) => Some(Self::Error(slice(error))),
            (None, None) => None,
        }
    }
}

/// Encodes a response. `member` is `result` or `error`.
pub(crate) fn respond(id: &str, member: &str, value: &[u8]) -> Vec<u8> {
    response_parts(id, member, value).concat()
}

/// The byte slices that make up a response, for writing it without an intermediate buffer.
pub(crate) fn response_parts<'a>(id: &'a str, member: &'a str, value: &'a [u8]) -> [&'a [u8]; 7] {
    [br#"{"jsonrpc":"2.0","id":"#, id.as_bytes(), b",\"", member.as_bytes(), b"\":", value, b"}"]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_exactly() {
        for id in ["\"a\\u0062\"", "1", "-7", "null", "123456789012345678901234567890", "1.50", "\"\""] {
            let body = format!(r#"{{"id": {id}, "jsonrpc":"2.0","method":"GetTask"}}"#);
            let call = Call::parse(body.as_bytes()).unwrap();
            assert_eq!((call.id.as_str(), call.params.as_str()), (id, "{}"));
            let response = String::from_utf8(respond(&call.id, "result", b"{}")).unwrap();
            assert_eq!(response, format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{{}}}}"#));
        }
    }

    #[test]
    fn classifies_invalid_requests() {
        for (body, kind, id) in [
            ("{", FaultKind::Parse, NO_ID),
            ("", FaultKind::Parse, NO_ID),
            ("[]", FaultKind::Request, NO_ID),
            (r#"[{"jsonrpc":"2.0","id":1,"method":"GetTask"}]"#, FaultKind::Request, NO_ID),
            ("7", FaultKind::Request, NO_ID),
            (r#"{"jsonrpc":"2.0","id":{},"method":"x"}"#, FaultKind::Request, NO_ID),
            (r#"{"jsonrpc":"1.0","id":1,"method":"x"}"#, FaultKind::Request, "1"),
            (r#"{"jsonrpc":"2.0","id":"q"}"#, FaultKind::Request, "\"q\""),
            (r#"{"jsonrpc":"2.0","id":1,"method":7}"#, FaultKind::Request, "1"),
            (r#"{"jsonrpc":"2.0","id":1,"method":"x","params":[]}"#, FaultKind::Params, "1"),
        ] {
            let (response_id, fault) = Call::parse(body.as_bytes()).unwrap_err();
            assert_eq!((fault.kind, response_id.as_str()), (kind, id), "{body}");
        }
        let deep = "[".repeat(200_000);
        assert_eq!(Call::parse(deep.as_bytes()).unwrap_err().1.kind, FaultKind::Parse);
    }

    #[test]
    fn result_keeps_its_encoding() {
        let body = Bytes::from_static(br#"{"jsonrpc":"2.0","id":1,"result":{ "n" : 1.0e3 }}"#);
        assert_eq!(
            RpcResponse::parse(&body),
            Some(RpcResponse::Result(Bytes::from_static(br#"{ "n" : 1.0e3 }"#)))
        );
        assert_eq!(RpcResponse::parse(&Bytes::from_static(br#"{"kind":"task"}"#)), None);
        assert_eq!(RpcResponse::parse(&Bytes::from_static(b"plain text")), None);
        for end in 0..body.len() {
            assert_eq!(RpcResponse::parse(&body.slice(..end)), None, "cut at {end}");
        }
    }
}
