//! The encoding of the requests channel: a struct is its fields in order, and an enum is a tag and its fields.
//!
//! Nodes of different releases talk to each other, so a change needs a new tag.

use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::Frame;

use super::call::{Call, Calls};
use super::message::{LostStarts, PublishResult, PublisherLogin, ToMirror, ToOwner, UserPages};
use crate::AMQ_TOPIC;
use crate::mirror::error::{self, intern};
use crate::mirror::wire::{Reader, Writer};
use crate::presence::{PresentUser, UserPage};
use crate::shared::{RemotePeer, UserQuery};
use crate::types::connection::{ConnectionCommand, ConnectionOptions};
use crate::types::cursor::Cursor;
use crate::types::definition::QueueProperties;
use crate::types::error::BrokerError;
use crate::types::event::ConnectionEvent;
use crate::types::external::ExternalPosition;
use crate::types::feed_event::FeedEvent;
use crate::types::group::{
    BlockedKeys, Distribution, GroupCounts, GroupInfo, GroupSpec, GroupStart, History, HistoryQuery,
    KeySource, MemberInfo, MemberState, Presence, Retry,
};
use crate::types::ids::{ConnectionId, ConsumerId, Offset, PoolId, RequestId, Seq, Token, TopicId};
use crate::types::job_report::JobReport;
use crate::types::message::{Dedup, Delivery, Envelope, Keys, Origin, Position, SharedEvent};
use crate::types::name::Name;
use crate::types::request::{
    Answer, CancelReason, Consume, Effect, Lease, Outcome, Publish, PublishKind, Published, QueueInfo, Reply,
    Settle,
};
use crate::types::retry_settings::RetrySettings;

/// With the flag for a topic, these exchanges stand for [`PublishKind::Ephemeral`] and [`PublishKind::Retained`].
const EPHEMERAL_EXCHANGE: &str = "amq.ephemeral";
const RETAIN_EXCHANGE: &str = "amq.retain";

pub(super) fn encode(id: ConnectionId, message: &impl Field) -> Bytes {
    let mut out = Writer::default();
    id.write(&mut out);
    message.write(&mut out);
    out.take()
}

/// Returns `None` if the message is malformed.
pub(super) fn decode<T: Field>(bytes: &Bytes) -> Option<(ConnectionId, T)> {
    Field::read(&mut Reader::new(bytes))
}

pub(super) trait Field: Sized {
    fn write(&self, out: &mut Writer);
    fn read(input: &mut Reader<'_>) -> Option<Self>;
}

/// Implements [`Field`] with one expression for each direction.
macro_rules! fields {
    ($($type:ty: |$value:ident, $out:ident| $write:expr, |$input:ident| $read:expr;)*) => {$(
        impl Field for $type {
            fn write(&self, $out: &mut Writer) {
                let $value = self;
                $write;
            }

            fn read($input: &mut Reader<'_>) -> Option<Self> {
                $read
            }
        }
    )*};
}

macro_rules! newtypes {
    ($($type:ident),*) => {
        fields! { $($type: |id, out| id.0.write(out), |input| Field::read(input).map($type);)* }
    };
}

macro_rules! structs {
    ($($type:ident { $($field:ident),* $(; $($omitted:ident: $default:expr),*)? })*) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Writer) {
                $(self.$field.write(out);)*
            }

            fn read(input: &mut Reader<'_>) -> Option<Self> {
                Some(Self { $($field: Field::read(input)?,)* $($($omitted: $default),*)? })
            }
        }
    )*};
}

