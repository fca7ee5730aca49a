//! Subscription requests.

use std::fmt;

use crate::types::cursor::Cursor;
use crate::types::feed_event::FeedEvent;
use crate::types::ids::Offset;
use crate::types::name::Name;

/// The text that stands for [`From::last_per_topic`]. No cursor has this form.
const LAST_PER_TOPIC: &str = "last_per_topic";
/// Precedes the cursor in the text that [`From::resumed_at`] returns. No cursor has this form.
const LAST_PER_TOPIC_PREFIX: &str = "last_per_topic:";
/// Precedes the offset in the text that [`From::with_loss_notice`] returns. No cursor has this form.
const OFFSET_PREFIX: &str = "offset:";

/// Where a subscription starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum From {
    /// At the next event published.
    Latest,
    /// At the oldest retained event.
    Earliest,
    /// After this cursor. If it is malformed, from another generation or past retention, the subscription
    /// starts at the earliest event with a loss notice. The text `last_per_topic` is reserved for
    /// [`From::last_per_topic`], and `offset:N` for [`From::with_loss_notice`].
    After(String),
    /// At the first event at or after this time, in Unix milliseconds.
    Time(u64),
    /// At the first event that is at most this many milliseconds old.
    Ago(u64),
    /// This many events before the end.
    Last(u32),
    /// At this offset, or silently at the oldest event if it was removed. Requires a single topic.
    Offset(Offset),
}

impl From {
    /// Starts with the newest retained event of each matching topic, in log order. Every later event follows,
    /// without a gap or a duplicate.
    ///
    /// Resuming from one of the subscription's cursors replays all events after that cursor, so it misses no
    /// topic's last event.
    ///
    /// The [retained messages](crate::Retain) of the matching names that have no stored event come first.
    /// Resuming from the cursor of such a message gives a loss notice, and the last values again.
    #[must_use]
    pub fn last_per_topic() -> Self {
        Self::After(LAST_PER_TOPIC.to_owned())
    }

    /// Returns whether this is [`last_per_topic`](Self::last_per_topic).
    #[must_use]
    pub fn is_last_per_topic(&self) -> bool {
        matches!(self, Self::After(text) if text == LAST_PER_TOPIC)
    }

    /// Returns the start for a subscriber that began at `self` and reconnects at `position`. If a subscriber to last
    /// values has lost events, it receives the retained messages again after the loss notice.
    #[must_use]
    pub fn resumed_at(&self, position: Self) -> Self {
        match position {
            Self::After(text) if self.is_last_per_topic() && text.parse::<Cursor>().is_ok() => {
                Self::After(format!("{LAST_PER_TOPIC_PREFIX}{text}"))
            }
            position => position,
        }
    }

    /// Returns the cursor if this resumes a subscription to last values. Only those receive retained messages.
    pub(crate) fn last_values_cursor(&self) -> Option<Cursor> {
        let Self::After(text) = self else { return None };
        match text.strip_prefix(LAST_PER_TOPIC_PREFIX) {
            Some(cursor) => cursor.parse().ok(),
            None => text.parse::<Cursor>().ok().filter(|cursor| cursor.is_of_retained_message()),
        }
    }

    /// Makes a start at a removed offset begin with a loss notice, as a cursor does. Other starts are unchanged.
    #[must_use]
    pub fn with_loss_notice(self) -> Self {
        match self {
            Self::Offset(offset) => Self::After(format!("{OFFSET_PREFIX}{}", offset.0)),
            from => from,
        }
    }

    /// Returns the offset of a start that [`with_loss_notice`](Self::with_loss_notice) has changed.
    pub(crate) fn checked_offset(&self) -> Option<u64> {
        let Self::After(text) = self else { return None };
        text.strip_prefix(OFFSET_PREFIX)?.parse().ok()
    }
}

/// A request to subscribe to topics.
#[derive(Debug, Clone)]
pub struct Subscribe {
    /// Between 1 and 100 topic names or patterns. Topics named without wildcards are created if missing.
    pub patterns: Vec<Name>,
    /// Where to start.
    pub from: From,
}

impl Subscribe {
    /// Creates a request for the given topic names or patterns.
    #[must_use]
    pub fn new(patterns: impl IntoIterator<Item = Name>, from: From) -> Self {
        Self { patterns: patterns.into_iter().collect(), from }
    }
}

/// Selects the events that [`From::Last`] counts.
pub struct StartFilter(pub Box<dyn Fn(&FeedEvent) -> bool + Send + Sync>);

impl fmt::Debug for StartFilter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("StartFilter")
    }
}
