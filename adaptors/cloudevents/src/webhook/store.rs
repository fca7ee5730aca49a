//! How subscriptions are kept: one durable queue per vhost whose messages are the subscriptions, each whole. The gateway is its only
//! consumer and holds them all; a change publishes the new version and settles the old one as one block. Knows no worker.

use framegate_adaptor_api::RecordQueue;
use framegate_broker::{ConsumerId, Delivery, InternalQueue, Reply, Request, Seq};
use framegate_frame::{Frame, FrameKind, names};

use super::record::Record;
use crate::event::EVENT_LIMITS;

pub(crate) const QUEUE: RecordQueue = RecordQueue("framegate.webhooks");
const TYPE: &str = "framegate.webhook.subscription";
pub(crate) const CONSUMER: ConsumerId = ConsumerId(1);

framegate_adaptor_api::inventory::submit! { InternalQueue::private(QUEUE.0) }

/// Writes a version, in place of an older one.
///
/// # Errors
/// The record is too large for a frame.
pub(crate) fn put(record: &Record, old: Option<Seq>) -> Result<Request, String> {
    let json = serde_json::to_vec(record).map_err(|error| error.to_string())?;
    let attributes =
        [(names::ID, record.id.as_str()), (names::TYPE, TYPE), (names::DATACONTENTTYPE, "application/json")];
    let frame = Frame::build(FrameKind::Event, attributes, &json, &EVENT_LIMITS)
        .map_err(|error| error.to_string())?;
    let publish = QUEUE.publish(frame);
    Ok(match old {
        Some(old) => Request::Atomic(vec![Request::Publish(publish), forget(vec![old])]),
        None => Request::Publish(publish),
    })
}

/// Whether the queue was there to take the version.
pub(crate) fn is_kept(reply: &Reply) -> bool {
    match reply {
        Reply::Published(published) => published.queues > 0,
        Reply::Atomic(published) => published.iter().all(|published| published.queues > 0),
        _ => true,
    }
}

/// Removes versions.
pub(crate) fn forget(seqs: Vec<Seq>) -> Request {
    RecordQueue::forget(CONSUMER, seqs)
}

/// A subscription, if the message is one and the gateway wrote it.
pub(crate) fn read(delivery: &Delivery) -> Option<Record> {
    if !QUEUE.is_own(delivery) || delivery.frame.attr(names::TYPE) != Some(TYPE) {
        return None;
    }
    serde_json::from_slice(delivery.frame.data()).ok()
}