/// Variants that match the pattern after `;` never occur on this channel, and are written as a malformed message.
macro_rules! enums {
    ($($type:ty {
        $($tag:literal $variant:ident $(($($item:ident),*))? $({$($field:ident),*})?),* $(; $other:pat)?
    })*) => {$(
        impl Field for $type {
            fn write(&self, out: &mut Writer) {
                match self {
                    $(Self::$variant $(($($item),*))? $({$($field),*})? => {
                        u8::write(&$tag, out);
                        $($($item.write(out);)*)?
                        $($($field.write(out);)*)?
                    })*
                    $($other => u8::MAX.write(out),)?
                }
            }

            fn read(input: &mut Reader<'_>) -> Option<Self> {
                match u8::read(input)? {
                    $($tag => {
                        $($(let $item = Field::read(input)?;)*)?
                        $($(let $field = Field::read(input)?;)*)?
                        Some(Self::$variant $(($($item),*))? $({$($field),*})?)
                    })*
                    _ => None,
                }
            }
        }
    )*};
}

fields! {
    u64: |number, out| out.number(*number), |input| input.number();
    u8: |number, out| u64::from(*number).write(out), |input| u64::read(input)?.try_into().ok();
    u32: |number, out| u64::from(*number).write(out), |input| u64::read(input)?.try_into().ok();
    usize: |number, out| (*number as u64).write(out), |input| u64::read(input)?.try_into().ok();
    i32: |number, out| number.cast_unsigned().write(out), |input| u32::read(input).map(u32::cast_signed);
    u128: |number, out| (*number as u64, (*number >> 64) as u64).write(out),
        |input| <(u64, u64)>::read(input).map(|(low, high)| (u128::from(high) << 64) | u128::from(low));
    [u8; 16]: |bytes, out| u128::from_le_bytes(*bytes).write(out), |input| u128::read(input).map(u128::to_le_bytes);
    bool: |flag, out| u8::from(*flag).write(out), |input| Some(u8::read(input)? != 0);
    String: |text, out| out.bytes(text.as_bytes()), |input| read_text(input).map(str::to_owned);
    &'static str: |text, out| out.bytes(text.as_bytes()), |input| read_text(input).map(intern);
    Name: |name, out| out.name(name), |input| input.name();
    Keys: |keys, out| write_list(keys, out), |input| Vec::read(input).map(Keys::from_vec);
    Frame: |frame, out| out.frame(frame), |input| input.frame();
    Envelope: |envelope, out| out.envelope(envelope, &Name::default()), |input| input.envelope(&Name::default());
    Cursor: |cursor, out| out.cursor(*cursor), |input| input.cursor();
    BrokerError: |cause, out| out.bytes(&error::encode(cause)), |input| error::decode(input.bytes()?);
    Box<GroupInfo>: |info, out| GroupInfo::write(info, out), |input| GroupInfo::read(input).map(Box::new);
}

newtypes!(ConnectionId, ConsumerId, Offset, PoolId, RequestId, Seq, Token, TopicId);

structs! {
    RemotePeer { vhost, user, label }
    UserQuery { after, limit }
    UserPage { users, total, next }
    PresentUser { user, name, connections, since_ms; info: None, pending_leaves: 0 }
    Presence { subscribers, members }
    PublisherLogin { principal, protocol, vhost, users_version }
    ExternalPosition { partition, offset }
    Dedup { key, content }
    Published { queues, offset, cursor, duplicate, routed; position: None }
    Consume { consumer, queue, prefetch, pool, exclusive, auto_ack, lease_ms, tokens, priority }
    Delivery { consumer, position, token, attempt, redelivered, envelope, frame, origin }
    Origin { vhost, name, id, seq }
    Settle { lease, outcome, answer; report: None, details: None }
    RetrySettings { attempts_max, schedule_ms, is_changed }
    Retry { attempts_max, base_ms, max_ms, jitter_percent }
    GroupInfo {
        spec, floor, settled_above, gaps, lag, unacked, waiting, paused, counts, members;
        filter: None, next_retry_ms: None, dead_letters: None, blocked: BlockedKeys::default(), is_start_lost: false
    }
    GroupCounts { lost, skipped, expired, dead_lettered, dropped, dropped_nested, damaged }
    MemberInfo { group, name, connection, consumer, label, user, since_ms, unacked, assigned, state }
    HistoryQuery { topic, from, before, until_ms, max }
    History { events, next; is_lost: false }
    // The only such reply describes a reply queue, which is declared without properties.
    QueueInfo {
        name, durable, exclusive, auto_delete, ready, unacked, bytes, consumers;
        properties: QueueProperties::default()
    }
}

