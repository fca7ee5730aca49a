//! One WebSocket that speaks `cloudevents.json`, the plain WebSocket binding: every message is one structured event, both
//! ways. The topic or queue stands in the URL; deliveries are settled when they are written, and nothing is answered.

use std::time::Duration;

use framegate_adaptor_api::{
    Credentials, Egress, Login, LoginError, Outbound, Progress, Session, SessionContext, SessionError,
    Welcome,
};
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Effect, FeedItem, HeaderTable, Lease, Name, Outcome, Reply, Request,
    RequestId, Settle, Subscribe,
};

use super::publish::Publisher;
use super::write::{event_json, shared_json};
use crate::http::leased::Leased;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::sse::{Source, source};
use crate::metrics::{COUNTERS, Counters};
use crate::settings::Settings;

const CONSUMER: ConsumerId = ConsumerId(1);

/// See the top of the file.
pub(crate) struct BindingSession {
    headers: HeaderTable,
    publisher: Publisher,
    credentials: Option<Credentials>,
    /// The vhost that the upgrade request selected.
    login_vhost: Option<String>,
    source: Source,
    /// Where events are published to; None: to the topic that is their subject.
    topic: Option<String>,
    consumes: bool,
    publishes: bool,
    welcome: Option<Welcome>,
    /// The request that looks for the group to join.
    look: Option<RequestId>,
    next_request: u64,
}

impl BindingSession {
    /// A session for the topic or queue in a query; `mode` is `both` (default), `publish` or `consume`.
    ///
    /// # Errors
    /// What is missing or wrong in the query.
    pub(crate) fn new(
        context: &SessionContext,
        query: &Query,
        credentials: Option<Credentials>,
    ) -> Result<Self, Problem> {
        let (publishes, consumes) = match query.get("mode") {
            None | Some("both") => (true, true),
            Some("publish") => (true, false),
            Some("consume") => (false, true),
            Some(_) => {
                return Err(Problem::new(400, "bad_request", "mode is neither both, publish nor consume"));
            }
        };
        let source = source(None, query)?;
        let topic = match &source {
            Source::Topics(patterns, ..) => {
                patterns.iter().find(|name| Name::topic(name).is_ok()).map(|name| name.as_str().to_owned())
            }
            Source::Leased(Leased::Group(join)) => Some(join.topic.as_str().to_owned()),
            Source::Leased(Leased::Queue(_)) => None,
        };
        Ok(Self {
            publisher: Publisher::new(Settings::of(&context.settings), context.message_bytes_max),
            headers: context.headers.clone(),
            credentials,
            login_vhost: query.vhost()?.map(|vhost| vhost.to_string()),
            source,
            topic,
            consumes,
            publishes,
            welcome: None,
            look: None,
            next_request: 0,
        })
    }

    fn ask(&mut self, request: Request, out: &mut Outbound) -> RequestId {
        self.next_request += 1;
        out.request(RequestId(self.next_request), request);
        RequestId(self.next_request)
    }

    fn consume(&mut self, leased: &Leased, out: &mut Outbound) {
        let consume = Consume { auto_ack: true, ..Consume::new(CONSUMER, leased.name().clone()) };
        let request = leased.start(consume, &self.headers);
        self.ask(request, out);
    }

    /// What is known of the group to join: it is made when it is missing.
    fn looked(&mut self, result: Result<Reply, BrokerError>, out: &mut Outbound) -> Result<(), BrokerError> {
        let Source::Leased(leased) = self.source.clone() else { return Ok(()) };
        let define = match &leased {
            Leased::Group(join) => join.looked(result)?,
            Leased::Queue(_) => None,
        };
        if let Some(define) = define {
            self.ask(define, out);
        }
        self.consume(&leased, out);
        Ok(())
    }
}

/// Nobody hears a refusal on this connection but by its end.
fn refused(problem: &Problem, out: &mut Outbound) {
    let code = match problem.status {
        403 => 4403,
        404 => 4404,
        429 => 4429,
        503 => 1013,
        _ => 4400,
    };
    out.close(code, short(&problem.detail));
}

