//! Builds a frame in a single buffer. This is the only copy of an inbound message.

use bytes::Bytes;

use crate::error::FrameError;
use crate::frame::Frame;
use crate::head::FrameHead;
use crate::kind::FrameKind;
use crate::layout::{HEADER_BYTES, Header};
use crate::limits::{Limits, NameRule};
use crate::name_index::{NameIndex, NameIndexBuilder};
use crate::names::PRIVATE_PREFIX;
use crate::plan::Plan;
use crate::private::Private;

/// Initial capacity reserved for data.
const INITIAL_DATA_CAPACITY: usize = 64 << 10;

/// Builds a [`Frame`] whose data arrives in fragments.
///
/// A frame with at most 64 KiB of data takes one allocation. Beyond that, the buffer doubles as data arrives,
/// up to the announced size. A peer that announces a large message without sending it therefore costs at most
/// 64 KiB.
///
/// # Examples
///
/// ```
/// use framegate_frame::{FrameBuilder, FrameHead, FrameKind, Limits};
///
/// let head = FrameHead::new(FrameKind::Event);
/// let mut builder = FrameBuilder::new(head, [("id", "1")], 5, &Limits::GATEWAY)?;
/// builder.push(b"hel")?;
/// assert_eq!(builder.remaining(), 2);
/// builder.push(b"lo")?;
/// assert_eq!(builder.finish()?.data(), b"hello");
/// # Ok::<(), framegate_frame::FrameError>(())
/// ```
#[derive(Debug)]
pub struct FrameBuilder {
    buffer: Vec<u8>,
    data_start: usize,
    header: Header,
    names: NameIndex,
}

impl FrameBuilder {
    /// Writes the header and attributes of a frame that will have `data_bytes` bytes of data.
    ///
    /// `attrs` is iterated twice: to validate and measure, then to write. The attributes keep their order and
    /// follow the private attribute of `head`. For a slice, pass `slice.iter().copied()`.
    ///
    /// # Errors
    /// Fails if the frame would exceed `limits`, if a name is empty or duplicated under [`NameRule::Public`],
    /// or if the two iterations differ in size.
    pub fn new<'a, I>(
        head: FrameHead<'_>,
        attrs: I,
        data_bytes: usize,
        limits: &Limits,
    ) -> Result<Self, FrameError>
    where
        I: IntoIterator<Item = (&'a str, &'a str)>,
        I::IntoIter: Clone,
    {
        let attrs = attrs.into_iter();
        let plan = Plan::measure(&head, attrs.clone(), data_bytes, limits)?;
        let mut buffer = Vec::with_capacity(plan.data_start + data_bytes.min(INITIAL_DATA_CAPACITY));
        buffer.extend_from_slice(&plan.header.to_bytes());
        let mut name_index = NameIndexBuilder::new();
        if let Some(private) = &head.private {
            let start = buffer.len();
            put_name_len(&mut buffer, private.adaptor().len() + 1);
            buffer.push(PRIVATE_PREFIX as u8);
            buffer.extend_from_slice(private.adaptor().as_bytes());
            let name_end = buffer.len();
            buffer.extend_from_slice(&(private.value_len() as u32).to_be_bytes());
            private.write_value(&mut buffer);
            name_index.add(&[], buffer.get(start + 2..name_end).unwrap_or_default());
        }
        for (name, value) in attrs {
            name_index.add(buffer.get(HEADER_BYTES..).unwrap_or_default(), name.as_bytes());
            put_name_len(&mut buffer, name.len());
            buffer.extend_from_slice(name.as_bytes());
            buffer.extend_from_slice(&(value.len() as u32).to_be_bytes());
            buffer.extend_from_slice(value.as_bytes());
        }
        if buffer.len() != plan.data_start {
            return Err(FrameError::UnstableAttributes);
        }
        let names = match limits.names {
            NameRule::Trusted => name_index.finish(),
            NameRule::Public => name_index
                .finish_unique(buffer.get(HEADER_BYTES..).unwrap_or_default())
                .map_err(|start| FrameError::DuplicateName { offset: HEADER_BYTES + start })?,
        };
        Ok(Self { buffer, data_start: plan.data_start, header: plan.header, names })
    }

    /// Appends a fragment of the data, of any length.
    ///
    /// # Errors
    /// [`FrameError::DataMismatch`] if that is more data than was announced; the builder is then unchanged.
    pub fn push(&mut self, fragment: &[u8]) -> Result<(), FrameError> {
        if fragment.len() > self.remaining() {
            let have = self.received() + fragment.len();
            return Err(FrameError::DataMismatch { need: self.announced(), have });
        }
        if fragment.len() > self.buffer.capacity() - self.buffer.len() {
            self.grow(fragment.len());
        }
        self.buffer.extend_from_slice(fragment);
        Ok(())
    }

    /// Returns the number of data bytes still expected.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.announced() - self.received()
    }

    /// Returns the allocated capacity, for memory accounting.
    #[inline]
    pub fn reserved_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Completes the frame.
    ///
    /// # Errors
    /// [`FrameError::DataMismatch`] if data is missing.
    pub fn finish(self) -> Result<Frame, FrameError> {
        if self.remaining() != 0 {
            return Err(FrameError::DataMismatch { need: self.announced(), have: self.received() });
        }
        let is_detached = self.buffer.len() == self.buffer.capacity();
        Ok(Frame::from_parts(Bytes::from(self.buffer), self.header, self.names, is_detached))
    }

    fn announced(&self) -> usize {
        self.header.data_bytes as usize
    }

    fn received(&self) -> usize {
        self.buffer.len() - self.data_start
    }

    #[cold]
    fn grow(&mut self, fragment_bytes: usize) {
        let received = self.received() + fragment_bytes;
        let headroom = received.max(INITIAL_DATA_CAPACITY).min(self.announced() - received);
        self.buffer.reserve_exact(fragment_bytes + headroom);
    }
}

