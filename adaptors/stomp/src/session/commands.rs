//! Turns each client command into broker requests.

use std::net::IpAddr;

use framegate_adaptor_api::broker::{Name, Outcome, Principal, Publish, Request};
use framegate_adaptor_api::bytes::BytesMut;
use framegate_adaptor_api::session::Login;
use framegate_adaptor_api::{Credentials, Outbound, WireRef};

use super::arguments::Declarations;
use super::receipts::Status;
use super::subscriptions::Source;
use super::transactions::Action;
use super::{State, StompSession};
use crate::adaptor::USER_ID;
use crate::codec::{Command, Head, Headers, Version, invalid, put_header};
use crate::destination::{Destination, REPLY_QUEUE, TEMP_QUEUE};
use crate::heartbeat::{self, Heartbeat};

impl StompSession {
    /// Checks a head before its body is read, and creates the queues that a `SEND` refers to.
    pub(super) fn prepare(&mut self, head: &Head, out: &mut Outbound) -> Result<(), String> {
        match (self.state, head.command) {
            (State::New, Command::Connect) => {}
            (State::New, _) => return Err("expected CONNECT as the first command".to_owned()),
            (_, Command::Connect) => return Err("already connected".to_owned()),
            (_, Command::Send) => {
                if let Some(name) = head.headers.get("reply-to").filter(|name| name.starts_with(TEMP_QUEUE))
                    && self.subscriptions.find(name).is_none()
                {
                    self.subscriptions.open_temp_queue(self.receipts.next_id(), name, out)?;
                    self.receipts.push(Status::Pending, None);
                }
                let declarations =
                    Declarations { state: self.context.state(), vhost: &self.topic_access.vhost };
                if self.declaration.start(self.receipts.next_id(), &head.headers, declarations, out)? {
                    self.receipts.push(Status::Pending, None);
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn execute(&mut self, head: &Head, body: &[u8], out: &mut Outbound) -> Result<Status, String> {
        let headers = &head.headers;
        let id = self.receipts.next_id();
        match head.command {
            Command::Connect => self.connect(headers, out).map(|()| Status::Done),
            Command::Send => {
                let action = self.publish(headers, body)?;
                self.perform(headers, action, out)
            }
            Command::Ack | Command::Nack => {
                let outcome = match (head.command, headers.flag("requeue")?) {
                    (Command::Ack, _) => Outcome::Ack,
                    (_, Some(false)) => Outcome::Reject,
                    _ => Outcome::Requeue { delay_ms: 0 },
                };
                self.perform(
                    headers,
                    Action::Settle { tag: self.deliveries.parse_tag(headers)?, outcome },
                    out,
                )
            }
            Command::Subscribe => self.subscriptions.subscribe(
                id,
                headers,
                self.version,
                &self.topic_access,
                self.context.state(),
                out,
            ),
            Command::Unsubscribe => {
                let status = self.subscriptions.unsubscribe(id, headers, self.version, out)?;
                self.deliveries.prune(&self.subscriptions);
                Ok(status)
            }
            Command::Begin => self.transactions.begin(headers.require("transaction")?).map(|()| Status::Done),
            Command::Abort => self.transactions.end(headers.require("transaction")?).map(|_| Status::Done),
            Command::Commit => {
                let actions = self.transactions.end(headers.require("transaction")?)?;
                let requests: Vec<_> =
                    actions.into_iter().flat_map(|action| self.resolve(action, out)).flatten().collect();
                Ok(self.submit((!requests.is_empty()).then_some(Request::Atomic(requests)), out))
            }
            Command::Disconnect => Ok(Status::Disconnect),
        }
    }

    fn connect(&mut self, headers: &Headers, out: &mut Outbound) -> Result<(), String> {
        self.version = Version::negotiate(headers.get("accept-version"))?;
        let min_ms = heartbeat::min_interval_ms(&self.context.settings)?;
        self.heartbeat = Heartbeat::negotiate(headers.get("heart-beat"), min_ms)?;
        let header = |name| headers.get(name).filter(|value| !value.is_empty());
        let credentials = match (header("login"), header("passcode")) {
            (Some(user), password) => Credentials::password(user, password.unwrap_or_default()),
            (None, Some(token)) => Credentials::token(token),
            (None, None) => self.transport_credentials.take().unwrap_or(Credentials::Anonymous),
        };
        // Many clients send the address that they connected to unless they are given a vhost.
        let vhost = header("host").filter(|host| *host != "localhost" && host.parse::<IpAddr>().is_err());
        out.login = Some(match vhost {
            Some(vhost) => Login::new(credentials).with_vhost(vhost),
            None => Login::new(credentials),
        });
        self.state = State::LoggingIn;
        Ok(())
    }

    fn publish(&self, headers: &Headers, body: &[u8]) -> Result<Action, String> {
        let destination = match Destination::parse(headers.require("destination")?)? {
            Destination::ExistingQueue(name)
                if self.context.state().is_declared_stream(&self.topic_access.vhost, &name) =>
            {
                Destination::Queue(name)
            }
            other => self.topic_access.for_send(other),
        };
        if let Some(id) = headers.get("message-id") {
            return Err(invalid("message-id", id, "the server sets this header; use amqp-message-id"));
        }
        let publisher = headers.get(USER_ID).map(|claimed| self.verify_user(claimed)).transpose()?;
        let mut head = BytesMut::new();
        for (name, value) in headers.iter() {
            if name == "reply-to" && value.starts_with(TEMP_QUEUE) {
                let Some(Source::TempQueue(queue)) =
                    self.subscriptions.find(value).map(|found| &found.1.source)
                else {
                    return Err(invalid(name, value, "another subscription has this id"));
                };
                put_header(&mut head, Version::V1_2, name, &format!("{REPLY_QUEUE}{queue}"));
            } else {
                put_header(&mut head, Version::V1_2, name, value);
            }
        }
        let message = self.adaptor.decode(WireRef::new(&head, body)).map_err(|error| error.to_string())?;
        Ok(Action::Publish(Box::new(Publish { publisher, ..destination.publish(message) })))
    }

    /// Returns the user's name if `claimed` is that name. Consumers trust the `user-id` of a message.
    fn verify_user(&self, claimed: &str) -> Result<Name, String> {
        let user = self.topic_access.principal.as_ref().map(Principal::name);
        user.filter(|user| user.as_str() == claimed)
            .cloned()
            .ok_or_else(|| invalid(USER_ID, claimed, "expected the name of the authenticated user"))
    }

    /// Submits an action, or adds it to the transaction that the command names.
    fn perform(&mut self, headers: &Headers, action: Action, out: &mut Outbound) -> Result<Status, String> {
        if let Some(transaction) = headers.get("transaction") {
            return self.transactions.add(transaction, action, out).map(|()| Status::Done);
        }
        let request = match self.resolve(action, out) {
            [Some(first), Some(second)] => Some(Request::Atomic(vec![first, second])),
            [first, second] => first.or(second),
        };
        Ok(self.submit(request, out))
    }

    fn resolve(&mut self, action: Action, out: &mut Outbound) -> [Option<Request>; 2] {
        match action {
            Action::Publish(publish) => [Some(Request::Publish(*publish)), None],
            Action::Settle { tag, outcome } => {
                let settles = self.deliveries.settle(tag, outcome, out);
                settles.map(|settle| Some(Request::Settle(settle?.with_reply())))
            }
        }
    }

    /// Submits the request of the next command, if it has one. The broker's reply completes the command.
    pub(super) fn submit(&self, request: Option<Request>, out: &mut Outbound) -> Status {
        let Some(request) = request else { return Status::Done };
        out.request(self.receipts.next_id(), request);
        Status::Pending
    }
}
