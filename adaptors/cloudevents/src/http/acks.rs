//! `POST /v1/acks`: settles leased deliveries by their ack id, from any connection.
//!
//! ```text
//! {"acks":    ["<id>", {"id": "<id>", "result": <JSON>}, ...],
//!  "nacks":   ["<id>", {"id": "<id>", "delay": ms, "requeue": true, "error": "<text>"}, ...],
//!  "extends": [{"id": "<id>", "by": ms}, ...]}
//! ```
//!
//! `result` and `error` apply only to jobs.
//!
//! The user needs `read` on the event's queue or topic. To other users, the id is unknown. The response follows
//! once the settlement is durable. A group stores the `delay` of a nack, but a queue does not, so a restart or a
//! failover makes the message ready at once.

use framegate_adaptor_api::Client;
use framegate_adaptor_api::util::{CompactJson, read_object};
use framegate_broker::internal::JobReport;
use framegate_broker::{BrokerError, Lease, Outcome, Request, Settle, Token};
use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::problem::Problem;
use crate::codec::Codec;
use crate::limits::{ACK_WAIT, DELAY_MAX, POLL_EVENTS_MAX};

/// The entries stay text at first. As untagged enums, each would be parsed into a tree.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AckRequest<'a> {
    #[serde(borrow)]
    acks: Vec<&'a RawValue>,
    #[serde(borrow)]
    nacks: Vec<&'a RawValue>,
    #[serde(borrow)]
    extends: Vec<&'a RawValue>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ack {
    id: String,
    result: Option<CompactJson>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Nack {
    id: String,
    #[serde(default)]
    delay: u64,
    #[serde(default = "default_requeue")]
    requeue: bool,
    error: Option<String>,
}

/// A lease extension of `by` milliseconds.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Extend {
    id: String,
    by: Option<u64>,
}

