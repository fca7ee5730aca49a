//! Routes the commands of an authenticated client, and the broker's effects, to the connection's components.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{Inbound, Outbound, ServerState};
use framegate_broker::{
    BrokerError, ConnectionEvent, ConsumerId, Delivery, Effect, FeedItem, Lease, Name, Outcome, Position,
    Reply, Request, RequestId, Seq, Settle,
};
use framegate_frame::{Frame, names};

use super::call::{IncomingCalls, OutgoingCalls, REPLY_CONSUMER};
use super::link::{Link, Message, Pending};
use super::push::Pushes;
use super::subscribe::Subscriptions;
use crate::codec::command::Command;
use crate::codec::header::{Header, SUCCESS};
use crate::codec::package::Generation;
use crate::codec::topics;
use crate::codec::user_agent::UserAgent;
use crate::convert::Converter;
use crate::format::{Format, FormatHints};
use crate::limits::WINDOW_MAX;
use crate::settings::Settings;

/// Apache EventMesh's error for a publish under flow control.
const OVERLOADED: &str = "Tps overload, global flow control";
/// The topic of a MeshMessage that names none.
const DEFAULT_TOPIC: &str = "default";
const REQUEUE: Outcome = Outcome::Requeue { delay_ms: 0 };

pub(super) struct Dispatcher {
    link: Link,
    subscriptions: Subscriptions,
    pushes: Pushes,
    outgoing: OutgoingCalls,
    incoming: IncomingCalls,
    converter: Converter,
    server: ServerState,
    /// This client's key in `hints`.
    process: String,
    /// The body format that each client process last published, which it also receives.
    hints: Arc<FormatHints>,
    default_format: Option<Format>,
}

/// Returns the text of a broker error for a response.
pub(super) fn describe(error: &BrokerError) -> String {
    match error {
        BrokerError::Blocked { reason: hold } => format!("{OVERLOADED}: {hold}"),
        error => error.to_string(),
    }
}

impl Dispatcher {
    pub(super) fn new(
        agent: &UserAgent,
        has_login: bool,
        generation: Generation,
        settings: &Settings,
        context: &SessionContext,
    ) -> Self {
        let requested = agent.unack.and_then(|unack| u32::try_from(unack).ok()).filter(|unack| *unack > 0);
        let window = requested.unwrap_or(settings.window).min(WINDOW_MAX);
        Self {
            link: Link::new(generation),
            subscriptions: Subscriptions::new(agent.group(), window),
            pushes: Pushes::default(),
            outgoing: OutgoingCalls::default(),
            incoming: IncomingCalls::new(has_login),
            converter: Converter::new(&context.adaptors).with_accept(agent.accept().unwrap_or_default()),
            server: context.state().clone(),
            process: agent.process(),
            hints: context.state().get(),
            default_format: settings.push_body,
        }
    }

    pub(super) fn handle_package(&mut self, header: &Header<'_>, body: &[u8], out: &mut Outbound) {
        if let (Err(reason), Some(response)) = (self.execute(header, body, out), header.command.response()) {
            self.link.respond(response, &header.seq, Some(&reason), out);
        }
    }

    fn execute(&mut self, header: &Header<'_>, body: &[u8], out: &mut Outbound) -> Result<(), String> {
        let seq = &*header.seq;
        match header.command {
            Command::SubscribeRequest => {
                let items = topics::parse(body)?;
                topics::warn_about_ignored_types(&items, &self.server);
                self.subscriptions.subscribe(seq, items, &mut self.link, out)?;
            }
            Command::UnsubscribeRequest => {
                self.subscriptions.unsubscribe(&topics::parse(body)?, &mut self.link, out);
                self.link.respond(Command::UnsubscribeResponse, seq, None, out);
            }
            Command::ListenRequest => {
                self.link.respond(Command::ListenResponse, seq, None, out);
                self.subscriptions.listen(&mut self.link, out);
            }
            Command::AsyncMessageToServer | Command::BroadcastMessageToServer => {
                let publish = self.decode(header, body)?.into_publish();
                if let Some(ack) = header.command.response() {
                    self.link.submit_tracked(Pending::Publish { ack, seq: seq.to_owned() }, publish, out);
                }
            }
            Command::RequestToServer => {
                self.outgoing.start(seq, self.decode(header, body)?, &mut self.link, out)?;
            }
            Command::ResponseToServer => {
                let reply = self
                    .decode_body(header, body)
                    .and_then(|(inbound, _)| self.incoming.route_reply(&inbound));
                match reply {
                    Ok(reply) => self.link.submit(Request::Publish(reply), out),
                    // The protocol has no response to this command.
                    Err(reason) if self.server.should_warn("eventmesh reply", &reason) => {
                        tracing::warn!(?reason, "dropping RESPONSE_TO_SERVER");
                    }
                    Err(_) => {}
                }
            }
            Command::AsyncMessageToClientAck
            | Command::BroadcastMessageToClientAck
            | Command::RequestToClientAck => {
                if let Some((consumer, position)) = self.pushes.remove(seq) {
                    let outcome = if header.code == SUCCESS.0 { Outcome::Ack } else { REQUEUE };
                    self.settle(consumer, position, outcome, out);
                }
            }
            Command::SysLogToLogserver
            | Command::TraceLogToLogserver
            | Command::RegisterRequest
            | Command::UnregisterRequest => {
                self.server.warn_ignored("eventmesh", header.command.as_str(), "the command has no handler");
            }
            // The remaining commands are responses, which need no action.
            _ => {}
        }
        Ok(())
    }

    fn decode_body(&self, header: &Header<'_>, body: &[u8]) -> Result<(Inbound, Format), String> {
        let format = Format::parse(header.protocol.as_deref())?;
        let inbound = self.converter.decode(format, body, &header.seq)?;
        self.hints.record(&self.process, format);
        Ok((inbound, format))
    }

