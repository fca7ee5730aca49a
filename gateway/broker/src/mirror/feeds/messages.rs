//! The messages of the feeds channel.
//!
//! A mirror sends a sequence of [`Order`]s in JSON. The owner sends a sequence of [`Item`]s, of which only the
//! rare ones are JSON.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use framegate_storage::Lsn;
use serde::{Deserialize, Serialize};

use crate::feed::{From, Start};
use crate::mirror::wire::{Reader, Writer};
use crate::presence::{PresenceChange, PresenceEvent, PresentUser, UserPage};
use crate::types::feed_event::FeedEvent;
use crate::types::ids::{Offset, TopicId, WatchId};
use crate::types::message::{Origin, SharedEvent};
use crate::types::name::Name;

/// A message ends with the item that takes it to this size.
const MESSAGE_BYTES: usize = 256 * 1024;

const EVENT: u8 = 0;
const LIVE: u8 = 1;
const NOTICE: u8 = 2;
const SHARED: u8 = 3;

// The kinds of event.
const LIVE_ONLY: u8 = 0;
const RETAINED: u8 = 1;
const EPHEMERAL: u8 = 2;

/// A request of the mirror. Watches and remote subscriptions have the mirror's numbers.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Starts an upstream subscription, at the next event or `after` a cursor.
    Watch {
        watch: u32,
        vhost: String,
        patterns: Vec<String>,
        after: Option<String>,
        /// Always true. The owner does not read it.
        shares_events: bool,
    },
    Unwatch {
        watch: u32,
    },
    /// `principal` is JSON, so that the owner can compile each distinct one once.
    Join {
        #[serde(rename = "seat")]
        id: u64,
        watch: u32,
        principal: String,
        from: Position,
        /// Asks for a loss notice after a time. An owner of release 0.1.4 ignores it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        checks_time: bool,
    },
    Leave {
        #[serde(rename = "seat")]
        id: u64,
    },
    Page(PageOrder),
    /// Asks for the next presence events. A new watcher starts with the current lists.
    Presence {
        #[serde(rename = "seat")]
        id: u64,
        is_new: bool,
    },
}

/// A [`PageQuery`](crate::feed::PageQuery).
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PageOrder {
    #[serde(rename = "seat")]
    pub(super) id: u64,
    pub(super) after: u64,
    pub(super) reported_to: u64,
    pub(super) last_events_at: Option<u64>,
    pub(super) events_max: usize,
    pub(super) bytes_max: usize,
    /// Set if the user may not read every topic.
    pub(super) principal: Option<String>,
    /// Whether the plan of the previous page no longer applies.
    pub(super) is_new: bool,
    /// Asks for the retained messages after this name.
    pub(super) retained_after: Option<String>,
}

/// A [`From`]. The other starts are texts in `After` that no cursor has.
#[derive(Serialize, Deserialize)]
pub(super) enum Position {
    Latest,
    Earliest,
    After(String),
    Time(u64),
    Ago(u64),
    Last(u32),
    Offset(u64),
}

impl Position {
    const LAST_PER_TOPIC: &str = "last_per_topic";
    const OFFSET_PREFIX: &str = "offset:";

    pub(super) fn encode(from: &From) -> Self {
        match from {
            From::Latest => Self::Latest,
            From::Earliest => Self::Earliest,
            From::After(text) => Self::After(text.clone()),
            From::Time(time_ms) | From::CheckedTime(time_ms) => Self::Time(*time_ms),
            From::Ago(ms) => Self::Ago(*ms),
            From::Last(count) => Self::Last(*count),
            From::Offset(offset) => Self::Offset(offset.0),
            From::CheckedOffset(offset) => Self::After(format!("{}{}", Self::OFFSET_PREFIX, offset.0)),
            // The mirror's `Broker::subscribe` replaces the second with another start.
            From::LastPerTopic | From::LastPerTopicAfter(_) => Self::After(Self::LAST_PER_TOPIC.to_owned()),
        }
    }

    pub(super) fn decode(self) -> From {
        match self {
            Self::Latest => From::Latest,
            Self::Earliest => From::Earliest,
            Self::After(text) if text == Self::LAST_PER_TOPIC => From::LastPerTopic,
            Self::After(text) => match text.strip_prefix(Self::OFFSET_PREFIX).map(str::parse::<u64>) {
                Some(Ok(offset)) => From::CheckedOffset(Offset(offset)),
                _ => From::After(text),
            },
            Self::Time(time_ms) => From::Time(time_ms),
            Self::Ago(ms) => From::Ago(ms),
            Self::Last(count) => From::Last(count),
            Self::Offset(offset) => From::Offset(Offset(offset)),
        }
    }
}

