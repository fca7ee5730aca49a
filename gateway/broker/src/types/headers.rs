//! Access to message headers through the adaptor that encoded them, so that they are stored only once.

pub(crate) mod editing;
pub(crate) mod redaction;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::LazyLock;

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

/// Header readers by adaptor name. A frame's private attribute identifies its adaptor.
#[derive(Debug, Clone, Default)]
pub struct HeaderTable {
    /// Shared, because most connections keep a table.
    by_adaptor: Arc<HashMap<&'static str, HeadersFn>>,
}

impl HeaderTable {
    /// Creates a table from adaptor names and their header readers.
    #[must_use]
    pub fn new(entries: impl IntoIterator<Item = (&'static str, HeadersFn)>) -> Self {
        Self { by_adaptor: Arc::new(entries.into_iter().collect()) }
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
        for plugin in inventory::iter::<DeathHeaderPlugin> {
            (plugin.annotations)(envelope, visit);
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
        if let Some(read) = frame.private().and_then(|(adaptor, _)| self.by_adaptor.get(adaptor)) {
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
pub type UserHeaderFn = fn(&[u8], fn(&str) -> bool, Option<&str>) -> Option<Vec<u8>>;

/// Lets the broker edit the headers in an adaptor's private attribute: it sets the publisher's identity, and removes
/// `baggage` and `tracestate` for untrusted readers.
///
/// The attribute must hold header names as plain text, apart from escapes that start with a backslash. Without
/// this plugin, the identity is only an attribute, and a message that must lose a header loses its private attribute.
#[derive(Debug, Clone, Copy)]
pub struct UserHeaderPlugin {
    adaptor: &'static str,
    replace: UserHeaderFn,
    is_active: fn() -> bool,
}

inventory::collect!(UserHeaderPlugin);

impl UserHeaderPlugin {
    /// Creates the descriptor, to be passed to `inventory::submit!`.
    #[must_use]
    pub const fn new(adaptor: &'static str, replace: UserHeaderFn) -> Self {
        Self { adaptor, replace, is_active: || true }
    }

    /// Makes the descriptor of a bundled adaptor give way when an outside plugin replaces that adaptor.
    #[must_use]
    pub const fn with_condition(self, is_active: fn() -> bool) -> Self {
        Self { is_active, ..self }
    }

    pub(crate) fn find(adaptor: &str) -> Option<UserHeaderFn> {
        // A condition searches the whole plugin registry, which is too slow for every message. Its result is
        // fixed at link time.
        static ACTIVE: LazyLock<Vec<&UserHeaderPlugin>> = LazyLock::new(|| {
            inventory::iter::<UserHeaderPlugin>.into_iter().filter(|plugin| (plugin.is_active)()).collect()
        });
        ACTIVE.iter().find(|plugin| plugin.adaptor == adaptor).map(|plugin| plugin.replace)
    }
}

type AnnotationsFn = fn(&Envelope, &mut dyn FnMut(&str, HeaderValue<'_>));

/// Reads why a message has failed: the dead-letter history that another broker has written into the headers of a
/// relayed message, and the annotations that consumers have added.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DeathHeaderPlugin {
    read: fn(&Frame) -> Option<Vec<Death>>,
    annotations: AnnotationsFn,
}

inventory::collect!(DeathHeaderPlugin);

impl DeathHeaderPlugin {
    /// Creates the descriptor, to be passed to `inventory::submit!`.
    #[must_use]
    pub const fn new(read: fn(&Frame) -> Option<Vec<Death>>, annotations: AnnotationsFn) -> Self {
        Self { read, annotations }
    }

    pub(crate) fn read(frame: &Frame) -> Option<Vec<Death>> {
        inventory::iter::<Self>
            .into_iter()
            .find_map(|plugin| contain("header reader", || (plugin.read)(frame))?)
    }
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    use framegate_frame::{FrameKind, Limits};

    use super::*;

    fn read_one_and_panic(_: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        visit("first", HeaderValue::Null);
        panic!("injected");
    }

    static CHECKS: AtomicUsize = AtomicUsize::new(0);

    fn count_check() -> bool {
        CHECKS.fetch_add(1, Ordering::Relaxed);
        true
    }

    inventory::submit! { UserHeaderPlugin::new("counted", |_, _, _| None).with_condition(count_check) }
    inventory::submit! { UserHeaderPlugin::new("replaced", |_, _, _| None).with_condition(|| false) }

    #[test]
    fn the_condition_of_a_user_header_plugin_is_checked_once() {
        let found = ["counted", "replaced", "counted"].map(|name| UserHeaderPlugin::find(name).is_some());
        assert_eq!(found, [true, false, true]);
        assert_eq!(CHECKS.load(Ordering::Relaxed), 1);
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
