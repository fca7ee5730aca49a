//! The broker's part in the memory budget: its limits, and checks that precede buffering.

use std::pin::Pin;
use std::sync::Arc;

use arc_swap::ArcSwap;
use framegate_frame::Frame;

use super::Broker;
use crate::access::Principal;
use crate::destination::{check_without_arguments, resolve_publish};
use crate::runtime::Executor;
use crate::shard::command::RoutedPublish;
use crate::shared::Shared;
use crate::state::has_durable_target;
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::request::{Define, Publish};
use crate::types::schema::Payload;
use crate::types::targets::KeptRoute;

impl Broker {
    /// Returns whether [`admit_webhook`](Self::admit_webhook) can refuse a user. Otherwise its webhooks need no count.
    #[must_use]
    pub fn limits_webhooks(user: &Principal) -> bool {
        user.limits().webhooks_max.is_some()
    }

    /// Checks that a user who has `owned` webhooks may add another, and counts a refusal.
    ///
    /// # Errors
    /// `Limit` otherwise.
    pub fn admit_webhook(&self, user: &Principal, owned: usize) -> Result<(), BrokerError> {
        let max = user.limits().webhooks_max.map_or(u64::MAX, |max| max.get().into());
        if (owned as u64) < max {
            return Ok(());
        }
        let error = BrokerError::Limit { what: "webhooks per user", max };
        self.shared().refusals.observe(&error);
        Err(error)
    }

    /// Returns whether a schema of `topic` would refuse the message. Only its submission counts and logs that.
    #[must_use]
    pub fn violates_schema(&self, vhost: &Name, topic: &str, frame: &Frame) -> bool {
        violates_schema(self.shared(), vhost, topic, frame)
    }
}

fn violates_schema(shared: &Shared, vhost: &Name, topic: &str, frame: &Frame) -> bool {
    let Some(schemas) = shared.schemas.of(vhost) else { return false };
    let mut payload = Payload::new(frame);
    schemas
        .values()
        .filter(|schema| schema.is_enforced() && schema.applies_to_topics() && schema.matches(topic))
        .any(|schema| matches!(schema.validate(&mut payload), Some(Err(_))))
}

/// Authorizes a connection's publishes ahead of time. Created by
/// [`Connection::publish_check`](crate::Connection::publish_check).
pub struct PublishCheck {
    pub(super) executor: Arc<Executor>,
    pub(super) principal: Arc<ArcSwap<Principal>>,
    pub(super) vhost: Name,
    pub(super) id: ConnectionId,
}

impl PublishCheck {
    /// If publishers are blocked, returns a future that completes when they may continue.
    #[must_use]
    pub fn blocked(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        self.executor.shared().gate.blocked_reason()?;
        let executor = Arc::clone(&self.executor);
        Some(Box::pin(async move { executor.shared().gate.wait_until_open().await }))
    }

    /// Checks the permissions that submitting `publish` now would need.
    ///
    /// # Errors
    /// `Forbidden` if one is missing, or the error of an invalid destination or an oversized message. Other
    /// errors are left to the submission, which checks again.
    pub fn check(&self, publish: &Publish) -> Result<(), BrokerError> {
        self.route(publish).map(drop)
    }

    /// Like [`check`](Self::check), for a publish that is submitted in any case. Only that lists the refusal as a problem.
    ///
    /// # Errors
    /// As for `check`.
    pub fn predict(&self, publish: Publish) -> Result<(), BrokerError> {
        match resolve_publish(self.executor.shared(), &self.principal.load(), &self.vhost, publish) {
            Err(refusal) if is_certain(&refusal.error) => Err(refusal.error),
            _ => Ok(()),
        }
    }

    /// Checks the permissions that a definition needs whatever its arguments are. Its submission checks the others.
    ///
    /// # Errors
    /// `Forbidden` if one is missing.
    pub fn check_define(&self, define: Define) -> Result<(), BrokerError> {
        let principal = self.principal.load();
        check_without_arguments(&principal, &self.vhost, define)
            .inspect_err(|error| self.executor.shared().report_refusal(&principal, &self.vhost, error, None))
    }

    /// Returns whether a queue or topic has this name. Permissions are not checked.
    #[must_use]
    pub fn has_queue_or_topic(&self, name: &Name) -> bool {
        let topology = self.executor.shared().topology.load();
        topology.queue(&self.vhost, name).is_some() || topology.topic(&self.vhost, name).is_some()
    }

    /// Returns whether a schema of `topic` would refuse the message. Only its submission counts and logs that.
    #[must_use]
    pub fn violates_schema(&self, topic: &str, frame: &Frame) -> bool {
        violates_schema(self.executor.shared(), &self.vhost, topic, frame)
    }

    /// Like [`check`](Self::check), and also returns the destinations that the bindings select now. The default
    /// exchange yields a route only to a topic or a durable queue.
    ///
    /// # Errors
    /// As for `check`.
    pub fn route(&self, publish: &Publish) -> Result<Option<Box<KeptRoute>>, BrokerError> {
        let shared = self.executor.shared();
        let principal = self.principal.load();
        let refusal = match resolve_publish(shared, &principal, &self.vhost, publish.clone()) {
            Ok(routed) if keeps_route(&routed) => {
                let kept = KeptRoute { delay_ms: routed.publish.delay_ms, targets: routed.targets };
                return Ok(Some(Box::new(kept)));
            }
            Err(refusal) => refusal,
            Ok(_) => return Ok(None),
        };
        if !is_certain(&refusal.error) {
            return Ok(None);
        }
        // The session will not submit the publish.
        shared.report_refusal(&principal, &self.vhost, &refusal.error, refusal.subject.as_ref());
        Err(refusal.error)
    }
}

/// Returns whether a later submission would fail alike. The last three are found before the permissions are checked.
fn is_certain(error: &BrokerError) -> bool {
    matches!(
        error,
        BrokerError::Forbidden { .. }
            | BrokerError::Invalid { .. }
            | BrokerError::TooLarge { .. }
            | BrokerError::Reserved { kind: Kind::Queue, .. }
    )
}

/// The default exchange has no bindings, so its route serves only to detect a deleted queue or topic. Volatile queues
/// are exempt, because a reply to a caller that has left must not fail a commit.
fn keeps_route(routed: &RoutedPublish) -> bool {
    let RoutedPublish { publish, targets, creation, .. } = routed;
    !publish.exchange.is_empty() || (has_durable_target(targets) && !creation.is_queue())
}
