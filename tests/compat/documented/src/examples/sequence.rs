//! A `Session` with stored state: each user has one connection, and a count of messages that survives a crash.
//!
//! The client sends `HELLO token` and then `SEND topic text`. Each reply is `AT count`, so a client that
//! reconnects knows which of its messages are stored.

use std::fmt::Display;
use std::time::Duration;

use framegate_adaptor_api::connections::CloseNotice;
use framegate_adaptor_api::frame::{Frame, FrameKind, Limits};
use framegate_adaptor_api::prelude::*;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: usize = 16 * 1024;
/// One request runs at a time, so all can have the same id.
const REQUEST: RequestId = RequestId(1);

const MOUNTS: &[Mount] =
    &[Mount::stream("sequence", DefaultListener::Off(7100), |_| Box::<Sequence>::default())];
inventory::submit! { Protocol::new("sequence", MOUNTS) }

type Result<T, E = SessionError> = std::result::Result<T, E>;

#[derive(Default)]
struct Sequence {
    /// The name of the claim and of the key. Users share a protocol's keys, so the client does not choose it.
    user: Option<Name>,
    count: u64,
    is_waiting: bool,
}

fn fail(out: &mut Outbound, error: impl Display) -> SessionError {
    out.put(format!("ERR {error}\n").as_bytes());
    SessionError::new(error.to_string())
}

impl Session for Sequence {
    fn open(&mut self, _: &mut Outbound) {}

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress> {
        // The driver offers unconsumed input again after each reply.
        if self.is_waiting {
            return Ok(Progress::default());
        }
        let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            if input.len() >= LINE_BYTES_MAX {
                return Err(fail(out, format_args!("a line exceeds {LINE_BYTES_MAX} bytes")));
            }
            return Ok(Progress::default());
        };
        let line = str::from_utf8(&input[..end]).map_err(|error| fail(out, error))?;
        match (&self.user, &line.trim_end_matches('\r').splitn(3, ' ').collect::<Vec<_>>()[..]) {
            (None, &["HELLO", token]) => out.login = Some(Login::new(Credentials::token(token))),
            (Some(user), &["SEND", topic, text]) => {
                let topic = Name::topic(topic).map_err(|error| fail(out, error))?;
                let frame = Frame::build(FrameKind::Event, [], text.as_bytes(), &Limits::GATEWAY);
                let message = Inbound::new(frame.map_err(|error| fail(out, error))?);
                let mut batch = StoreBatch::default();
                batch.put(user, &(self.count + 1).to_be_bytes());
                batch.push(Request::Publish(message.into_topic_publish(topic)));
                out.commit(REQUEST, batch);
            }
            _ => return Err(fail(out, "expected HELLO, and then SEND")),
        }
        self.is_waiting = true;
        Ok(Progress { consumed: end + 1, need: 0 })
    }

    fn logged_in(&mut self, result: Result<Welcome, LoginError>, out: &mut Outbound) -> Result<()> {
        let user = result.map_err(|error| fail(out, error))?.user;
        out.claim(REQUEST, self.user.insert(user));
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<()> {
        let (Effect::Reply(_, reply), Some(user)) = (effect, &self.user) else { return Ok(()) };
        match reply.map_err(|error| fail(out, error))? {
            // The claim is granted, so the previous connection's last commit is durable.
            Reply::Done => {
                out.get(REQUEST, user);
                return Ok(());
            }
            Reply::Value(value) => {
                self.count =
                    value.and_then(|bytes| bytes.first_chunk().copied()).map_or(0, u64::from_be_bytes);
            }
            _ => self.count += 1,
        }
        self.is_waiting = false;
        out.put(format!("AT {}\n", self.count).as_bytes());
        Ok(())
    }

    fn tick(&mut self, age: Duration, out: &mut Outbound) -> Result<Duration> {
        match self.user {
            Some(_) => Ok(Duration::MAX),
            None => LOGIN_TIMEOUT.checked_sub(age).ok_or_else(|| fail(out, "no login within 10 s")),
        }
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(1001, "shutting down");
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        out.put(format!("BYE {}\n", notice.code).as_bytes());
    }
}
