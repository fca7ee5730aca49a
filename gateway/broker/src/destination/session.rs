//! Authorizes the requests of stored sessions, and changes of retained messages.

use super::Authorized;
use super::creation::Creation;
use super::publish::{RoutedPublish, resolve_publish};
use super::validation::Validation;
use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::limits::SESSION_VALUE_BYTES_MAX;
use crate::shared::Shared;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::problem::Refusal;
use crate::types::reply_address::has_reply_prefix;
use crate::types::request::{Publish, PublishKind};
use crate::types::session::{Retain, SessionRequest, Will};

/// Checks a request. The shard checks the owner of a session, which only it knows.
pub(crate) fn authorize_session(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    mut request: SessionRequest,
) -> Result<Authorized<SessionRequest>, BrokerError> {
    match &mut request {
        SessionRequest::Open(spec) => {
            check_text("session id", &spec.id)?;
            let will = spec.will.take().map(|will| resolve_will(shared, principal, vhost, will));
            spec.will = match will.transpose() {
                // A device's will is often fixed in its firmware, so a refusal would lock the device out.
                Err(error @ BrokerError::SchemaViolation { .. }) => {
                    shared.schemas.log_dropped_will(vhost, &spec.id, &error);
                    None
                }
                outcome => outcome?,
            };
            // As with queues and topics, half of the limit is reserved for services that may do more than read.
            if !principal.may(Action::UseSessionReserve, vhost) {
                spec.sessions_max = spec.sessions_max.div_ceil(2);
            }
        }
        SessionRequest::Subscribe(subscriptions) => {
            for subscription in subscriptions {
                check_text("pattern", &subscription.pattern)?;
                check_text("group", &subscription.group)?;
                let action = if subscription.group.is_empty() {
                    Action::SubscribeSession(&subscription.pattern)
                } else {
                    Action::SubscribeShared(&subscription.pattern)
                };
                principal.authorize(action, vhost)?;
            }
        }
        // These act only on the connection's own session.
        SessionRequest::Unsubscribe(_)
        | SessionRequest::Consume(..)
        | SessionRequest::CancelWill
        | SessionRequest::SetExpiry(_) => {}
    }
    Ok(Authorized(request))
}

/// Authorizes and routes a [`PublishKind::Retained`] publish.
#[cold]
#[inline(never)]
pub(super) fn resolve_retained(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    mut publish: Publish,
) -> Result<RoutedPublish, Box<Refusal>> {
    check_retained(principal, vhost, &publish).map_err(|error| Refusal::of_publish(error, &publish))?;
    publish.kind = PublishKind::Topic;
    let mut routed = resolve_publish(shared, principal, vhost, publish)?;
    if routed.publish.frame.data().is_empty() {
        routed.creation = Creation::Nothing;
        retain(&mut routed, Retain::Clear)?;
    } else {
        retain(&mut routed, Retain::Replace)?;
    }
    Ok(routed)
}

/// Checks that a publish may change a retained message. This precedes routing, which for a reply address would
/// only report that the requester has gone, and publishers take that for success.
pub(crate) fn check_retained(
    principal: &Principal,
    vhost: &Name,
    publish: &Publish,
) -> Result<(), BrokerError> {
    let Some(key) = publish.keys.first() else { return Ok(()) };
    if has_reply_prefix(key) {
        return Err(BrokerError::Invalid {
            what: "retained message's key",
            value: key.to_string(),
            reason: "is not a topic",
        });
    }
    principal.authorize(Action::Retain(key), vhost)
}

/// Makes an authorized publish change the retained message of its key.
pub(crate) fn retain(routed: &mut RoutedPublish, retain: Retain) -> Result<(), BrokerError> {
    if retain != Retain::Unchanged {
        check_topic_key(routed, "retained message's key")?;
    }
    routed.retain = retain;
    Ok(())
}

fn resolve_will(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    will: Will,
) -> Result<Will, BrokerError> {
    if will.retain != Retain::Unchanged {
        check_retained(principal, vhost, &will.publish)?;
    }
    let routed =
        RoutedPublish { retain: will.retain, ..resolve_publish(shared, principal, vhost, will.publish)? };
    check_topic_key(&routed, "will's key")?;
    check_text("client id", will.client_id.as_deref().unwrap_or_default())?;
    let bytes = routed.publish.frame.as_bytes().len() as u64;
    let max = SESSION_VALUE_BYTES_MAX as u64;
    if bytes > max {
        return Err(BrokerError::TooLarge { bytes, max });
    }
    Validation { shared, principal, vhost }.check_publish(&routed)?;
    Ok(Will { publish: routed.publish, ..will })
}

/// Checks that a publish was authorized for a key of `amq.topic`. One to a reply address was not.
fn check_topic_key(routed: &RoutedPublish, what: &'static str) -> Result<(), BrokerError> {
    let key = routed.publish.keys.first().map_or("", Name::as_str);
    if routed.publish.exchange != AMQ_TOPIC {
        return Err(BrokerError::Invalid { what, value: key.to_owned(), reason: "is not a topic" });
    }
    check_text(what, key)
}

/// NUL separates the parts of stored keys.
fn check_text(what: &'static str, text: &str) -> Result<(), BrokerError> {
    if text.contains('\0') {
        return Err(BrokerError::Invalid {
            what,
            value: text.escape_debug().take(80).collect(),
            reason: "contains NUL",
        });
    }
    Ok(())
}
