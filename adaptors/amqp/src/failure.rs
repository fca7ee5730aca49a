//! Channel and connection errors, and the mapping of broker errors to RabbitMQ's codes and messages.

use framegate_broker::{AMQ_EVENT, BrokerError, ErrorCase, Kind, Name};

use crate::codec::{DecodeError, FramingError, MethodId};

/// What an error closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Channel,
    Connection,
}

/// Reply codes and their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    ConnectionForced,
    AccessRefused,
    NotFound,
    ResourceLocked,
    PreconditionFailed,
    FrameError,
    SyntaxError,
    CommandInvalid,
    ChannelError,
    UnexpectedFrame,
    ResourceError,
    NotAllowed,
    NotImplemented,
    InternalError,
}

impl Code {
    pub(crate) fn number(self) -> u16 {
        match self {
            Self::ConnectionForced => 320,
            Self::AccessRefused => 403,
            Self::NotFound => 404,
            Self::ResourceLocked => 405,
            Self::PreconditionFailed => 406,
            Self::FrameError => 501,
            Self::SyntaxError => 502,
            Self::CommandInvalid => 503,
            Self::ChannelError => 504,
            Self::UnexpectedFrame => 505,
            Self::ResourceError => 506,
            Self::NotAllowed => 530,
            Self::NotImplemented => 540,
            Self::InternalError => 541,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }

    /// As in RabbitMQ, 4xx codes close the channel and all others close the connection.
    fn scope(self) -> Scope {
        match self {
            Self::AccessRefused | Self::NotFound | Self::ResourceLocked | Self::PreconditionFailed => {
                Scope::Channel
            }
            _ => Scope::Connection,
        }
    }
}

/// The content of a `channel.close` or `connection.close`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    /// The reply text, prefixed with the code's name.
    pub(crate) text: String,
    pub(crate) method: MethodId,
    pub(crate) scope: Scope,
}

impl Failure {
    /// Creates an error with the code's default scope.
    pub(crate) fn new(code: Code, method: MethodId, text: impl AsRef<str>) -> Self {
        let text = format!("{} - {}", code.name(), text.as_ref());
        Self { code, text, method, scope: code.scope() }
    }

    /// Returns the reply text without the code's name.
    pub(crate) fn reason(&self) -> &str {
        self.text.split_once(" - ").map_or(&self.text, |(_, reason)| reason)
    }

    pub(crate) fn precondition(method: MethodId, text: impl AsRef<str>) -> Self {
        Self::new(Code::PreconditionFailed, method, text)
    }

    pub(crate) fn not_implemented(method: MethodId, text: impl AsRef<str>) -> Self {
        Self::new(Code::NotImplemented, method, text)
    }

    pub(crate) fn unexpected(method: MethodId, text: &str) -> Self {
        Self::new(Code::UnexpectedFrame, method, text)
    }

    pub(crate) fn from_framing(error: FramingError) -> Self {
        Self::new(Code::FrameError, MethodId::NONE, error.to_string())
    }

    pub(crate) fn from_decode(error: DecodeError, method: Option<MethodId>) -> Self {
        let id = method.unwrap_or(MethodId::NONE);
        match error {
            DecodeError::UnknownMethod => Self::new(Code::CommandInvalid, id, "unknown method"),
            DecodeError::Table => Self::new(Code::SyntaxError, id, "malformed field table"),
            DecodeError::Truncated | DecodeError::Trailing(_) => {
                Self::new(Code::FrameError, id, "cannot decode <<>>")
            }
        }
    }

    pub(crate) fn invalid_utf8(method: MethodId) -> Self {
        Self::precondition(method, "a name is not UTF-8")
    }

