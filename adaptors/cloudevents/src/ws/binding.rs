//! The standard CloudEvents WebSocket binding, `cloudevents.json`.
//!
//! Every message in either direction is one structured event. The URL names the topic or queue. Deliveries
//! are acknowledged when they are written, which the client must ask for with `ack=auto`. Publishes get no response.
//!
//! Events are published to the URL's topic or, if the URL names a queue or a pattern, to their `subject`. There
//! are no control messages, so a loss of events closes the connection. The response to the upgrade request confirms the
//! subscription.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::connections::{ConnectionEnd, Disconnect};
use framegate_adaptor_api::session::{Login, SessionContext};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Effect, FeedItem, Lease, Name, Outcome, Reply, Request, RequestId,
    Settle, SlowConsumerPolicy, Subscribe,
};
use tokio::sync::oneshot;

use super::ROUTE;
use super::op::{Encoding, bad_request};
use super::publish::Publisher;
use super::write::{EventJson, finish};
use crate::codec::Codec;
use crate::event::Location;
use crate::filter::Filters;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::source::{Leased, Source, filters, source};

const CONSUMER: ConsumerId = ConsumerId(1);

pub(crate) struct BindingSession {
    codec: Arc<Codec>,
    filters: Filters,
    publisher: Arc<Publisher>,
    credentials: Option<Credentials>,
    /// The vhost that the upgrade request selected.
    login_vhost: Option<String>,
    source: Source,
    /// The topic to publish to. `None` uses each event's subject.
    topic: Option<String>,
    consumes: bool,
    publishes: bool,
    /// The user and vhost, once the login has succeeded.
    welcome: Option<Welcome>,
    /// The outstanding request that finds or creates the consumer group.
    lookup: Option<RequestId>,
    /// Whether the topic subscription has yet to start.
    is_subscribing: bool,
    /// Delays the response to the upgrade request until it is dropped.
    handshake: Option<oneshot::Sender<()>>,
    next_request: u64,
}

impl BindingSession {
    /// Creates a session. The `mode` parameter is `both` (default), `publish` or `consume`.
    pub(crate) fn new(
        context: &SessionContext,
        codec: Arc<Codec>,
        query: &Query,
        credentials: Option<Credentials>,
    ) -> Result<Self, Problem> {
        let (publishes, consumes) = match query.get("mode") {
            None | Some("both") => (true, true),
            Some("publish") => (true, false),
            Some("consume") => (false, true),
            Some(_) => {
                return Err(query.invalid("mode", "both, publish or consume"));
            }
        };
        let source = source(None, query)?;
        if !consumes && let Some(name) = ROUTE.find_other(query, &["mode", "topic", "queue"]) {
            return Err(bad_request(format!("query parameter {name} has no effect with mode=publish")));
        }
        if consumes {
            check_ack(&source, query)?;
        }
        // The broker evaluates the filters of a group member.
        let filters = if let Source::Topics(..) = source { filters(query)? } else { Filters::default() };
        let topic = match &source {
            Source::Topics(patterns, ..) => {
                patterns.iter().find(|name| Name::topic(name).is_ok()).map(|name| name.as_str().to_owned())
            }
            Source::Leased(Leased::Group(membership)) => {
                Name::topic(&membership.group.topic).ok().map(|topic| topic.as_str().to_owned())
            }
            Source::Leased(Leased::Queue(_)) => None,
        };
        Ok(Self {
            publisher: Publisher::of(context),
            codec,
            filters,
            credentials,
            login_vhost: query.vhost()?.map(|vhost| vhost.to_string()),
            source,
            topic,
            consumes,
            publishes,
            welcome: None,
            lookup: None,
            is_subscribing: false,
            handshake: None,
            next_request: 0,
        })
    }

    fn submit(&mut self, request: Request, out: &mut Outbound) -> RequestId {
        self.next_request += 1;
        out.request(RequestId(self.next_request), request);
        RequestId(self.next_request)
    }

