//! A line protocol that exposes a session's store and claims, using only the public plugin API.
//!
//! | Command | Reply, after the command's number |
//! |---|---|
//! | `LOGIN token vhost`, `CLAIM name`, `CONSUME queue` | `OK` |
//! | `COMMIT part...` with `put:key=value`, `fill:key=bytes`, `delete:key`, `send:queue=body`, `ack:seq` | `OK` |
//! | `OPEN id`, which opens a stored session that never expires | `OK` |
//! | `GET key` | `VALUE text` or `NONE` |
//! | `SCAN limit prefix [after]` | `KEYS key...` |
//! | `SEND queue count`, which publishes the numbers below `count` | `OK` |
//! | `READY queue` | `READY count` |
//! | `WILL key`, which stores the key when the connection ends | none |
//! | `LAST queue`, which publishes `request` and commits `commit` when the connection ends | none |
//! | `JOIN topic`, which declares and joins a group with a filter that panics | `OK`, twice |
//! | `FLOOD` | more bytes than a socket buffers |
//!
//! On a listener named `faulty`, creating a session panics, and so does every later reading of the counters.
//! On one named `loud`, creating a session panics with a message.
//! On one named `undecided`, a session never stops selecting its vhost.
//! On one of the protocol `bystander` named `greeting`, a task publishes its user's name to `greetings`.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use framegate_adaptor_api::axum::http::HeaderMap;
use framegate_adaptor_api::broker::{
    BrokerError, Consume, ConsumerId, Define, Distribution, Effect, Envelope, Filter, GroupSpec, Lease,
    Member, Name, Outcome, Position, Query, Reply, Request, RequestId, Seq, SessionRequest, SessionSpec,
    Settle,
};
use framegate_adaptor_api::connections::{CloseNotice, ConnectionEnd};
use framegate_adaptor_api::frame::{Frame, FrameKind, Limits};
use framegate_adaptor_api::session::{Login, SessionContext};
use framegate_adaptor_api::simple::Command;
use framegate_adaptor_api::store::StoreBatch;
use framegate_adaptor_api::{
    Credentials, DefaultListener, HttpContext, Inbound, LoginError, Mount, Outbound, Progress, Protocol,
    ServerState, Session, SessionError, Welcome, inventory, tokio,
};

const CONSUMER: ConsumerId = ConsumerId(1);

static MOUNTS: [Mount; 2] = [
    Mount::stream("stateful", DefaultListener::Off(7101), open),
    Mount::stream("stateful-second", DefaultListener::Off(7102), open),
];
static OTHER_MOUNTS: [Mount; 1] = [Mount::stream("bystander", DefaultListener::Off(7103), open)];

inventory::submit! { Protocol::new("stateful", &MOUNTS).counters(counters, &[]) }
inventory::submit! { Protocol::new("bystander", &OTHER_MOUNTS).task(greet) }

fn greet(context: &HttpContext) {
    if context.listener() != "greeting" {
        return;
    }
    let context = context.clone();
    tokio::spawn(async move {
        let user = context.client(&HeaderMap::new(), None).await?.principal.name().clone();
        let refusal = context.publish(Command::publish("elsewhere", b"")).await.err();
        let text = format!("{user}, {} elsewhere", refusal.map_or(0, |error| error.status().as_u16()));
        let attributes = &[("datacontenttype", "text/plain")];
        context.publish(Command::publish("greetings", text.as_bytes()).attributes(attributes)).await
    });
}

#[derive(Default)]
struct Broken(OnceLock<()>);

/// Unlike `panic!`, this keeps the log free of the text that fails a test.
fn inject_panic() {
    std::panic::resume_unwind(Box::new("injected"));
}

fn counters(state: &ServerState) -> Vec<(&'static str, u64)> {
    if state.get::<Broken>().0.get().is_some() {
        inject_panic();
    }
    Vec::new()
}

fn open(context: &SessionContext) -> Box<dyn Session> {
    assert!(context.listener != "loud", "injected");
    if context.listener == "faulty" {
        context.state().get::<Broken>().0.get_or_init(|| ());
        inject_panic();
    }
    Box::new(Stateful { is_undecided: context.listener == "undecided", ..Stateful::default() })
}

#[derive(Default)]
struct Stateful {
    commands: u64,
    will: Option<String>,
    last_queue: Option<String>,
    is_undecided: bool,
}

struct FaultyFilter;

impl Filter for FaultyFilter {
    fn matches(&self, _: &Envelope, frame: &Frame) -> bool {
        if frame.data() == b"panic" {
            inject_panic();
        }
        frame.data() == b"match"
    }

    fn describe(&self) -> String {
        "match".to_owned()
    }
}

impl Drop for FaultyFilter {
    fn drop(&mut self) {
        inject_panic();
    }
}

fn write_line(out: &mut Outbound, line: impl Display) {
    out.put(format!("{line}\n").as_bytes());
}

fn publish(queue: &str, body: &str) -> Option<Request> {
    let frame = Frame::build(FrameKind::Event, [], body.as_bytes(), &Limits::GATEWAY).ok()?;
    let mut publish = Inbound::new(frame).into_queue_publish(Name::new(queue).ok()?);
    publish.persistent = true;
    Some(Request::Publish(publish))
}

