//! Recognises the copies of removed events.
//!
//! Most copies share the stored body of their event. Some have a body of their own, or none: a transient message, one
//! that a relocation has separated from its event, and what an earlier release has stored. Such a copy has the time and
//! the content of its event. It stays for as long as an event that is not removed has them too.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, HashSet};

use framegate_frame::Frame;
use framegate_storage::BodyRef;

use crate::record::SeqSet;
use crate::shard::command::BodyHashes;
use crate::state::TopicState;
use crate::types::ids::Seq;

/// The removed events of one topic.
pub(super) struct Originals<'a> {
    /// Whether the whole history goes. That includes the events that only their copies have outlived.
    is_all: bool,
    /// The times of the removed events of each length.
    times: HashMap<u32, HashSet<u64>>,
    /// The events that have such a time and length. A burst has many.
    events: HashMap<BodyRef, Event>,
    /// Whether all the `events` with a time and a hash are removed.
    contents: OnceCell<HashMap<(u64, u64), bool>>,
    hashes: &'a BodyHashes,
    unread: RefCell<HashSet<BodyRef>>,
}

struct Event {
    time_ms: u64,
    is_removed: bool,
}

impl<'a> Originals<'a> {
    /// Without `offsets`, the whole history is removed.
    pub(super) fn new(topic: &TopicState, offsets: Option<&SeqSet>, hashes: &'a BodyHashes) -> Self {
        let mut originals = Self {
            is_all: offsets.is_none(),
            times: HashMap::new(),
            events: HashMap::new(),
            contents: OnceCell::new(),
            hashes,
            unread: RefCell::default(),
        };
        let Some(offsets) = offsets else { return originals };
        for event in offsets.iter().filter_map(|offset| topic.entries.get(offset.0)) {
            let time_ms = event.time_ms;
            if originals.times.entry(event.len).or_default().insert(time_ms) {
                let later = topic.entries.iter_from(topic.since(time_ms));
                let simultaneous = later.take_while(|(_, other)| other.time_ms == time_ms);
                for (offset, other) in simultaneous.filter(|(_, other)| other.len == event.len) {
                    let is_removed = offsets.contains(Seq(offset));
                    originals.events.insert(other.body(), Event { time_ms, is_removed });
                }
            }
            originals.events.insert(event.body(), Event { time_ms, is_removed: true });
        }
        originals
    }

    /// Returns whether a message of this length can be a copy.
    pub(super) fn has_length(&self, len: u32) -> bool {
        self.is_all || self.times.contains_key(&len)
    }

    /// Returns whether a message with the topic's key is a copy. `frame` is set if the message is in memory.
    ///
    /// The answer is valid only if no body is [unread](Self::into_unread) afterwards.
    pub(super) fn match_copy(&self, body: BodyRef, frame: Option<&Frame>, time_ms: u64) -> bool {
        if self.is_all {
            return true;
        }
        if let Some(event) = self.events.get(&body) {
            return event.is_removed;
        }
        if !self.times.get(&body.len).is_some_and(|times| times.contains(&time_ms)) {
            return false;
        }
        let contents = self.contents.get_or_init(|| self.hash_events());
        let hash = frame.map(|frame| self.hashes.of_frame(frame)).or_else(|| self.hash_stored(body));
        hash.is_some_and(|hash| contents.get(&(time_ms, hash)) == Some(&true))
    }

    /// Returns the bodies whose hashes were needed and missing.
    pub(super) fn into_unread(self) -> Vec<BodyRef> {
        self.unread.into_inner().into_iter().collect()
    }

    fn hash_events(&self) -> HashMap<(u64, u64), bool> {
        let mut contents = HashMap::new();
        for (body, event) in &self.events {
            if let Some(hash) = self.hash_stored(*body) {
                *contents.entry((event.time_ms, hash)).or_insert(true) &= event.is_removed;
            }
        }
        contents
    }

    fn hash_stored(&self, body: BodyRef) -> Option<u64> {
        let known = self.hashes.stored.get(&body);
        if known.is_none() {
            self.unread.borrow_mut().insert(body);
        }
        *known?
    }
}