    fn consume(&mut self, leased: &Leased, out: &mut Outbound) {
        let consume = Consume { auto_ack: true, ..Consume::new(CONSUMER, leased.name().clone()) };
        let request = leased.start(consume, &self.codec);
        self.submit(request, out);
    }

    /// Creates the consumer group if it is missing, and then joins it.
    fn join_group(
        &mut self,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), BrokerError> {
        let Source::Leased(leased) = self.source.clone() else { return Ok(()) };
        if result.as_ref().is_ok_and(Reply::is_start_lost) {
            out.close(close_code::GONE, "events were lost; the group continues with those that remain");
            return Ok(());
        }
        let define = match &leased {
            Leased::Group(membership) => membership.group.define_if_missing(result)?,
            Leased::Queue(_) => None,
        };
        match define {
            Some(define) => self.lookup = Some(self.submit(define, out)),
            None => self.consume(&leased, out),
        }
        Ok(())
    }
}

/// Requires `ack=auto` for a queue or group, because the binding has no message that acknowledges an event.
fn check_ack(source: &Source, query: &Query) -> Result<(), Problem> {
    let detail = match (source, query.get("ack")) {
        (Source::Topics(..), None) | (Source::Leased(_), Some("auto")) => return Ok(()),
        (Source::Topics(..), Some(_)) => "applies to queues and groups, not to topics",
        (Source::Leased(_), _) => {
            "must be auto for a queue or group, which removes each event as soon as it is sent; \
             for explicit acks, use the subprotocol framegate.v1.json"
        }
    };
    Err(Problem::at(Location::Query("ack"), detail))
}

/// Closes the connection with a code that reflects `problem`, because the binding has no error message.
fn close_with_error(problem: &Problem, out: &mut Outbound) {
    let code = match problem.status {
        401 => close_code::UNAUTHORIZED,
        403 => close_code::FORBIDDEN,
        404 => close_code::NOT_FOUND,
        429 => close_code::TOO_MANY_REQUESTS,
        503 => close_code::AGAIN,
        _ => close_code::BAD_REQUEST,
    };
    out.close(code, close_reason(&problem.detail));
}

impl Session for BindingSession {
    fn hold_handshake(&mut self) -> Option<oneshot::Receiver<()>> {
        let (handshake, hold) = self.consumes.then(oneshot::channel)?;
        self.handshake = Some(handshake);
        Some(hold)
    }

    fn closed(&mut self, _: &ConnectionEnd, _: &mut Outbound) {
        self.handshake = None;
    }

    fn set_default_login(&mut self, credentials: Credentials) -> bool {
        self.credentials = Some(credentials);
        true
    }

