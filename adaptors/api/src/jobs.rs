//! The form that jobs have in our own HTTP APIs.

use framegate_broker::{JOB_GROUP_HEADER, JobState};
use framegate_frame::names::{DATACONTENTTYPE, TYPE};
use framegate_frame::{Frame, FrameError, FrameKind, Limits};

use crate::payload::JSON;

/// Each state of a job, with its name.
pub const JOB_STATES: [(JobState, &str); 7] = [
    (JobState::Waiting, "waiting"),
    (JobState::Prioritized, "prioritized"),
    (JobState::Delayed, "delayed"),
    (JobState::Active, "active"),
    (JobState::Completed, "completed"),
    (JobState::Failed, "failed"),
    (JobState::Dependent, "dependent"),
];

/// Returns the name of a job's state.
#[must_use]
pub fn state_name(state: JobState) -> &'static str {
    JOB_STATES.iter().find(|(candidate, _)| *candidate == state).map_or("", |(_, label)| label)
}

/// Builds the message of a job. The data stays JSON text, so its numbers keep every digit.
///
/// # Errors
/// Fails if the name, the group or the data exceeds the limits of a frame.
pub fn job_frame(name: Option<&str>, group: Option<&str>, json: Option<&str>) -> Result<Frame, FrameError> {
    let attributes = [(TYPE, name), (DATACONTENTTYPE, json.map(|_| JSON)), (JOB_GROUP_HEADER, group)];
    let attributes = attributes.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    Frame::build(FrameKind::Event, attributes, json.unwrap_or_default().as_bytes(), &limits)
}