/// A report of the owner. Errors are [encoded](crate::mirror::error), and cursors are text.
#[derive(Serialize, Deserialize)]
pub(super) enum Notice {
    /// The id and first position of each run of the log. It precedes every cursor of the channel.
    Runs(Vec<(u64, u64)>),
    /// The upstream subscription has started, and will send every event after `cursor`.
    Opened { watch: u32, cursor: String },
    /// The upstream subscription has ended or cannot start.
    Closed { watch: u32, error: Vec<u8> },
    /// Events up to `cursor` were lost.
    Lost { watch: u32, cursor: String },
    /// There has been no further event up to `cursor`, and earlier cursors are getting too old to resume from.
    Renewed { watch: u32, cursor: String },
    /// A client has removed events, which may precede this notice.
    Removed { vhost: String, topic: String, id: u32, runs: Vec<(u64, u64)> },
    #[serde(rename = "Seated")]
    Joined(Joined),
    /// A remote subscription could not start, or its page could not be read.
    Failed {
        #[serde(rename = "seat")]
        id: u64,
        error: Vec<u8>,
    },
    /// Completes a page, which consists of the preceding events.
    Page {
        #[serde(rename = "seat")]
        id: u64,
        complete_to: u64,
        trimmed_to: Option<u64>,
        reported_to: u64,
        retained_after: Option<String>,
    },
    Presence {
        #[serde(rename = "seat")]
        id: u64,
        events: Vec<Change>,
        /// The `info` of each user in `events`, in order.
        infos: Vec<Option<String>>,
    },
}

/// Where a subscription starts.
#[derive(Serialize, Deserialize)]
pub(super) struct Joined {
    #[serde(rename = "seat")]
    pub(super) id: u64,
    pub(super) generation: u64,
    pub(super) position: u64,
    pub(super) is_live: bool,
    pub(super) last_events_at: Option<u64>,
    pub(super) lost: Option<(Option<String>, String)>,
    pub(super) reported_to: u64,
}

impl Joined {
    /// Returns the start in a ring whose newest event is at `head`.
    pub(super) fn start(&self, head: Lsn) -> Start {
        let after = Lsn(self.position);
        match self.last_events_at {
            Some(at) => Start::LastEvents { after, at: Lsn(at) },
            None if self.is_live && head >= after => Start::Live,
            // A ring that is behind the owner's will still receive events from before the subscription.
            None => Start::After(after),
        }
    }
}

/// The name, display name, connections and start time of a [`PresentUser`].
type User = (String, Option<String>, u32, u64);

/// A [`PresenceEvent`], with its topic first.
#[derive(Serialize, Deserialize)]
pub(super) enum Change {
    Sync(String, Vec<User>, usize, Option<String>),
    Join(String, User),
    Leave(String, User),
}

impl Change {
    pub(super) fn encode(event: &PresenceEvent, infos: &mut Vec<Option<String>>) -> Self {
        let text = |name: &Option<Name>| name.as_ref().map(Name::to_string);
        let mut user = |user: &PresentUser| {
            infos.push(user.info.as_deref().map(str::to_owned));
            (user.user.to_string(), text(&user.name), user.connections, user.since_ms)
        };
        let topic = event.topic.to_string();
        match &event.change {
            PresenceChange::Sync(page) => {
                Self::Sync(topic, page.users.iter().map(user).collect(), page.total, text(&page.next))
            }
            PresenceChange::Join(joined) => Self::Join(topic, user(joined)),
            PresenceChange::Leave(left) => Self::Leave(topic, user(left)),
        }
    }

    pub(super) fn decode(self, infos: &mut impl Iterator<Item = Option<String>>) -> Option<PresenceEvent> {
        let optional = |text: Option<String>| Name::new(&text?).ok();
        let mut user = |(user, name, connections, since_ms): User| {
            let info = infos.next().flatten().map(Into::into);
            Some(PresentUser {
                user: Name::new(&user).ok()?,
                name: optional(name),
                info,
                connections,
                since_ms,
                pending_leaves: 0,
            })
        };
        let (topic, change) = match self {
            Self::Sync(topic, users, total, next) => {
                let users = users.into_iter().map(user).collect::<Option<_>>()?;
                (topic, PresenceChange::Sync(UserPage { users, total, next: optional(next) }))
            }
            Self::Join(topic, joined) => (topic, PresenceChange::Join(user(joined)?)),
            Self::Leave(topic, left) => (topic, PresenceChange::Leave(user(left)?)),
        };
        Some(PresenceEvent { topic: Name::new(&topic).ok()?, change })
    }
}

