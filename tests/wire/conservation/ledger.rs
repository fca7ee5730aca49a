//! What the clients expect each queue, topic and consumer group to hold. It does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// Identifies a message. Its body carries the id through every protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub(super) u64);

impl Id {
    /// Returns the body. The padding fills journal segments, so that compaction runs too.
    pub(super) fn body(self) -> String {
        format!("msg~{}~{}~", self.0, "x".repeat((self.0 * 37 % 1500) as usize))
    }

    /// Finds the start of a body in any text.
    pub(super) fn find(text: &str) -> Self {
        let number = text.split_once("msg~").and_then(|(_, rest)| rest.split('~').next()?.parse().ok());
        Self(number.unwrap_or_else(|| panic!("not a message of this test: {text}")))
    }

    /// Returns the id of a delivery, which must contain the whole body.
    pub(super) fn of_delivery(text: &str) -> Self {
        let id = Self::find(text);
        assert!(text.contains(&id.body()), "the body of {id:?} has changed: {text}");
        id
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Queue,
    Jobs,
    Topic,
    /// The consumer group of the topic with the same name.
    Group,
}

/// An object that holds messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) kind: Kind,
    pub(super) name: String,
}

impl Place {
    pub(super) fn new(kind: Kind, name: &str) -> Self {
        Self { kind, name: name.to_owned() }
    }

    pub(super) fn is_topic(&self) -> bool {
        self.kind == Kind::Topic
    }

    pub(super) fn is_queue(&self) -> bool {
        matches!(self.kind, Kind::Queue | Kind::Jobs)
    }
}

/// Writes the place as an endpoint of a route.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", format!("{:?}", self.kind).to_lowercase(), self.name)
    }
}

/// Why messages pass from one place to another. A topic copies them, and a queue gives them up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Route,
    Binding,
    Group,
    /// The source has a short TTL and dead-letters to the target.
    Expiry,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) from: Place,
    pub(super) to: Place,
    pub(super) via: Via,
}

/// A length limit that drops the oldest message.
#[derive(Debug, Clone)]
pub(super) struct Limit {
    pub(super) length: usize,
    pub(super) dead_letters: Option<Place>,
}

/// The state that the server must reach once it has forwarded everything.
#[derive(Clone, Default)]
pub(super) struct Ledger {
    stored: BTreeMap<Place, VecDeque<Id>>,
    links: Vec<Link>,
    limits: BTreeMap<Place, Limit>,
    /// The number of messages that each place has discarded.
    discarded: BTreeMap<Place, usize>,
}

impl Ledger {
    /// Starts to track an empty place.
    pub(super) fn create(&mut self, place: &Place) {
        self.stored.insert(place.clone(), VecDeque::new());
    }

    pub(super) fn delete(&mut self, place: &Place) {
        self.stored.remove(place);
        self.limits.remove(place);
        self.links.retain(|link| link.from != *place && link.to != *place);
    }

    pub(super) fn places(&self) -> Vec<Place> {
        self.stored.keys().cloned().collect()
    }

    /// Returns the messages of a place, oldest first.
    pub(super) fn contents(&self, place: &Place) -> Vec<Id> {
        self.stored[place].iter().copied().collect()
    }

    /// Adopts the server's order of the same messages, which concurrent publishers leave open.
    pub(super) fn reorder(&mut self, place: &Place, ids: Vec<Id>) {
        self.stored.insert(place.clone(), ids.into());
    }

    /// Records that a message has arrived, and applies the links and limits on its way.
    pub(super) fn add(&mut self, place: &Place, id: Id) {
        let targets = self.targets(place);
        if place.is_topic() || targets.is_empty() {
            self.queue(place).push_back(id);
            self.enforce_limit(place);
        }
        targets.iter().for_each(|target| self.add(target, id));
    }

    /// Records that a consumer has settled a message.
    pub(super) fn settle(&mut self, place: &Place, id: Id) {
        let queue = self.queue(place);
        let index = queue.iter().position(|&stored| stored == id);
        queue.remove(index.unwrap_or_else(|| panic!("{place} delivered {id:?}, but should hold {queue:?}")));
    }

    /// Records that a message has left a place without reaching a consumer.
    pub(super) fn discard(&mut self, place: &Place, id: Id) {
        self.settle(place, id);
        *self.discarded.entry(place.clone()).or_default() += 1;
    }

    pub(super) fn discarded(&self, place: &Place) -> usize {
        self.discarded.get(place).copied().unwrap_or_default()
    }

    /// Moves the `count` oldest messages.
    pub(super) fn transfer(&mut self, from: &Place, to: &Place, count: usize) {
        let moved: Vec<Id> = self.queue(from).drain(..count).collect();
        moved.into_iter().for_each(|id| self.add(to, id));
    }

    pub(super) fn links(&self) -> &[Link] {
        &self.links
    }

    pub(super) fn link(&mut self, from: &Place, to: &Place, via: Via) {
        self.links.push(Link { from: from.clone(), to: to.clone(), via });
        if from.is_queue() {
            self.transfer(from, to, self.stored[from].len());
        }
    }

    pub(super) fn unlink(&mut self, link: &Link) {
        self.links.retain(|other| other != link);
    }

    /// Returns whether the outcome stays independent of timing with this link. A queue's route must not
    /// compete with another route or with a limit, and no message may reach a place on two paths.
    pub(super) fn can_link(&self, from: &Place, to: &Place) -> bool {
        if from.is_queue() && (self.forwards(from) || self.is_limited(from)) {
            return false;
        }
        let added = self.reach(to);
        let mut sources = self.stored.keys().map(|place| self.reach(place)).filter(|all| all.contains(from));
        sources.all(|reached| !added.iter().any(|place| reached.contains(place)))
    }

    /// Returns whether a place is a queue that passes its messages on.
    pub(super) fn forwards(&self, place: &Place) -> bool {
        place.is_queue() && !self.targets(place).is_empty()
    }

    /// Returns `place` and every place that its links lead to.
    pub(super) fn reach(&self, place: &Place) -> Vec<Place> {
        let beyond = self.targets(place).into_iter().flat_map(|target| self.reach(&target));
        std::iter::once(place.clone()).chain(beyond).collect()
    }

    pub(super) fn is_limited(&self, place: &Place) -> bool {
        self.limits.contains_key(place)
    }

    pub(super) fn is_full(&self, place: &Place) -> bool {
        self.limits.get(place).is_some_and(|limit| self.stored[place].len() >= limit.length)
    }

    pub(super) fn set_limit(&mut self, place: &Place, limit: Limit) {
        self.limits.insert(place.clone(), limit);
        self.enforce_limit(place);
    }

    pub(super) fn lift_limit(&mut self, place: &Place) {
        self.limits.remove(place);
    }

    fn enforce_limit(&mut self, place: &Place) {
        let Some(limit) = self.limits.get(place).cloned() else { return };
        let excess = self.stored[place].len().saturating_sub(limit.length);
        match &limit.dead_letters {
            Some(target) => self.transfer(place, target, excess),
            None => self.contents(place)[..excess].iter().for_each(|&id| self.discard(place, id)),
        }
    }

    fn targets(&self, place: &Place) -> Vec<Place> {
        self.links.iter().filter(|link| link.from == *place).map(|link| link.to.clone()).collect()
    }

    fn queue(&mut self, place: &Place) -> &mut VecDeque<Id> {
        self.stored.get_mut(place).unwrap_or_else(|| panic!("{place} is not in the ledger"))
    }
}
