//! Stream queues, which the broker stores as topics.
//!
//! A stream consumer is a subscription. Settling a delivery only restores prefetch credit, whatever the
//! outcome.

use framegate_adaptor_api::session::Subscribed;
use framegate_adaptor_api::util::span_ms;
use framegate_adaptor_api::{Egress, Outbound};
use framegate_broker::{
    BrokerError, ConnectionEvent, ConsumerId, Define, FeedEvent, Kind, Name, Offset, Query, Reply, Request,
    RequestId, Seq, Subscribe, feed,
};

use super::channel::Channel;
use super::connection::{ConnectionState, Stream};
use super::pending::{Continuation, Pending};
use crate::adaptor::X_REFUSE_STREAM;
use crate::codec::{Method, MethodId, Short, Table, Value};
use crate::failure::{Code, Failure, as_queue};
use crate::outgoing::QueueHeaders;

/// A consumer whose queue may be a stream.
#[derive(Debug)]
pub(super) struct StreamCandidate {
    pub(super) consumer: ConsumerId,
    pub(super) nowait: bool,
    pub(super) name: Name,
}

impl Channel {
    /// Sends a follow-up request whose reply goes before all other pending replies.
    pub(super) fn request_first(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        continuation: Continuation,
        request: Request,
        out: &mut Outbound,
    ) -> RequestId {
        let id = connection.request(self.number, request, out);
        self.pending.push_front(Pending::Broker { id, method, continuation });
        id
    }

    /// Looks for a topic after a passive declaration found no queue.
    pub(super) fn look_for_stream(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        nowait: bool,
        name: Name,
        out: &mut Outbound,
    ) {
        let request = Request::Query(Query::Topic(name.clone()));
        self.request_first(connection, method, Continuation::StreamDeclared { nowait, name }, request, out);
    }

    /// Completes the declaration of a stream.
    pub(super) fn on_stream_declared(
        &mut self,
        connection: &ConnectionState,
        method: MethodId,
        nowait: bool,
        name: &Name,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let topic = match result {
            Ok(Reply::Topic(topic)) => topic,
            Ok(_) => return Err(Failure::new(Code::InternalError, method, "unexpected broker reply")),
            Err(error) => return Err(connection.failure(as_queue(error, name), method)),
        };
        if !nowait {
            let count = topic.next.0.saturating_sub(topic.first.0);
            let ok = Method::QueueDeclareOk {
                queue: Short::text(name),
                message_count: u32::try_from(count).unwrap_or(u32::MAX),
                consumer_count: topic.subscribers,
            };
            self.put(&ok, out);
        }
        Ok(())
    }

    /// Looks for a topic after a get or purge found no queue, because streams fail with a different error.
    pub(super) fn reject_if_stream(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        operation: &'static str,
        error: BrokerError,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match error {
            BrokerError::NotFound { kind: Kind::Queue, name, .. } => {
                let request = Request::Query(Query::Topic(name.clone()));
                self.request_first(
                    connection,
                    method,
                    Continuation::Unsupported { operation, name },
                    request,
                    out,
                );
                Ok(())
            }
            error => Err(connection.failure(error, method)),
        }
    }

    /// Returns 540 if the name is a stream's, and the lookup error otherwise.
    pub(super) fn unsupported_stream_error(
        &self,
        connection: &ConnectionState,
        method: MethodId,
        operation: &str,
        name: &Name,
        result: Result<Reply, BrokerError>,
    ) -> Failure {
        match result {
            Ok(_) => {
                let text = format!(
                    "{operation} not supported by stream queues queue '{name}' in vhost '{}'",
                    connection.vhost
                );
                Failure::not_implemented(method, text)
            }
            Err(error) => connection.failure(as_queue(error, name), method),
        }
    }

    /// Deletes the topic after `queue.delete` found no queue.
    pub(super) fn delete_stream(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        nowait: bool,
        name: Name,
        out: &mut Outbound,
    ) {
        let ok = (!nowait).then_some(Method::QueueDeleteOk { message_count: 0 });
        let request = Request::Define(Define::DeleteTopic(name));
        self.request_first(
            connection,
            method,
            Continuation::Plain { ok, ignore_not_found: true },
            request,
            out,
        );
    }

    /// Looks for a topic after `basic.consume` found no queue.
    pub(super) fn consume_stream(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        consumer: ConsumerId,
        nowait: bool,
        name: Name,
        out: &mut Outbound,
    ) {
        let request = Request::Query(Query::Topic(name.clone()));
        self.request_first(
            connection,
            method,
            Continuation::StreamLookup { consumer, nowait, name },
            request,
            out,
        );
    }

