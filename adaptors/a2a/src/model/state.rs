//! Task states and their names in each protocol version.

use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum State {
    Unspecified,
    Submitted,
    Working,
    InputRequired,
    AuthRequired,
    Completed,
    Failed,
    Canceled,
    Rejected,
}

const NAMES: [(State, &str, &str); 9] = [
    (State::Unspecified, "TASK_STATE_UNSPECIFIED", "unknown"),
    (State::Submitted, "TASK_STATE_SUBMITTED", "submitted"),
    (State::Working, "TASK_STATE_WORKING", "working"),
    (State::InputRequired, "TASK_STATE_INPUT_REQUIRED", "input-required"),
    (State::AuthRequired, "TASK_STATE_AUTH_REQUIRED", "auth-required"),
    (State::Completed, "TASK_STATE_COMPLETED", "completed"),
    (State::Failed, "TASK_STATE_FAILED", "failed"),
    (State::Canceled, "TASK_STATE_CANCELED", "canceled"),
    (State::Rejected, "TASK_STATE_REJECTED", "rejected"),
];

impl State {
    /// Parses the name of either version.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, v1, v03)| name == *v1 || name == *v03).map(|row| row.0)
    }

    /// Reads the state of a `TaskStatus`, or of an object that has one.
    pub(crate) fn of(object: &Value) -> Self {
        let status = object.get("status").unwrap_or(object);
        status.get("state").and_then(Value::as_str).and_then(Self::parse).unwrap_or(Self::Unspecified)
    }

    pub(crate) fn v1_name(self) -> &'static str {
        NAMES[self as usize].1
    }

    pub(crate) fn v03_name(self) -> &'static str {
        NAMES[self as usize].2
    }

    /// The name in EventMesh's API, which has fewer states.
    pub(crate) fn eventmesh_name(self) -> &'static str {
        match self {
            Self::Submitted | Self::Unspecified => "SUBMITTED",
            Self::Working | Self::InputRequired | Self::AuthRequired => "WORKING",
            Self::Completed => "COMPLETED",
            Self::Failed | Self::Rejected => "FAILED",
            Self::Canceled => "CANCELLED",
        }
    }

    /// Returns a state that has this EventMesh name, ignoring case.
    pub(crate) fn parse_eventmesh(name: &str) -> Option<Self> {
        NAMES.iter().map(|row| row.0).find(|state| state.eventmesh_name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn is_terminal(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Canceled | Self::Rejected)
    }

    /// Whether the task has ended or is waiting for the client.
    pub(crate) fn is_settled(self) -> bool {
        self.is_terminal() || matches!(self, Self::InputRequired | Self::AuthRequired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_names_round_trip() {
        for (index, (state, v1, v03)) in NAMES.into_iter().enumerate() {
            assert_eq!(state as usize, index);
            assert_eq!((State::parse(v1), State::parse(v03)), (Some(state), Some(state)));
            assert_eq!((state.v1_name(), state.v03_name()), (v1, v03));
            assert!(state.is_settled() || !state.is_terminal());
        }
        assert!(State::AuthRequired.is_settled() && !State::AuthRequired.is_terminal());
        assert!(!State::Working.is_settled() && State::Rejected.is_terminal());
    }
}
