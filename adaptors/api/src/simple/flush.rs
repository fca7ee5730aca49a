//! Tells when a connection's subscriptions have received its own publishes.
//!
//! An event is in the subscriptions' rings before its publish is answered. The driver reads the rings after each
//! call of `Session::poll_work`, and starts with another subscription in each such round.

use framegate_broker::{Cursor, FeedItem};

pub(super) struct Flush {
    /// The cursor of the last publish.
    target: Cursor,
    /// Whether the current round has brought any item. It starts as `true`, so that one round always runs.
    has_items: bool,
    /// The rounds that have started since the last item up to the target.
    later_rounds: usize,
}

impl Flush {
    pub(super) fn new(target: Cursor) -> Self {
        Self { target, has_items: true, later_rounds: 0 }
    }

    pub(super) fn on_item(&mut self, item: &FeedItem) {
        self.has_items = true;
        if !matches!(item, FeedItem::Event(event) if event.cursor.position > self.target.position) {
            self.later_rounds = 0;
        }
    }

    /// Starts the next round, or returns `false` if the flush is complete. A busy topic never has a round without
    /// items, so it is also complete once each subscription has had the first turn and brought only later ones.
    pub(super) fn next_round(&mut self, subscriptions: usize) -> bool {
        self.later_rounds += 1;
        std::mem::take(&mut self.has_items) && self.later_rounds <= subscriptions + 1
    }
}
