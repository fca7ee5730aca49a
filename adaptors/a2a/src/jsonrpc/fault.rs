//! Protocol errors and their encodings in JSON-RPC and HTTP+JSON.

use std::borrow::Cow;

use framegate_adaptor_api::connections::Disconnect;
use framegate_broker::BrokerError;
use framegate_broker::external::EngineFailure;
use serde_json::{Value, json};

use crate::model::Version;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The body is not valid JSON.
    Parse,
    /// The body is not a valid JSON-RPC request.
    Request,
    /// The method is unknown.
    Method,
    /// The parameters are invalid.
    Params,
    /// The gateway or the agent failed.
    Internal,
    /// The task does not exist or belongs to another user.
    TaskNotFound,
    /// The task has ended.
    NotCancelable,
    PushNotSupported,
    /// The agent or the task's state does not allow the operation.
    Unsupported,
    /// The media type is not supported.
    ContentType,
    /// The agent's response is invalid.
    AgentResponse,
    NoExtendedCard,
    /// The agent requires an extension that the client did not request.
    Extension,
    /// The version is unsupported or contradicts the method name.
    Version,
    AgentNotFound,
    /// A rate or resource limit is reached.
    Limit,
    Forbidden,
    /// The gateway is starting or stopping, a topic's engine did not answer, or an operator closed the connection.
    Unavailable,
}

/// Kind, JSON-RPC code, `ErrorInfo` reason, HTTP status and canonical status.
type Row = (FaultKind, i32, &'static str, u16, &'static str);

const ROWS: [Row; 18] = [
    (FaultKind::Parse, -32700, "PARSE_ERROR", 400, "INVALID_ARGUMENT"),
    (FaultKind::Request, -32600, "INVALID_REQUEST", 400, "INVALID_ARGUMENT"),
    (FaultKind::Method, -32601, "METHOD_NOT_FOUND", 404, "UNIMPLEMENTED"),
    (FaultKind::Params, -32602, "INVALID_PARAMS", 400, "INVALID_ARGUMENT"),
    (FaultKind::Internal, -32603, "INTERNAL", 500, "INTERNAL"),
    (FaultKind::TaskNotFound, -32001, "TASK_NOT_FOUND", 404, "NOT_FOUND"),
    (FaultKind::NotCancelable, -32002, "TASK_NOT_CANCELABLE", 400, "FAILED_PRECONDITION"),
    (FaultKind::PushNotSupported, -32003, "PUSH_NOTIFICATION_NOT_SUPPORTED", 400, "FAILED_PRECONDITION"),
    (FaultKind::Unsupported, -32004, "UNSUPPORTED_OPERATION", 400, "FAILED_PRECONDITION"),
    (FaultKind::ContentType, -32005, "CONTENT_TYPE_NOT_SUPPORTED", 415, "INVALID_ARGUMENT"),
    (FaultKind::AgentResponse, -32006, "INVALID_AGENT_RESPONSE", 500, "INTERNAL"),
    (FaultKind::NoExtendedCard, -32007, "EXTENDED_AGENT_CARD_NOT_CONFIGURED", 400, "FAILED_PRECONDITION"),
    (FaultKind::Extension, -32008, "EXTENSION_SUPPORT_REQUIRED", 400, "FAILED_PRECONDITION"),
    (FaultKind::Version, -32009, "VERSION_NOT_SUPPORTED", 400, "FAILED_PRECONDITION"),
    (FaultKind::AgentNotFound, -32603, "AGENT_NOT_FOUND", 404, "NOT_FOUND"),
    (FaultKind::Limit, -32603, "RESOURCE_EXHAUSTED", 429, "RESOURCE_EXHAUSTED"),
    (FaultKind::Forbidden, -32603, "PERMISSION_DENIED", 403, "PERMISSION_DENIED"),
    (FaultKind::Unavailable, -32603, "UNAVAILABLE", 503, "UNAVAILABLE"),
];

/// An error that is reported to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) text: Cow<'static, str>,
    /// The invalid parameter, if any.
    field: Option<&'static str>,
}

