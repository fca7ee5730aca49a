//! Access to message headers through the adaptor that encoded them, so that they are stored only once.

pub(crate) mod editing;
pub(crate) mod redaction;

use std::collections::HashMap;
use std::sync::Arc;

use framegate_frame::Frame;

use crate::types::callback::contain;
use crate::types::definition::{HashProperty, HeaderValue};
use crate::types::error::BrokerError;
use crate::types::message::{Death, Envelope};

/// An adaptor's function that calls a visitor for each header of a frame.
pub type HeadersFn = fn(&Frame, &mut dyn FnMut(&str, HeaderValue<'_>));

/// Tells routing that a header is a JSON array or object, and not a string with that text.
///
/// A [`HeadersFn`] reports such a header twice: first with this prefix before its name, then as usual.
/// [`HeaderTable::read`] omits the first.
pub const JSON_HEADER_PREFIX: &str = "\0json:";

/// Reads and edits the headers of each adaptor. A frame's private attribute identifies its adaptor.
///
/// Clones are cheap, because most connections keep a table.
#[derive(Debug, Clone, Default)]
pub struct HeaderTable(Arc<Functions>);

#[derive(Debug, Clone, Default)]
struct Functions {
    readers: HashMap<&'static str, HeadersFn>,
    editors: Vec<(&'static str, UserHeaderFn)>,
    deaths: Option<DeathHeaders>,
}

impl HeaderTable {
    /// Creates a table from adaptor names and their header readers.
    #[must_use]
    pub fn new(entries: impl IntoIterator<Item = (&'static str, HeadersFn)>) -> Self {
        Self(Arc::new(Functions { readers: entries.into_iter().collect(), ..Functions::default() }))
    }

    /// Sets the header editors, by adaptor name.
    #[must_use]
    pub fn with_editors(mut self, editors: Vec<(&'static str, UserHeaderFn)>) -> Self {
        Arc::make_mut(&mut self.0).editors = editors;
        self
    }

    /// Sets the readers of dead-letter histories and annotations.
    #[must_use]
    pub fn with_deaths(mut self, deaths: Option<DeathHeaders>) -> Self {
        Arc::make_mut(&mut self.0).deaths = deaths;
        self
    }

    pub(crate) fn editor(&self, adaptor: &str) -> Option<UserHeaderFn> {
        self.0.editors.iter().find(|(name, _)| *name == adaptor).map(|(_, editor)| *editor)
    }

    pub(crate) fn read_deaths(&self, frame: &Frame) -> Option<Vec<Death>> {
        let deaths = self.0.deaths?;
        contain("header reader", || (deaths.read)(frame))?
    }

    /// Calls `visit` for each header of `frame`. If the frame has no registered adaptor, its extension
    /// attributes are reported as string headers.
    pub fn read(&self, frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        self.read_for_routing(frame, &mut |name, value| {
            if !name.starts_with(JSON_HEADER_PREFIX) {
                visit(name, value);
            }
        });
    }

    /// Like [`Self::read`], but first reports the annotations that consumers have added to a stored message.
    pub fn read_annotated(
        &self,
        frame: &Frame,
        envelope: &Envelope,
        visit: &mut dyn FnMut(&str, HeaderValue<'_>),
    ) {
        if let Some(deaths) = self.0.deaths {
            (deaths.annotations)(envelope, visit);
        }
        self.read(frame, visit);
    }

    /// Like [`Self::read_for_routing`], but a reader that panics only ends the list of headers. Checks of a
    /// client's message must not use this, because they need every header.
    pub(crate) fn read_on_shard(&self, frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        contain("header reader", || self.read_for_routing(frame, visit));
    }

    /// Like [`Self::read`], but includes the names with [`JSON_HEADER_PREFIX`].
    pub(crate) fn read_for_routing(&self, frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        if let Some(read) = frame.private().and_then(|(adaptor, _)| self.0.readers.get(adaptor)) {
            return read(frame, visit);
        }
        for (name, value) in frame.attrs() {
            // Private attributes start with `~`. Neither they nor the CloudEvents context attributes are
            // headers.
            if !name.starts_with('~') && !framegate_frame::names::CONTEXT.contains(&name) {
                visit(name, HeaderValue::Text(value.into()));
            }
        }
    }
}

/// Returns an adaptor's private attribute without the headers whose names the function selects, and with the header
/// `framegateuser` if a user is given. Returns `None` if the attribute is malformed.
///
/// With it, the broker sets the publisher's identity, and removes `baggage` and `tracestate` for untrusted readers. The
/// attribute must hold header names as plain text, apart from escapes that start with a backslash. Without this
/// function, the identity is only an attribute, and a message that must lose a header loses its private attribute.
pub type UserHeaderFn = fn(&[u8], fn(&str) -> bool, Option<&str>) -> Option<Vec<u8>>;

type AnnotationsFn = fn(&Envelope, &mut dyn FnMut(&str, HeaderValue<'_>));

/// Reads why a message has failed.
#[derive(Debug, Clone, Copy)]
pub struct DeathHeaders {
    /// Reads the dead-letter history that another broker has written into the headers of a relayed message.
    pub read: fn(&Frame) -> Option<Vec<Death>>,
    /// Visits the annotations that consumers have added.
    pub annotations: AnnotationsFn,
}

/// Returns the refusal of a message on whose headers its adaptor has panicked.
#[cold]
pub(crate) fn unreadable(frame: &Frame) -> BrokerError {
    let adaptor = frame.private().map_or("", |(adaptor, _)| adaptor);
    BrokerError::Invalid {
        what: "message of the adaptor",
        value: adaptor.to_owned(),
        reason: "has headers that cannot be read",
    }
}

/// Reads a message property from the frame's attributes.
pub(crate) fn property(frame: &Frame, property: HashProperty) -> Option<String> {
    let attribute = match property {
        HashProperty::MessageId => framegate_frame::names::ID,
        HashProperty::CorrelationId => framegate_frame::names::EMCORRELATIONID,
        HashProperty::Timestamp => framegate_frame::names::TIME,
    };
    frame.attr(attribute).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn read_one_and_panic(_: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        visit("first", HeaderValue::Null);
        panic!("injected");
    }

    #[test]
    fn a_reader_that_panics_on_the_shard_ends_the_list_of_headers() {
        let table = HeaderTable::new([("faulty", read_one_and_panic as HeadersFn)]);
        let frame = Frame::build(FrameKind::Event, [("~faulty", "x")], b"", &Limits::GATEWAY).unwrap();
        let mut names = Vec::new();
        table.read_on_shard(&frame, &mut |name, _| names.push(name.to_owned()));
        assert_eq!(names, ["first"]);
    }
}