    /// Subscribes to the topic if it exists.
    pub(super) fn on_stream_lookup(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        candidate: StreamCandidate,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let StreamCandidate { consumer, nowait, name } = candidate;
        let vhost = connection.vhost.clone();
        let abort = |channel: &mut Self, connection: &mut ConnectionState, failure| {
            channel.remove_consumer(connection, consumer);
            Err(failure)
        };
        if let Err(error) = result {
            let failure = connection.failure(as_queue(error, &name), method);
            return abort(self, connection, failure);
        }
        let Some(entry) = connection.consumers.get_mut(&consumer) else { return Ok(()) };
        if entry.refuses_stream {
            let text = format!("invalid arg '{X_REFUSE_STREAM}' for stream '{name}' in vhost '{vhost}'");
            return abort(self, connection, Failure::precondition(method, text));
        }
        if entry.no_ack {
            let text = format!(
                "automatic acknowledgement not supported by stream queues queue '{name}' in vhost '{vhost}'"
            );
            return abort(self, connection, Failure::not_implemented(method, text));
        }
        if self.prefetch == 0 {
            let text = format!("consumer prefetch count is not set for 'queue '{name}' in vhost '{vhost}''");
            return abort(self, connection, Failure::precondition(method, text));
        }
        entry.stream =
            Some(Stream { name: name.clone(), prefetch: self.prefetch.into(), unacked: 0, nowait });
        let from = entry.from.take().unwrap_or(feed::From::Latest);
        out.subscribe.push((consumer, Subscribe { patterns: vec![name], from }));
        connection.paused_for_subscription = Some(consumer);
        Ok(())
    }

    /// Completes `basic.consume` for a stream.
    pub(super) fn subscribed(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) {
        const CONSUME: MethodId = MethodId::new(60, 20);
        match result {
            Ok(_) => {
                let entry = connection.consumers.get(&consumer);
                if let Some(entry) = entry.filter(|c| c.stream.as_ref().is_some_and(|s| !s.nowait)) {
                    self.put(&Method::BasicConsumeOk { consumer_tag: Short::text(&entry.tag) }, out);
                }
            }
            Err(error) => {
                self.remove_consumer(connection, consumer);
                let failure = connection.failure(error, CONSUME);
                self.fail(connection, failure, out);
            }
        }
    }

    /// Delivers a stream event. Returns whether the consumer has credit for more.
    pub(super) fn deliver_event(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        event: &FeedEvent,
        out: &mut Outbound,
    ) -> bool {
        let offset = event.kept.map(|(_, offset)| offset);
        let queue_headers =
            QueueHeaders { delivery_count: None, stream_offset: offset.map(|offset| offset.0) };
        let message = Egress {
            envelope: &event.envelope,
            frame: &event.frame,
            origin: &event.origin,
            headers: &connection.headers,
        };
        let Some(entry) = connection.consumers.get(&consumer).filter(|entry| entry.stream.is_some()) else {
            return false;
        };
        // An ephemeral event has no offset, so it is not part of the stream.
        if event.is_ephemeral() || entry.filter.as_ref().is_some_and(|filter| !filter.matches(&message)) {
            return true;
        }

        let deliver = Method::BasicDeliver {
            consumer_tag: Short::text(&entry.tag),
            delivery_tag: self.next_tag(),
            redelivered: false,
            exchange: Short::text(&event.envelope.exchange),
            routing_key: Short::text(event.envelope.key()),
        };
        let format = connection.format(queue_headers, entry.representation);
        if self.put_message(connection, &deliver, message, format, out).is_err() {
            // The event stays in the stream for other consumers.
            connection.report(self.number, ConnectionEvent::EventSkipped { topic: event.topic.clone() }, out);
            return true;
        }
        self.unacked.push(consumer, Seq(offset.unwrap_or(Offset(0)).0));
        let Some(stream) = connection.consumers.get_mut(&consumer).and_then(|entry| entry.stream.as_mut())
        else {
            return false;
        };
        stream.unacked += 1;
        stream.unacked < stream.prefetch
    }
}

/// Parses `x-stream-offset`: `first`, `last`, `next` (the default), an offset, a timestamp, or an age such as
/// `1h`.
pub(crate) fn parse_start(arguments: &Table<'_>, method: MethodId) -> Result<Option<feed::From>, Failure> {
    let invalid = || {
        let text = "invalid x-stream-offset: expected first, last, next, an offset, a timestamp or an age";
        Failure::not_implemented(method, text)
    };
    Ok(Some(match arguments.get("x-stream-offset") {
        None => return Ok(None),
        Some(Value::Str(b"first")) => feed::From::Earliest,
        Some(Value::Str(b"last")) => feed::From::Last(1),
        Some(Value::Str(b"next")) => feed::From::Latest,
        Some(Value::Int(offset, _)) if offset >= 0 => feed::From::Offset(Offset(offset.unsigned_abs())),
        Some(Value::Time(seconds)) => feed::From::Time(seconds.saturating_mul(1000)),
        Some(Value::Str(span)) => {
            feed::From::Ago(std::str::from_utf8(span).ok().and_then(span_ms).ok_or_else(invalid)?)
        }
        Some(_) => return Err(invalid()),
    }))
}
