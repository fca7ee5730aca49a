//! Lite topics: small topics below a parent, read by one cursor that advances with each read (reference `eventmesh.md` 4.6). The lite
//! topic `l` of parent `p` is the topic `p/l`, so that any protocol can name it.

use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::{Adaptors, Client};
use framegate_broker::{
    Access, BrokerError, ConsumerId, Define, Delivery, Fetch, GroupSpec, GroupStart, Kind, Member, Name,
    Outcome, Publish, Reply, Request, TopicSpec,
};
use framegate_frame::{Frame, Limits};
use serde_json::json;
use tokio::sync::oneshot;

use super::answer::{Answer, Refusal, json_response, ok, typed};
use super::ask::Ask;
use super::event;
use super::stream::settle;
use crate::limits::{
    ACK_TIMEOUT_MS, POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX, POLL_WAIT_DEFAULT, POLL_WAIT_MAX, PUBLISH_BYTES_MAX,
};

/// The cursor of every lite topic.
const GROUP: &str = "eventmesh.lite";

/// The topic that a lite topic is.
///
/// # Errors
/// A name that no topic can have.
pub(crate) fn topic(parent: &str, lite: &str) -> Result<Name, BrokerError> {
    Name::topic(&format!("{parent}/{lite}"))
}

/// Answers a request under `/events/lite/`.
///
/// # Errors
/// 400 for what is missing or wrong, else what the broker answers.
pub(crate) async fn answer(action: &str, adaptors: &Adaptors, ask: Ask) -> Answer {
    let topic = topic(ask.query.need("topic")?, ask.query.need("lite")?)?;
    if action.starts_with("publish") {
        // Refuse before the body is read.
        ask.client.principal.check(Access::Write, Kind::Topic, &topic, &ask.client.vhost)?;
    }
    match action {
        "create" => {
            // one queue or more: events stay in order in any case
            ask.query.number("queueCount", 4_u32, u32::MAX)?;
            ask.client
                .call(Request::Define(Define::Topic(TopicSpec {
                    name: topic,
                    age_ms_max: None,
                    bytes_max: None,
                })))
                .await?;
            Ok(ok(&json!({"status": "created"})))
        }
        "publish" | "publish-bytes" => {
            let (client, head, body) = ask.read(PUBLISH_BYTES_MAX).await?;
            let publish = if action == "publish" {
                event::to_topic(topic, event::read(adaptors, &head.headers, &body)?)
            } else if body.is_empty() {
                return Err(Refusal::bad("empty body"));
            } else {
                let limits = &Limits::EVENTMESH.public();
                let frame = Frame::parse(body, limits).and_then(|frame| frame.strip_reserved(limits));
                Publish::to_topic(topic, frame.map_err(|error| Refusal::bad(error.to_string()))?)
            };
            client.publish(publish).await?;
            Ok(json_response(StatusCode::ACCEPTED, &json!({"status": "accepted"})))
        }
        _ => {
            let max = ask.query.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
            let wait =
                ask.query.number("timeoutMs", POLL_WAIT_DEFAULT.as_millis(), POLL_WAIT_MAX.as_millis())?;
            let deliveries =
                take(&ask.client, (topic, GROUP), max, Duration::from_millis(wait as u64)).await?;
            let shown = deliveries.iter().filter_map(|delivery| match action {
                "poll" => {
                    let event = event::write(adaptors, event::egress(delivery, adaptors.headers())).ok()?;
                    String::from_utf8(event.into()).ok()
                }
                _ => {
                    let frame = delivery.frame.strip_private(&Limits::EVENTMESH).ok()?;
                    Some(format!("\"{}\"", STANDARD.encode(frame.as_bytes())))
                }
            });
            let shown: Vec<String> = shown.collect();
            Ok(typed(StatusCode::OK, "application/json", format!("[{}]", shown.join(",")).into()))
        }
    }
}

/// Reads on, and moves the cursor of that name behind what was read; what the caller does not wait for stays.
///
/// # Errors
/// What the broker answers.
pub(crate) async fn take(
    client: &Client,
    (topic, cursor): (Name, &'static str),
    max: u32,
    wait: Duration,
) -> Result<Vec<Delivery>, BrokerError> {
    let (sender, taken) = oneshot::channel();
    let client = client.clone();
    tokio::spawn(async move {
        let fetched = fetch(&client, (topic, Name::from_static(cursor)), max, wait).await;
        let deliveries = fetched.iter().flatten();
        let tokens: Vec<_> = deliveries.filter_map(|delivery| delivery.token).collect();
        let outcome = match sender.send(fetched) {
            Ok(()) => Outcome::Ack,
            Err(_) => Outcome::Requeue { delay_ms: 0 },
        };
        for token in tokens {
            // one that was not settled in time is read again
            let _ = settle(&client, token, outcome).await;
        }
    });
    taken.await.unwrap_or(Err(BrokerError::Stopping))
}

async fn fetch(
    client: &Client,
    (topic, cursor): (Name, Name),
    max: u32,
    wait: Duration,
) -> Result<Vec<Delivery>, BrokerError> {
    let group = GroupSpec {
        start: GroupStart::Earliest,
        lease_ms: Some(ACK_TIMEOUT_MS),
        ..GroupSpec::new(topic.clone(), cursor.clone())
    };
    client.call(Request::Define(Define::Group(group))).await?;
    let fetch = Fetch {
        consumer: ConsumerId(0),
        queue: topic,
        max,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        auto_ack: false,
        lease_ms: Some(ACK_TIMEOUT_MS),
        tokens: true,
    };
    match client.call(Request::FetchGroup(fetch, Member::of(cursor))).await? {
        Reply::Fetched { messages, .. } => Ok(messages),
        _ => Ok(Vec::new()),
    }
}
