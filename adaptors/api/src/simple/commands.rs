//! Collects the commands of a packet, and checks them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use framegate_broker::feed::From as Start;
use framegate_broker::limits::NAME_BYTES_MAX;
use framegate_broker::{BrokerError, Name, Outcome};
use framegate_frame::FrameError;
use framegate_frame::names::REPLYTO;

use super::action::{Action, Once, Outgoing, Source};
use super::event::Failure;
use super::options::{Form, NewMessage, Target};
use super::timers::TimerChange;
use super::{Built, Command};
use crate::session::Login;
use crate::{AdaptError, FrameAdaptor, Inbound, WireField, WireRef};

/// The limit on the commands of one packet.
pub(super) const COMMANDS_MAX: usize = 1024;
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// Collects the commands and timers of one packet. They are discarded if the parser then returns an error.
pub struct Commands<'a, C> {
    pub(super) packet: Packet<'a>,
    pub(super) contexts: &'a mut VecDeque<C>,
}

impl<C> Commands<'_, C> {
    /// Adds a command. Its reply carries `context`.
    ///
    /// The command is copied, so it may borrow from local variables.
    pub fn push(&mut self, command: Command<'_>, context: C) {
        if self.packet.push(command) {
            self.contexts.push_back(context);
        }
    }

    /// Adds a batch of messages, which are stored together or not at all, also across a crash. Its one reply
    /// carries `context`. A topic in an external engine does not take part in that guarantee.
    ///
    /// For a resent batch to be stored once, every message needs [`once`](Command::once): with an id of its own,
    /// or with the id of the batch. The batch fails if only some have it, or if it holds another kind of command.
    ///
    /// ```
    /// # use framegate_adaptor_api::prelude::*;
    /// # fn parse(records: &[&[u8]], batch_id: &str, commands: &mut Commands<'_, ()>) {
    /// commands.atomic(records.iter().map(|record| Command::publish("positions", record).once(batch_id)), ());
    /// # }
    /// ```
    pub fn atomic<'c>(&mut self, commands: impl IntoIterator<Item = Command<'c>>, context: C) {
        if self.packet.push_batch(&mut commands.into_iter()) {
            self.contexts.push_back(context);
        }
    }

    /// Sets a timer that fires once, with [`Event::Timer`](super::Event::Timer) and
    /// [`on_timer`](super::SimpleProtocol::on_timer). It replaces the timer of the same name.
    pub fn timer(&mut self, after: Duration, name: &'static str) {
        self.packet.pushed.timers.push(TimerChange::Set { name, after, is_idle: false });
    }

    /// Sets a [timer](Self::timer) that fires once the client has sent nothing for at least this long.
    ///
    /// Input restarts it. So does any time in which the server does not read, as while publishers are blocked.
    pub fn idle_timer(&mut self, after: Duration, name: &'static str) {
        self.packet.pushed.timers.push(TimerChange::Set { name, after, is_idle: true });
    }

    /// Removes a timer, if it is set.
    pub fn cancel_timer(&mut self, name: &'static str) {
        self.packet.pushed.timers.push(TimerChange::Cancel(name));
    }
}

/// What a packet has pushed.
#[derive(Default)]
pub(super) struct Pushed {
    pub(super) commands: usize,
    pub(super) has_message: bool,
    pub(super) timers: Vec<TimerChange>,
}

/// The part of [`Commands`] that is not generic.
pub(super) struct Packet<'a> {
    pub(super) adaptor: &'a dyn FrameAdaptor,
    pub(super) reply_address: Option<&'a str>,
    pub(super) actions: &'a mut VecDeque<Action>,
    pub(super) pushed: &'a mut Pushed,
}