enums! {
    ToOwner {
        0 Announce(peer), 1 Login { peer, principal, protocol, reference }, 2 Submit(calls),
        3 Command(command), 4 Received(bytes), 5 Written(bytes), 6 Close,
        7 LoginFailed { vhost, label, user, reason }, 8 Publishes(batch)
    }
    ToMirror {
        0 Opened(id), 1 Admitted, 2 Effects(effects, pages, lost), 3 Ended(error), 4 Deferred, 5 Time(now_ms),
        6 Results(results)
    }
    Call {
        0 Publish(publish), 1 Atomic(publishes), 2 Consume(consume),
        3 ConsumeGroup { consume, group, name, filter }, 4 Mailbox(consumer, prefix),
        5 Credit(consumer, prefetch), 6 Cancel(consumer), 7 Settle(settle), 8 Recover(consumer),
        9 DefineGroup(spec), 10 Group(topic, group), 11 History(query), 12 Presence(topic, users)
    }
    Effect { 0 Reply(id, result), 1 Delivery(delivery), 2 Cancelled { consumer, reason }, 3 Blocked(is_blocked); _ }
    Result<Reply, BrokerError> { 0 Ok(reply), 1 Err(error) }
    Reply {
        0 Done, 1 Published(published), 2 Atomic(published), 3 Queue(info), 4 Settled { count }, 5 Group(info),
        6 Presence(presence), 7 History(page);
        _
    }
    JobReport { 0 Result(json), 1 Error(error) }
    Answer { 0 None, 1 Cumulative, 2 Reply; Answer::Part }
    Lease { 0 Positions(consumer, positions), 1 Token(token) }
    Outcome {
        0 Ack, 1 Requeue { delay_ms }, 2 Reject, 3 Undeliverable, 4 Extend { lease_ms };
        Outcome::GiveUp(_) | Outcome::Release
    }
    Position { 0 Queue(seq), 1 Topic(topic, offset) }
    CancelReason { 0 QueueDeleted, 1 Interrupted }
    GroupStart { 0 Earliest, 1 Latest, 2 Offset(offset), 3 Time(time_ms), 4 After(cursor) }
    Distribution { 0 LoadBalance, 1 Sticky(source), 2 Filtered, 3 Ordered }
    KeySource { 0 RoutingKey, 1 Attribute(name), 2 Header(name) }
    MemberState { 0 Healthy, 1 Slow }
}

/// Takes the place of the tag of [`GroupStart`], so that a group without settings has the encoding of 0.1.4.
const RETRY_SETTINGS_FOLLOW: u8 = 100;

impl Field for GroupSpec {
    fn write(&self, out: &mut Writer) {
        let Self {
            topic,
            name,
            start,
            distribution,
            retry,
            retry_settings,
            dead_letter_topic,
            ttl_ms,
            lease_ms,
        } = self;
        topic.write(out);
        name.write(out);
        if !retry_settings.is_empty() {
            RETRY_SETTINGS_FOLLOW.write(out);
            retry_settings.write(out);
        }
        start.write(out);
        distribution.write(out);
        retry.write(out);
        dead_letter_topic.write(out);
        ttl_ms.write(out);
        lease_ms.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let (topic, name) = Field::read(input)?;
        let mut retry_settings = RetrySettings::default();
        let mut ahead = input.clone();
        if u8::read(&mut ahead)? == RETRY_SETTINGS_FOLLOW {
            *input = ahead;
            retry_settings = Field::read(input)?;
        }
        let ((start, distribution), retry) = Field::read(input)?;
        let ((dead_letter_topic, ttl_ms), lease_ms) = Field::read(input)?;
        Some(Self {
            topic,
            name,
            start,
            distribution,
            retry,
            retry_settings,
            dead_letter_topic,
            ttl_ms,
            lease_ms,
        })
    }
}

