//! Assembles a publish from its method, header and body frames, and sends publisher confirms.
//!
//! The body is copied once, into the frame that the broker stores.

use std::borrow::Cow;

use framegate_adaptor_api::{AdaptError, Outbound, PartialInbound, WireField, WireRef};
use framegate_broker::{Answer, Keys, Name, Publish, PublishKind};

use super::channel::{Channel, LastQueue, Mode};
use super::connection::{ConnectionState, name};
use super::queue::is_reply_to;
use crate::adaptor::{REPLY_QUEUE_FIELD, REPLY_TO};
use crate::codec::{BASIC, ContentHeader, Method, MethodId, Properties, Short};
use crate::failure::Failure;

/// The id of `basic.publish`, for errors.
pub(super) const PUBLISH: MethodId = MethodId::new(60, 40);

/// A publish whose content is incomplete.
pub(super) struct Content {
    exchange: Name,
    key: Name,
    mandatory: bool,
    /// Whether the message goes to the queue that was declared last, instead of being routed.
    is_direct: bool,
    body: Option<Body>,
}

struct Body {
    partial: PartialInbound,
    /// The bytes charged to the connection's budget.
    reserved: usize,
    publisher: Option<Name>,
}

impl Content {
    /// Returns the reserved bytes to the connection's budget.
    pub(super) fn discard(self, connection: &mut ConnectionState) {
        if let Some(body) = self.body {
            connection.unfinished -= body.reserved;
        }
    }

    /// Returns the error text for a frame of the wrong type.
    pub(super) fn unexpected_frame_text(&self) -> &'static str {
        match self.body {
            None => "expected content header for class 60, got non content header frame instead",
            Some(_) => "expected content body, got non content body frame instead",
        }
    }
}

impl Channel {
    /// Handles `basic.publish`. A route sets `immediate` to send a message to the queue that it declared last,
    /// with the exchange and key that the message had in its source.
    pub(super) fn begin_publish(
        &mut self,
        connection: &mut ConnectionState,
        exchange: Short<'_>,
        key: Short<'_>,
        mandatory: bool,
        immediate: bool,
    ) -> Result<(), Failure> {
        if immediate && !connection.decode_context.is_route {
            return Err(Failure::not_implemented(PUBLISH, "immediate=true"));
        }
        let exchange = connection.exchange(exchange, PUBLISH)?;
        let key = connection.key(key, PUBLISH)?;
        self.content = Some(Content { exchange, key, mandatory, is_direct: immediate, body: None });
        Ok(())
    }

    /// Handles a content header frame.
    pub(super) fn header(
        &mut self,
        connection: &mut ConnectionState,
        payload: &[u8],
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let Some(content) = self.content.as_mut() else { return Err(not_method()) };
        if content.body.is_some() {
            return Err(Failure::unexpected(PUBLISH, content.unexpected_frame_text()));
        }
        let header = ContentHeader::parse(payload).map_err(|e| Failure::from_decode(e, Some(PUBLISH)))?;
        if header.class != BASIC {
            let text =
                format!("expected content header for class 60, got one for class {} instead", header.class);
            return Err(Failure::unexpected(PUBLISH, &text));
        }
        if header.weight != 0 {
            return Err(Failure::unexpected(PUBLISH, content.unexpected_frame_text()));
        }
        let max = connection.decode_context.limits.data_bytes_max;
        let body_bytes = match usize::try_from(header.body_bytes) {
            Ok(bytes) if bytes <= max => bytes,
            _ => {
                let bytes = header.body_bytes;
                let text = format!("message size {bytes} is larger than configured max size {max}");
                return Err(Failure::precondition(PUBLISH, text));
            }
        };
        let reply_queue = self.reply_queue.as_deref().map_or(WireField::Absent, WireField::Text);
        let fields = [(REPLY_QUEUE_FIELD, reply_queue)];
        let head = WireRef::new(header.properties, &[])
            .with_fields(&fields)
            .with_context(&connection.decode_context);
        let partial = connection
            .adaptor
            .begin_decode(head, body_bytes)
            .map_err(|error| header_failure(&header, error))?;
        let has_own_id = header.has_user_id() && !connection.decode_context.is_route;
        let publisher = has_own_id.then(|| connection.decode_context.user.clone());
        let reserved = partial.reserved_bytes();
        connection.unfinished += reserved;
        content.body = Some(Body { partial, reserved, publisher });
        if body_bytes == 0 { self.finish(connection, out) } else { Ok(()) }
    }

    /// Handles a content body frame.
    pub(super) fn body(
        &mut self,
        connection: &mut ConnectionState,
        payload: &[u8],
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let Some(content) = self.content.as_mut() else { return Err(not_method()) };
        let Some(body) = content.body.as_mut() else {
            return Err(Failure::unexpected(PUBLISH, content.unexpected_frame_text()));
        };
        if body.partial.push(payload).is_err() {
            return Err(Failure::unexpected(PUBLISH, "content body is longer than its header says"));
        }
        if body.partial.remaining() > 0 {
            let reserved = body.partial.reserved_bytes();
            connection.unfinished = connection.unfinished + reserved - body.reserved;
            body.reserved = reserved;
            return Ok(());
        }
        self.finish(connection, out)
    }

