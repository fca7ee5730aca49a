//! The subscriptions of a session, and the options with which they deliver a message.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::{ConsumerId, Name, SessionSubscription};

use crate::topic::{self, Filter};

/// The byte of subscription options, and above it the Subscription Identifier or zero. This is what is stored.
#[derive(Clone, Copy)]
pub(super) struct Options(pub(super) u64);

impl Options {
    pub(super) fn new(options: u8, subscription_id: Option<u32>) -> Self {
        let live_only = if options & 3 == 0 { SessionSubscription::LIVE_ONLY } else { 0 };
        // Retain Handling applies only to the request.
        Self(u64::from(options & 0x0f) | live_only | (u64::from(subscription_id.unwrap_or(0)) << 8))
    }

    pub(super) fn qos(self) -> u8 {
        self.0 as u8 & 3
    }

    pub(super) fn no_local(self) -> bool {
        self.0 & SessionSubscription::NO_LOCAL != 0
    }
}

/// The combined options of the subscriptions that match a message.
#[derive(Default)]
pub(super) struct Selection {
    /// Whether any filter matches, even one that excludes the message.
    pub(super) is_matched: bool,
    /// The highest QoS, or `None` if the client does not receive the message.
    pub(super) qos: Option<u8>,
    pub(super) keeps_retain: bool,
    pub(super) subscription_ids: Vec<u32>,
}

impl Selection {
    fn add(&mut self, pattern: &str, key: &str, options: Options, is_own: bool) {
        self.is_matched = true;
        if !(topic::hides(pattern, key) || is_own && options.no_local()) {
            self.qos = self.qos.max(Some(options.qos()));
            self.keeps_retain |= options.0 & 8 != 0;
            self.subscription_ids.extend(Some((options.0 >> 8) as u32).filter(|id| *id != 0));
        }
    }
}

#[derive(Default)]
pub(super) struct Subscriptions {
    /// Sorted by pattern.
    exact: Vec<(Name, Options)>,
    /// Likewise.
    wildcards: Vec<(Name, Options)>,
    shared: BTreeMap<ConsumerId, (Filter, Options)>,
    no_local: u32,
    last_consumer: u32,
    /// The consumer of the session's own queue, once it has started.
    pub(super) consumer: Option<ConsumerId>,
}

/// The consumer of a session that has only QoS 0, which needs no acknowledgements.
pub(super) const AUTO_ACK: ConsumerId = ConsumerId(0);
pub(super) const MANUAL_ACK: ConsumerId = ConsumerId(1);

pub(super) fn to_stored(filter: &Filter, options: Options) -> SessionSubscription {
    SessionSubscription::new(filter.pattern.clone(), filter.group.clone(), options.0)
}

fn position(list: &[(Name, Options)], pattern: &str) -> Result<usize, usize> {
    list.binary_search_by(|(other, _)| other.as_str().cmp(pattern))
}

impl Subscriptions {
    pub(super) fn has_no_local(&self) -> bool {
        self.no_local > 0
    }

    /// Returns the number of the filters that are shared or have a wildcard.
    pub(super) fn wildcard_count(&self) -> usize {
        self.wildcards.len() + self.shared.len()
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = Filter> {
        let own = self.exact.iter().chain(&self.wildcards);
        let own = own.map(|(pattern, _)| Filter { group: Name::default(), pattern: pattern.clone() });
        own.chain(self.shared.values().map(|(filter, _)| filter.clone()))
    }

    pub(super) fn own(&self, pattern: &str) -> Option<Options> {
        let list = if topic::has_wildcard(pattern) { &self.wildcards } else { &self.exact };
        position(list, pattern).ok().map(|index| list[index].1)
    }

    pub(super) fn contains(&self, filter: &Filter) -> bool {
        if filter.group.is_empty() {
            self.own(&filter.pattern).is_some()
        } else {
            self.shared_consumer(filter).is_some()
        }
    }

    pub(super) fn shared_consumer(&self, filter: &Filter) -> Option<ConsumerId> {
        self.shared.iter().find(|(_, (other, _))| other == filter).map(|(consumer, _)| *consumer)
    }

    pub(super) fn next_consumer(&mut self) -> ConsumerId {
        self.last_consumer = self.last_consumer.wrapping_add(1).max(MANUAL_ACK.0 + 1);
        ConsumerId(self.last_consumer)
    }

    /// Adds or replaces a subscription. A shared one has a consumer.
    pub(super) fn insert(&mut self, filter: Filter, options: Options, consumer: Option<ConsumerId>) {
        if let Some(consumer) = consumer {
            self.shared.insert(consumer, (filter, options));
            return;
        }
        self.remove(&filter);
        self.no_local += u32::from(options.no_local());
        let list = if topic::has_wildcard(&filter.pattern) { &mut self.wildcards } else { &mut self.exact };
        let (Ok(index) | Err(index)) = position(list, &filter.pattern);
        list.insert(index, (filter.pattern, options));
    }

    pub(super) fn remove(&mut self, filter: &Filter) {
        let list = if topic::has_wildcard(&filter.pattern) { &mut self.wildcards } else { &mut self.exact };
        if !filter.group.is_empty() {
            self.shared.retain(|_, (other, _)| other != filter);
        } else if let Ok(index) = position(list, &filter.pattern) {
            self.no_local -= u32::from(list.remove(index).1.no_local());
        }
    }

    /// Matches a key for a consumer. A retained message belongs only to the subscription that found it.
    pub(super) fn select(
        &self,
        consumer: ConsumerId,
        key: &str,
        retained_for: Option<&Name>,
        is_own: bool,
    ) -> Selection {
        let mut selection = Selection::default();
        let mut add = |pattern: &str, options| selection.add(pattern, key, options, is_own);
        if let Some((filter, options)) = self.shared.get(&consumer) {
            if topic::matches(&filter.pattern, key) {
                add(&filter.pattern, *options);
            }
        } else if let Some(pattern) = retained_for {
            self.own(pattern).into_iter().for_each(|options| add(pattern, options));
        } else {
            position(&self.exact, key).into_iter().for_each(|index| add(key, self.exact[index].1));
            for (pattern, options) in
                self.wildcards.iter().filter(|(pattern, _)| topic::matches(pattern, key))
            {
                add(pattern, *options);
            }
        }
        selection
    }
}