/// One message sets one option. Commands that a mirror does not support are written as a malformed message.
impl Field for ConnectionCommand {
    fn write(&self, out: &mut Writer) {
        match self.clone() {
            Self::Report(ConnectionEvent::ChannelOpened(channel)) => (0_u8, channel).write(out),
            Self::Report(ConnectionEvent::ChannelClosed(channel)) => (1_u8, channel).write(out),
            Self::Report(ConnectionEvent::ChannelFlow { channel, active }) => {
                (2_u8, (channel, active)).write(out);
            }
            Self::Report(ConnectionEvent::Failed(error)) => (3_u8, error).write(out),
            Self::Report(ConnectionEvent::Closing(reason)) => (4_u8, reason).write(out),
            Self::Configure(ConnectionOptions { safe_delivery_size: Some(size), .. }) => {
                (5_u8, (size.data_bytes, size.attribute_bytes)).write(out);
            }
            Self::Report(ConnectionEvent::EventSkipped { topic }) => (6_u8, topic).write(out),
            Self::Configure(ConnectionOptions::ACKS_ON_WRITE) => 7_u8.write(out),
            Self::Drain => 8_u8.write(out),
            Self::NodeLost => 9_u8.write(out),
            _ => u8::MAX.write(out),
        }
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(match u8::read(input)? {
            0 => Self::Report(ConnectionEvent::ChannelOpened(Field::read(input)?)),
            1 => Self::Report(ConnectionEvent::ChannelClosed(Field::read(input)?)),
            2 => {
                let (channel, active) = Field::read(input)?;
                Self::Report(ConnectionEvent::ChannelFlow { channel, active })
            }
            3 => Self::Report(ConnectionEvent::Failed(Field::read(input)?)),
            4 => Self::Report(ConnectionEvent::Closing(Field::read(input)?)),
            5 => Self::Configure(ConnectionOptions::safe_up_to(Field::read(input)?, Field::read(input)?)),
            6 => Self::Report(ConnectionEvent::EventSkipped { topic: Field::read(input)? }),
            7 => Self::Configure(ConnectionOptions::ACKS_ON_WRITE),
            8 => Self::Drain,
            9 => Self::NodeLost,
            _ => return None,
        })
    }
}

impl Field for Publish {
    fn write(&self, out: &mut Writer) {
        let exchange = match self.kind {
            PublishKind::Ephemeral => EPHEMERAL_EXCHANGE,
            PublishKind::Retained => RETAIN_EXCHANGE,
            _ => self.exchange.as_str(),
        };
        out.bytes(exchange.as_bytes());
        self.keys.write(out);
        let is_to_topic = !matches!(self.kind, PublishKind::Routed | PublishKind::Queue);
        (self.mandatory, (is_to_topic, self.kind == PublishKind::Queue)).write(out);
        // Release 0.1.4 does not know `Part`. The owner assumes it for every part of an atomic request.
        let answer = if self.answer == Answer::Part { Answer::None } else { self.answer };
        ((self.needs_queue, answer), (self.refuse_held, self.persistent)).write(out);
        ((self.priority, self.ttl_ms), (self.delay_ms, self.delay_by_exchange)).write(out);
        self.dedup.write(out);
        self.publisher.write(out);
        self.frame.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let mut exchange = Name::read(input)?;
        let (keys, mandatory) = Field::read(input)?;
        let kind = match <(bool, bool)>::read(input)? {
            (true, _) if exchange == EPHEMERAL_EXCHANGE => PublishKind::Ephemeral,
            (true, _) if exchange == RETAIN_EXCHANGE => PublishKind::Retained,
            (true, _) => PublishKind::Topic,
            (false, true) => PublishKind::Queue,
            (false, false) => PublishKind::Routed,
        };
        if matches!(kind, PublishKind::Ephemeral | PublishKind::Retained) {
            exchange = Name::from_static(AMQ_TOPIC);
        }
        Some(Self {
            exchange,
            keys,
            mandatory,
            kind,
            needs_queue: Field::read(input)?,
            answer: Field::read(input)?,
            refuse_held: Field::read(input)?,
            persistent: Field::read(input)?,
            priority: Field::read(input)?,
            ttl_ms: Field::read(input)?,
            delay_ms: Field::read(input)?,
            delay_by_exchange: Field::read(input)?,
            refuse_ignored: false,
            dedup: Field::read(input)?,
            publisher: Field::read(input)?,
            routed: None,
            frame: Field::read(input)?,
        })
    }
}