    fn finish(&mut self, connection: &mut ConnectionState, out: &mut Outbound) -> Result<(), Failure> {
        let Some(Content { mut exchange, key, mandatory, is_direct, body: Some(body) }) = self.content.take()
        else {
            return Ok(());
        };
        connection.unfinished -= body.reserved;
        let inbound = match connection.adaptor.finish_decode(body.partial) {
            Ok(inbound) => inbound,
            Err(error) => return Err(conversion_failure(error)),
        };
        let is_confirmed = matches!(self.mode, Mode::Confirm { .. });
        let mut keys = Keys::from_buf([key]);
        if is_direct && let LastQueue::Named(queue) = &self.last_queue {
            // `relay::USER` describes this form.
            keys.insert(0, std::mem::take(&mut exchange));
            keys.insert(0, queue.clone());
            keys.extend(inbound.keys);
        } else if is_direct {
            return Err(Failure::precondition(PUBLISH, "no previously declared queue"));
        } else if !(inbound.keys.is_empty() || connection.decode_context.is_route) {
            // A route keeps the CC header, but a publisher must not choose further targets with its permissions.
            keys.extend(inbound.keys);
        }
        let build = || Publish {
            exchange,
            keys,
            mandatory,
            kind: PublishKind::Routed,
            needs_queue: false,
            answer: if is_confirmed { Answer::Cumulative } else { Answer::None },
            refuse_held: false,
            persistent: inbound.persistent,
            priority: inbound.priority,
            ttl_ms: inbound.ttl_ms,
            delay_ms: inbound.delay_ms,
            delay_by_exchange: true,
            refuse_ignored: false,
            dedup: None,
            publisher: body.publisher,
            routed: None,
            frame: inbound.frame,
        };
        connection.has_published = true;
        self.needs_barrier = true;
        if let Mode::Tx(_) = self.mode {
            return self.publish_in_tx(connection, build(), PUBLISH, out);
        }
        let id = connection.publish(self.number, build, out);
        if is_confirmed {
            connection.unconfirmed.push_back(id);
        }
        Ok(())
    }

    /// Handles `confirm.select`.
    pub(super) fn confirm(
        &mut self,
        nowait: bool,
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match self.mode {
            Mode::Tx(_) => {
                return Err(Failure::precondition(method, "cannot switch from tx to confirm mode"));
            }
            Mode::Plain => self.mode = Mode::Confirm { confirmed: 0 },
            Mode::Confirm { .. } => {}
        }
        self.reply_unless(nowait, Method::ConfirmSelectOk {}, out);
        Ok(())
    }

    /// Confirms the next `count` publishes.
    pub(super) fn acknowledge(&mut self, count: u64, out: &mut Outbound) {
        if let (Mode::Confirm { confirmed }, true) = (&mut self.mode, count > 0) {
            *confirmed += count;
            let ack = Method::BasicAck { delivery_tag: *confirmed, multiple: count > 1 };
            self.put(&ack, out);
        }
    }

    /// Sends `basic.nack` for the next publish.
    pub(super) fn nack_publish(&mut self, out: &mut Outbound) {
        if let Mode::Confirm { confirmed } = &mut self.mode {
            *confirmed += 1;
            let nack = Method::BasicNack { delivery_tag: *confirmed, multiple: false, requeue: true };
            self.put(&nack, out);
        }
    }
}

/// Converts an adaptor error. Parses the properties again, because the reply code for malformed properties
/// depends on the parser's error, which `AdaptError` does not carry.
fn header_failure(header: &ContentHeader<'_>, error: AdaptError) -> Failure {
    match Properties::parse(header.properties) {
        Err(malformed) => Failure::from_decode(malformed, Some(PUBLISH)),
        Ok(_) => conversion_failure(error),
    }
}

fn conversion_failure(error: AdaptError) -> Failure {
    match error {
        AdaptError::Invalid { reason, .. } => Failure::precondition(PUBLISH, reason),
        error => Failure::precondition(PUBLISH, error.to_string()),
    }
}

fn not_method() -> Failure {
    Failure::unexpected(MethodId::NONE, "expected method frame, got non method frame instead")
}

/// A queue or exchange name with CR and LF removed, as in RabbitMQ.
pub(super) fn resource_name(short: Short<'_>, method: MethodId) -> Result<Name, Failure> {
    if !short.0.contains(&b'\n') && !short.0.contains(&b'\r') {
        return name(short, method);
    }
    let stripped: Vec<u8> = short.0.iter().copied().filter(|b| !matches!(b, b'\r' | b'\n')).collect();
    name(Short(&stripped), method)
}

/// Returns whether `name` is a direct reply-to address instead of a real queue.
pub(super) fn is_pseudo(name: &Name) -> bool {
    name.as_bytes() == REPLY_TO || is_reply_to(name)
}

pub(super) fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