fn default_requeue() -> bool {
    true
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Settlement {
    id: String,
    outcome: Outcome,
    report: Option<JobReport>,
}

fn bad_request(detail: String) -> Problem {
    Problem::new(400, "bad_request", detail)
}

/// Reads an object, or a string that stands for the object with only that `id`.
fn read_id_or_object<T: DeserializeOwned>(entry: &RawValue) -> serde_json::Result<T> {
    match entry.get() {
        id if id.starts_with('"') => read_object(format!(r#"{{"id":{id}}}"#).as_bytes()),
        object => read_object(object.as_bytes()),
    }
}

fn read(codec: &Codec, body: &[u8]) -> Result<Vec<Settlement>, Problem> {
    let body: AckRequest<'_> = read_object(body).map_err(|error| bad_request(format!("acks: {error}")))?;
    let ms = |name: &str, ms: u64| match u128::from(ms) <= DELAY_MAX.as_millis() {
        true => Ok(ms),
        false => Err(bad_request(format!("invalid {name} {ms}: expected at most 86400000 ms"))),
    };
    let mut settlements = Vec::new();
    let invalid =
        |entry: &str, expected: &str| bad_request(format!("acks: invalid {entry}: expected {expected}"));
    for entry in body.acks {
        let Ack { id, result } = read_id_or_object(entry)
            .map_err(|_| invalid("ack", "an id or an object with `id` and `result`"))?;
        let report = result.map(|result| JobReport::Result(result.into()));
        settlements.push(Settlement { id, outcome: Outcome::Ack, report });
    }
    for entry in body.nacks {
        let Nack { id, delay, requeue, error } = read_id_or_object(entry)
            .map_err(|_| invalid("nack", "an id or an object with `id`, `delay`, `requeue` and `error`"))?;
        if !requeue && delay > 0 {
            codec.warn_ignored("delay", "requeue is false");
        }
        let outcome =
            if requeue { Outcome::Requeue { delay_ms: ms("delay", delay)? } } else { Outcome::Reject };
        settlements.push(Settlement { id, outcome, report: error.map(JobReport::Error) });
    }
    for entry in body.extends {
        let Extend { id, by } = read_object(entry.get().as_bytes())
            .map_err(|_| invalid("extend", "an object with `id` and `by`"))?;
        let by = by.unwrap_or(ACK_WAIT.as_millis() as u64).max(1);
        settlements.push(Settlement {
            id,
            outcome: Outcome::Extend { lease_ms: ms("by", by)? },
            report: None,
        });
    }
    if settlements.is_empty() || settlements.len() > POLL_EVENTS_MAX as usize {
        return Err(bad_request(format!("expected 1 to {POLL_EVENTS_MAX} ids, found {}", settlements.len())));
    }
    Ok(settlements)
}

fn token(id: &str) -> Option<Token> {
    (id.len() == 32).then(|| u128::from_str_radix(id, 16).ok().map(Token)).flatten()
}

/// Settles the deliveries in `body` and lists the unknown ids. Fails with 404 if all are unknown.
pub(crate) async fn settle_all(client: &Client, codec: &Codec, body: &[u8]) -> Result<Value, Problem> {
    let settlements = read(codec, body)?;
    let results = join_all(settlements.iter().map(async |settlement| match token(&settlement.id) {
        Some(token) => {
            let settle = Settle::new(Lease::Token(token), settlement.outcome).with_reply();
            let report = settlement.report.clone();
            client.call(Request::Settle(Settle { report, ..settle })).await.map(drop)
        }
        None => Err(BrokerError::UnknownDelivery),
    }));
    let mut settled = 0;
    let mut unknown = Vec::new();
    for (settlement, result) in settlements.iter().zip(results.await) {
        match result {
            Ok(()) => settled += 1,
            Err(BrokerError::UnknownDelivery) => unknown.push(settlement.id.as_str()),
            Err(error) => return Err(error.into()),
        }
    }
    if settled == 0 {
        let first: String = unknown.first().copied().unwrap_or_default().chars().take(40).collect();
        let detail = format!(
            "none of the {} ids is an outstanding delivery (first: {first:?}); its lease may have expired",
            unknown.len()
        );
        return Err(Problem::new(404, "unknown_delivery", detail));
    }
    Ok(json!({"settled": settled, "unknown": unknown}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_plain_ids_and_objects() {
        let settlements = read(&Codec::for_tests(), br#"{"acks":["a"],"nacks":["b",{"id":"c","delay":5},{"id":"d","requeue":false}],"extends":[{"id":"e","by":9}]}"#);
        let outcomes: Vec<Outcome> =
            settlements.unwrap().into_iter().map(|settlement| settlement.outcome).collect();
        let expected = [
            Outcome::Ack,
            Outcome::Requeue { delay_ms: 0 },
            Outcome::Requeue { delay_ms: 5 },
            Outcome::Reject,
            Outcome::Extend { lease_ms: 9 },
        ];
        assert_eq!(outcomes, expected);
        for invalid in [
            &b"{}"[..],
            b"[]x",
            br#"[["a"]]"#,
            br#"{"nacks":[["a"]]}"#,
            br#"{"extends":[["a",1]]}"#,
            br#"{"extends":[{"id":"a","buy":1}]}"#,
            br#"{"nacks":[{"id":"a","reque":false}]}"#,
            br#"{"acks":[1]}"#,
            br#"{"ack":["a"]}"#,
            br#"{"nacks":[{"id":"a","delay":86400001}]}"#,
        ] {
            assert_eq!(
                read(&Codec::for_tests(), invalid).unwrap_err().status,
                400,
                "{}",
                invalid.escape_ascii()
            );
        }
    }

    #[test]
    fn id_is_32_hexadecimal_digits() {
        assert_eq!(token(&format!("{:032x}", 7)), Some(Token(7)));
        assert_eq!((token("7"), token(&"z".repeat(32))), (None, None));
    }
}
