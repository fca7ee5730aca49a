//! Copies a frame without some of its headers, which may be attributes or parts of its private attribute.

use framegate_frame::names::FRAMEGATEUSER;
use framegate_frame::{
    Frame, FrameBuilder, FrameError, FrameHead, Limits, Private, is_reserved_from_clients,
};

use super::HeaderTable;
use crate::types::definition::HeaderValue;

/// The broker checks its own size limit separately.
pub(crate) const LIMITS: Limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);

/// Returns `false` if no header name in `private` can spell `name`, which is much cheaper than parsing it.
pub(crate) fn may_contain_name(private: &str, name: &str) -> bool {
    let mut bytes = private.bytes();
    name.bytes().all(|letter| bytes.any(|byte| byte | 0x20 == letter)) || private.contains('\\')
}

/// Returns the headers that can outlive the private attribute, for an adaptor that cannot edit it.
pub(crate) fn as_attributes(
    headers: &HeaderTable,
    frame: &Frame,
    is_removed: fn(&str) -> bool,
) -> Vec<(String, String)> {
    let mut attributes = Vec::new();
    headers.read(frame, &mut |name, value| {
        let text = match value {
            HeaderValue::Text(text) => text.into_owned(),
            HeaderValue::Bool(flag) => flag.to_string(),
            HeaderValue::Int(number) => number.to_string(),
            HeaderValue::Float(number) => number.to_string(),
            HeaderValue::Null | HeaderValue::Bytes(_) | HeaderValue::Time(_) => return,
        };
        if !is_removed(name) && !is_reserved_from_clients(name) && frame.attr(name).is_none() {
            attributes.push((name.to_owned(), text));
        }
    });
    attributes
}

/// Copies a frame with another private attribute, and with `added` and `user` after its attributes.
pub(crate) fn rebuild(
    frame: &Frame,
    private: Option<Private<'_>>,
    added: &[(String, String)],
    user: Option<&str>,
) -> Result<Frame, FrameError> {
    let head = FrameHead::new(frame.kind()).flags(frame.flags()).seq(frame.seq()).private(private);
    let attributes = frame
        .attrs()
        .skip(usize::from(frame.private().is_some()))
        .chain(added.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        .chain(user.map(|user| (FRAMEGATEUSER, user)));
    let mut builder = FrameBuilder::new(head, attributes, frame.data().len(), &LIMITS)?;
    builder.push(frame.data())?;
    builder.finish()
}