impl Frame {
    /// Builds a frame from complete data, with derived flags (see [`FrameHead`]) and sequence number 0.
    /// Allocates once for up to 64 KiB of data, and twice otherwise.
    ///
    /// # Errors
    /// See [`FrameBuilder::new`].
    pub fn build<'a, I>(kind: FrameKind, attrs: I, data: &[u8], limits: &Limits) -> Result<Frame, FrameError>
    where
        I: IntoIterator<Item = (&'a str, &'a str)>,
        I::IntoIter: Clone,
    {
        let mut builder = FrameBuilder::new(FrameHead::new(kind), attrs, data.len(), limits)?;
        builder.push(data)?;
        builder.finish()
    }

    /// Returns a copy with attributes set, or removed where the value is `None`. Changed attributes move to
    /// the end. The kind, data and private attribute are preserved.
    ///
    /// # Errors
    /// See [`FrameBuilder::new`].
    pub fn with_attributes(
        &self,
        changes: &[(&str, Option<&str>)],
        limits: &Limits,
    ) -> Result<Frame, FrameError> {
        self.with_data(self.data(), changes, limits)
    }

    /// Like [`Frame::with_attributes`], but also replaces the data.
    ///
    /// # Errors
    /// See [`FrameBuilder::new`].
    pub fn with_data(
        &self,
        data: &[u8],
        changes: &[(&str, Option<&str>)],
        limits: &Limits,
    ) -> Result<Frame, FrameError> {
        let mut builder = self.rebuild(data.len(), changes, limits)?;
        builder.push(data)?;
        builder.finish()
    }

    /// Like [`Frame::with_data`], but builds the frame in the buffer of `data`, so that large data is not held twice.
    ///
    /// # Errors
    /// See [`FrameBuilder::new`].
    #[doc(hidden)]
    pub fn with_owned_data(
        &self,
        mut data: Vec<u8>,
        changes: &[(&str, Option<&str>)],
        limits: &Limits,
    ) -> Result<Frame, FrameError> {
        let mut builder = self.rebuild(data.len(), changes, limits)?;
        data.reserve_exact(builder.data_start);
        let data_bytes = data.len();
        data.resize(builder.data_start + data_bytes, 0);
        data.copy_within(..data_bytes, builder.data_start);
        data[..builder.data_start].copy_from_slice(&builder.buffer);
        builder.buffer = data;
        builder.finish()
    }

    fn rebuild(
        &self,
        data_bytes: usize,
        changes: &[(&str, Option<&str>)],
        limits: &Limits,
    ) -> Result<FrameBuilder, FrameError> {
        let is_changed = |name: &str| changes.iter().any(|(changed, _)| *changed == name);
        let unchanged =
            self.attrs().filter(|(name, _)| !name.starts_with(PRIVATE_PREFIX) && !is_changed(name));
        let updated = changes.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
        let private = self.private().map(|(adaptor, text)| Private::escaped(adaptor, text));
        let head = FrameHead::new(self.kind()).private(private);
        FrameBuilder::new(head, unchanged.chain(updated), data_bytes, limits)
    }
}

