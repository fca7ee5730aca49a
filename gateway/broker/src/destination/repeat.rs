//! Reuses the permission check and the routing of a publish for those that follow it in a batch.

use smallvec::{Array, SmallVec};

use super::creation::Creation;
use super::identity::identify_publish;
use super::publish::{Address, RoutedPublish, clear_storage_options};
use crate::AMQ_TOPIC;
use crate::access::Principal;
use crate::shared::Shared;
use crate::topology::Targets;
use crate::types::name::Name;
use crate::types::reply_address::is_reply;
use crate::types::request::{Publish, PublishKind};
use crate::types::session::Retain;

/// An authorized route to a topic or a single queue, which depends only on the address. It is valid for the
/// principal that it was resolved for, until the caller next waits.
pub(crate) struct RepeatedRoute {
    exchange: Name,
    key: Name,
    options: Options,
    address: Address,
    creation: Creation,
    targets: Targets,
}

/// The options that a publish must share with the first of its run.
#[derive(PartialEq, Eq)]
struct Options {
    kind: PublishKind,
    refuse_held: bool,
    needs_queue: bool,
    mandatory: bool,
}

impl Options {
    #[inline]
    fn of(&Publish { kind, refuse_held, needs_queue, mandatory, .. }: &Publish) -> Self {
        Self { kind, refuse_held, needs_queue, mandatory }
    }
}

impl RepeatedRoute {
    /// Returns the route of a publish if `next` has the same address and can follow it.
    pub(crate) fn of(principal: &Principal, routed: &RoutedPublish, next: &Publish) -> Option<Self> {
        let RoutedPublish { publish, targets, address, creation, relayed: None, .. } = routed else {
            return None;
        };
        let key = plain_key(publish).filter(|key| plain_key(next) == Some(key))?;
        let is_fixed = match address {
            // On `amq.topic`, the content decides whether a message is a reply.
            Address::Exchange => {
                targets.only_queue().is_some() && !targets.via_amq_topic && publish.exchange != AMQ_TOPIC
            }
            // More queues would have to count towards the fan-out of the batch.
            Address::Topic { create: true } | Address::Ephemeral => {
                targets.queues.len() <= 1
                    && targets.sessions.is_empty()
                    && targets.delayed_exchanges.is_empty()
            }
            _ => false,
        };
        // Only a full routing counts a publish against its user's rate.
        let is_repeatable = is_fixed
            && !targets.depends_on_content
            && targets.external.is_empty()
            && matches!(routed.retain, Retain::Unchanged)
            && principal.limits().publishes_per_second.is_none();
        is_repeatable.then(|| Self {
            exchange: publish.exchange.clone(),
            key: key.clone(),
            options: Options::of(publish),
            address: *address,
            creation: creation.clone(),
            targets: copy(targets),
        })
    }

    /// Returns whether a publish takes this route and passes the checks of its content. If not,
    /// `resolve_publish` must handle it.
    #[inline]
    pub(crate) fn admit(&self, shared: &Shared, principal: &Principal, publish: &mut Publish) -> bool {
        let is_admitted = plain_key(publish) == Some(&self.key)
            && publish.exchange == self.exchange
            && Options::of(publish) == self.options
            && !shared.is_sampled(&publish.frame)
            && identify_publish(shared, principal, publish).is_ok()
            && publish.frame.as_bytes().len() <= shared.limits.message_bytes_max;
        // In `resolve`, a change would cost every publish another copy.
        if is_admitted && self.address == Address::Ephemeral {
            clear_storage_options(publish);
        }
        is_admitted
    }

    /// Routes a publish that `admit` has accepted.
    #[inline(always)]
    pub(crate) fn resolve(&self, publish: Publish) -> RoutedPublish {
        RoutedPublish::new(publish, copy(&self.targets), self.address, self.creation.clone())
    }
}

/// Copies what the targets of a repeated route may have, which is faster than `clone`.
#[inline(always)]
fn copy(targets: &Targets) -> Targets {
    Targets {
        queues: copy_ids(&targets.queues),
        topics: copy_ids(&targets.topics),
        watches: copy_ids(&targets.watches),
        via_amq_topic: targets.via_amq_topic,
        version: targets.version,
        ..Targets::default()
    }
}

/// Copies a list without a call of `memcpy` if it has at most one id, as most have.
#[inline(always)]
fn copy_ids<A: Array<Item: Copy>>(ids: &SmallVec<A>) -> SmallVec<A> {
    match ids[..] {
        [] => SmallVec::new(),
        [id] => smallvec::smallvec![id],
        _ => SmallVec::from_slice(ids),
    }
}

/// Returns the only routing key of a publish, unless an option or its content affects its permissions or its routing.
#[inline]
fn plain_key(publish: &Publish) -> Option<&Name> {
    let [key] = &publish.keys[..] else { return None };
    let is_plain = match publish.kind {
        PublishKind::Routed => true,
        PublishKind::Topic | PublishKind::Ephemeral => {
            publish.ttl_ms.is_none() && !is_reply(&publish.frame, key)
        }
        PublishKind::Queue | PublishKind::Retained => false,
    };
    (is_plain && publish.delay_ms == 0).then_some(key)
}
