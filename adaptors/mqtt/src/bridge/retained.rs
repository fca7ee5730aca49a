//! Reads the local retained messages for an outgoing route.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::routes::relay::USER;
use framegate_adaptor_api::broker::{BrokerError, Name, Principal, SharedEvent};
use framegate_adaptor_api::frame::Frame;

use super::{Host, Route};
use crate::adaptor::{self, Head};
use crate::topic;

/// Returns the next retained messages that match `pattern`, and whether more may follow.
pub(super) async fn page(
    host: &Host,
    route: &Route,
    pattern: &Name,
    after: Name,
    max: u16,
) -> Result<(Vec<SharedEvent>, bool), BrokerError> {
    let principal = Principal::internal(Name::from_static(USER));
    host.broker.retained_messages(&principal, &route.bridge.vhost, pattern, after, max.into()).await
}

/// Finds the retain flags of one batch of a backlog.
pub(super) struct RetainFlags<'a> {
    host: &'a Host,
    route: &'a Route,
    current: BTreeMap<Name, Option<SharedEvent>>,
}

impl<'a> RetainFlags<'a> {
    pub(super) fn new(host: &'a Host, route: &'a Route) -> Self {
        Self { host, route, current: BTreeMap::new() }
    }

    /// Returns whether a message has changed its topic's retained message. Only MQTT keeps that in the message, so
    /// any other is compared with the current one.
    pub(super) async fn is_retained(&mut self, key: &Name, frame: &Frame) -> bool {
        if let Some(private) = adaptor::private(frame) {
            return Head::parse(&private).is_ok_and(|head| head.retain);
        }
        match self.current(key).await {
            Ok(Some(current)) => current.as_bytes() == frame.as_bytes(),
            Ok(None) => frame.data().is_empty(),
            Err(_) => false,
        }
    }

    /// Returns whether the retained message that a local publisher has set is gone, or whether the remote broker has
    /// set a newer one.
    pub(super) async fn is_outdated(&mut self, key: &Name, frame: &Frame) -> bool {
        let route = self.route;
        !route.is_echo(key, frame)
            && self.current(key).await.is_ok_and(|current| match current {
                Some(current) => route.is_echo(key, current),
                None => !frame.data().is_empty(),
            })
    }

    async fn current(&mut self, key: &Name) -> Result<Option<&Frame>, BrokerError> {
        if !self.current.contains_key(key) && topic::has_name(key) {
            let (mut found, _) = page(self.host, self.route, key, Name::default(), 1).await?;
            self.current.insert(key.clone(), found.pop());
        }
        Ok(self.current.get(key).and_then(Option::as_ref).map(|event| &event.frame))
    }
}