    fn open(&mut self, out: &mut Outbound) {
        let credentials = self.credentials.take().unwrap_or(Credentials::Anonymous);
        out.login = Some(Login { credentials, vhost: self.login_vhost.take() });
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let progress = Progress { consumed: input.len(), need: 0 };
        let Some(welcome) = self.welcome.as_ref().filter(|_| !input.is_empty()) else { return Ok(progress) };
        if !self.publishes {
            out.close(close_code::POLICY, "this connection only consumes");
            return Ok(progress);
        }
        let text = [bytes::Bytes::copy_from_slice(input)];
        match self.publisher.read(self.topic.as_deref(), &text, true, &welcome.vhost, &welcome.user) {
            Ok(publishes) => {
                for prepared in publishes {
                    if self.is_subscribing {
                        out.await_subscriptions();
                    }
                    self.submit(Request::Publish(prepared.publish), out);
                }
            }
            Err(problem) => {
                out.close(
                    if problem.status == 413 { close_code::SIZE } else { close_code::INVALID },
                    close_reason(&problem.detail),
                );
            }
        }
        Ok(progress)
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match result {
            Ok(welcome) => self.welcome = Some(welcome),
            Err(error) => {
                let code = if error == LoginError::Unavailable {
                    close_code::AGAIN
                } else {
                    close_code::UNAUTHORIZED
                };
                out.close(code, close_reason(&error.to_string()));
                self.handshake = None;
                return Ok(());
            }
        }
        if !self.consumes {
            return Ok(());
        }
        match self.source.clone() {
            Source::Topics(patterns, from, _) => {
                let filter = self.filters.for_start(&from, &self.codec);
                let subscribe = Subscribe { patterns, from: from.with_loss_notice() };
                out.subscribe_filtered(CONSUMER, subscribe, filter);
                self.is_subscribing = true;
            }
            Source::Leased(Leased::Group(membership)) => {
                self.lookup = Some(self.submit(membership.group.lookup(), out));
            }
            Source::Leased(queue) => self.consume(&queue, out),
        }
        Ok(())
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        if disconnect.is_access_lost() {
            out.close(close_code::UNAUTHORIZED, disconnect.reason.as_str());
        }
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        let effect = match effect {
            Effect::Reply(id, result) if self.lookup == Some(id) => {
                self.lookup = None;
                match self.join_group(result, out) {
                    Ok(()) => return Ok(()),
                    Err(error) => Effect::Reply(id, Err(error)),
                }
            }
            effect => effect,
        };
        // The first reply after the lookup shows that the queue or group exists.
        if matches!(effect, Effect::Reply(..)) {
            self.handshake = None;
        }
        match effect {
            Effect::Reply(_, Err(error)) => {
                close_with_error(&error.into(), out);
            }
            Effect::Delivery(delivery) => {
                let lease = delivery.token.map(Lease::Token);
                if let Ok(json) = self.codec.split_json(self.codec.delivery(&delivery)) {
                    finish(json, b"", out);
                    if let Some(lease) = lease {
                        self.next_request += 1;
                        out.ack_after_write(RequestId(self.next_request), lease);
                    }
                } else {
                    self.codec.counters.undeliverable.add(1);
                    if let Some(lease) = lease {
                        let settle = Settle::new(lease, Outcome::Undeliverable);
                        self.submit(Request::Settle(settle), out);
                    }
                }
            }
            Effect::Cancelled { .. } => out.close(close_code::NOT_FOUND, "the queue was deleted"),
            _ => {}
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        _consumer: ConsumerId,
        result: Result<framegate_adaptor_api::session::Subscribed, framegate_broker::BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.is_subscribing = false;
        self.handshake = None;
        if let (Ok(_), Source::Topics(_, _, slow)) = (&result, &self.source) {
            out.slow.push((CONSUMER, *slow));
        }
        if let Err(error) = result {
            close_with_error(&error.into(), out);
        }
        Ok(())
    }

    fn feed(
        &mut self,
        _consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        if let (FeedItem::Lost { requested, .. }, Source::Topics(_, _, slow)) = (item, &self.source)
            // With another policy, the client has asked to skip events when it is slow.
            && (requested.is_some() || *slow == SlowConsumerPolicy::default())
        {
            out.close(close_code::GONE, "events were lost; from=earliest reads those that remain");
        }
        if let FeedItem::Event(event) = item
            && out.close.is_none()
            && self.filters.matches_message(&self.codec, self.codec.feed_event(event))
        {
            if let Some(json) = EventJson::shared(event, Encoding::Structured, &self.codec) {
                self.codec.counters.delivered.add(1);
                json.finish(b"", out);
            } else {
                self.codec.counters.undeliverable.add(1);
            }
        }
        Ok(true)
    }

    fn tick(&mut self, _now: Duration, _out: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        // A close discards the deliveries that are not yet encoded, so the broker must lease them all.
        Some((0, 0))
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(close_code::AWAY, "the server is stopping");
    }

    fn ping_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.publisher.settings().ping_interval_ms))
    }

    fn message_bytes_max(&self) -> usize {
        self.publisher.settings().event_bytes_max
    }
}

/// Truncates to the 123 bytes that a close frame allows.
fn close_reason(reason: &str) -> String {
    reason.get(..reason.floor_char_boundary(123)).unwrap_or_default().to_owned()
}