impl Fault {
    pub(crate) fn new(kind: FaultKind, text: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, text: text.into(), field: None }
    }

    /// Creates an error for an invalid parameter.
    pub(crate) fn field(field: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        Self { kind: FaultKind::Params, text: text.into(), field: Some(field) }
    }

    pub(crate) fn task_not_found() -> Self {
        Self::new(FaultKind::TaskNotFound, "Task not found")
    }

    fn row(&self) -> Row {
        ROWS[self.kind as usize]
    }

    /// The status code in the HTTP+JSON binding of A2A 1.0.
    pub(crate) fn status(&self) -> u16 {
        self.row().3
    }

    /// The status code in the HTTP+JSON binding of A2A 0.3.
    pub(crate) fn v03_status(&self) -> u16 {
        match self.kind {
            FaultKind::Params => 422,
            FaultKind::NotCancelable => 409,
            FaultKind::PushNotSupported | FaultKind::Unsupported => 501,
            FaultKind::AgentResponse => 502,
            FaultKind::NoExtendedCard => 404,
            _ => self.status(),
        }
    }

    fn details(&self) -> Value {
        let (_, _, reason, ..) = self.row();
        match self.field {
            Some(field) => json!([{
                "@type": "type.googleapis.com/google.rpc.BadRequest",
                "fieldViolations": [{"field": field, "description": self.text}],
            }]),
            None => json!([{
                "@type": "type.googleapis.com/google.rpc.ErrorInfo",
                "reason": reason, "domain": "a2a-protocol.org", "metadata": {},
            }]),
        }
    }

    /// Encodes the `error` member of a JSON-RPC response.
    pub(crate) fn to_rpc_json(&self, version: Version) -> String {
        let (_, code, ..) = self.row();
        let mut error = json!({"code": code, "message": self.text});
        if version == Version::V1 {
            error["data"] = self.details();
        }
        error.to_string()
    }

    /// Encodes the response body for the HTTP+JSON binding.
    pub(crate) fn to_rest_json(&self) -> String {
        let (_, _, _, code, status) = self.row();
        json!({"error": {"code": code, "status": status, "message": self.text, "details": self.details()}})
            .to_string()
    }
}

/// Maps a JSON-RPC error code to its kind, HTTP status and canonical status.
pub(crate) fn kind_of(code: i64) -> (FaultKind, u16, &'static str) {
    let row = ROWS.iter().find(|row| i64::from(row.1) == code);
    row.map_or((FaultKind::Internal, 500, "INTERNAL"), |row| (row.0, row.3, row.4))
}

impl From<Disconnect> for Fault {
    fn from(disconnect: Disconnect) -> Self {
        let kind = if disconnect.is_access_lost() { FaultKind::Forbidden } else { FaultKind::Unavailable };
        Self::new(kind, disconnect.reason)
    }
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Self {
        let kind = match error {
            BrokerError::Forbidden { .. } => FaultKind::Forbidden,
            // The same as for a body above the protocol's own limit.
            BrokerError::TooLarge { .. } => FaultKind::Request,
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } => FaultKind::Limit,
            BrokerError::Stopping
            | BrokerError::Interrupted
            | BrokerError::Engine { failure: EngineFailure::Unavailable, .. } => FaultKind::Unavailable,
            BrokerError::Engine { .. } | BrokerError::SchemaViolation { .. } => FaultKind::Params,
            BrokerError::Inequivalent { .. } | BrokerError::Locked { .. } => FaultKind::Unsupported,
            _ => FaultKind::Internal,
        };
        Self::new(kind, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopping_gateway_is_unavailable() {
        let body: Value = serde_json::from_str(&Fault::from(BrokerError::Stopping).to_rest_json()).unwrap();
        assert_eq!((&body["error"]["code"], &body["error"]["status"]), (&json!(503), &json!("UNAVAILABLE")));
    }

    #[test]
    fn encodes_errors_for_both_bindings() {
        for (index, row) in ROWS.into_iter().enumerate() {
            assert_eq!(row.0 as usize, index);
        }
        let fault = Fault::task_not_found();
        assert_eq!(fault.to_rpc_json(Version::V03), r#"{"code":-32001,"message":"Task not found"}"#);
        let error: Value = serde_json::from_str(&fault.to_rpc_json(Version::V1)).unwrap();
        assert_eq!(error["data"][0]["reason"], "TASK_NOT_FOUND");
        assert_eq!(error["data"][0]["domain"], "a2a-protocol.org");
        let body: Value = serde_json::from_str(&fault.to_rest_json()).unwrap();
        assert_eq!((&body["error"]["code"], &body["error"]["status"]), (&json!(404), &json!("NOT_FOUND")));
        let fault = Fault::field("message.parts", "must not be empty");
        let error: Value = serde_json::from_str(&fault.to_rpc_json(Version::V1)).unwrap();
        assert_eq!(error["data"][0]["fieldViolations"][0]["field"], "message.parts");
    }
}
