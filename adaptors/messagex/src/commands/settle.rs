//! Handles ACK, NACK, REJECT and RECOVER. If any tag of a command is unknown, nothing is settled.

use std::collections::BTreeMap;

use framegate_broker::{
    BrokerError, ConsumerId, Lease, Outcome, Reply, Request, Seq, Settle, SettleDetails, SettleVerb,
};
use serde::Serialize;
use serde_json::json;

use super::{Call, Dialect, Op};
use crate::codec::{put_failure, put_success};
use crate::errors::Failure;
use crate::handler::{Handler, UnexpectedReply};
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::Key;
use crate::unsettled::Tag;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Ack,
    Nack,
    Reject,
}

impl Verb {
    fn response(self, count: u64) -> Count {
        match self {
            Self::Ack => Count::Acked(count),
            Self::Nack => Count::Nacked(count),
            Self::Reject => Count::Rejected(count),
        }
    }
}

/// A settle command that awaits the broker's replies.
#[derive(Debug)]
pub(crate) struct Settlement {
    verb: Verb,
    /// The deliveries settled so far.
    count: u64,
    failure: Option<Failure>,
    /// The tag, if the response must repeat it for an SDK.
    sdk_tag: Option<String>,
}

/// Returns the client's command, for use in broker events, if the outcome does not already imply it.
fn settle_details(verb: Verb, outcome: Outcome) -> Option<SettleDetails> {
    let verb = match (verb, outcome) {
        (Verb::Nack, Outcome::Reject) => SettleVerb::Nack,
        (Verb::Reject, Outcome::Requeue { .. }) => SettleVerb::Reject,
        _ => return None,
    };
    Some(SettleDetails { word: verb, channel: None, tag: None, multiple: false })
}

impl Handler {
    pub(super) fn settle(&mut self, verb: Verb, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let find = |tag: &str| self.unsettled.find(tag).ok_or_else(|| Failure::unknown_tag(tag));
        let tags: Vec<Tag> = match (payload.text(Key::DeliveryTag), payload.texts(Key::DeliveryTags)) {
            (Some(tag), _) => vec![find(tag)?],
            (None, Some(tags)) => tags.iter().map(|tag| find(tag)).collect::<Result<_, _>>()?,
            (None, None) => return Err(payload.missing(Key::DeliveryTag)),
        };
        let delay_ms = payload.integer(Key::Delay).and_then(|ms| u64::try_from(ms).ok()).unwrap_or_default();
        if delay_ms > 0 && tags.iter().any(|tag| self.streams.contains(tag.consumer)) {
            return Err(Failure::field("delay", "has no effect, because a stream does not deliver again"));
        }
        let outcome = match verb {
            Verb::Ack => Outcome::Ack,
            _ if payload.flag(Key::Requeue) => Outcome::Requeue { delay_ms },
            _ if delay_ms > 0 => return Err(Failure::field("delay", "requires 'requeue' to be true")),
            _ => Outcome::Reject,
        };
        let mut leases: BTreeMap<ConsumerId, Vec<Seq>> = BTreeMap::new();
        for tag in tags {
            let seqs = leases.entry(tag.consumer).or_default();
            if payload.flag(Key::Multiple) {
                seqs.extend(self.unsettled.take_upto(tag));
            } else {
                // A duplicate tag is settled once.
                seqs.extend(self.unsettled.take(tag));
            }
        }
        let (streams, leases): (Vec<_>, Vec<_>) =
            leases.into_iter().partition(|(consumer, _)| self.streams.contains(*consumer));
        let mut count = 0;
        for (consumer, seqs) in streams {
            count += seqs.len() as u64;
            if self.streams.settle(consumer, seqs.len()) {
                call.out.resume_feed.push(consumer);
            }
        }
        if leases.is_empty() {
            put_success(call.request_id, call.out, &verb.response(count));
            return Ok(());
        }
        let settles = leases.into_iter().map(|(consumer, seqs)| {
            let settle = Settle::new(Lease::Positions(consumer, seqs), outcome).with_reply();
            Request::Settle(Settle { details: settle_details(verb, outcome), ..settle })
        });
        self.submit_settles(verb, count, settles.collect(), call);
        Ok(())
    }

    /// Sends one request per consumer. The reply to the last one completes the command.
    fn submit_settles(&mut self, verb: Verb, count: u64, mut settles: Vec<Request>, call: &mut Call<'_, '_>) {
        let Some(last) = settles.pop() else { return };
        let mut parts = Vec::with_capacity(settles.len());
        for settle in settles {
            let part = self.in_progress.untracked();
            call.out.request(part, settle);
            parts.push(part);
        }
        let sdk_tag =
            call.payload.text(Key::DeliveryTag).filter(|_| self.dialect == Dialect::Sdk).map(str::to_owned);
        let continuation = Continuation::Settled(Settlement { verb, count, failure: None, sdk_tag });
        let final_request = self.in_progress.add(call.request_id, continuation);
        call.out.request(final_request, last);
        for part in parts {
            self.in_progress.add_part(part, final_request);
        }
    }

    pub(super) fn recover(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        self.request(call, Request::Recover(None), Continuation::Recovered);
        Ok(())
    }

    pub(crate) fn recovered(
        &mut self,
        request_id: &str,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Settled { count } = reply else { return Err(UnexpectedReply) };
        // Effects are ordered, so every delivery received before this reply has been requeued.
        self.unsettled.clear(|consumer| self.streams.contains(consumer));
        put_success(request_id, out, &Count::Requeued(*count));
        Ok(())
    }
}

impl Settlement {
    pub(crate) fn op(&self) -> Op {
        match self.verb {
            Verb::Ack => Op::Ack,
            Verb::Nack => Op::Nack,
            Verb::Reject => Op::Reject,
        }
    }

    /// Records the reply to one of the requests.
    pub(crate) fn add(&mut self, result: &Result<Reply, BrokerError>) {
        match result {
            Ok(Reply::Settled { count }) => self.count += count,
            Ok(_) => {}
            Err(error) => self.failure = Some(error.clone().into()),
        }
    }

    /// Sends the response after the last reply.
    pub(crate) fn finish(mut self, request_id: &str, reply: &Reply, out: &mut Output<'_>) {
        if let Some(failure) = self.failure.take() {
            return put_failure(Some(request_id), &failure, out);
        }
        if let Reply::Settled { count } = reply {
            self.count += count;
        }
        let count = self.count;
        match (self.sdk_tag, self.verb) {
            (Some(tag), Verb::Ack) => {
                put_success(
                    request_id,
                    out,
                    &json!({"acked": count, "deliveryTag": tag, "acknowledged": true}),
                );
            }
            (Some(tag), Verb::Nack) => {
                put_success(request_id, out, &json!({"nacked": count, "deliveryTag": tag, "rejected": true}));
            }
            (_, verb) => put_success(request_id, out, &verb.response(count)),
        }
    }
}

/// The payload of a response, such as `{"acked":2}`.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Count {
    Acked(u64),
    Nacked(u64),
    Rejected(u64),
    Requeued(u64),
}
