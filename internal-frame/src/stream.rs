//! Helpers for the stream views, which unlike events treat empty values as absent.

use crate::error::FrameError;
use crate::frame::Frame;
use crate::kind::FrameKind;
use crate::names::SID;

/// Checks the frame's kind and returns its session id and UTF-8 data.
pub(crate) fn sid_and_text(frame: &Frame, expected: FrameKind) -> Result<(&str, &str), FrameError> {
    if frame.kind() != expected {
        return Err(FrameError::WrongKind { expected, actual: frame.kind() });
    }
    let sid = frame.attr(SID).ok_or(FrameError::MissingAttribute { name: SID })?;
    let text = std::str::from_utf8(frame.data())
        .map_err(|error| FrameError::DataNotText { offset: error.valid_up_to() })?;
    Ok((sid, text))
}

pub(crate) fn non_empty_attr<'a>(frame: &'a Frame, name: &str) -> Option<&'a str> {
    frame.attr(name).filter(|value| !value.is_empty())
}

/// Returns the attribute to write, unless the value is absent or empty.
pub(crate) fn non_empty<'a>(name: &'a str, value: Option<&'a str>) -> Option<(&'a str, &'a str)> {
    value.filter(|value| !value.is_empty()).map(|value| (name, value))
}
