//! Forwards librdkafka's log to `tracing`, and converts its errors.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use framegate_engine::EngineError;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::lock;

/// Each librdkafka facility logs one warning in this time. The others are logged at debug level.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// How long a connection failure explains a timeout. librdkafka repeats a lasting one every 30 seconds.
const FAILURE_LIFETIME: Duration = Duration::from_secs(45);

struct ConnectionFailure {
    at: Instant,
    is_denial: bool,
    reason: String,
}

#[derive(Default)]
struct State {
    warned_at: HashMap<String, Instant>,
    failure: Option<ConnectionFailure>,
}

/// The client context that all clients of an engine share, so that they report an outage only once.
#[derive(Clone, Default)]
pub(crate) struct Diagnostics {
    state: Arc<Mutex<State>>,
}

impl Diagnostics {
    /// Forgets the last connection failure, because a broker has answered since.
    pub(crate) fn clear_failure(&self) {
        lock(&self.state).failure = None;
    }

    /// Converts the error of an operation, such as "send to topic x".
    pub(crate) fn convert(&self, operation: &str, error: &KafkaError) -> EngineError {
        match error_code(error) {
            Some(code) => self.convert_code(operation, code),
            None => EngineError::Unavailable(format!("cannot {operation}: {error}")),
        }
    }

    pub(crate) fn convert_code(&self, operation: &str, code: Code) -> EngineError {
        let message = format!("cannot {operation}: {}", describe(code));
        match code {
            Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::ClusterAuthorizationFailed
            | Code::SaslAuthenticationFailed => EngineError::Denied(message),
            Code::InvalidTopic
            | Code::InvalidPartitions
            | Code::InvalidReplicationFactor
            | Code::InvalidConfig
            | Code::InvalidGroupId
            | Code::InvalidSessionTimeout
            | Code::InvalidRecord
            | Code::InvalidTimestamp
            | Code::PolicyViolation => EngineError::Invalid(message),
            // librdkafka reports why a connection failed separately from the requests that then time out.
            Code::Authentication
            | Code::SSL
            | Code::Resolve
            | Code::AllBrokersDown
            | Code::BrokerTransportFailure
            | Code::OperationTimedOut
            | Code::MessageTimedOut => {
                let state = lock(&self.state);
                match state.failure.as_ref().filter(|failure| failure.at.elapsed() < FAILURE_LIFETIME) {
                    Some(ConnectionFailure { is_denial: true, reason, .. }) => {
                        EngineError::Denied(format!("cannot {operation}: {reason}"))
                    }
                    Some(failure) => EngineError::Unavailable(format!("{message}: {}", failure.reason)),
                    None => EngineError::Unavailable(message),
                }
            }
            _ => EngineError::Unavailable(message),
        }
    }

    pub(crate) fn should_warn(&self, facility: &str) -> bool {
        let warned_at = &mut lock(&self.state).warned_at;
        let is_due = warned_at.get(facility).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            warned_at.insert(facility.to_owned(), Instant::now());
        }
        is_due
    }
}

impl ClientContext for Diagnostics {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        if level as u8 <= RDKafkaLogLevel::Warning as u8 && self.should_warn(facility) {
            tracing::warn!(facility, "Kafka client: {line}");
        } else {
            tracing::debug!(facility, "Kafka client: {line}");
        }
    }

    // Connection failures also arrive as log lines, and readers return their other errors.
    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(%error, "Kafka client: {reason}");
        let is_denial = match error_code(&error) {
            // A broker that stops during the SASL exchange also causes this code.
            Some(Code::Authentication) => !reason.contains("Broker transport failure"),
            Some(Code::SSL | Code::Resolve | Code::BrokerTransportFailure) => false,
            _ => return,
        };
        let failure = ConnectionFailure { at: Instant::now(), is_denial, reason: reason.to_owned() };
        lock(&self.state).failure = Some(failure);
    }
}

impl ConsumerContext for Diagnostics {}

/// Returns the description of a code, which displays as "Name (Origin: Description)".
fn describe(code: Code) -> String {
    let text = code.to_string();
    let description = text.split_once(": ").and_then(|(_, rest)| rest.strip_suffix(')'));
    description.map_or_else(|| text.clone(), str::to_lowercase)
}

pub(crate) fn error_code(error: &KafkaError) -> Option<Code> {
    match error {
        KafkaError::AdminOp(code) => Some(*code),
        error => error.rdkafka_error_code(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_facility_warns_once_per_interval() {
        let diagnostics = Diagnostics::default();
        let warnings = ["FAIL", "FAIL", "REQTMOUT"].map(|facility| diagnostics.clone().should_warn(facility));
        assert_eq!(warnings, [true, false, true]);
    }

    #[test]
    fn timeout_is_a_denial_only_while_authentication_fails() {
        let diagnostics = Diagnostics::default();
        diagnostics.error(KafkaError::Global(Code::Authentication), "wrong password");
        diagnostics.error(KafkaError::Global(Code::AllBrokersDown), "1/1 brokers are down");
        let timeout = || diagnostics.convert_code("send", Code::MessageTimedOut);
        assert_eq!(timeout(), EngineError::Denied("cannot send: wrong password".to_owned()));
        diagnostics.clear_failure();
        assert_eq!(timeout(), EngineError::Unavailable("cannot send: message timed out".to_owned()));
    }
}
