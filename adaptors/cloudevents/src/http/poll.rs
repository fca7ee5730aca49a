//! Long polls of a consumer group or a queue. Each event of the returned batch is leased under its own id, which
//! `POST /v1/acks` settles.

use axum::body::Body;
use axum::http::{Response, header};
use framegate_adaptor_api::Client;
use framegate_broker::{
    BrokerError, ConsumerId, Fetch, HeaderTable, Lease, Name, Outcome, Reply, Request, Settle, Token,
};
use futures_util::future::try_join_all;
use tokio::sync::watch;

use super::group::Join;
use super::leased::{Leased, write_delivery};
use super::problem::Problem;
use super::query::Query;
use super::sse::filters;
use crate::event::Place;
use crate::limits::{ACK_WAIT, DELAY_MAX, POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_MAX};
use crate::metrics::{COUNTERS, Counters};

/// A poll, as the query says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ask {
    source: Leased,
    max: u32,
    wait_ms: u64,
    lease_ms: u64,
    auto_ack: bool,
}

impl Ask {
    /// Reads the query of a poll of a consumer group. `wait` and `lease` are seconds.
    ///
    /// # Errors
    /// 400 with the parameter.
    pub(crate) fn read(topic: &str, query: &Query) -> Result<Self, Problem> {
        Self::new(Leased::Group(Box::new(Join::read(topic, query, filters(query)?)?)), query)
    }

    /// Reads the query of a poll of a queue.
    ///
    /// # Errors
    /// 400 with the parameter.
    pub(crate) fn read_queue(queue: &str, query: &Query) -> Result<Self, Problem> {
        let topic_only = ["filter", "group", "member", "distribution", "from"];
        if let Some(name) = topic_only.into_iter().find(|name| query.get(name).is_some()) {
            return Err(Problem::at(Place::Query(name), "applies to topics, not to queues"));
        }
        Self::new(Leased::Queue(Name::declared(queue)?), query)
    }

    fn new(source: Leased, query: &Query) -> Result<Self, Problem> {
        let max = query.number("max", 1, u64::from(POLL_EVENTS_MAX))?;
        let wait_s = query.number("wait", 0, POLL_WAIT_MAX.as_secs())?.unwrap_or(0);
        let lease_s = query.number("lease", 1, DELAY_MAX.as_secs())?.unwrap_or(ACK_WAIT.as_secs());
        let auto_ack = match query.get("ack") {
            None | Some("explicit") => false,
            Some("auto") => true,
            Some(_) => return Err(Problem::at(Place::Query("ack"), "is neither auto nor explicit")),
        };
        Ok(Self {
            source,
            max: max.and_then(|max| u32::try_from(max).ok()).unwrap_or(POLL_EVENTS_DEFAULT),
            wait_ms: wait_s * 1000,
            lease_ms: lease_s * 1000,
            auto_ack,
        })
    }

    /// Whether the poll waits when no event is ready.
    pub(crate) fn waits(&self) -> bool {
        self.wait_ms > 0
    }
}

/// Waits for events. Who leaves leaves them to others.
///
/// # Errors
/// What the broker answers.
pub(crate) async fn poll(
    client: Client,
    ask: Ask,
    headers: &HeaderTable,
    mut stopping: watch::Receiver<bool>,
) -> Result<Response<Body>, Problem> {
    ask.source.ensure(&client).await?;
    // A queue holds the only copy of a message, so it is acknowledged only once it has been converted.
    let ack_on_fetch = ask.auto_ack && matches!(ask.source, Leased::Group(_));
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: ask.source.name().clone(),
        max: ask.max,
        wait_ms: ask.wait_ms,
        auto_ack: ack_on_fetch,
        lease_ms: (!ack_on_fetch).then_some(ask.lease_ms),
        tokens: true,
    };
    let request = match &ask.source {
        Leased::Queue(_) => Request::Fetch(fetch),
        Leased::Group(join) => Request::FetchGroup(fetch, join.member(headers)),
    };
    let answer = tokio::select! {
        answer = client.call(request) => answer?,
        Ok(_) = stopping.wait_for(|stopping| *stopping) => return Ok(batch(&[])),
    };
    let Reply::Fetched { messages, .. } = answer else { return Ok(batch(&[])) };
    let mut events = Vec::with_capacity(messages.len());
    let mut acks = Vec::new();
    for mut delivery in messages {
        let token = delivery.token;
        let to_ack = delivery.token.take_if(|_| ask.auto_ack && !ack_on_fetch);
        match write_delivery(&delivery, headers) {
            Some(json) => {
                events.push(json);
                acks.extend(to_ack);
            }
            None => {
                Counters::add(&COUNTERS.undeliverable, 1);
                if let Some(token) = token {
                    settle(&client, token, Outcome::Undeliverable).await?;
                }
            }
        }
    }
    try_join_all(acks.into_iter().map(|token| settle(&client, token, Outcome::Ack))).await?;
    Ok(batch(&events))
}

/// Settles one delivery by its id.
///
/// # Errors
/// `UnknownDelivery` when it is settled already, or was never given.
pub(crate) async fn settle(client: &Client, token: Token, outcome: Outcome) -> Result<(), BrokerError> {
    let settle = Settle { lease: Lease::Token(token), outcome, answer: true };
    client.call(Request::Settle(settle)).await.map(drop)
}

/// A batch of events as an answer.
pub(crate) fn batch(events: &[Vec<u8>]) -> Response<Body> {
    let mut body = Vec::with_capacity(events.iter().map(|event| event.len() + 1).sum::<usize>() + 2);
    body.push(b'[');
    for (at, event) in events.iter().enumerate() {
        if at > 0 {
            body.push(b',');
        }
        body.extend_from_slice(event);
    }
    body.push(b']');
    let mut answer = Response::new(Body::from(body));
    let content_type = header::HeaderValue::from_static("application/cloudevents-batch+json");
    answer.headers_mut().insert(header::CONTENT_TYPE, content_type);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(text: &str) -> Result<Ask, Problem> {
        Ask::read("t", &Query::parse(Some(text)))
    }

    #[test]
    fn query_says_group_bounds_and_start() {
        let plain = ask("group=g").unwrap();
        assert_eq!((plain.max, plain.wait_ms, plain.lease_ms), (POLL_EVENTS_DEFAULT, 0, 30_000));
        assert!(!plain.auto_ack);
        let all = ask("group=g&max=7&wait=20&lease=60&ack=auto&from=earliest").unwrap();
        assert_eq!((all.max, all.wait_ms, all.lease_ms, all.auto_ack), (7, 20_000, 60_000, true));
        assert_ne!(all.source, plain.source);
        for wrong in [
            "",
            "group=g&max=0",
            "group=g&wait=301",
            "group=g&lease=0",
            "group=g&ack=no",
            "group=g&from=last",
        ] {
            assert_eq!(ask(wrong).unwrap_err().status, 400, "{wrong}");
        }
    }

    #[test]
    fn batch_is_an_array_of_events() {
        assert_eq!(batch(&[]).headers()["content-type"], "application/cloudevents-batch+json");
    }
}