    fn decode(&self, header: &Header<'_>, body: &[u8]) -> Result<Message, String> {
        let (inbound, format) = self.decode_body(header, body)?;
        let topic = match (inbound.frame.attr(names::SUBJECT), format) {
            (Some(topic), _) => topic,
            (None, Format::Mesh) => DEFAULT_TOPIC,
            (None, Format::CloudEvents) => return Err("missing subject: expected the topic".to_owned()),
        };
        Ok(Message { topic: Name::topic(topic).map_err(|error| error.to_string())?, inbound, format })
    }

    pub(super) fn effect(&mut self, effect: Effect, out: &mut Outbound) {
        match effect {
            Effect::Reply(id, result) => self.on_broker_reply(id, result, out),
            Effect::Delivery(reply) if reply.consumer == REPLY_CONSUMER => {
                self.outgoing.complete(&reply, &self.converter, &self.link, out);
            }
            Effect::Delivery(delivery) => self.push(&delivery, out),
            Effect::Cancelled { consumer, .. } => self.subscriptions.remove(consumer),
            _ => {}
        }
    }

    fn on_broker_reply(&mut self, id: RequestId, result: Result<Reply, BrokerError>, out: &mut Outbound) {
        let error = result.as_ref().err().map(describe);
        let Some(pending) = self.link.complete(id) else { return };
        let link = &self.link;
        match (pending, error) {
            (Pending::Publish { ack, seq }, error) => link.respond(ack, &seq, error.as_deref(), out),
            (Pending::Subscribe(consumer), _) => {
                self.subscriptions.on_reply(consumer, result.err(), &mut self.link, out);
            }
            (Pending::Call { correlation }, Some(error)) => {
                self.outgoing.fail(&correlation, &error, link, out);
            }
            (Pending::Call { .. }, None) => {}
            (Pending::ReplyQueue, error) => {
                let name = match result {
                    Ok(Reply::Queue(queue)) => Ok(queue.name),
                    _ => Err(error.unwrap_or_else(|| "unexpected broker reply".to_owned())),
                };
                self.outgoing.on_reply_queue(name, &mut self.link, out);
            }
        }
    }

    /// Handles the result of a broadcast subscription.
    pub(super) fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<(), BrokerError>,
        out: &mut Outbound,
    ) {
        self.subscriptions.on_reply(consumer, result.err(), &mut self.link, out);
    }

    /// Pushes a delivery of a consumer group.
    fn push(&mut self, delivery: &Delivery, out: &mut Outbound) {
        let Delivery { consumer, position: Position::Queue(position), .. } = *delivery else { return };
        let Some(command) = self.subscriptions.push_command(consumer) else {
            // The client unsubscribed while the delivery was in flight.
            return self.settle(consumer, position, REQUEUE, out);
        };
        let format = self.format(&delivery.frame);
        let seq = self.pushes.next_seq();
        let body = self.converter.encode_delivery(format, delivery);
        if !body.is_ok_and(|body| self.link.send_message(command, &seq, format, &body, out).is_ok()) {
            return self.settle(consumer, position, Outcome::Undeliverable, out);
        }
        self.pushes.track_last(consumer, position);
        self.incoming.track(
            &delivery.frame,
            &delivery.origin.name,
            delivery.redelivered || delivery.attempt > 1,
        );
    }

    /// Pushes a broadcast event. Returns whether the subscription still exists.
    pub(super) fn feed(&mut self, consumer: ConsumerId, item: &FeedItem, out: &mut Outbound) -> bool {
        let Some(command) = self.subscriptions.push_command(consumer) else { return false };
        let FeedItem::Event(event) = item else { return true };
        let format = self.format(&event.frame);
        let seq = self.pushes.next_seq();
        let body = event.encoded(self.converter.cache_key(format, &event.frame), |event| {
            self.converter.encode(format, &event.envelope, &event.frame, &event.origin).unwrap_or_default()
        });
        // A broadcast has no lease to return, so an event that cannot be sent is skipped and reported.
        if body.is_empty() || self.link.send_message(command, &seq, format, &body, out).is_err() {
            self.link
                .submit(Request::Report(ConnectionEvent::EventSkipped { topic: event.topic.clone() }), out);
        } else {
            self.incoming.track(&event.frame, &event.topic, false);
        }
        true
    }

    fn format(&self, frame: &Frame) -> Format {
        self.hints.get(&self.process).or(self.default_format).unwrap_or_else(|| Format::of_origin(frame))
    }

    fn settle(&mut self, consumer: ConsumerId, position: Seq, outcome: Outcome, out: &mut Outbound) {
        let lease = Lease::Positions(consumer, vec![position]);
        self.link.submit(Request::Settle(Settle::new(lease, outcome)), out);
    }

    /// Fails the calls that have timed out. `now` is the age of the connection.
    pub(super) fn tick(&mut self, now: Duration, out: &mut Outbound) {
        self.outgoing.expire(now, &self.link, out);
    }

    /// Cancels all subscriptions and requeues the unacknowledged messages.
    pub(super) fn leave(&mut self, out: &mut Outbound) {
        self.subscriptions.unsubscribe(&[], &mut self.link, out);
        self.link.submit(Request::Recover(None), out);
    }

    pub(super) fn stop(&mut self, out: &mut Outbound) {
        self.leave(out);
        self.outgoing.fail_all("the server is stopping", &self.link, out);
    }

    pub(super) fn is_opening_reply_queue(&self) -> bool {
        self.outgoing.is_opening()
    }

    /// The number of broker requests whose result is still needed.
    pub(super) fn in_progress(&self) -> usize {
        self.link.in_progress()
    }
}