fn parse_batch(parts: &[&str]) -> Option<StoreBatch> {
    let mut batch = StoreBatch::default();
    for part in parts {
        let (verb, operand) = part.split_once(':')?;
        let (name, value) = operand.split_once('=').unwrap_or((operand, ""));
        match verb {
            "put" => batch.put(name, value.as_bytes()),
            "fill" => batch.put(name, &vec![b'x'; value.parse().ok()?]),
            "delete" => batch.delete(name),
            "send" => batch.push(publish(name, value)?),
            "ack" => {
                let lease = Lease::Positions(CONSUMER, vec![Seq(name.parse().ok()?)]);
                batch.push(Request::Settle(Settle::new(lease, Outcome::Ack)));
            }
            _ => return None,
        }
    }
    Some(batch)
}

fn describe(result: Result<Reply, BrokerError>) -> String {
    match result {
        Ok(Reply::Value(Some(value))) => format!("VALUE {}", String::from_utf8_lossy(&value)),
        Ok(Reply::Value(None)) => "NONE".to_owned(),
        Ok(Reply::Entries(entries)) => entries.iter().fold("KEYS".to_owned(), |line, e| line + " " + &e.key),
        Ok(Reply::Queue(queue)) => format!("READY {}", queue.ready),
        Ok(_) => "OK".to_owned(),
        Err(error) => format!("ERR {error}"),
    }
}

impl Stateful {
    fn command(&mut self, line: &str, out: &mut Outbound) -> Option<()> {
        let id = RequestId(self.commands + 1);
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["LOGIN", token, vhost] => {
                out.login =
                    Some(Login { credentials: Credentials::token(token), vhost: Some(vhost.to_owned()) });
            }
            ["CLAIM", name] => out.claim(id, name),
            ["OPEN", name] => {
                let mut spec = SessionSpec::new(name, 100, 100);
                spec.expiry_ms = SessionSpec::NEVER;
                out.session(id, SessionRequest::Open(Box::new(spec)));
            }
            ["COMMIT", ref parts @ ..] => out.commit(id, parse_batch(parts)?),
            ["GET", key] => out.get(id, key),
            ["SCAN", limit, prefix, ref after @ ..] => {
                out.scan(id, prefix, after.first().copied(), limit.parse().ok()?);
            }
            ["SEND", queue, count] => {
                let publishes = (0..count.parse::<u32>().ok()?).map(|body| publish(queue, &body.to_string()));
                out.request(id, Request::Atomic(publishes.collect::<Option<_>>()?));
            }
            ["CONSUME", queue] => {
                out.request(id, Request::Consume(Consume::new(CONSUMER, Name::new(queue).ok()?)));
            }
            ["JOIN", topic] => {
                let topic = Name::new(topic).ok()?;
                let group = Name::from_static("faulty");
                let member = Member { filter: Some(Arc::new(FaultyFilter)), ..Member::of(group.clone()) };
                let spec = GroupSpec {
                    distribution: Distribution::Filtered,
                    ..GroupSpec::new(topic.clone(), group)
                };
                out.request(id, Request::Define(Define::Group(spec)));
                out.request(id, Request::ConsumeGroup(Consume::new(CONSUMER, topic), member));
            }
            ["READY", queue] => out.request(id, Request::Query(Query::Queue(Name::new(queue).ok()?))),
            ["WILL", key] => {
                self.will = Some(key.to_owned());
                return Some(());
            }
            ["LAST", queue] => {
                self.last_queue = Some(queue.to_owned());
                return Some(());
            }
            ["FLOOD"] => out.put_bytes(vec![b'.'; 64 << 20].into()),
            _ => return None,
        }
        self.commands += 1;
        Some(())
    }
}

impl Session for Stateful {
    fn open(&mut self, _: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        self.is_undecided
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        while out.login.is_none()
            && let Some(length) = input[consumed..].iter().position(|byte| *byte == b'\n')
        {
            let line = String::from_utf8_lossy(&input[consumed..consumed + length]);
            self.command(&line, out).ok_or_else(|| SessionError::new("invalid command"))?;
            consumed += length + 1;
        }
        Ok(Progress { consumed, need: 0 })
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        result.map_err(|error| SessionError::new(error.to_string()))?;
        write_line(out, format_args!("{} OK", self.commands));
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        match effect {
            Effect::Reply(id, result) => write_line(out, format_args!("{} {}", id.0, describe(result))),
            Effect::Delivery(delivery) => {
                if let Position::Queue(seq) = delivery.position {
                    let body = delivery.frame.data().escape_ascii();
                    write_line(out, format_args!("MESSAGE {} {body}", seq.0));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn tick(&mut self, _: Duration, _: &mut Outbound) -> Result<Duration, SessionError> {
        Ok(Duration::MAX)
    }

    fn drain(&mut self, out: &mut Outbound) {
        out.close(1001, "");
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        write_line(out, format_args!("CLOSING {}: {}", notice.code, notice.detail));
    }

    fn closed(&mut self, end: &ConnectionEnd, out: &mut Outbound) {
        if let Some(key) = &self.will {
            let mut batch = StoreBatch::default();
            batch.put(key, end.reason.as_bytes());
            out.commit(RequestId(0), batch);
        }
        if let Some(queue) = &self.last_queue {
            let mut batch = StoreBatch::default();
            batch.push(publish(queue, "commit").expect("a queue name"));
            out.request(RequestId(0), publish(queue, "request").expect("a queue name"));
            out.commit(RequestId(0), batch);
        }
    }
}