/// One part of the owner's output.
pub(super) enum Item {
    Event(SharedEvent),
    /// The preceding events are the next ones of an upstream subscription.
    Live(WatchId),
    /// The preceding event is the next one of every upstream subscription that has been opened on this channel and
    /// matches its topic, except for those in the ascending list.
    Shared {
        except: Vec<u32>,
    },
    Notice(Notice),
}

impl Item {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        match reader.number::<u8>()? {
            EVENT => read_event(reader).map(|event| Self::Event(Arc::new(event))),
            LIVE => reader.number().map(|watch| Self::Live(WatchId(watch))),
            SHARED => {
                let mut except = Vec::new();
                for _ in 0..reader.number::<u32>()? {
                    except.push(reader.number::<u32>()?);
                }
                Some(Self::Shared { except })
            }
            NOTICE => reader.json().map(Self::Notice),
            _ => None,
        }
    }
}

fn read_event(reader: &mut Reader<'_>) -> Option<FeedEvent> {
    let topic = reader.name()?;
    let vhost = reader.name()?;
    let cursor = reader.cursor()?;
    let kind = reader.number::<u8>()?;
    let id = reader.number()?;
    let seq = reader.number()?;
    let envelope = reader.envelope(&topic)?;
    let frame = reader.frame()?;
    let origin = Origin { vhost, name: topic.clone(), id, seq };
    let kept = (kind == RETAINED).then_some((TopicId(id), Offset(seq)));
    let event = FeedEvent::new(topic, kept, cursor, envelope, frame, origin);
    Some(if kind == EPHEMERAL { event.into_ephemeral() } else { event })
}

/// The messages that the owner has yet to send.
#[derive(Default)]
pub(super) struct Output {
    complete: VecDeque<Bytes>,
    open: Writer,
}

impl Output {
    pub(super) fn is_empty(&self) -> bool {
        self.complete.is_empty() && self.open.is_empty()
    }

    /// Returns whether there is enough for a message, so that no more should be read.
    pub(super) fn is_full(&self) -> bool {
        !self.complete.is_empty()
    }

    pub(super) fn take(&mut self) -> Bytes {
        self.complete.pop_front().unwrap_or_else(|| self.open.take())
    }

    pub(super) fn event(&mut self, event: &FeedEvent) {
        let FeedEvent { topic, kept, cursor, envelope, frame, origin, .. } = event;
        let writer = self.open.number(EVENT).name(topic).name(&origin.vhost).cursor(*cursor);
        let kind = match kept {
            Some(_) => RETAINED,
            None if event.is_ephemeral() => EPHEMERAL,
            None => LIVE_ONLY,
        };
        writer.number(kind).number(origin.id).number(origin.seq);
        writer.envelope(envelope, topic).frame(frame);
        self.end_item();
    }

    pub(super) fn live(&mut self, watch: u32) {
        self.open.number(LIVE).number(watch);
        self.end_item();
    }

    pub(super) fn shared(&mut self, except: &[u32]) {
        self.open.number(SHARED).number(except.len() as u64);
        for watch in except {
            self.open.number(*watch);
        }
        self.end_item();
    }

    pub(super) fn notice(&mut self, notice: &Notice) {
        self.open.number(NOTICE).json(notice);
        self.end_item();
    }

    fn end_item(&mut self) {
        if self.open.len() >= MESSAGE_BYTES {
            self.complete.push_back(self.open.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_positions_keep_the_encoding_of_release_0_1_4() {
        for (from, json) in [
            (From::Latest, r#""Latest""#),
            (From::Earliest, r#""Earliest""#),
            (From::After("a.0:10".to_owned()), r#"{"After":"a.0:10"}"#),
            (From::After("nonsense".to_owned()), r#"{"After":"nonsense"}"#),
            (From::Time(1), r#"{"Time":1}"#),
            (From::Ago(2), r#"{"Ago":2}"#),
            (From::Last(3), r#"{"Last":3}"#),
            (From::Offset(Offset(4)), r#"{"Offset":4}"#),
            (From::CheckedOffset(Offset(4)), r#"{"After":"offset:4"}"#),
            (From::LastPerTopic, r#"{"After":"last_per_topic"}"#),
        ] {
            let expected = format!(r#"{{"Join":{{"seat":1,"watch":2,"principal":"{{}}","from":{json}}}}}"#);
            let order = Order::Join {
                id: 1,
                watch: 2,
                principal: "{}".to_owned(),
                from: Position::encode(&from),
                checks_time: false,
            };
            assert_eq!(serde_json::to_string(&order).unwrap(), expected);
            let Order::Join { from: position, .. } = serde_json::from_str(&expected).unwrap() else {
                panic!("{json}")
            };
            assert_eq!(position.decode(), from);
        }
    }
}
