//! Subscription requests.

use std::fmt;

use crate::types::cursor::Cursor;
use crate::types::feed_event::FeedEvent;
use crate::types::ids::Offset;
use crate::types::name::Name;

/// Where a subscription starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum From {
    /// At the next event published.
    Latest,
    /// At the oldest retained event.
    Earliest,
    /// After this cursor. If it is malformed, from another generation or past retention, the subscription
    /// starts at the earliest event with a loss notice.
    After(String),
    /// At the first event at or after this time, in Unix milliseconds.
    Time(u64),
    /// Like `Time`, but begins with a loss notice if events since then may be missing, as a cursor does.
    CheckedTime(u64),
    /// At the first event that is at most this many milliseconds old.
    Ago(u64),
    /// This many events before the end.
    Last(u32),
    /// At this offset, or silently at the oldest event if it was removed. Requires a single topic.
    Offset(Offset),
    /// Like `Offset`, but begins with a loss notice if the offset was removed or lies beyond the topic's end.
    CheckedOffset(Offset),
    /// At the newest retained event of each matching topic, in log order. Every later event follows, without a gap
    /// or a duplicate.
    ///
    /// Resuming from one of the subscription's cursors replays all events after that cursor, so it misses no
    /// topic's last event.
    ///
    /// The [retained messages](crate::Retain) of the matching names that have no stored event come first.
    /// Resuming from the cursor of such a message gives a loss notice, and the last values again.
    LastPerTopic,
    /// Resumes a `LastPerTopic` subscription after this cursor. If events were lost, the retained messages follow
    /// the loss notice.
    LastPerTopicAfter(Cursor),
}

impl From {
    /// Returns the cursor if this resumes a subscription to last values. Only those receive retained messages.
    pub(crate) fn last_values_cursor(&self) -> Option<Cursor> {
        match self {
            Self::LastPerTopicAfter(cursor) => Some(*cursor),
            Self::After(text) => text.parse::<Cursor>().ok().filter(|cursor| cursor.is_of_retained_message()),
            _ => None,
        }
    }

    /// Turns `Offset` and `Time` into their checked forms. Other starts are unchanged.
    #[must_use]
    pub fn with_loss_notice(self) -> Self {
        match self {
            Self::Offset(offset) => Self::CheckedOffset(offset),
            Self::Time(time_ms) => Self::CheckedTime(time_ms),
            from => from,
        }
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
