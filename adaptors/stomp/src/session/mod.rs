//! The state machine of one connection.

mod arguments;
mod bound_queue;
mod commands;
mod deliveries;
mod queue_names;
mod receipts;
mod streams;
mod subscriptions;
mod topic_access;
mod transactions;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker::{
    BrokerError, ConnectionOptions, ConsumerId, Effect, FailureScope, FeedItem, Principal, Reply, Request,
    RequestId,
};
use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{SessionContext, Subscribed};
use framegate_adaptor_api::{
    Credentials, FrameAdaptor, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};

use self::arguments::{Declarations, SendDeclaration};
use self::deliveries::{Deliveries, OWN_SETTLEMENT};
use self::receipts::{Receipts, Status};
use self::subscriptions::Subscriptions;
use self::topic_access::TopicAccess;
use self::transactions::Transactions;
use crate::codec::{HEAD_BYTES_MAX, Head, Scanner, Version, put_packet};
use crate::heartbeat::Heartbeat;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Reading pauses while this many commands are in progress.
const COMMANDS_MAX: usize = 1024;
const SERVER: &str = "framegate";

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    LoggingIn,
    Connected,
    /// Input is discarded, and the connection closes when the earlier commands have finished.
    Closing,
    Closed,
}

pub(crate) struct StompSession {
    context: SessionContext,
    adaptor: Arc<dyn FrameAdaptor>,
    /// The credentials from TLS or the WebSocket upgrade, for a `CONNECT` that has none.
    transport_credentials: Option<Credentials>,
    state: State,
    version: Version,
    scanner: Scanner,
    /// The head whose body comes next.
    head: Option<Head>,
    heartbeat: Heartbeat,
    receipts: Receipts,
    subscriptions: Subscriptions,
    declaration: SendDeclaration,
    topic_access: TopicAccess,
    deliveries: Deliveries,
    transactions: Transactions,
}

impl StompSession {
    pub(crate) fn new(context: &SessionContext, transport_credentials: Option<Credentials>) -> Self {
        Self {
            context: context.clone(),
            adaptor: context.adaptors.resolve(crate::NAME),
            transport_credentials,
            state: State::New,
            version: Version::V1_2,
            scanner: Scanner::default(),
            head: None,
            heartbeat: Heartbeat::default(),
            receipts: Receipts::default(),
            subscriptions: Subscriptions::default(),
            declaration: SendDeclaration::default(),
            topic_access: TopicAccess::default(),
            deliveries: Deliveries::new(context),
            transactions: Transactions::default(),
        }
    }

    fn is_paused(&self) -> bool {
        !matches!(self.state, State::New | State::Connected)
            || self.subscriptions.changing().is_some()
            || self.declaration.request().is_some()
            || self.receipts.len() >= COMMANDS_MAX
    }

    /// Processes a head or a body. Returns the input size that it needs if that is incomplete.
    fn step(&mut self, input: &mut &[u8], out: &mut Outbound) -> Result<Option<usize>, String> {
        let Some(head) = self.head.take() else {
            let Some(head) = self.scanner.head(input, self.version)? else { return Ok(Some(0)) };
            let result = self.prepare(&head, out);
            self.head = Some(head);
            return result.map(|()| None);
        };
        let result = self.read_body(&head, input, out);
        // After an error, the head supplies the receipt id.
        self.head = (result != Ok(None)).then_some(head);
        result
    }

    fn read_body(
        &mut self,
        head: &Head,
        input: &mut &[u8],
        out: &mut Outbound,
    ) -> Result<Option<usize>, String> {
        let max = self.context.message_bytes_max;
        let len = head.headers.number("content-length", 0..=max)?;
        let Some(body) = self.scanner.body(input, len, max)? else {
            return Ok(Some(len.map_or(0, |len| len + 1)));
        };
        let status = self.execute(head, body, out)?;
        // CONNECTED is the only answer to CONNECT.
        let receipt = head.headers.get("receipt").filter(|_| self.state == State::Connected);
        self.push(status, receipt);
        Ok(None)
    }

    fn push(&mut self, status: Status, receipt: Option<&str>) {
        if !matches!(status, Status::Pending | Status::Done) {
            self.state = State::Closing;
        }
        self.receipts.push(status, receipt);
    }