impl Packet<'_> {
    /// Returns `false` if the packet has too many commands.
    fn push(&mut self, command: Command<'_>) -> bool {
        self.pushed.commands += 1;
        if self.pushed.commands > COMMANDS_MAX {
            return false;
        }
        let action = self.check(command).unwrap_or_else(|failure| Action::Answer(Err(failure)));
        self.actions.push_back(action);
        true
    }

    /// Returns `false` if the packet has too many commands.
    fn push_batch(&mut self, commands: &mut dyn Iterator<Item = Command<'_>>) -> bool {
        let room = COMMANDS_MAX.saturating_sub(self.pushed.commands);
        let commands: Vec<_> = commands.take(room + 1).collect();
        self.pushed.commands += commands.len().max(1);
        if self.pushed.commands > COMMANDS_MAX {
            return false;
        }
        let action = self.check_batch(commands).unwrap_or_else(|failure| Action::Answer(Err(failure)));
        self.actions.push_back(action);
        true
    }

    fn check_batch(&mut self, commands: Vec<Command<'_>>) -> Result<Action, Failure> {
        let mut messages = Vec::with_capacity(commands.len());
        let mut repeats = HashMap::new();
        for command in commands {
            let Action::Publish(mut message) = self.check(command)? else {
                return Err(invalid("a batch can hold only messages that are not requests"));
            };
            if let Some(once) = &mut message.once {
                let count = repeats.entry(once.id.clone()).or_insert(0);
                once.repeat = *count;
                *count += 1;
            }
            messages.push(message);
        }
        if !repeats.is_empty() && messages.iter().any(|message| message.once.is_none()) {
            return Err(invalid("either all messages of a batch need the option once, or none"));
        }
        Ok(if messages.is_empty() { Action::Answer(Ok(())) } else { Action::Atomic(messages) })
    }

    pub(super) fn check(&mut self, command: Command<'_>) -> Result<Action, Failure> {
        Ok(match command {
            Command::Login { credentials, vhost } => {
                Action::Login(Login { credentials, vhost: vhost.map(str::to_owned) })
            }
            Command::Publish { topic, body, attributes } => {
                self.check_message(&NewMessage::new(Target::Topic, topic, body, attributes))?
            }
            Command::PublishEphemeral { topic, body, attributes } => {
                self.check_message(&NewMessage::new(Target::Ephemeral, topic, body, attributes))?
            }
            Command::Enqueue { queue, body, attributes } => {
                self.check_message(&NewMessage::new(Target::Queue, queue, body, attributes))?
            }
            Command::Built(Built(Form::Message(message))) => self.check_message(&message)?,
            Command::Built(Built(Form::Identify(id))) => Action::Identify(check_device(id)),
            Command::Built(Built(Form::Requeue(tag, delay))) => {
                Action::Settle(tag, Outcome::Requeue { delay_ms: millis(delay) })
            }
            Command::Built(Built(Form::TooLarge(max))) => return Err(Failure::too_large(max)),
            Command::Built(Built(Form::Misused(option))) => return Err(misused(option, "this command")),
            Command::Subscribe { pattern, after } => {
                let start = after.map_or(Start::Latest, |cursor| Start::After(cursor.to_owned()));
                Action::Subscribe(Name::declared(pattern)?, start)
            }
            Command::Unsubscribe { pattern } => Action::Unsubscribe(Name::declared(pattern)?),
            Command::Consume { prefetch: 0, .. } | Command::ConsumeGroup { prefetch: 0, .. } => {
                let reason = "must be at least 1";
                return Err(BrokerError::Invalid { what: "prefetch", value: "0".to_owned(), reason }.into());
            }
            Command::Consume { queue, prefetch } => Action::Consume(Source::queue(queue)?, prefetch),
            Command::Cancel { queue } => Action::Cancel(Source::queue(queue)?),
            Command::ConsumeGroup { topic, group, prefetch } => {
                Action::Consume(Source::group(topic, group)?, prefetch)
            }
            Command::CancelGroup { topic, group } => Action::Cancel(Source::group(topic, group)?),
            Command::Ack(tag) => Action::Settle(tag, Outcome::Ack),
            Command::Requeue(tag) => Action::Settle(tag, Outcome::Requeue { delay_ms: 0 }),
            Command::Reject(tag) => Action::Settle(tag, Outcome::Reject),
            Command::Noop => Action::Answer(Ok(())),
            Command::Flush => Action::Flush,
            Command::Fail(reason) => return Err(invalid(reason)),
            Command::Close => Action::Close,
        })
    }

    fn check_message(&mut self, message: &NewMessage<'_>) -> Result<Action, Failure> {
        self.pushed.has_message = true;
        check_options(message)?;
        let mut publish = if message.target == Target::Queue {
            let queue = Name::declared(message.name)?;
            self.decode(message)?.into_queue_publish(queue)
        } else {
            let topic = Name::topic(message.name)?;
            self.decode(message)?.into_topic_publish(topic)
        };
        if message.target == Target::Ephemeral {
            publish = publish.into_ephemeral();
        }
        publish.refuse_ignored = message.delay.is_some() || message.priority.is_some();
        publish.delay_ms = message.delay.map_or(publish.delay_ms, millis);
        publish.priority = message.priority.map(i32::from).or(publish.priority);
        // A request expires when its caller stops waiting, so that no consumer works on it in vain.
        publish.ttl_ms = message.timeout.map(millis).or(publish.ttl_ms);
        let once = message.once.map(|id| Once { id: id.into(), repeat: 0 });
        let lacks_reply_address = message.has_reply_address && self.reply_address.is_none();
        let outgoing = Outgoing { publish, once, lacks_reply_address };
        Ok(match message.timeout {
            Some(timeout) => Action::Request(Box::new(outgoing), timeout),
            None => Action::Publish(outgoing),
        })
    }

    fn decode(&self, message: &NewMessage<'_>) -> Result<Inbound, Failure> {
        let address = self.reply_address.filter(|_| message.has_reply_address);
        let given =
            message.attributes.iter().filter(|(name, _)| !message.has_reply_address || *name != REPLYTO);
        let attributes = given.copied().chain(address.map(|address| (REPLYTO, address)));
        let fields: Vec<_> = attributes.map(|(name, value)| (name, WireField::Text(value))).collect();
        Ok(self.adaptor.decode(WireRef::new(b"", message.body).with_fields(&fields))?)
    }
}

