//! The attributes of a record while it is decoded.

use std::borrow::Cow;

use framegate_frame::{
    Event, Frame, FrameBuilder, FrameError, FrameHead, Limits, Private, is_reserved_from_clients, names,
};

use super::binary::{BASE64, BinaryNames};

/// The limits on a frame that is made from a record.
pub(super) const LIMITS: Limits = Limits::GATEWAY.public();

/// Returns whether an attribute describes the message itself, rather than one server's handling of it.
pub(super) fn is_portable(name: &str) -> bool {
    !name.is_empty() && !is_reserved_from_clients(name) && name != framegate_adaptor_api::metadata::TOPIC
}

/// Attributes with unique names, in insertion order.
pub(super) struct Attributes<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The attributes that were converted from binary headers or keys.
    pub(super) binary: BinaryNames,
}

impl<'a> Attributes<'a> {
    pub(super) fn new() -> Self {
        Self { pairs: Vec::with_capacity(16), binary: BinaryNames::default() }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(existing, _)| existing == name).map(|(_, value)| &**value)
    }

    /// Adds an attribute, or replaces its value.
    pub(super) fn set(&mut self, name: impl Into<Cow<'a, str>>, value: impl Into<Cow<'a, str>>) {
        let name = name.into();
        let value = value.into();
        match self.pairs.iter_mut().find(|(existing, _)| *existing == name) {
            Some((_, existing)) => *existing = value,
            None => self.pairs.push((name, value)),
        }
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&str, &str) -> bool) {
        self.pairs.retain(|(name, value)| keep(name, value));
    }

    /// Adds the attribute that lists the binary ones, if there are any.
    pub(super) fn list_binary(&mut self) {
        if let Some(list) =
            self.binary.add_to(self.get(BASE64)).filter(|list| list.len() <= LIMITS.value_bytes_max)
        {
            self.set(BASE64, list);
        }
    }

    /// Builds an event in canonical order.
    pub(super) fn to_event(&self, private: Option<Private<'_>>, data: &[u8]) -> Result<Frame, FrameError> {
        let pairs: Vec<_> = self.pairs().collect();
        let event = Event {
            private,
            specversion: self.get(names::SPECVERSION),
            id: self.get(names::ID),
            source: self.get(names::SOURCE),
            event_type: self.get(names::TYPE),
            datacontenttype: self.get(names::DATACONTENTTYPE),
            dataschema: self.get(names::DATASCHEMA),
            subject: self.get(names::SUBJECT),
            time: self.get(names::TIME),
            extensions: pairs.as_slice().into(),
            data,
        };
        event.to_frame(&LIMITS)
    }

    pub(super) fn to_frame(&self, head: FrameHead<'_>, data: &[u8]) -> Result<Frame, FrameError> {
        let mut builder = FrameBuilder::new(head, self.pairs(), data.len(), &LIMITS)?;
        builder.push(data)?;
        builder.finish()
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> + Clone {
        self.pairs.iter().map(|(name, value)| (&**name, &**value))
    }
}