    fn handle_reply(&mut self, id: RequestId, result: Result<Reply, BrokerError>, out: &mut Outbound) {
        match result {
            _ if self.declaration.request() == Some(id) => {
                let status = self.declaration.advance(id, result, out);
                if matches!(status, Status::Failed(_)) {
                    self.state = State::Closing;
                }
                self.receipts.complete(id, status);
            }
            _ if self.subscriptions.changing() == Some(id) => {
                if let Some(consumer) = self.subscriptions.losing_queue() {
                    self.deliveries.forget(consumer);
                }
                let declarations =
                    Declarations { state: self.context.state(), vhost: &self.topic_access.vhost };
                let status = self.subscriptions.advance(result, declarations, out);
                match status {
                    Status::Failed(_) => self.state = State::Closing,
                    Status::Done => self.deliveries.prune(&self.subscriptions),
                    _ => {}
                }
                self.receipts.complete(id, status);
            }
            Ok(_) => self.receipts.complete(id, Status::Done),
            Err(error) => {
                self.state = State::Closing;
                self.receipts.complete(id, Status::Failed(error.to_string()));
            }
        }
    }

    /// Answers the commands that have finished, in order.
    fn answer(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        while self.state != State::Closed
            && !(self.receipts.is_ending() && out.flush_deliveries())
            && let Some((status, receipt)) = self.receipts.pop_finished()
        {
            if let (Status::Done | Status::Disconnect, Some(receipt)) = (&status, &receipt) {
                put_packet(out, self.version, "RECEIPT", &[("receipt-id", receipt)], "");
            }
            match status {
                Status::Pending | Status::Done => {}
                Status::Failed(message) => return Err(self.fail(message, receipt.as_deref(), out)),
                Status::Disconnect => {
                    self.state = State::Closed;
                    out.close(close_code::NORMAL, "");
                }
                Status::Shutdown => {
                    let error = self.fail("the server is shutting down", None, out);
                    out.close(close_code::AWAY, error.reason);
                }
            }
        }
        Ok(())
    }

    /// Writes `ERROR`, after which STOMP requires the connection to close.
    fn fail(&mut self, message: impl Display, receipt: Option<&str>, out: &mut Outbound) -> SessionError {
        let message = message.to_string().replace(char::is_control, " ");
        let len = message.len().to_string();
        let mut headers = vec![
            ("message", message.as_str()),
            ("version", "1.0,1.1,1.2"),
            ("content-type", "text/plain"),
            ("content-length", &len),
        ];
        headers.extend(receipt.map(|receipt| ("receipt-id", receipt)));
        if self.state != State::Closed {
            put_packet(out, self.version, "ERROR", &headers, &message);
        }
        self.state = State::Closed;
        SessionError::new(message)
    }
}

impl Session for StompSession {
    fn certified(&mut self, name: &str) {
        self.transport_credentials.get_or_insert_with(|| Credentials::Certificate(name.to_owned()));
    }

