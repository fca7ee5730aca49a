//! Reuses the permission check and the routing of a publish for those that follow it in a batch.

use super::creation::Creation;
use super::identity::identify;
use super::publish::{Address, RoutedPublish};
use crate::AMQ_TOPIC;
use crate::access::Principal;
use crate::shared::Shared;
use crate::topology::Targets;
use crate::types::ids::QueueId;
use crate::types::internal::check_publisher;
use crate::types::name::Name;
use crate::types::request::{Publish, PublishKind};

/// An authorized route to a single queue, which depends only on the exchange and the routing key. It is valid
/// for the principal that it was resolved for, until the caller next waits.
pub(crate) struct RepeatedRoute {
    exchange: Name,
    key: Name,
    refuse_held: bool,
    queue: QueueId,
    version: u64,
}

impl RepeatedRoute {
    /// Returns the route of a publish if `next` has the same address and can follow it.
    pub(crate) fn of(routed: &RoutedPublish, next: &Publish) -> Option<Self> {
        let RoutedPublish { publish, targets, address: Address::Exchange, relayed: None, .. } = routed else {
            return None;
        };
        // On `amq.topic`, the content decides whether a message is a reply.
        let is_fixed = !targets.depends_on_content && !targets.via_amq_topic && publish.exchange != AMQ_TOPIC;
        let queue = targets.only_queue().filter(|_| is_fixed && targets.external.is_empty())?;
        let key = plain_key(publish).filter(|key| plain_key(next) == Some(key))?.clone();
        let exchange = publish.exchange.clone();
        let refuse_held = publish.refuse_held;
        Some(Self { exchange, key, refuse_held, queue, version: targets.version })
    }

    /// Returns whether a publish takes this route and passes the checks of its content. If not,
    /// `resolve_publish` must handle it.
    #[inline]
    pub(crate) fn admit(&self, shared: &Shared, principal: &Principal, publish: &mut Publish) -> bool {
        let user = principal.publisher_identity().map(Name::as_str);
        plain_key(publish) == Some(&self.key)
            && publish.exchange == self.exchange
            && publish.refuse_held == self.refuse_held
            && check_publisher(principal, publish.publisher.as_ref()).is_ok()
            && identify(&shared.headers, &mut publish.frame, user).is_ok()
            && publish.frame.as_bytes().len() <= shared.limits.message_bytes_max
    }

    /// Routes a publish that `admit` has accepted.
    #[inline(always)]
    pub(crate) fn resolve(&self, publish: Publish) -> RoutedPublish {
        let queues = smallvec::SmallVec::from_buf_and_len([self.queue; 4], 1);
        let targets = Targets { queues, version: self.version, ..Targets::default() };
        RoutedPublish::new(publish, targets, Address::Exchange, Creation::Nothing)
    }
}

/// Returns the only routing key of a publish that has no option that affects its permissions or its routing.
#[inline]
fn plain_key(publish: &Publish) -> Option<&Name> {
    // A repeated route leads to a queue, so it satisfies `needs_queue`.
    let is_plain = publish.kind == PublishKind::Routed && publish.delay_ms == 0;
    match &publish.keys[..] {
        [key] if is_plain => Some(key),
        _ => None,
    }
}
