//! The parameter `end`, which ends a stream after the first event of a given type.

use std::future::poll_fn;
use std::task::Poll;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::metadata::DEFAULT_TYPE;
use framegate_broker::feed::From as Start;
use framegate_broker::{BrokerError, Cursor, FeedEvent, FeedItem, Name, Subscribe};
use framegate_frame::names::TYPE;

use crate::codec::Codec;
use crate::event::Location;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::limits::{END_TYPE_BYTES_MAX, END_TYPES_MAX};

/// The event types that end a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ending(Box<[Box<str>]>);

impl Ending {
    pub(super) fn read(query: &Query) -> Result<Self, Problem> {
        let types: Box<[Box<str>]> = query.all("end").map(Box::from).collect();
        if types.len() > END_TYPES_MAX
            || types.iter().any(|kind| !(1..=END_TYPE_BYTES_MAX).contains(&kind.len()))
        {
            let detail =
                format!("must name up to {END_TYPES_MAX} event types of 1 to {END_TYPE_BYTES_MAX} bytes");
            return Err(Problem::at(Location::Query("end"), &detail));
        }
        Ok(Self(types))
    }

    pub(super) fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn is_last(&self, event: &FeedEvent, codec: &Codec) -> bool {
        self.is_set() && {
            let frame = codec.unwrap_event(&event.frame);
            let kind = frame.attr(TYPE).unwrap_or(DEFAULT_TYPE);
            self.0.iter().any(|last| **last == *kind)
        }
    }

    /// Returns whether `from` is the cursor of an event that ends the stream, so that nothing is left to send.
    pub(super) async fn has_passed(
        &self,
        client: &Client,
        patterns: &[Name],
        from: &Start,
        codec: &Codec,
    ) -> Result<bool, BrokerError> {
        let Start::After(text) = from else { return Ok(false) };
        let Some(cursor) =
            text.parse::<Cursor>().ok().filter(|cursor| self.is_set() && cursor.position.0 > 0)
        else {
            return Ok(false);
        };
        let mut before = cursor;
        before.position.0 -= 1;
        // This login neither creates a topic nor joins its presence.
        let reader = client.principal.clone().possibly_forged();
        let request = Subscribe::new(patterns.to_vec(), Start::After(before.to_string()));
        let mut replay = client.broker.subscribe(&reader, &client.vhost, request).await?;
        let mut items = Vec::new();
        poll_fn(|context| {
            loop {
                match (replay.poll_next(context, &mut items, 1), items.pop()) {
                    (_, Some(FeedItem::Event(event))) => {
                        return Poll::Ready(Ok(event.cursor == cursor && self.is_last(&event, codec)));
                    }
                    (Poll::Ready(true), _) => {}
                    (Poll::Ready(false), _) => return Poll::Ready(Err(BrokerError::Stopping)),
                    (Poll::Pending, _) if replay.is_caught_up() => return Poll::Ready(Ok(false)),
                    (Poll::Pending, _) => return Poll::Pending,
                }
            }
        })
        .await
    }
}