impl Session for BindingSession {
    fn open(&mut self, out: &mut Outbound) {
        let credentials = self.credentials.take().unwrap_or(Credentials::Anonymous);
        out.login = Some(Login { credentials, vhost: self.login_vhost.take() });
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let progress = Progress { consumed: input.len(), need: 0 };
        let Some(welcome) = self.welcome.as_ref().filter(|_| !input.is_empty()) else { return Ok(progress) };
        if !self.publishes {
            out.close(1008, "this connection only consumes");
            return Ok(progress);
        }
        let text = [bytes::Bytes::copy_from_slice(input)];
        match self.publisher.read(self.topic.as_deref(), &text, true, &welcome.vhost, &welcome.user) {
            Ok(publishes) => {
                for ready in publishes {
                    self.ask(Request::Publish(ready.publish), out);
                }
            }
            Err(problem) => {
                out.close(if problem.status == 413 { 1009 } else { 1007 }, short(&problem.detail));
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
            Err(refusal) => {
                out.close(4401, short(&refusal.to_string()));
                return Ok(());
            }
        }
        if !self.consumes {
            return Ok(());
        }
        match self.source.clone() {
            Source::Topics(patterns, from, _) => {
                out.subscribe.push((CONSUMER, Subscribe { patterns, from }));
            }
            Source::Leased(Leased::Group(join)) => self.look = Some(self.ask(join.look(), out)),
            Source::Leased(queue) => self.consume(&queue, out),
        }
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        let effect = match effect {
            Effect::Reply(id, result) if self.look == Some(id) => {
                self.look = None;
                match self.looked(result, out) {
                    Ok(()) => return Ok(()),
                    Err(refusal) => Effect::Reply(id, Err(refusal)),
                }
            }
            effect => effect,
        };
        match effect {
            Effect::Reply(_, Err(refusal)) => {
                refused(&refusal.into(), out);
            }
            Effect::Delivery(delivery) => {
                let headers = &self.headers;
                let message = Egress {
                    envelope: &delivery.envelope,
                    frame: &delivery.frame,
                    origin: &delivery.origin,
                    headers,
                };
                let outcome = match event_json(message) {
                    Some(json) => {
                        out.put_bytes(json);
                        out.end_packet();
                        Outcome::Ack
                    }
                    None => {
                        Counters::add(&COUNTERS.undeliverable, 1);
                        Outcome::Undeliverable
                    }
                };
                if let Some(token) = delivery.token {
                    self.ask(
                        Request::Settle(Settle { lease: Lease::Token(token), outcome, answer: false }),
                        out,
                    );
                }
            }
            Effect::Cancelled { .. } => out.close(4404, "the queue was deleted"),
            _ => {}
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        _consumer: ConsumerId,
        result: Result<framegate_adaptor_api::Subscribed, framegate_broker::BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if let (Ok(_), Source::Topics(_, _, slow)) = (&result, &self.source) {
            out.slow.push((CONSUMER, *slow));
        }
        if let Err(refusal) = result {
            refused(&refusal.into(), out);
        }
        Ok(())
    }

    fn feed(
        &mut self,
        _consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        // The binding has no words for a loss.
        if let FeedItem::Event(event) = item {
            let json = shared_json(event, &self.headers);
            if json.is_empty() {
                Counters::add(&COUNTERS.undeliverable, 1);
            } else {
                Counters::add(&COUNTERS.delivered, 1);
                out.put_bytes(json);
                out.end_packet();
            }
        }
        Ok(true)
    }

    fn tick(&mut self, _now: Duration, _out: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        // Size is no obstacle, but frames that are not events are.
        Some((usize::MAX, usize::MAX))
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(1001, "the server is stopping");
    }

    fn ping_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.publisher.settings().ping_interval_ms))
    }

    fn message_bytes_max(&self) -> usize {
        self.publisher.settings().event_bytes_max
    }
}

/// A close reason has at most 123 bytes.
fn short(reason: &str) -> String {
    let mut end = reason.len().min(123);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    reason.get(..end).unwrap_or_default().to_owned()
}
