//! Sets the attribute `framegateuser`, and removes a client's own values of the attributes that the server sets.
//!
//! Every message that enters the broker passes through here, so no protocol has to take part. Routes and
//! dead-lettering move stored frames, which keep the attribute.
//!
//! A client that publishes a message again, or replaces a job's data, becomes its publisher. Broker events, A2A
//! task messages and job results have no identity.

use framegate_frame::names::{FRAMEGATEUSER, TYPE, is_notice_type, is_user_header};
use framegate_frame::{Frame, FrameError, FrameKind, Private, unescape_bytes};

use crate::access::{Principal, Trust};
use crate::shared::Shared;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::headers::editing::{LIMITS, as_attributes, may_contain_name, rebuild};
use crate::types::headers::{HeaderTable, unreadable};
use crate::types::internal::check_publisher;
use crate::types::name::Name;
use crate::types::request::{JobChange, JobRequest, Publish};

/// Sets the identity of a publish, and refuses one that poses as the server's own.
#[inline]
pub(super) fn identify_publish(
    shared: &Shared,
    principal: &Principal,
    publish: &mut Publish,
) -> Result<(), BrokerError> {
    check_publisher(principal, publish.publisher.as_ref())?;
    // Services may forward the notices that they receive.
    if principal.trust() != Trust::Service
        && let Some(event_type) = publish.frame.attr(TYPE).filter(|event_type| is_notice_type(event_type))
    {
        let value = event_type.chars().take(80).collect();
        return Err(BrokerError::Invalid { what: "type", value, reason: "is reserved for the server" });
    }
    identify(&shared.headers, &mut publish.frame, principal.publisher_identity().map(Name::as_str))
}

/// Sets the identity of the messages in a job request, and checks that the store can hold the results. A job
/// whose data is replaced gets a new identity.
pub(crate) fn identify_jobs(
    shared: &Shared,
    principal: &Principal,
    request: &mut JobRequest,
) -> Result<(), BrokerError> {
    let user = principal.publisher_identity().map(Name::as_str);
    let identify =
        |frame: &mut Frame| identify(&shared.headers, frame, user).and_then(|()| shared.check_body(frame));
    match request {
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            jobs.iter_mut().try_for_each(|job| identify(&mut job.frame))
        }
        JobRequest::Restore(jobs) => jobs.iter_mut().try_for_each(|job| identify(&mut job.frame)),
        JobRequest::Change(_, _, JobChange::Message(frame)) => identify(frame),
        JobRequest::Schedule { what, .. } => identify(&mut what.frame),
        JobRequest::RestoreSchedule(schedule) => identify(&mut schedule.what.frame),
        _ => Ok(()),
    }
}

/// Makes `user` the only identity in `frame`. A frame that neither has nor gets one is not copied.
pub(super) fn identify(
    headers: &HeaderTable,
    frame: &mut Frame,
    user: Option<&str>,
) -> Result<(), BrokerError> {
    if frame.attr_count() == 0 && user.is_none() {
        return Ok(());
    }
    let replaced = contain("header reader", || replace_identity(headers, frame, user));
    replaced.ok_or_else(|| unreadable(frame))?.map_err(|error| BrokerError::Invalid {
        what: "message",
        value: error.to_string(),
        reason: "leaves no room for the attribute framegateuser",
    })
}

fn replace_identity(headers: &HeaderTable, frame: &mut Frame, user: Option<&str>) -> Result<(), FrameError> {
    if frame.attrs().any(|(name, _)| is_set_by_server(name)) {
        *frame = frame.retain(&LIMITS, |name| !is_set_by_server(name))?;
    }
    let user = user.filter(|_| frame.kind() == FrameKind::Event);
    let Some((adaptor, escaped)) = frame.private() else {
        return user.map_or(Ok(()), |_| rebuild(frame, None, &[], user).map(|rebuilt| *frame = rebuilt));
    };
    let editor = headers.editor(adaptor);
    let mut is_forged = false;
    if editor.is_none() || may_contain_name(escaped, FRAMEGATEUSER) {
        headers.read(frame, &mut |name, _| is_forged |= is_user_header(name));
    }
    if !is_forged && user.is_none() {
        return Ok(());
    }
    *frame = match editor.and_then(|replace| replace(&unescape_bytes(escaped).ok()?, is_user_header, user)) {
        Some(private) => rebuild(frame, Some(Private::bytes(adaptor, &private)), &[], user),
        None if is_forged => rebuild(frame, None, &as_attributes(headers, frame, is_set_by_server), user),
        None => rebuild(frame, Some(Private::escaped(adaptor, escaped)), &[], user),
    }?;
    Ok(())
}

/// Returns whether an attribute names the publisher or describes a delivery. Consumers trust those.
fn is_set_by_server(name: &str) -> bool {
    let describes_delivery =
        |rest: &str| matches!(rest, "topic" | "cursor" | "offset" | "time" | "ackid" | "attempt");
    is_user_header(name) || name.strip_prefix("framegate").is_some_and(describes_delivery)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::definition::HeaderValue;
    use crate::types::headers::HeadersFn;

    /// The reader of an adaptor without a header editor, whose header names are stored backwards.
    fn read_reversed(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        for name in frame.private().unwrap().1.split(',') {
            visit(&name.chars().rev().collect::<String>(), HeaderValue::Int(1));
        }
    }

    fn identified(attributes: &[(&str, &str)], user: Option<&str>) -> String {
        let headers = HeaderTable::new([("outside", read_reversed as HeadersFn)]);
        let original = Frame::build(FrameKind::Event, attributes.iter().copied(), b"data", &LIMITS).unwrap();
        let mut frame = original.clone();
        identify(&headers, &mut frame, user).unwrap();
        assert_eq!(frame.data(), b"data");
        assert_eq!(frame == original, frame.as_bytes().as_ptr() == original.as_bytes().as_ptr());
        frame.attrs().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_the_logins_identity_remains() {
        let forged =
            [("framegateuser", "x"), ("id", "1"), ("ce-Framegate_User", "y"), ("framegateuser", "z")];
        assert_eq!(identified(&forged, None), "id=1");
        assert_eq!(identified(&forged, Some("ann")), "id=1 framegateuser=ann");
        assert_eq!(identified(&[], Some("ann")), "framegateuser=ann");
        assert_eq!(identified(&[("id", "1")], None), "id=1");
    }

    #[test]
    fn a_plugin_that_knows_nothing_of_identities_cannot_carry_a_forged_one() {
        assert_eq!(identified(&[("~outside", "ba")], None), "~outside=ba");
        assert_eq!(identified(&[("~outside", "ba")], Some("ann")), "~outside=ba framegateuser=ann");
        assert_eq!(identified(&[("~outside", "ba,resu-etagemarf"), ("id", "7")], None), "id=7 ab=1");
    }

    #[test]
    fn a_frame_without_room_for_the_identity_is_refused() {
        let mut frame = Frame::build(FrameKind::Event, [("a", ""); 1024], b"", &LIMITS).unwrap();
        let error = identify(&HeaderTable::default(), &mut frame, Some("ann")).unwrap_err();
        assert!(error.to_string().ends_with("leaves no room for the attribute framegateuser"), "{error}");
    }
}
