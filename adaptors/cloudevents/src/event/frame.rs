//! Conversion of a validated event to a frame.

use framegate_frame::names::{
    CONTEXT, DATACONTENTTYPE, DATASCHEMA, ID, SOURCE, SPECVERSION, SUBJECT, TIME, TYPE,
};
use framegate_frame::{Frame, FrameError, Limits, Private};

use super::hints;
use super::model::{Data, Event};
use crate::adaptor::NAME;

/// The limits on frames that clients publish.
pub(crate) const EVENT_LIMITS: Limits = Limits::GATEWAY.public();

/// Builds the frame of an event, copying the data once.
pub(crate) fn to_frame(event: &Event, limits: &Limits) -> Result<Frame, FrameError> {
    let hints = hints::write(event);
    // Other protocols need the content type that the JSON format only implies. The private attribute records
    // that the publisher omitted it.
    let implied = matches!(event.data, Data::Json(_)).then_some("application/json");
    let extensions: Vec<(&str, &str)> = event
        .attributes
        .iter()
        .filter(|attribute| !CONTEXT.contains(&attribute.name))
        .map(|attribute| (attribute.name, attribute.value))
        .collect();
    let view = framegate_frame::Event {
        private: hints.as_deref().map(|text| Private::bytes(NAME, text.as_bytes())),
        specversion: event.get(SPECVERSION),
        id: event.get(ID),
        source: event.get(SOURCE),
        event_type: event.get(TYPE),
        datacontenttype: event.get(DATACONTENTTYPE).or(implied),
        dataschema: event.get(DATASCHEMA),
        subject: event.get(SUBJECT),
        time: event.get(TIME),
        extensions: extensions.as_slice().into(),
        data: event.data.bytes(),
    };
    view.to_frame(limits)
}