/// The position of each publish follows the reply. That list is empty if no publish went to an engine.
impl Field for PublishResult {
    fn write(&self, out: &mut Writer) {
        self.id.write(out);
        self.reply.write(out);
        let published = self.reply.iter().flatten().flat_map(Reply::published);
        let positions = published.map(|published| published.position);
        let uses_engine = positions.clone().any(|position| position.is_some());
        positions.filter(|_| uses_engine).collect::<Vec<_>>().write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let mut result = Self { id: Field::read(input)?, reply: Field::read(input)? };
        let published: &mut [Published] = match &mut result.reply {
            Some(Ok(Reply::Published(published))) => std::slice::from_mut(published),
            Some(Ok(Reply::Atomic(published))) => published,
            _ => &mut [],
        };
        for (published, position) in published.iter_mut().zip(Vec::<Option<ExternalPosition>>::read(input)?) {
            published.position = position;
        }
        Some(result)
    }
}

/// The reports of settlements follow the last call, each after its call's index.
impl Field for Calls {
    fn write(&self, out: &mut Writer) {
        self.0.write(out);
        for (index, (_, call)) in self.0.iter().enumerate() {
            if let Call::Settle(Settle { report: Some(report), .. }) = call {
                index.write(out);
                report.write(out);
            }
        }
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let mut calls = Vec::<(RequestId, Call)>::read(input)?;
        while !input.is_empty() {
            let (_, Call::Settle(settle)) = calls.get_mut(usize::read(input)?)? else { return None };
            settle.report = Some(JobReport::read(input)?);
        }
        Some(Self(calls))
    }
}

/// Each user's `info` follows the last page.
impl Field for UserPages {
    fn write(&self, out: &mut Writer) {
        self.0.write(out);
        for user in self.0.iter().flat_map(|page| &page.users) {
            out.bytes(user.info.as_deref().unwrap_or_default().as_bytes());
        }
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let mut pages = Vec::<UserPage>::read(input)?;
        for user in pages.iter_mut().flat_map(|page| &mut page.users) {
            let info = read_text(input)?;
            user.info = (!info.is_empty()).then(|| info.into());
        }
        Some(Self(pages))
    }
}

impl Field for LostStarts {
    fn write(&self, out: &mut Writer) {
        self.0.iter().for_each(|index| index.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let mut indexes = Vec::new();
        while !input.is_empty() {
            indexes.push(usize::read(input)?);
        }
        Some(Self(indexes))
    }
}

impl Field for SharedEvent {
    fn write(&self, out: &mut Writer) {
        self.topic.write(out);
        self.kept.write(out);
        self.cursor.write(out);
        self.envelope.write(out);
        self.frame.write(out);
        self.origin.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let ((topic, kept), cursor) = Field::read(input)?;
        let ((envelope, frame), origin) = Field::read(input)?;
        Some(Arc::new(FeedEvent::new(topic, kept, cursor, envelope, frame, origin)))
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut Writer) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some((A::read(input)?, B::read(input)?))
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut Writer) {
        write_list(self.as_slice(), out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        if bool::read(input)? { T::read(input).map(Some) } else { Some(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Writer) {
        write_list(self, out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        // The length is not trusted for an allocation.
        let mut items = Self::new();
        for _ in 0..usize::read(input)? {
            items.push(T::read(input)?);
        }
        Some(items)
    }
}

fn write_list<T: Field>(items: &[T], out: &mut Writer) {
    items.len().write(out);
    items.iter().for_each(|item| item.write(out));
}

fn read_text<'a>(input: &mut Reader<'a>) -> Option<&'a str> {
    str::from_utf8(input.bytes()?).ok()
}
