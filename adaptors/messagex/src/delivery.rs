//! Writes the payload of a delivery, for both events and GET responses.
//!
//! ```text
//! {"queueName":..,"deliveryTag":..,"consumerTag":..,"messageId":..,"exchangeName":..,"routingKey":..,
//!  "body":..,"encoding":..,"properties":{..},"headers":{..},"redelivered":..,"deliveryCount":..,
//!  "timestamp":..,"createdAt":..,"offset":..}
//! ```
//!
//! GET omits `consumerTag`. Only base64 bodies have `encoding`, only streams have `offset`, and only the
//! SDK dialect has `createdAt`.

use std::borrow::Cow;

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{Egress, FrameAdaptor};
use framegate_broker::feed::batch::{recycle_buffer, take_buffer};
use framegate_broker::{Delivery, HeaderTable, Position};
use framegate_frame::Frame;
use uuid::Uuid;

use crate::adaptor::DeliveryFormat;
use crate::codec::{Packet, TooLarge};
use crate::commands::Dialect;
use crate::headers::ADAPTOR;
use crate::json::{self, Object};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::output::Output;

/// What the connection contributes to a delivery's packet.
pub(crate) struct DeliveryContext<'p> {
    pub(crate) queue: &'p str,
    pub(crate) tag: Uuid,
    pub(crate) consumer_tag: Option<&'p str>,
    pub(crate) adaptor: &'p dyn FrameAdaptor,
    pub(crate) headers: &'p HeaderTable,
    pub(crate) converter: &'p Converter,
    pub(crate) accept: Accept,
    pub(crate) dialect: Dialect,
    /// The JSON that follows the payload and closes the packet.
    pub(crate) end: &'p str,
}

/// How a message is converted for its receiver.
pub(crate) struct Conversion<'p> {
    pub(crate) adaptor: &'p dyn FrameAdaptor,
    pub(crate) converter: &'p Converter,
    pub(crate) accept: Accept,
}

impl Conversion<'_> {
    /// Names the encoding of a topic's event that subscribers with this conversion share.
    pub(crate) fn cache_key(&self) -> &'static str {
        match (self.converter.wants_json(self.accept), self.accept) {
            (false, _) => "messagex/original",
            (true, Accept::Default) => "messagex/default",
            (true, _) => "messagex/json",
        }
    }
}

/// Writes a delivery into the packet that `begin` starts. Fails as [`put_message`] does.
pub(crate) fn put_delivery(
    delivery: &Delivery,
    context: &DeliveryContext<'_>,
    begin: impl Fn(&mut Output<'_>) -> Packet,
    format: &mut DeliveryFormat,
    out: &mut Output<'_>,
) -> Result<(), TooLarge> {
    let &DeliveryContext { adaptor, converter, accept, .. } = context;
    let begin = |out: &mut Output<'_>| {
        let packet = begin(out);
        put_head(out.buffer(), context);
        packet
    };
    let end = |tail: &mut BytesMut| {
        put_tail(tail, delivery, context.dialect);
        tail.put_slice(context.end.as_bytes());
    };
    let message = Egress::from_delivery(delivery, context.headers);
    put_message(message, &Conversion { adaptor, converter, accept }, begin, end, format, out)
}

/// Writes a message's members into the object that `begin` opens and `end` closes.
///
/// If it does not fit, the message is tried without conversion, and then without the headers that hold its
/// dead-letter history (its "deaths").
///
/// # Errors
/// Fails and writes nothing if the message cannot be converted or does not fit a packet.
pub(crate) fn put_message(
    message: Egress<'_>,
    conversion: &Conversion<'_>,
    begin: impl Fn(&mut Output<'_>) -> Packet,
    end: impl Fn(&mut BytesMut),
    format: &mut DeliveryFormat,
    out: &mut Output<'_>,
) -> Result<(), TooLarge> {
    // The encoded body is almost never shorter than the data.
    if message.frame.data().len() > PAYLOAD_BYTES_MAX {
        return Err(TooLarge);
    }
    let mut attempt = |message: Egress<'_>, with_deaths, is_converted| {
        let start = out.buffer().len();
        let packet = begin(out);
        format.with_deaths = with_deaths;
        format.is_converted = is_converted;
        format.tail = take_buffer();
        let Ok(body) = conversion.adaptor.encode(message, format, out.buffer()) else {
            out.buffer().truncate(start);
            return Err(TooLarge);
        };
        end(&mut format.tail);
        let result = packet.end_with(body, &format.tail, out);
        recycle_buffer(std::mem::take(&mut format.tail));
        result
    };
    if let Cow::Owned(frame) = &convert(message.frame, conversion.converter, conversion.accept)
        && attempt(Egress { frame, ..message }, true, true).is_ok()
    {
        return Ok(());
    }
    match attempt(message, true, false) {
        Err(TooLarge) if !message.envelope.deaths.is_empty() => attempt(message, false, false),
        result => result,
    }
}

/// Appends the members that [`put_message`] tries first, for several receivers to share.
pub(crate) fn put_members(
    message: Egress<'_>,
    conversion: &Conversion<'_>,
    format: &mut DeliveryFormat,
    members: &mut BytesMut,
) -> Result<(), TooLarge> {
    let frame = convert(message.frame, conversion.converter, conversion.accept);
    format.with_deaths = true;
    format.is_converted = matches!(frame, Cow::Owned(_));
    format.tail = take_buffer();
    let body = conversion.adaptor.encode(Egress { frame: &frame, ..message }, format, members);
    let tail = std::mem::take(&mut format.tail);
    members.extend_from_slice(&body.map_err(|_| TooLarge)?);
    members.extend_from_slice(&tail);
    recycle_buffer(tail);
    if members.len() > PAYLOAD_BYTES_MAX { Err(TooLarge) } else { Ok(()) }
}

/// Applies the consumer's preference. The server's default does not override a MessageX publisher's form.
pub(crate) fn convert<'f>(frame: &'f Frame, converter: &Converter, accept: Accept) -> Cow<'f, Frame> {
    if accept == Accept::Default && frame.private().is_some_and(|(adaptor, _)| adaptor == ADAPTOR) {
        return Cow::Borrowed(frame);
    }
    converter.convert(frame, accept)
}

fn put_head(buffer: &mut BytesMut, context: &DeliveryContext<'_>) {
    let mut object = Object::begin(buffer);
    object.text("queueName", context.queue);
    let mut text = [0; uuid::fmt::Hyphenated::LENGTH];
    object.text("deliveryTag", context.tag.hyphenated().encode_lower(&mut text));
    if let Some(tag) = context.consumer_tag {
        object.text("consumerTag", tag);
    }
}

fn put_tail(tail: &mut BytesMut, delivery: &Delivery, dialect: Dialect) {
    tail.put_slice(b",\"redelivered\":");
    json::put(tail, &delivery.redelivered);
    tail.put_slice(b",\"deliveryCount\":");
    json::put(tail, &delivery.attempt);
    tail.put_slice(b",\"timestamp\":");
    json::put_decimal(tail, delivery.envelope.time_ms);
    if dialect == Dialect::Sdk
        && let Ok(ms) = i64::try_from(delivery.envelope.time_ms)
        && let Ok(time) = jiff::Timestamp::from_millisecond(ms)
    {
        tail.put_slice(b",\"createdAt\":");
        json::put(tail, &format_args!("{time:.3}"));
    }
    if let Position::Topic(_, offset) = delivery.position {
        tail.put_slice(b",\"offset\":");
        json::put(tail, &offset.0);
    }
    tail.put_u8(b'}');
}
