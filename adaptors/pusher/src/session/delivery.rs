//! Writes topic events. Each message starts with the channel's name, and the rest is encoded once for all subscribers.

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::broker::{FeedEvent, FeedItem};
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{AdaptError, Egress, Outbound};
use serde_json::json;

use crate::NAME;
use crate::adaptor::{Head, SOCKET_ATTRIBUTE};
use crate::channel::Channel;
use crate::message::{ClientError, send};
use crate::socket::Socket;

/// Returns the start of each event of a channel.
pub(super) fn opening(channel: &Channel) -> String {
    format!(r#"{{"channel":{},"#, json!(channel.name.as_str()))
}

/// Returns whether an event is meant for all sockets but this one.
pub(super) fn excludes(item: &FeedItem, socket: &Socket) -> bool {
    let FeedItem::Event(event) = item else { return false };
    event.frame.attr(SOCKET_ATTRIBUTE).is_some_and(|excluded| excluded == socket.id)
}

pub(super) fn deliver(item: &FeedItem, opening: &str, adaptors: &Adaptors, out: &mut Outbound) {
    let FeedItem::Event(event) = item else {
        return ClientError::from("the client fell behind, and has missed events".to_owned()).report(out);
    };
    let rest = event.encoded(NAME, |event| {
        encode(event, adaptors).unwrap_or_else(|error| {
            out.log_error(format_args!("an event of the topic '{}' was skipped: {error}", event.topic));
            Bytes::new()
        })
    });
    if !rest.is_empty() {
        out.put(opening.as_bytes());
        send(rest, out);
    }
}

fn encode(event: &FeedEvent, adaptors: &Adaptors) -> Result<Bytes, AdaptError> {
    let frame = adaptors.converter().to_event(&event.frame, Accept::Json);
    let message = adaptors.resolve(NAME).to_wire(Egress::new(
        &event.envelope,
        &frame,
        &event.origin,
        adaptors.headers(),
    ))?;
    let head = Head::decode(&message.head)?;
    let user = head.user_id.map(|id| format!(r#","user_id":{}"#, json!(id))).unwrap_or_default();
    let data = json!(String::from_utf8_lossy(&message.body));
    Ok(format!(r#""event":{},"data":{data}{user}}}"#, json!(head.event)).into())
}