impl From<AdaptError> for Failure {
    fn from(error: AdaptError) -> Self {
        match error {
            AdaptError::Frame(FrameError::DataLength { .. }) => Self::new("too_large", error),
            _ => Self::new("invalid", error),
        }
    }
}

fn check_options(message: &NewMessage<'_>) -> Result<(), Failure> {
    let timeouts = Duration::from_millis(1)..=REQUEST_TIMEOUT_MAX;
    Err(match message {
        NewMessage { delay: Some(_), target: Target::Topic | Target::Ephemeral, .. } => {
            misused("delay", "a topic")
        }
        NewMessage { priority: Some(_), target: Target::Topic | Target::Ephemeral, .. } => {
            misused("priority", "a topic")
        }
        NewMessage { once: Some(_), target: Target::Ephemeral, .. } => {
            misused("once", "an ephemeral message")
        }
        NewMessage { once: Some(_), timeout: Some(_), .. } => misused("once", "a request"),
        NewMessage { once: Some([]), .. } => invalid("the id of the option once is empty"),
        NewMessage { timeout: Some(timeout), .. } if !timeouts.contains(timeout) => invalid(&format!(
            "the timeout of a request is {timeout:?}: expected 1ms to {REQUEST_TIMEOUT_MAX:?}"
        )),
        NewMessage { timeout: Some(timeout), delay: Some(delay), .. } if delay >= timeout => {
            invalid(&format!("a request with the delay {delay:?} would time out after {timeout:?}"))
        }
        _ => return Ok(()),
    })
}

fn check_device(id: &str) -> Result<Box<str>, Failure> {
    if id.is_empty() || id.len() > NAME_BYTES_MAX || id.contains(char::is_control) {
        let id = crate::connections::truncate(id, NAME_BYTES_MAX);
        let expected = format!("expected 1 to {NAME_BYTES_MAX} bytes without control characters");
        return Err(invalid(&format!("invalid device id {id:?}: {expected}")));
    }
    Ok(id.into())
}

fn invalid(reason: &str) -> Failure {
    Failure::new("invalid", reason)
}

fn misused(option: &str, command: &str) -> Failure {
    Failure::new("invalid", format_args!("the option {option} does not apply to {command}"))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
