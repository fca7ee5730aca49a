//! The reason codes of 5.0, and their sources.

use framegate_adaptor_api::LoginError;
use framegate_adaptor_api::broker::{BrokerError, Kind, Name};

use super::Fault;
use crate::topic;

pub(crate) const SUCCESS: u8 = 0;
pub(crate) const NO_SUBSCRIBERS: u8 = 0x10;
pub(crate) const NO_SUBSCRIPTION: u8 = 0x11;
/// This and all higher codes are failures.
pub(crate) const UNSPECIFIED: u8 = 0x80;
pub(crate) const MALFORMED: u8 = 0x81;
pub(crate) const PROTOCOL_ERROR: u8 = 0x82;
pub(crate) const UNSUPPORTED_VERSION: u8 = 0x84;
pub(crate) const CLIENT_ID_INVALID: u8 = 0x85;
pub(crate) const BAD_CREDENTIALS: u8 = 0x86;
pub(crate) const NOT_AUTHORIZED: u8 = 0x87;
pub(crate) const SERVER_UNAVAILABLE: u8 = 0x88;
pub(crate) const SHUTTING_DOWN: u8 = 0x8B;
pub(crate) const BAD_AUTHENTICATION_METHOD: u8 = 0x8C;
pub(crate) const KEEP_ALIVE_TIMEOUT: u8 = 0x8D;
pub(crate) const TAKEN_OVER: u8 = 0x8E;
pub(crate) const TOPIC_FILTER_INVALID: u8 = 0x8F;
pub(crate) const TOPIC_NAME_INVALID: u8 = 0x90;
pub(crate) const PACKET_ID_NOT_FOUND: u8 = 0x92;
pub(crate) const RECEIVE_MAX_EXCEEDED: u8 = 0x93;
pub(crate) const TOPIC_ALIAS_INVALID: u8 = 0x94;
pub(crate) const PACKET_TOO_LARGE: u8 = 0x95;
pub(crate) const QUOTA_EXCEEDED: u8 = 0x97;
pub(crate) const ADMINISTRATIVE_ACTION: u8 = 0x98;
pub(crate) const PAYLOAD_FORMAT_INVALID: u8 = 0x99;
pub(crate) const RETAIN_UNSUPPORTED: u8 = 0x9A;
pub(crate) const QOS_UNSUPPORTED: u8 = 0x9B;
pub(crate) const CONNECT_TIME_EXCEEDED: u8 = 0xA0;

/// Returns the meaning of a code with which a server refuses a packet or closes a connection.
pub(crate) fn describe(code: u8) -> &'static str {
    match code {
        SUCCESS => "normal disconnection",
        UNSPECIFIED => "unspecified error",
        MALFORMED => "malformed packet",
        PROTOCOL_ERROR => "protocol error",
        0x83 => "implementation specific error",
        UNSUPPORTED_VERSION => "unsupported protocol version",
        CLIENT_ID_INVALID => "invalid client id",
        BAD_CREDENTIALS => "wrong user name or password",
        NOT_AUTHORIZED => "not authorized",
        SERVER_UNAVAILABLE => "server unavailable",
        0x89 => "server busy",
        0x8A => "banned",
        SHUTTING_DOWN => "server shutting down",
        BAD_AUTHENTICATION_METHOD => "bad authentication method",
        KEEP_ALIVE_TIMEOUT => "keep alive timeout",
        TAKEN_OVER => "another client has connected with the same client id",
        TOPIC_FILTER_INVALID => "topic filter invalid",
        TOPIC_NAME_INVALID => "topic name invalid",
        0x91 => "packet identifier in use",
        PACKET_ID_NOT_FOUND => "packet identifier not found",
        RECEIVE_MAX_EXCEEDED => "receive maximum exceeded",
        TOPIC_ALIAS_INVALID => "topic alias invalid",
        PACKET_TOO_LARGE => "packet too large",
        0x96 => "message rate too high",
        QUOTA_EXCEEDED => "quota exceeded",
        ADMINISTRATIVE_ACTION => "administrative action",
        PAYLOAD_FORMAT_INVALID => "payload format invalid",
        RETAIN_UNSUPPORTED => "retain not supported",
        QOS_UNSUPPORTED => "QoS not supported",
        0x9C => "use another server",
        0x9D => "server moved",
        0x9E => "shared subscriptions not supported",
        0x9F => "connection rate exceeded",
        CONNECT_TIME_EXCEEDED => "maximum connect time",
        0xA1 => "subscription identifiers not supported",
        0xA2 => "wildcard subscriptions not supported",
        _ => "unknown reason",
    }
}

/// Returns the return code of a `CONNACK` in 3.1.1, or `None` if the server only closes the connection.
pub(crate) fn return_code(code: u8) -> Option<u8> {
    match code {
        UNSUPPORTED_VERSION => Some(1),
        CLIENT_ID_INVALID => Some(2),
        SERVER_UNAVAILABLE | QUOTA_EXCEEDED | UNSPECIFIED => Some(3),
        BAD_CREDENTIALS => Some(4),
        NOT_AUTHORIZED | PAYLOAD_FORMAT_INVALID => Some(5),
        _ => None,
    }
}

/// Returns the code for the `code` of a `CloseNotice`.
pub(crate) fn of_notice(code: &str) -> u8 {
    match code {
        "taken_over" => TAKEN_OVER,
        "token_expired" => CONNECT_TIME_EXCEEDED,
        "revoked" => NOT_AUTHORIZED,
        "closed" => ADMINISTRATIVE_ACTION,
        "draining" => SHUTTING_DOWN,
        "too_large" => PACKET_TOO_LARGE,
        "heartbeat_lost" => KEEP_ALIVE_TIMEOUT,
        "protocol_error" => PROTOCOL_ERROR,
        "slow_consumer" => QUOTA_EXCEEDED,
        _ => UNSPECIFIED,
    }
}

impl From<BrokerError> for Fault {
    fn from(mut error: BrokerError) -> Self {
        // The client and the log name a topic in MQTT's spelling.
        if let BrokerError::Forbidden { kind: Kind::Topic | Kind::Group, name, .. }
        | BrokerError::NotFound { kind: Kind::Topic, name, .. }
        | BrokerError::Reserved { kind: Kind::Topic, name }
        | BrokerError::GroupBehind { topic: name, .. } = &mut error
        {
            *name = Name::new(&topic::swapped(name.as_str())).unwrap_or_default();
        }
        let code = match error {
            BrokerError::Forbidden { .. } | BrokerError::ClaimedByOtherUser { .. } => NOT_AUTHORIZED,
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } | BrokerError::Blocked { .. } => {
                QUOTA_EXCEEDED
            }
            BrokerError::TooLarge { .. } => PACKET_TOO_LARGE,
            BrokerError::Invalid { .. } | BrokerError::Reserved { .. } => TOPIC_NAME_INVALID,
            BrokerError::SchemaViolation { .. } => PAYLOAD_FORMAT_INVALID,
            BrokerError::Stopping => SHUTTING_DOWN,
            _ => UNSPECIFIED,
        };
        Self::new(code, error)
    }
}

impl From<LoginError> for Fault {
    fn from(error: LoginError) -> Self {
        let code = match error {
            LoginError::Refused | LoginError::Token(..) => BAD_CREDENTIALS,
            LoginError::Broker(BrokerError::Limit { .. }) => QUOTA_EXCEEDED,
            LoginError::Unavailable
            | LoginError::Broker(BrokerError::Stopping | BrokerError::StorageFailed) => SERVER_UNAVAILABLE,
            _ => NOT_AUTHORIZED,
        };
        Self::new(code, error)
    }
}
