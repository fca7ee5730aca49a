//! Handles PUBLISH and TOPIC_PUBLISH. The response is the publisher confirm.

use std::cell::Cell;

use framegate_adaptor_api::AdaptError;
use framegate_adaptor_api::internal::{Publisher, deduplicate};
use framegate_broker::{
    AMQ_TOPIC, Answer, BrokerError, Kind, Name, Principal, Publish, PublishKind, Reply, Request,
};
use framegate_frame::{Limits, names};
use serde::Serialize;
use serde_json::json;
use uuid::Uuid;

use super::{Call, Dialect, Op};
use crate::adaptor::{Incoming, PublishContext};
use crate::codec::{begin_success, end_success, put_event, put_failure, put_success};
use crate::errors::{Code, Failure};
use crate::handler::{Handler, UnexpectedReply};
use crate::json::{Object, put_decimal};
use crate::limits::{DELIVERY_RESERVE_BYTES, PAYLOAD_BYTES_MAX};
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::{Key, Payload};

/// A publish that awaits its confirm.
#[derive(Debug)]
pub(crate) struct Publication {
    message_id: String,
    /// The exchange and routing key of a mandatory publish.
    mandatory: Option<Box<(Name, Name)>>,
    /// The queue that a publish to the default exchange names.
    queue: Option<Name>,
    /// The exchange, if the response must name it for an SDK.
    sdk_exchange: Option<Name>,
    /// The broker returned the message as unroutable.
    pub(crate) was_returned: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Confirm<'a> {
    message_id: &'a str,
    routed: bool,
    queues: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    exchange_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    routed_queues: Option<u32>,
}

impl Handler {
    pub(super) fn publish(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let (exchange, key) = self.destination(call.payload)?;
        let (mut publish, message_id) =
            self.decode(call, PublishKind::Routed, exchange.clone(), key.clone())?;
        let publication = Publication {
            message_id,
            queue: exchange.is_empty().then(|| key.clone()),
            sdk_exchange: (self.dialect == Dialect::Sdk).then(|| exchange.clone()),
            mandatory: publish.mandatory.then(|| Box::new((exchange, key))),
            was_returned: false,
        };
        if publication.queue.is_some() && (!publish.mandatory || !self.may_use_default_exchange) {
            // Together, these fields address an existing queue or stream, whose own permission is enough.
            publish = Publish { needs_queue: true, mandatory: true, ..publish };
        }
        self.request(call, Request::Publish(publish), Continuation::Published(publication));
        Ok(())
    }

    pub(super) fn topic_publish(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let topic = cached_name(&mut self.last_key, call.payload.text_or_empty(Key::Topic))?;
        let kind =
            if call.payload.flag(Key::Ephemeral) { PublishKind::Ephemeral } else { PublishKind::Topic };
        let exchange = cached_name(&mut self.last_exchange, AMQ_TOPIC)?;
        let (publish, message_id) = self.decode(call, kind, exchange, topic)?;
        self.request(call, Request::Publish(publish), Continuation::TopicPublished(message_id));
        Ok(())
    }

    /// Converts a command's message, and returns it with its id.
    fn decode(
        &self,
        call: &Call<'_, '_>,
        kind: PublishKind,
        exchange: Name,
        key: Name,
    ) -> Result<(Publish, String), Failure> {
        let payload = call.payload;
        let body = payload.raw(Key::Body).unwrap_or("null");
        let properties = payload.raw(Key::Properties).unwrap_or("{}");
        let headers = payload.raw(Key::Headers).unwrap_or("{}");
        let bytes = body.len() + properties.len() + headers.len();
        if bytes > PAYLOAD_BYTES_MAX - DELIVERY_RESERVE_BYTES {
            let max = PAYLOAD_BYTES_MAX - DELIVERY_RESERVE_BYTES;
            let error = BrokerError::TooLarge { bytes: bytes as u64, max: max as u64 };
            call.out.report_refusal_at(&error, &exchange, &key);
            let message = format!("Body, properties and headers total {bytes} bytes; the limit is {max}");
            return Err(Failure::new(Code::MessageTooLarge, message));
        }
        let encoding = payload.text(Key::Encoding);
        let incoming = Incoming {
            body,
            encoding,
            properties,
            headers,
            persistent: payload.optional_flag(Key::Persistent),
        };
        let context = PublishContext {
            generate_id: || Uuid::now_v7().hyphenated().encode_lower(&mut Uuid::encode_buffer()).to_owned(),
            message_id: Cell::default(),
            is_id_generated: Cell::default(),
            user_id: Cell::default(),
        };
        let inbound = incoming.decode_with(&*self.adaptor, &context)?;
        let user_id = context.user_id.take();
        // Consumers of every protocol trust this name.
        if let Some(claimed) = user_id.as_deref().filter(|claimed| *claimed != self.user.as_str()) {
            let message = format!(
                "properties.userId is '{claimed:.255}', but the authenticated user is '{}'",
                self.user
            );
            return Err(Failure::new(Code::Forbidden, message));
        }
        let mut publish = Publish {
            kind,
            mandatory: payload.flag(Key::Mandatory),
            answer: Answer::Reply,
            delay_ms: payload.integer(Key::Delay).and_then(|ms| u64::try_from(ms).ok()).unwrap_or_default(),
            publisher: user_id.map(|_| self.user.clone()),
            ..inbound.into_publish(exchange, key)
        };
        let mut message_id = context.message_id.take();
        if let Some(key) = payload.text(Key::Idempotency) {
            self.store_once(&mut publish, key)?;
            // An id that derives from the key lets the response to a retry name the stored message.
            if let Some(dedup) = publish.dedup.filter(|_| context.is_id_generated.get()) {
                message_id = uuid::Builder::from_custom_bytes(dedup.key).into_uuid().to_string();
                let id = [(names::ID, Some(message_id.as_str()))];
                publish.frame =
                    publish.frame.with_attributes(&id, &Limits::GATEWAY).map_err(AdaptError::from)?;
            }
        }
        Ok((publish, message_id))
    }

