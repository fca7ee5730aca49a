//! A line protocol for tests: `echo X` replies, `ask` sends a broker request, and `big N` has an N-byte body.
//! A topic event that starts with `!` is also executed as a command.

use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::{
    BrokerError, ConsumerId, Effect, FeedItem, Name, Query, Request, RequestId, Subscribe,
};

use crate::connections::CloseNotice;
use crate::session::outbound::Outbound;
use crate::session::{
    Credentials, Login, LoginError, Progress, Secret, Session, SessionError, Subscribed, Welcome,
};

pub(super) struct FakeSession {
    /// The user to log in at open, or empty for no login.
    user: &'static str,
    tick_every: Option<Duration>,
    /// The last id given to a request or a subscription.
    next: u64,
    pause_feeds: bool,
    awaits_reply: bool,
    /// Whether the driver has reported, since the last tick, that reading is paused.
    unread: bool,
    /// Whether the code of a close is written to the client.
    announces_close: bool,
    /// What the pending work writes before it goes on waiting.
    work_notice: Option<String>,
}

impl Default for FakeSession {
    fn default() -> Self {
        Self {
            user: "alice",
            tick_every: None,
            next: 0,
            pause_feeds: false,
            awaits_reply: false,
            unread: false,
            announces_close: false,
            work_notice: None,
        }
    }
}

impl FakeSession {
    pub(super) fn logged_out() -> Self {
        Self { user: "", ..Self::default() }
    }

    pub(super) fn announcing() -> Self {
        Self { announces_close: true, ..Self::default() }
    }

    pub(super) fn ticking(every: Duration) -> Self {
        Self { tick_every: Some(every), ..Self::default() }
    }
}

fn login(user: &str) -> Option<Login> {
    let credentials = Credentials::Password { user: user.to_owned(), password: Secret(String::new()) };
    Some(Login { credentials, vhost: None })
}

fn write_line(out: &mut Outbound, text: &str) {
    out.put(text.as_bytes());
    out.put(b"\n");
    out.end_packet();
}

impl FakeSession {
    /// Returns the first line and its size including any body, or the number of bytes needed.
    fn line(input: &[u8]) -> Result<(String, usize), usize> {
        let Some(end) = input.iter().position(|b| *b == b'\n') else { return Err(0) };
        let line = String::from_utf8_lossy(&input[..end]).into_owned();
        let body: usize = line.strip_prefix("big ").map_or(0, |n| n.parse().unwrap());
        let total = end + 1 + body;
        if input.len() < total { Err(total) } else { Ok((line, total)) }
    }

    fn command(&mut self, line: &str, out: &mut Outbound) -> Result<(), SessionError> {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("echo" | "big", text) => write_line(out, text),
            ("ask", _) => {
                self.next += 1;
                out.request(RequestId(self.next), Request::Query(Query::Stats));
            }
            ("mailbox", _) => {
                out.request(RequestId(0), Request::Mailbox { consumer: ConsumerId(1), prefix: "r" });
            }
            // Any request will do as the ack, because the tests check only whether it is submitted.
            ("ack", id) => {
                write_line(out, "delivery");
                out.request_after_write(RequestId(id.parse().unwrap()), Request::Query(Query::Stats));
            }
            ("cancel", _) => {
                out.request(RequestId(1), Request::Cancel(ConsumerId(1)));
                out.request(RequestId(2), Request::Recover(Some(ConsumerId(1))));
            }
            // Stops consuming input until the next reply.
            ("wait", _) => self.awaits_reply = true,
            ("work", text) => self.work_notice = Some(text.to_owned()),
            ("login", user) => out.login = login(user),
            ("sub", topic) => {
                self.next += 1;
                let request = Subscribe {
                    patterns: vec![Name::new(topic).unwrap()],
                    from: framegate_broker::feed::From::Latest,
                };
                out.subscribe.push((ConsumerId(u32::try_from(self.next).unwrap()), request));
            }
            ("await", _) => out.await_subscriptions(),
            ("unsub", id) => out.unsubscribe.push(ConsumerId(id.parse().unwrap())),
            ("pause", _) => self.pause_feeds = true,
            ("resume", id) => {
                self.pause_feeds = false;
                out.resume_feed.push(ConsumerId(id.parse().unwrap()));
            }
            ("flood", count) => {
                for _ in 0..count.parse().unwrap() {
                    out.put(&[b'x'; 1024]);
                }
            }
            ("peer-first", _) => out.let_peer_close_first(),
            ("quit", _) => {
                write_line(out, "bye");
                out.close(1000, "quit");
            }
            ("panic", _) => panic!("requested by the test"),
            (other, _) => {
                write_line(out, "what?");
                return Err(SessionError::new(format!("unknown command '{other}'")));
            }
        }
        Ok(())
    }
}

impl Session for FakeSession {
    fn takes_acked_deliveries(&self) -> bool {
        true
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        if notice.code == "protocol_error" {
            out.put(notice.detail.as_bytes());
        }
    }

    fn has_pending_work(&self) -> bool {
        self.work_notice.is_some()
    }

    fn poll_work(&mut self, _: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        if let Some(text) = self.work_notice.take() {
            write_line(out, &text);
        }
        Poll::Pending
    }

    fn open(&mut self, out: &mut Outbound) {
        if !self.user.is_empty() {
            out.login = login(self.user);
        }
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        while out.login.is_none() && out.close.is_none() && !self.awaits_reply {
            match Self::line(&input[consumed..]) {
                Err(need) => return Ok(Progress { consumed, need }),
                Ok((line, bytes)) => {
                    consumed += bytes;
                    self.command(&line, out)?;
                }
            }
        }
        Ok(Progress { consumed, need: 0 })
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match result {
            Ok(welcome) if welcome.connection.0 > 1 => write_line(out, &format!("welcome {}", welcome.user)),
            Ok(_) => {}
            Err(error) => write_line(out, &error.to_string()),
        }
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        match effect {
            Effect::Reply(id, _) => {
                self.awaits_reply = false;
                write_line(out, &format!("reply {id}"));
            }
            Effect::Delivery(delivery) => {
                out.put(delivery.frame.data());
                write_line(out, "");
            }
            _ => {}
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match result {
            Ok(_) => write_line(out, &format!("subscribed {consumer}")),
            Err(error) => write_line(out, &error.to_string()),
        }
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        if let FeedItem::Event(event) = item {
            let text = String::from_utf8_lossy(event.frame.data());
            write_line(out, &format!("{consumer}: {text}"));
            match text.strip_prefix('!') {
                Some("tick") => out.tick = true,
                Some(command) => self.command(command, out)?,
                None => {}
            }
        }
        Ok(!self.pause_feeds)
    }

    fn unread(&mut self) {
        self.unread = true;
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        let Some(every) = self.tick_every else { return Ok(Duration::MAX) };
        let unread = if std::mem::take(&mut self.unread) { " unread" } else { "" };
        write_line(out, &format!("tick {}{unread}", now.as_millis()));
        Ok(every)
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        if self.announces_close {
            write_line(out, notice.code);
        }
    }

    fn drain(&mut self, out: &mut Outbound) {
        write_line(out, "draining");
        out.close(1001, "going away");
    }
}