    fn open(&mut self, _: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        self.state == State::New
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.heartbeat.record_activity();
        let mut rest = input;
        while !self.is_paused() {
            match self.step(&mut rest, out) {
                Ok(None) => {}
                Ok(Some(need)) => return Ok(Progress { consumed: input.len() - rest.len(), need }),
                Err(message) => {
                    let head = self.head.take();
                    self.push(
                        Status::Failed(message),
                        head.as_ref().and_then(|head| head.headers.get("receipt")),
                    );
                }
            }
            self.answer(out)?;
        }
        let is_closing = matches!(self.state, State::Closing | State::Closed);
        Ok(Progress { consumed: input.len() - if is_closing { 0 } else { rest.len() }, need: 0 })
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.topic_access.principal = Some(principal.clone());
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let welcome = result.map_err(|error| self.fail(error, None, out))?;
        let session = welcome.connection.to_string();
        self.topic_access.vhost = welcome.vhost;
        if self.state == State::LoggingIn {
            self.state = State::Connected;
            self.deliveries.start(&session, self.version);
            let options = ConnectionOptions::closing(FailureScope::Channel { mask: 0 });
            out.request(OWN_SETTLEMENT, Request::Configure(options));
            let heartbeat = self.heartbeat.header();
            let headers = [
                ("version", self.version.as_str()),
                ("heart-beat", &heartbeat),
                ("session", &session),
                ("server", SERVER),
            ];
            put_packet(out, Version::V1_0, "CONNECTED", &headers, "");
        }
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        if self.state == State::Closed {
            return Ok(());
        }
        match self.subscriptions.filter(effect) {
            // It fails only if the message is gone, as after the deletion of its queue.
            Some(Effect::Reply(OWN_SETTLEMENT, _)) => {}
            Some(Effect::Reply(id, result)) => self.handle_reply(id, result, out),
            Some(Effect::Delivery(delivery)) => {
                if let Some(subscription) = self.subscriptions.get(delivery.consumer) {
                    self.deliveries.deliver(&delivery, subscription, out);
                }
            }
            Some(Effect::Cancelled { consumer, .. }) => {
                if let Some(subscription) = self.subscriptions.get(consumer) {
                    let message = format!("subscription {:?} ended: its queue was deleted", subscription.id);
                    self.push(Status::Failed(message), None);
                }
            }
            _ => {}
        }
        self.answer(out)
    }

    fn subscribed(
        &mut self,
        _: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if let Some(id) = self.subscriptions.changing().filter(|_| self.state != State::Closed) {
            self.handle_reply(id, result.map(|_| Reply::Done), out);
        }
        self.answer(out)
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        let subscription = self.subscriptions.get(consumer).filter(|_| self.state != State::Closed);
        let Some(subscription) = subscription else { return Ok(true) };
        // STOMP has no notice that leaves the connection open.
        let reason = match item {
            FeedItem::Event(event) => match self.deliveries.deliver_event(consumer, event, subscription, out)
            {
                Ok(has_credit) => return Ok(has_credit),
                Err(error) => error.to_string(),
            },
            FeedItem::Lost { .. } => "they were removed before it read them".to_owned(),
        };
        let message = format!("subscription {:?} lost messages: {reason}", subscription.id);
        self.push(Status::Failed(message), None);
        self.answer(out).map(|()| false)
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.answer(out)
    }

    fn unread(&mut self) {
        self.heartbeat.record_activity();
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        match self.state {
            State::New if now >= CONNECT_TIMEOUT => Err(self.fail("no CONNECT within 10 s", None, out)),
            State::New => Ok(CONNECT_TIMEOUT - now),
            State::LoggingIn | State::Closed => Ok(Duration::MAX),
            State::Connected | State::Closing => {
                // A large body arrives without calls to `read`. The driver times it out if it stalls.
                if self.is_paused() || self.head.is_some() {
                    self.heartbeat.record_activity();
                }
                self.heartbeat.tick(now, out).or_else(|message| {
                    self.receipts.clear();
                    self.push(Status::Failed(message), None);
                    self.answer(out).map(|()| Duration::MAX)
                })
            }
        }
    }

    fn drain(&mut self, out: &mut Outbound) {
        if !matches!(self.state, State::Closing | State::Closed) {
            self.push(Status::Shutdown, None);
            // Finished commands are answered at once, so no failure can be waiting here.
            let _ = self.answer(out);
        }
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.protocol.insert("version".to_owned(), self.version.as_str().into());
        details.protocol.insert("heart_beat".to_owned(), self.heartbeat.header().into());
        let tags =
            self.subscriptions.iter().map(|(consumer, subscription)| (consumer.0, subscription.id.clone()));
        details.consumer_tags.extend(tags);
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.fail(&notice.detail, None, out);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        self.fail(disconnect, None, out);
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        self.context.adaptors.has_layers().then_some((0, 0))
    }

    fn takes_acked_deliveries(&self) -> bool {
        true
    }

    fn is_byte_stream(&self) -> bool {
        true
    }

    fn message_bytes_max(&self) -> usize {
        self.context.message_bytes_max + HEAD_BYTES_MAX
    }

    fn unfinished_bytes(&self) -> usize {
        let Some(head) = &self.head else { return 0 };
        size_of::<Head>() + head.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
    }
}
