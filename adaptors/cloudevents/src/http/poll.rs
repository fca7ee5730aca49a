//! Long polls of a consumer group or a queue. Each event of the returned batch is leased under its own id,
//! which `POST /v1/acks` settles.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::http::{begin_removal, hold_for_response};
use framegate_broker::{BrokerError, ConsumerId, Fetch, Lease, Name, Outcome, Reply, Request, Settle, Token};
use futures_util::future::join_all;
use tokio::sync::watch;

use super::problem::Problem;
use super::query::Query;
use super::response::{batch_response, with_loss_notice};
use crate::codec::Codec;
use crate::event::{Location, Receipt};
use crate::limits::{ACK_WAIT, DELAY_MAX, POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_MAX};
use crate::source::group::Membership;
use crate::source::{Leased, filters};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PollRequest {
    source: Leased,
    max: u32,
    wait_ms: u64,
    lease_ms: u64,
    auto_ack: bool,
}

impl PollRequest {
    /// Parses a poll of a consumer group. `wait` and `lease` are in seconds.
    pub(crate) fn read(topic: &str, query: &Query) -> Result<Self, Problem> {
        Self::new(Leased::Group(Box::new(Membership::read(topic, query, filters(query)?)?)), query)
    }

    pub(crate) fn read_queue(queue: &str, query: &Query) -> Result<Self, Problem> {
        Self::new(Leased::Queue(Name::declared(queue)?), query)
    }

    fn new(source: Leased, query: &Query) -> Result<Self, Problem> {
        let max = query.number("max", 1, u64::from(POLL_EVENTS_MAX))?;
        let wait_s = query.number("wait", 0, POLL_WAIT_MAX.as_secs())?.unwrap_or(0);
        let lease_s = query.number("lease", 1, DELAY_MAX.as_secs())?.unwrap_or(ACK_WAIT.as_secs());
        let auto_ack = match query.get("ack") {
            None | Some("explicit") => false,
            Some("auto") if query.get("lease").is_some() => {
                return Err(Problem::at(Location::Query("lease"), "requires ack=explicit"));
            }
            Some("auto") => true,
            Some(_) => return Err(query.invalid("ack", "auto or explicit")),
        };
        Ok(Self {
            source,
            max: max.and_then(|max| u32::try_from(max).ok()).unwrap_or(POLL_EVENTS_DEFAULT),
            wait_ms: wait_s * 1000,
            lease_ms: lease_s * 1000,
            auto_ack,
        })
    }

    pub(crate) fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms)
    }
}

/// Waits for events. If the future is dropped, other consumers get them.
pub(crate) async fn poll(
    client: Client,
    poll: PollRequest,
    codec: &Arc<Codec>,
    stopping: watch::Receiver<bool>,
) -> Result<Response<Body>, Problem> {
    let is_lost = poll.source.ensure(&client).await?;
    Ok(with_loss_notice(fetch(client, poll, codec, stopping).await?, is_lost))
}

async fn fetch(
    client: Client,
    poll: PollRequest,
    codec: &Arc<Codec>,
    mut stopping: watch::Receiver<bool>,
) -> Result<Response<Body>, Problem> {
    // Even with `ack=auto`, a message is leased first, so that it is not lost if it cannot be converted.
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: poll.source.name().clone(),
        max: poll.max,
        wait_ms: poll.wait_ms,
        auto_ack: false,
        lease_ms: Some(poll.lease_ms),
        tokens: true,
    };
    let request = match &poll.source {
        Leased::Queue(_) => Request::Fetch(fetch),
        Leased::Group(membership) => Request::FetchGroup(fetch, membership.member(codec)),
    };
    let reply = tokio::select! {
        reply = client.call(request) => reply?,
        Ok(_) = stopping.wait_for(|stopping| *stopping) => return Ok(batch_response(Vec::new())),
    };
    let Reply::Fetched { messages, .. } = reply else { return Ok(batch_response(Vec::new())) };
    hold_for_response(&client.broker, &messages);
    let mut events = Vec::with_capacity(messages.len());
    let mut settlements = Vec::new();
    for mut delivery in messages {
        let token = delivery.token;
        let to_ack = delivery.token.take_if(|_| poll.auto_ack);
        match codec.chunked_json(codec.delivery(&delivery), Receipt::for_delivery(&delivery)) {
            Ok(json) => {
                events.push(json);
                settlements.extend(to_ack.map(|token| (token, Outcome::Ack)));
            }
            Err(_) => {
                codec.counters.undeliverable.add(1);
                settlements.extend(token.map(|token| (token, Outcome::Undeliverable)));
            }
        }
    }
    if poll.auto_ack && !events.is_empty() {
        begin_removal().await;
    }
    // An error must not withhold the batch, because the other acks have removed their messages. A message whose ack
    // failed may be delivered again.
    join_all(settlements.into_iter().map(|(token, outcome)| settle(&client, token, outcome))).await;
    Ok(batch_response(events))
}

/// Settles one delivery. Fails with `UnknownDelivery` if it is not outstanding.
pub(crate) async fn settle(client: &Client, token: Token, outcome: Outcome) -> Result<(), BrokerError> {
    let settle = Settle::new(Lease::Token(token), outcome).with_reply();
    client.call(Request::Settle(settle)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<PollRequest, Problem> {
        PollRequest::read("t", &Query::parse(Some(text)))
    }

    #[test]
    fn parses_and_validates_parameters() {
        let defaults = parse("group=g").unwrap();
        assert_eq!((defaults.max, defaults.wait_ms, defaults.lease_ms), (POLL_EVENTS_DEFAULT, 0, 30_000));
        assert!(!defaults.auto_ack);
        let custom = parse("group=g&max=7&wait=20&lease=60&from=earliest").unwrap();
        assert_eq!(
            (custom.max, custom.wait_ms, custom.lease_ms, custom.auto_ack),
            (7, 20_000, 60_000, false)
        );
        assert!(parse("group=g&ack=auto").unwrap().auto_ack);
        assert_ne!(custom.source, defaults.source);
        for invalid in [
            "",
            "group=g&max=0",
            "group=g&wait=301",
            "group=g&lease=0",
            "group=g&ack=no",
            "group=g&ack=auto&lease=60",
            "group=g&from=last",
        ] {
            assert_eq!(parse(invalid).unwrap_err().status, 400, "{invalid}");
        }
    }

    #[test]
    fn batch_response_has_the_batch_content_type() {
        assert_eq!(
            batch_response(Vec::new()).headers()["content-type"],
            "application/cloudevents-batch+json"
        );
    }
}
