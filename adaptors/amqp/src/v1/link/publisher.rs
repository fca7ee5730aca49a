//! Assembles the messages that a client sends on a link, and publishes them.

use std::borrow::Cow;

use framegate_adaptor_api::{AdaptError, Outbound, WireRef};
use framegate_broker::{Answer, BrokerError, Name, Publish, Request};

use crate::incoming::InvalidMessage;
use crate::limits::AMQP10_PUBLISHER_CREDIT;
use crate::v1::address::Address;
use crate::v1::codec::Transfer;
use crate::v1::context::{Context, LinkId, Unconfirmed};
use crate::v1::error::{self, Error};
use crate::v1::message::Sections;
use crate::v1::transfers::{LinkFlow, Transfers};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::v1) enum Target {
    Queue(Name),
    Exchange {
        name: Name,
        key: Name,
    },
    /// Each message names its address in `to`.
    Anonymous,
    Management,
}

/// A message whose frames have all arrived, or are still arriving.
#[derive(Debug)]
pub(in crate::v1) struct Received<'a> {
    /// `None` if the client has settled the delivery, and expects no outcome.
    pub(in crate::v1) delivery_id: Option<u32>,
    format: u32,
    pub(in crate::v1) payload: Cow<'a, [u8]>,
}

#[derive(Debug)]
pub(in crate::v1) struct Publisher {
    id: LinkId,
    target: Target,
    delivery_count: u32,
    credit: u32,
    partial: Option<Received<'static>>,
}

impl Publisher {
    /// Grants the first credit.
    pub(super) fn start(
        id: LinkId,
        target: Target,
        delivery_count: u32,
        transfers: &mut Transfers,
        out: &mut Outbound,
    ) -> Self {
        let mut publisher = Self { id, target, delivery_count, credit: 0, partial: None };
        publisher.renew_credit(transfers, out);
        publisher
    }

    pub(in crate::v1) fn is_management(&self) -> bool {
        self.target == Target::Management
    }

    pub(in crate::v1) fn is_anonymous(&self) -> bool {
        self.target == Target::Anonymous
    }

    pub(in crate::v1) fn queue(&self) -> Option<&Name> {
        if let Target::Queue(name) = &self.target { Some(name) } else { None }
    }

    /// The connection stops reading when the broker is busy, so credit is renewed without waiting for outcomes.
    pub(in crate::v1) fn renew_credit(&mut self, transfers: &mut Transfers, out: &mut Outbound) {
        self.credit = AMQP10_PUBLISHER_CREDIT;
        let flow = LinkFlow {
            handle: self.id.handle,
            delivery_count: self.delivery_count,
            credit: self.credit,
            drain: false,
        };
        transfers.put_flow(Some(flow), out);
    }