#[inline]
fn put_name_len(buffer: &mut Vec<u8>, name_bytes: usize) {
    buffer.extend_from_slice(&(name_bytes as u16).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::Flags;

    const EVENT: FrameHead<'_> = FrameHead::new(FrameKind::Event);

    /// Starts a frame whose header and attributes take 23 bytes.
    fn event(data_bytes: usize) -> FrameBuilder {
        FrameBuilder::new(EVENT, [("id", "1")], data_bytes, &Limits::GATEWAY).unwrap()
    }

    #[test]
    fn with_attributes_changes_only_the_named_attributes() {
        let attributes = [("id", "1"), ("replyto", "old"), ("type", "t")];
        let head = EVENT.private(Some(Private::bytes("a", b"\0\x01")));
        let mut builder = FrameBuilder::new(head, attributes, 2, &Limits::GATEWAY).unwrap();
        builder.push(b"hi").unwrap();
        let frame = builder.finish().unwrap();
        let copy = frame
            .with_attributes(
                &[("replyto", Some("new")), ("type", None), ("more", Some("m"))],
                &Limits::GATEWAY,
            )
            .unwrap();
        let public: Vec<_> = copy.attrs().filter(|(name, _)| !name.starts_with('~')).collect();
        assert_eq!(public, [("id", "1"), ("replyto", "new"), ("more", "m")]);
        assert_eq!((copy.kind(), copy.data(), copy.private()), (frame.kind(), frame.data(), frame.private()));
    }

    #[test]
    fn announcement_alone_reserves_no_more_than_64_kib() {
        for data_bytes in [0, 1, INITIAL_DATA_CAPACITY, INITIAL_DATA_CAPACITY + 1, 64 << 20] {
            let builder = event(data_bytes);
            assert_eq!(builder.reserved_bytes(), 23 + data_bytes.min(INITIAL_DATA_CAPACITY));
            assert_eq!(builder.remaining(), data_bytes);
        }
        let rejected = FrameBuilder::new(EVENT, [], (64 << 20) + 1, &Limits::GATEWAY).unwrap_err();
        assert_eq!(rejected, FrameError::DataLength { have: (64 << 20) + 1, max: 64 << 20 });
    }

    #[test]
    fn buffer_grows_with_received_data_up_to_the_exact_size() {
        let data_bytes = 5_000_001;
        let fragment = vec![7; 4096];
        let mut builder = event(data_bytes);
        let mut reallocations = 0;
        let mut reserved = builder.reserved_bytes();
        while builder.remaining() > 0 {
            let length = fragment.len().min(builder.remaining());
            builder.push(&fragment[..length]).unwrap();
            let received = data_bytes - builder.remaining();
            assert!(builder.reserved_bytes() <= 23 + received + received.max(INITIAL_DATA_CAPACITY));
            reallocations += usize::from(builder.reserved_bytes() != reserved);
            reserved = builder.reserved_bytes();
        }
        assert_eq!(reserved, 23 + data_bytes);
        assert!(reallocations <= 7, "{reallocations} reallocations");
        let frame = builder.finish().unwrap();
        assert_eq!(Frame::parse(frame.as_bytes().clone(), &Limits::GATEWAY).unwrap(), frame);
        assert!(frame.data().iter().all(|&byte| byte == 7));
    }

    #[test]
    fn detaching_copies_only_a_frame_that_may_share_its_buffer() {
        let built = event(0).finish().unwrap();
        let address = built.as_bytes().as_ptr();
        assert_eq!(built.clone().into_detached().as_bytes().as_ptr(), address);
        let copy = Frame::parse(built.as_bytes().clone(), &Limits::GATEWAY).unwrap().into_detached();
        assert_ne!(copy.as_bytes().as_ptr(), address);
        assert_eq!((copy.attr("id"), &copy), (Some("1"), &built));
    }

    #[test]
    fn data_length_mismatch_is_rejected() {
        let mut builder = event(3);
        assert_eq!(builder.push(b"1234"), Err(FrameError::DataMismatch { need: 3, have: 4 }));
        builder.push(b"12").unwrap();
        assert_eq!(builder.push(b"34"), Err(FrameError::DataMismatch { need: 3, have: 4 }));
        assert_eq!(builder.finish(), Err(FrameError::DataMismatch { need: 3, have: 2 }));
    }

    #[test]
    fn build_limits_are_inclusive() {
        let limits = &Limits::EVENTMESH;
        let build = |attrs: &[(&str, &str)]| {
            Frame::build(FrameKind::Event, attrs.iter().copied(), b"", limits).map(|frame| frame.attr_count())
        };
        assert_eq!(build(&[("k", "v"); 64]), Ok(64));
        assert_eq!(build(&[("k", "v"); 65]), Err(FrameError::AttributeCount { have: 65, max: 64 }));
        let name = "n".repeat(257);
        let value = "v".repeat(4097);
        assert_eq!(build(&[(&name[1..], &value[1..])]), Ok(1));
        assert_eq!(build(&[(&name, "")]), Err(FrameError::NameLength { offset: 14, have: 257, max: 256 }));
        let rejected = FrameError::ValueLength { offset: 21, have: 4097, max: 4096 };
        assert_eq!(build(&[("k", ""), ("k", &value)]), Err(rejected));
        let small = Limits { frame_bytes_max: 22, ..Limits::EVENTMESH };
        let rejected = Frame::build(FrameKind::Event, [("k", "v")], b"d", &small).map(|_| ());
        assert_eq!(rejected, Err(FrameError::TooLong { have: 23, max: 22 }));
    }

    #[test]
    fn public_build_refuses_empty_and_duplicate_names() {
        let build = |attrs: &[(&str, &str)], limits: &Limits| {
            Frame::build(FrameKind::Event, attrs.iter().copied(), b"", limits)
        };
        let public = &Limits::GATEWAY.public();
        assert_eq!(build(&[("", "")], public), Err(FrameError::EmptyName { offset: 14 }));
        let duplicated = [("id", "1"), ("id", "2")];
        assert_eq!(build(&duplicated, public), Err(FrameError::DuplicateName { offset: 23 }));
        let trusted = build(&duplicated, &Limits::GATEWAY).unwrap();
        assert_eq!(trusted.attr("id"), Some("2"));
        assert!(build(&duplicated[..1], public).is_ok());
    }

    #[test]
    fn private_attribute_is_first_and_round_trips() {
        let all: Vec<u8> = (0..=255).collect();
        let head = EVENT.private(Some(Private::bytes("amqp", &all)));
        let builder = FrameBuilder::new(head, [("id", "1")], 0, &Limits::GATEWAY.public()).unwrap();
        let frame = builder.finish().unwrap();
        let (adaptor, text) = frame.private().unwrap();
        assert_eq!(adaptor, "amqp");
        assert_eq!(Private::escaped(adaptor, text).to_bytes().unwrap(), all);
        assert_eq!(frame.attrs().map(|(name, _)| name).collect::<Vec<_>>(), ["~amqp", "id"]);
        assert_eq!(frame.attr("~amqp"), Some(text));
        assert_eq!(Frame::parse(frame.as_bytes().clone(), &Limits::GATEWAY).unwrap(), frame);
    }

    #[test]
    fn flags_of_a_chunk_are_derived_unless_given() {
        let flags = |head: FrameHead<'_>, attrs: &[(&str, &str)]| {
            let builder = FrameBuilder::new(head, attrs.iter().copied(), 0, &Limits::EVENTMESH).unwrap();
            builder.finish().unwrap().flags()
        };
        let chunk = FrameHead::new(FrameKind::StreamChunk);
        assert_eq!(flags(chunk, &[("sid", "s")]), Flags::NONE);
        assert_eq!(flags(chunk, &[("err", "")]), Flags::NONE);
        assert_eq!(flags(chunk, &[("err", "x"), ("meta", "")]), Flags::HAS_ERROR | Flags::HAS_META);
        assert_eq!(flags(chunk.done(true), &[("err", "x")]), Flags::DONE | Flags::HAS_ERROR);
        assert_eq!(flags(chunk.flags(Flags::DONE), &[("err", "x")]), Flags::DONE);
        assert_eq!(flags(EVENT, &[("err", "x"), ("meta", "{}")]), Flags::NONE);
    }

    #[test]
    fn unstable_attribute_iterator_is_rejected() {
        let passes = std::cell::Cell::new(0);
        let attrs = std::iter::once(()).map(|()| {
            passes.set(passes.get() + 1);
            ("id", if passes.get() == 1 { "1" } else { "22" })
        });
        let rejected = FrameBuilder::new(EVENT, attrs, 0, &Limits::GATEWAY).map(|_| ());
        assert_eq!(rejected, Err(FrameError::UnstableAttributes));
    }
}
