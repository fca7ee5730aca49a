//! Keeps a browser from hiding its message from a backend with a lifetime or a delay.

use std::num::NonZeroU32;

use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::shared::Shared;
use crate::topology::Topology;
use crate::types::name::Name;
use crate::types::request::Publish;

/// Removes the lifetime and the delay of a publish, unless its login may set them. Returns the removed lifetime in
/// seconds, which still applies in the stored sessions of other browsers and devices.
pub(super) fn restrict_timing(
    shared: &Shared,
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    publish: &mut Publish,
) -> Option<NonZeroU32> {
    let is_topic = |key: &Name| {
        publish.exchange == AMQ_TOPIC || (publish.exchange.is_empty() && topology.queue(vhost, key).is_none())
    };
    let topic =
        publish.keys.iter().find(|key| !principal.may(Action::SetTiming(key), vhost) && is_topic(key))?;
    if shared.timing_log_limit.acquire().is_some() {
        tracing::warn!(
            ?vhost,
            user = ?principal.name(),
            ?topic,
            "services receive a browser's message regardless of its lifetime or delay; to set these, a token needs \
             write:topic: instead of publish:topic:"
        );
    }
    publish.delay_ms = 0;
    publish
        .ttl_ms
        .take()
        .and_then(|ttl_ms| NonZeroU32::new(u32::try_from(ttl_ms.div_ceil(1000).max(1)).unwrap_or(u32::MAX)))
}