    /// Converts the broker's error for a request made by `method`.
    pub(crate) fn from_broker(error: BrokerError, method: MethodId, vhost: &Name) -> Self {
        let describe = |kind: Kind, name: &Name| format!("{} '{name}' in vhost '{vhost}'", kind.noun());
        let case = error.case();
        let is_exclusive = case == Some(ErrorCase::ExclusiveQueue);
        let is_consumer_limit = case == Some(ErrorCase::TooManyConsumers);
        if let Some(text) = case.and_then(invalid_value_text) {
            return Self::precondition(method, text);
        }
        match error {
            BrokerError::NotFound { kind: Kind::Vhost, name, .. } => {
                Self::new(Code::NotAllowed, method, format!("vhost {name} not found"))
            }
            BrokerError::NotFound { kind: Kind::Exchange, name, .. }
                if name.as_str() == "amq.rabbitmq.event" =>
            {
                let missing = describe(Kind::Exchange, &name);
                Self::new(
                    Code::NotFound,
                    method,
                    format!("no {missing}; use '{AMQ_EVENT}' for the server's events"),
                )
            }
            BrokerError::NotFound { kind, name, .. } => {
                Self::new(Code::NotFound, method, format!("no {}", describe(kind, &name)))
            }
            BrokerError::Inequivalent { argument, .. } if argument == "exclusive" => {
                Self::precondition(method, "inequivalent arg 'exclusive'")
            }
            BrokerError::Inequivalent { kind, name, argument, current, given } => {
                let difference = difference(&argument, &current, &given);
                let text =
                    format!("inequivalent arg '{argument}' for {}: {difference}", describe(kind, &name));
                Self::precondition(method, text)
            }
            BrokerError::Locked { kind, name, .. } if is_exclusive => {
                Self::locked(method, &describe(kind, &name))
            }
            BrokerError::Locked { kind, name, .. } => {
                Self::new(Code::AccessRefused, method, format!("{} in exclusive use", describe(kind, &name)))
            }
            BrokerError::InUse { kind, name } => {
                Self::precondition(method, format!("{} in use", describe(kind, &name)))
            }
            BrokerError::NotEmpty { name, .. } => {
                Self::precondition(method, format!("{} not empty", describe(Kind::Queue, &name)))
            }
            BrokerError::Reserved { kind, name } => Self::reserved(kind, &name, method, vhost),
            BrokerError::Forbidden { kind: Kind::Vhost, name, user, .. } => {
                let text = format!("access to vhost '{name}' refused for user '{user}'");
                Self::new(Code::NotAllowed, method, text)
            }
            BrokerError::Forbidden { kind, name, vhost, user, access } => {
                let name =
                    if name.is_empty() && kind == Kind::Exchange { "amq.default" } else { name.as_str() };
                let access = access.as_str();
                let noun = kind.noun();
                let text = format!(
                    "{access} access to {noun} '{name}' in vhost '{vhost}' refused for user '{user}'"
                );
                Self::new(Code::AccessRefused, method, text)
            }
            BrokerError::Limit { what, max } if is_consumer_limit => {
                Self::new(Code::NotAllowed, method, format!("reached maximum ({max}) of {what}"))
            }
            BrokerError::TooLarge { bytes, max } => Self::precondition(
                method,
                format!("message size {bytes} is larger than configured max size {max}"),
            ),
            BrokerError::NotSupported { what } => Self::not_implemented(method, what),
            BrokerError::Stopping => Self::forced(),
            BrokerError::StorageFailed => Self::new(Code::InternalError, method, "storage has failed"),
            error => Self::precondition(method, error.to_string()),
        }
    }

    /// The error for a queue that is exclusive to another connection.
    pub(crate) fn locked(method: MethodId, resource: &str) -> Self {
        let text = format!(
            "cannot obtain exclusive access to locked {resource}. It could be originally declared on another connection \
             or the exclusive property value does not match that of the original declaration."
        );
        Self::new(Code::ResourceLocked, method, text)
    }

    /// The error sent at shutdown.
    pub(crate) fn forced() -> Self {
        let text = "broker forced connection closure with reason 'shutdown'";
        Self::new(Code::ConnectionForced, MethodId::NONE, text)
    }

    /// Returns the error for an operation on a reserved or internal name.
    fn reserved(kind: Kind, name: &Name, method: MethodId, vhost: &Name) -> Self {
        // Method 60.40 is `basic.publish`, and 40.20 is `exchange.delete`.
        let text = match (method.class, method.method) {
            (60, 40) => format!("cannot publish to internal exchange '{name}' in vhost '{vhost}'"),
            _ if name.is_empty() => "operation not permitted on the default exchange".to_owned(),
            (40, 20) => format!("deletion of system exchange '{name}' in vhost '{vhost}' not allowed"),
            _ => format!("{} name '{name}' contains reserved prefix 'amq.*'", kind.noun()),
        };
        Self::new(Code::AccessRefused, method, text)
    }
}

/// Returns RabbitMQ's text for an invalid value.
fn invalid_value_text(case: ErrorCase<'_>) -> Option<String> {
    Some(match case {
        ErrorCase::MatchMode(value) => format!(
            "Invalid x-match field value <<\"{value}\">>; expected all, any, all-with-x, or any-with-x"
        ),
        ErrorCase::ExchangeType(value) => format!("unknown exchange type '{value}'"),
        ErrorCase::BindingWeight(value) => format!("The binding key must be an integer: <<\"{value}\">>"),
        _ => return None,
    })
}

/// Rewrites an error about a topic as one about a queue.
pub(crate) fn as_queue(error: BrokerError, name: &Name) -> BrokerError {
    match error {
        BrokerError::NotFound { vhost, .. } => {
            BrokerError::NotFound { kind: Kind::Queue, name: name.clone(), vhost }
        }
        BrokerError::Inequivalent { argument, current, given, .. } => {
            let argument = match argument.as_str() {
                "age_ms_max" => "x-max-age".to_owned(),
                "bytes_max" => "x-max-length-bytes".to_owned(),
                _ => argument,
            };
            BrokerError::Inequivalent { kind: Kind::Queue, name: name.clone(), argument, current, given }
        }
        error => error,
    }
}

/// Describes a redeclaration mismatch. The broker reports an absent argument as "none".
fn difference(argument: &str, current: &str, given: &str) -> String {
    let is_argument = argument.starts_with("x-") || argument == "alternate-exchange";
    let with_type = |value: &str| format!("the value '{value}' of type '{}'", type_of(argument, value));
    match (current, given) {
        (current, "none") if is_argument => format!("received none but current is {}", with_type(current)),
        ("none", given) if is_argument => format!("received {} but current is none", with_type(given)),
        _ => format!("received '{given}' but current is '{current}'"),
    }
}

/// Guesses the field type that the client used, because the broker does not store it.
fn type_of(argument: &str, value: &str) -> &'static str {
    match argument {
        "x-single-active-consumer" => "bool",
        _ if value.parse::<i32>().is_ok() => "signedint",
        _ if value.parse::<i64>().is_ok() => "long",
        _ => "longstr",
    }
}