    /// Adds a frame, and returns the message if that completes it.
    pub(in crate::v1) fn on_transfer<'a>(
        &mut self,
        transfer: &Transfer<'a>,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<Option<Received<'a>>, Error> {
        let mut message: Received<'a> = match self.take_partial(context) {
            Some(partial) => partial,
            None => {
                let missing =
                    || Error::new(error::INVALID_FIELD, "the first transfer of a message has no delivery-id");
                let delivery_id = Some(transfer.delivery_id.ok_or_else(missing)?);
                Received { delivery_id, format: transfer.format, payload: Cow::default() }
            }
        };
        message.delivery_id.take_if(|_| transfer.is_settled);
        let bytes = message.payload.len() + transfer.payload.len();
        if bytes > context.message_bytes_max() {
            let error =
                BrokerError::TooLarge { bytes: bytes as u64, max: context.message_bytes_max() as u64 };
            self.report(&error, out);
            return Err(context.error(error));
        }
        if message.payload.is_empty() {
            message.payload = transfer.payload.into();
        } else {
            message.payload.to_mut().extend_from_slice(transfer.payload);
        }
        if transfer.has_more && !transfer.is_aborted {
            context.unfinished += bytes;
            self.partial = Some(Received { payload: message.payload.into_owned().into(), ..message });
            return Ok(None);
        }
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.credit -= 1;
        if self.credit <= AMQP10_PUBLISHER_CREDIT / 2 {
            self.renew_credit(transfers, out);
        }
        Ok(Some(message).filter(|_| !transfer.is_aborted))
    }

    pub(super) fn discard_partial(&mut self, context: &mut Context) {
        self.take_partial(context);
    }

    fn take_partial(&mut self, context: &mut Context) -> Option<Received<'static>> {
        self.partial.take().inspect(|partial| context.unfinished -= partial.payload.len())
    }

    /// Submits a message to the broker. An error rejects the message, and is listed as a problem.
    pub(in crate::v1) fn publish(
        &self,
        message: &Received<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let publish = self.convert(message, context).inspect_err(|error| {
            let reason = match error.condition {
                error::DECODE_ERROR | error::INVALID_FIELD => "has an invalid section or address",
                error::UNAUTHORIZED_ACCESS => "has the user-id of another user",
                _ => "has no address, or cannot be converted",
            };
            self.report(
                &BrokerError::Invalid { what: "AMQP 1.0 message", value: String::new(), reason },
                out,
            );
        })?;
        let request = context.request(self.id, Request::Publish(publish), out);
        if let Some(delivery_id) = message.delivery_id {
            context.unconfirmed.push_back(Unconfirmed { request, delivery_id });
        }
        Ok(())
    }

    /// Lists a message that does not reach the broker as a problem.
    fn report(&self, error: &BrokerError, out: &Outbound) {
        let none = Name::default();
        match &self.target {
            Target::Queue(name) => out.report_refusal_at(error, &none, name),
            Target::Exchange { name, key } => out.report_refusal_at(error, name, key),
            Target::Anonymous | Target::Management => out.report_refusal_at(error, &none, &none),
        }
    }

    fn convert(&self, message: &Received<'_>, context: &Context) -> Result<Publish, Error> {
        if message.format != 0 {
            return Err(Error::not_implemented(format_args!("the message format {:#x}", message.format)));
        }
        let properties = Sections::parse(&message.payload)?.properties;
        let user = &context.decode.user;
        if let Some(claimed) = properties.user_id.filter(|claimed| *claimed != user.as_bytes()) {
            let claimed = String::from_utf8_lossy(claimed).into_owned();
            let text = InvalidMessage::UserId { claimed, user: user.clone() }.to_string();
            return Err(Error::new(error::UNAUTHORIZED_ACCESS, text));
        }
        let (exchange, key) = match &self.target {
            Target::Queue(name) => (Name::default(), name.clone()),
            Target::Exchange { name, key } => (name.clone(), key.clone()),
            Target::Anonymous | Target::Management => match properties.to.map(Address::parse).transpose()? {
                Some(Address::Queue(name) | Address::PlainName(name)) => (Name::default(), name),
                Some(Address::Exchange { name, key }) => (name, key),
                _ => {
                    let text =
                        "a link without a target address needs a queue or exchange in each message's 'to'";
                    return Err(Error::new(error::PRECONDITION_FAILED, text));
                }
            },
        };
        let wire = WireRef::new(&[], &message.payload).with_context(&context.decode);
        let inbound = context.adaptor.decode(wire).map_err(|error| match error {
            AdaptError::Invalid { reason, .. } => Error::new(error::PRECONDITION_FAILED, reason),
            error => Error::new(error::PRECONDITION_FAILED, error.to_string()),
        })?;
        let needs_outcome = message.delivery_id.is_some();
        Ok(Publish {
            // A returned message is `released`, and tells a queue's publisher that the queue is gone.
            mandatory: needs_outcome || self.queue().is_some(),
            answer: if needs_outcome { Answer::Cumulative } else { Answer::None },
            delay_by_exchange: true,
            publisher: properties.user_id.map(|_| user.clone()),
            ..inbound.into_publish(exchange, key)
        })
    }
}