    fn store_once(&self, publish: &mut Publish, key: &str) -> Result<(), Failure> {
        // The broker remembers a key through the message's record in the log.
        if !publish.persistent {
            return Err(Failure::field(
                "idempotencyKey",
                "has no effect on a message that is not persistent",
            ));
        }
        let account = self.principal.as_ref().map_or(0, Principal::account);
        let publisher = Publisher { vhost: &self.vhost, user: &self.user, account };
        Ok(deduplicate(publish, publisher, key.as_bytes())?)
    }

    /// Returns the exchange and routing key. `queueName` selects the default exchange.
    fn destination(&mut self, payload: &Payload<'_>) -> Result<(Name, Name), Failure> {
        let exchange = payload.text_or_empty(Key::ExchangeName);
        let key = match (payload.text(Key::QueueName), payload.text(Key::Routing)) {
            (Some(queue), None) if exchange.is_empty() => queue,
            (Some(queue), Some(key)) if exchange.is_empty() && queue == key => queue,
            (Some(_), _) => {
                let reason = "excludes 'exchangeName' and 'routingKey'";
                return Err(Failure::field(payload.field_name(Key::QueueName), reason));
            }
            (None, Some(key)) => key,
            (None, None) if self.dialect == Dialect::Sdk => "",
            (None, None) => return Err(payload.missing(Key::Routing)),
        };
        Ok((cached_name(&mut self.last_exchange, exchange)?, cached_name(&mut self.last_key, key)?))
    }

    pub(crate) fn published(
        &self,
        request_id: &str,
        publication: &Publication,
        reply: Reply,
        out: &mut Output<'_>,
    ) {
        let published = match reply {
            Reply::Published(published) => published,
            _ => framegate_broker::Published::default(),
        };
        let id = &publication.message_id;
        if let Some(mandatory) = &publication.mandatory
            && (publication.was_returned || !published.routed)
        {
            let (exchange, key) = &**mandatory;
            let message = format!("No queue is bound to exchange '{exchange}' for routing key '{key}'");
            put_failure(Some(request_id), &Failure::new(Code::Unroutable, message), out);
            if self.return_events {
                put_event(
                    "MESSAGE_RETURNED",
                    out,
                    &json!({
                        "exchangeName": exchange.as_str(),
                        "routingKey": key.as_str(),
                        "messageId": id,
                        "reason": Code::Unroutable.as_str(),
                    }),
                );
            }
            return;
        }
        // The queue was deleted while the message was on its way.
        if let Some(queue) = publication.queue.as_ref().filter(|_| !published.routed) {
            let error =
                BrokerError::NotFound { kind: Kind::Queue, name: queue.clone(), vhost: self.vhost.clone() };
            return put_failure(Some(request_id), &self.dialect.translate(Op::Publish, error.into()), out);
        }
        let exchange_name = publication.sdk_exchange.as_ref().map(Name::as_str);
        let confirm = Confirm {
            message_id: id,
            routed: published.routed,
            queues: published.queues,
            duplicate: published.duplicate,
            exchange_name,
            routed_queues: exchange_name.map(|_| published.queues),
        };
        put_success(request_id, out, &confirm);
    }

    pub(crate) fn topic_published(
        request_id: &str,
        message_id: &str,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Published(published) = reply else { return Err(UnexpectedReply) };
        let packet = begin_success(request_id, out);
        let mut confirm = Object::begin(out.buffer());
        confirm.text("messageId", message_id);
        if published.duplicate {
            confirm.raw("duplicate", "true");
        }
        if let Some(offset) = published.offset {
            put_decimal(confirm.plain_name("offset"), offset.0);
        }
        if let Some(cursor) = published.cursor {
            confirm.text("cursor", cursor.text().as_str());
        }
        confirm.end();
        end_success(packet, request_id, out);
        Ok(())
    }
}

/// Returns `text` as a name, without allocating if it repeats the previous one.
fn cached_name(last: &mut Name, text: &str) -> Result<Name, BrokerError> {
    if last.as_str() != text {
        *last = Name::new(text)?;
    }
    Ok(last.clone())
}
