//! Publishes a message, and gets messages from a queue.

use std::borrow::Cow;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use framegate_adaptor_api::adaptor::{Adaptors, Egress, WireRef};
use framegate_adaptor_api::http::LongPoll;
use framegate_broker::{Delivery, Outcome, Publish};
use framegate_frame::Limits;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::error::{ApiError, ApiResult, json_response};
use super::fields::Fields;
use super::queues::{QueueOrStream, find};
use super::request::Call;
use super::tables::{encode_properties, list_properties};
use crate::adaptor::{DecodeContext, DeliveryFormat};
use crate::codec::{MethodId, Properties, properties_bytes_max};
use crate::headers::ADAPTOR;
use crate::limits::FRAME_BYTES_MAX;
use crate::outgoing::QueueHeaders;

/// Messages per get.
const COUNT_MAX: u32 = 1000;

pub(super) async fn publish(call: Call) -> ApiResult {
    let vhost = call.vhost()?;
    let publish = parse_publish(&call, Fields(&call.json()?))?;
    let published = call.admin()?.publish(publish).await;
    let published = published.map_err(|error| ApiError::in_vhost(error, &vhost, MethodId::new(60, 40)))?;
    call.object(json!({"routed": published.routed}))
}

fn parse_publish(call: &Call, fields: Fields<'_>) -> ApiResult<Publish> {
    let payload = fields.required_text("payload")?;
    let body = match fields.text("payload_encoding")?.unwrap_or("string") {
        "string" => Cow::Borrowed(payload.as_bytes()),
        "base64" => {
            STANDARD.decode(payload).map_err(|error| format!("invalid base64 payload: {error}"))?.into()
        }
        other => {
            return Err(format!("invalid payload_encoding '{other:.40}': expected string or base64").into());
        }
    };
    let properties = fields.object("properties")?;
    let head = encode_properties(properties)?;
    let max = properties_bytes_max(FRAME_BYTES_MAX as usize);
    if head.len() > max {
        return Err(format!("the properties have {} bytes: expected at most {max}", head.len()).into());
    }
    let user = call.caller.principal().name();
    let limits = Limits::gateway(call.context.message_bytes_max.min(Limits::GATEWAY.data_bytes_max));
    let context =
        DecodeContext { user: user.clone(), is_route: false, limits, state: call.context.state().clone() };
    let message = WireRef::new(&head, &body).with_context(&context);
    let inbound =
        call.context.adaptors.resolve(ADAPTOR).decode(message).map_err(|error| error.to_string())?;
    let mut publish = inbound.into_publish(call.exchange("exchange")?, fields.name("routing_key")?);
    publish.publisher = properties.get("user_id").map(|_| user.clone());
    publish.delay_by_exchange = true;
    Ok(publish)
}

/// The body of a get.
struct GetOptions {
    count: u32,
    outcome: Outcome,
    always_base64: bool,
    truncate: Option<usize>,
}

impl GetOptions {
    fn parse(fields: Fields<'_>) -> Result<Self, String> {
        let expected = format!("an integer from 1 to {COUNT_MAX}");
        let count = fields.integer("count", &expected)?.unwrap_or(1);
        if !(1..=COUNT_MAX).contains(&count) {
            return Err(format!("invalid count {count}: expected {expected}"));
        }
        let outcome = match fields.required_text("ackmode")? {
            "ack_requeue_true" | "reject_requeue_true" => Outcome::Requeue { delay_ms: 0 },
            "ack_requeue_false" => Outcome::Ack,
            "reject_requeue_false" => Outcome::Reject,
            other => {
                return Err(format!(
                    "invalid ackmode '{other:.40}': expected ack_requeue_true, ack_requeue_false, \
                     reject_requeue_true or reject_requeue_false"
                ));
            }
        };
        let always_base64 = match fields.text("encoding")?.unwrap_or("auto") {
            "auto" => false,
            "base64" => true,
            other => return Err(format!("invalid encoding '{other:.40}': expected auto or base64")),
        };
        Ok(Self { count, outcome, always_base64, truncate: fields.integer("truncate", "a number of bytes")? })
    }
}

pub(super) async fn get(call: Call) -> ApiResult {
    let vhost = call.vhost()?;
    let name = call.name("queue")?;
    let options = GetOptions::parse(Fields(&call.json()?))?;
    let admin = call.admin()?;
    let is_quorum = match find(&admin, &name).await?.ok_or_else(ApiError::not_found)? {
        QueueOrStream::Queue(info) => info.properties.is_quorum(),
        QueueOrStream::Stream(_) => {
            return Err(ApiError::bad_request("basic.get not supported by stream queues"));
        }
    };
    // Even a requeue can remove a message, because it counts against the delivery limit.
    LongPoll::cancel_if_abandoned(&call.extensions, call.context.state()).await;
    // A layer may refuse a message, so each is converted before it is settled.
    let mut rows = Vec::<Row>::new();
    let mut add_row = |delivery: &Delivery| {
        message_row(&call.context.adaptors, delivery, is_quorum, &options).map(|row| rows.push(row)).is_some()
    };
    let leased = admin.lease_messages(&name, options.count, options.outcome, &mut add_row).await;
    let leased = leased.map_err(|error| ApiError::in_vhost(error, &vhost, MethodId::NONE))?;
    for (count, row) in (leased.remaining..).zip(rows.iter_mut().rev()) {
        row.message_count = count;
    }
    // The list parameters do not apply, because they would hide removed messages.
    let response = json_response(StatusCode::OK, &rows);
    admin.settle_messages(&leased).await;
    Ok(response)
}

/// A message in the response to a get.
#[derive(Serialize)]
struct Row {
    exchange: String,
    routing_key: String,
    redelivered: bool,
    #[serde(serialize_with = "serialize_properties")]
    properties: BytesMut,
    payload: String,
    payload_encoding: &'static str,
    payload_bytes: usize,
    message_count: u64,
}

fn serialize_properties<S: Serializer>(encoded: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(list_properties(&Properties::parse(encoded).unwrap_or_default()))
}

/// Describes a message as `basic.get` would deliver it. Returns `None` if a layer refuses it.
fn message_row(
    adaptors: &Adaptors,
    delivery: &Delivery,
    is_quorum: bool,
    options: &GetOptions,
) -> Option<Row> {
    let Delivery { envelope, frame, origin, .. } = delivery;
    let message = Egress { envelope, frame, origin, headers: adaptors.headers() };
    let delivery_count = is_quorum.then_some(delivery.attempt.saturating_sub(1));
    let mut format = DeliveryFormat::new(QueueHeaders { delivery_count, stream_offset: None }, usize::MAX);
    let converted = format.representation.convert(adaptors.converter(), message);
    format.is_converted = matches!(converted, Cow::Owned(_));
    let mut head = BytesMut::new();
    let body = adaptors
        .resolve(ADAPTOR)
        .encode(Egress { frame: &converted, ..message }, &mut format, &mut head)
        .ok()?;
    let shown = options.truncate.and_then(|max| body.get(..max)).unwrap_or(&body);
    let (encoding, payload) = match std::str::from_utf8(shown) {
        Ok(text) if !options.always_base64 => ("string", text.to_owned()),
        _ => ("base64", STANDARD.encode(shown)),
    };
    Some(Row {
        exchange: envelope.exchange.to_string(),
        routing_key: envelope.key().to_owned(),
        redelivered: delivery.redelivered,
        properties: head,
        payload,
        payload_encoding: encoding,
        payload_bytes: body.len(),
        message_count: 0,
    })
}
