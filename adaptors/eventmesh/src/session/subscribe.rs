//! The subscriptions of a TCP connection.
//!
//! `CLUSTERING` joins the client's consumer group, and `BROADCASTING` opens a topic feed. Messages flow only
//! after `LISTEN_REQUEST`.

use std::collections::HashMap;

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Define, GroupSpec, Member, Name, Request, Subscribe, feed,
};

use super::dispatcher::describe;
use super::link::{Link, Pending};
use crate::codec::command::Command;
use crate::codec::topics::{Mode, TopicItem};
use crate::groups::group;
use crate::limits::{ACK_TIMEOUT_MS, SUBSCRIPTIONS_MAX};

struct Subscription {
    item: TopicItem,
    /// The number of broker replies that are still expected.
    outstanding: u8,
    /// The pending request that created the subscription.
    request: Option<u64>,
    /// The permission or limit that prevented creating the group, which is reported if the group does not exist.
    refusal: Option<String>,
    /// Whether a later request also asked for it, so that it outlives a failure of the first.
    is_shared: bool,
}

/// A `SUBSCRIBE_REQUEST` that waits for the broker.
struct PendingRequest {
    seq: String,
    /// The number of its subscriptions that are still starting.
    remaining: usize,
    /// The subscriptions that have started, which are cancelled if another one fails.
    started: Vec<ConsumerId>,
    error: Option<String>,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    group: String,
    /// The maximum number of unacknowledged pushes per subscription.
    window: u32,
    by_consumer: HashMap<ConsumerId, Subscription>,
    requests: HashMap<u64, PendingRequest>,
    last_request: u64,
    /// The last consumer id that was assigned. Id 0 is reserved for the reply queue.
    last_consumer: u32,
    is_listening: bool,
}

impl Subscriptions {
    pub(super) fn new(group: &str, window: u32) -> Self {
        Self { group: group.to_owned(), window, ..Self::default() }
    }

    pub(super) fn push_command(&self, consumer: ConsumerId) -> Option<Command> {
        self.by_consumer.get(&consumer).map(|subscription| subscription.item.push)
    }

    /// Removes a subscription that the broker has cancelled.
    pub(super) fn remove(&mut self, consumer: ConsumerId) {
        self.by_consumer.remove(&consumer);
    }

    /// Subscribes to `items`. The response is sent once the broker has replied for all of them. If one
    /// fails, the request adds no subscription.
    pub(super) fn subscribe(
        &mut self,
        seq: &str,
        items: Vec<TopicItem>,
        link: &mut Link,
        out: &mut Outbound,
    ) -> Result<(), String> {
        if items.is_empty() {
            return Err("topicList: is empty".to_owned());
        }
        let total = self.by_consumer.len() + items.len();
        if total > SUBSCRIPTIONS_MAX {
            return Err(format!("{total} subscriptions exceed the limit of {SUBSCRIPTIONS_MAX}"));
        }
        let groups: Vec<GroupSpec> = Name::declared(&self.group)
            .and_then(|name| items.iter().map(|item| group(&item.topic, name.clone())).collect())
            .map_err(|error| error.to_string())?;
        self.last_request += 1;
        let mut remaining = 0;
        for (item, group) in items.into_iter().zip(groups) {
            let mut current = self.by_consumer.values_mut();
            // Subscribing again can only change the push command.
            if let Some(existing) =
                current.find(|other| other.item.topic == item.topic && other.item.mode == item.mode)
            {
                existing.item = item;
                existing.is_shared |= existing.request != Some(self.last_request);
            } else {
                remaining += 1;
                self.start(item, group, link, out);
            }
        }
        if remaining == 0 {
            link.respond(Command::SubscribeResponse, seq, None, out);
        } else {
            self.requests.insert(
                self.last_request,
                PendingRequest { seq: seq.to_owned(), remaining, started: Vec::new(), error: None },
            );
        }
        Ok(())
    }

    fn start(&mut self, item: TopicItem, group: GroupSpec, link: &mut Link, out: &mut Outbound) {
        self.last_consumer += 1;
        let consumer = ConsumerId(self.last_consumer);
        let topic = item.topic.clone();
        let outstanding = if item.mode == Mode::Broadcasting {
            out.subscribe.push((consumer, Subscribe { patterns: vec![topic], from: feed::From::Latest }));
            1
        } else {
            let member = Member::of(group.name.clone());
            let prefetch = Some(if self.is_listening { self.window } else { 0 });
            let consume =
                Consume { prefetch, lease_ms: Some(ACK_TIMEOUT_MS), ..Consume::new(consumer, topic) };
            link.submit_tracked(Pending::Subscribe(consumer), Request::Define(Define::Group(group)), out);
            link.submit_tracked(Pending::Subscribe(consumer), Request::ConsumeGroup(consume, member), out);
            2
        };
        self.by_consumer.insert(
            consumer,
            Subscription {
                item,
                outstanding,
                request: Some(self.last_request),
                refusal: None,
                is_shared: false,
            },
        );
    }

    /// Handles a broker reply for a subscription that is starting. Only the last reply determines the result,
    /// so the subscription can join an existing group even if redefining that group fails.
    pub(super) fn on_reply(
        &mut self,
        consumer: ConsumerId,
        error: Option<BrokerError>,
        link: &mut Link,
        out: &mut Outbound,
    ) {
        let Some(subscription) = self.by_consumer.get_mut(&consumer) else { return };
        subscription.outstanding = subscription.outstanding.saturating_sub(1);
        if subscription.outstanding > 0 {
            subscription.refusal = error
                .as_ref()
                .filter(|error| matches!(error, BrokerError::Forbidden { .. } | BrokerError::Limit { .. }))
                .map(describe);
            return;
        }
        let error = error.map(|error| match (&error, subscription.refusal.take()) {
            (BrokerError::NotFound { .. }, Some(refusal)) => refusal,
            _ => describe(&error),
        });
        let request = subscription.request.take();
        if error.is_some() {
            self.remove(consumer);
        } else if let Some(pending) = request.and_then(|id| self.requests.get_mut(&id)) {
            pending.started.push(consumer);
        }
        if let Some(id) = request {
            self.finish_item(id, error, link, out);
        }
    }

    fn finish_item(&mut self, id: u64, error: Option<String>, link: &mut Link, out: &mut Outbound) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        request.remaining -= 1;
        request.error = request.error.take().or(error);
        if request.remaining > 0 {
            return;
        }
        let Some(request) = self.requests.remove(&id) else { return };
        link.respond(Command::SubscribeResponse, &request.seq, request.error.as_deref(), out);
        if request.error.is_none() {
            return;
        }
        for consumer in request.started {
            if self.by_consumer.get(&consumer).is_some_and(|subscription| subscription.is_shared) {
                continue;
            }
            if let Some(subscription) = self.by_consumer.remove(&consumer) {
                cancel(consumer, &subscription.item, link, out);
            }
        }
    }

    /// Starts delivery on all subscriptions.
    pub(super) fn listen(&mut self, link: &mut Link, out: &mut Outbound) {
        if std::mem::replace(&mut self.is_listening, true) {
            return;
        }
        for (&consumer, subscription) in &self.by_consumer {
            let credit = Credit::Consumer(consumer, Some(self.window));
            match subscription.item.mode {
                Mode::Clustering => link.submit(Request::Credit(credit), out),
                Mode::Broadcasting => out.resume_feed.push(consumer),
            }
        }
    }

    /// Cancels the subscriptions to the topics in `items`, or all of them if it is empty.
    pub(super) fn unsubscribe(&mut self, items: &[TopicItem], link: &mut Link, out: &mut Outbound) {
        let is_selected = |topic: &Name| items.is_empty() || items.iter().any(|item| item.topic == *topic);
        let removed: Vec<_> =
            self.by_consumer.extract_if(|_, subscription| is_selected(&subscription.item.topic)).collect();
        for (consumer, subscription) in removed {
            // A subscribe request that is still pending needs its response.
            if let Some(id) = subscription.request {
                self.finish_item(id, None, link, out);
            }
            cancel(consumer, &subscription.item, link, out);
        }
    }
}

fn cancel(consumer: ConsumerId, item: &TopicItem, link: &mut Link, out: &mut Outbound) {
    match item.mode {
        Mode::Clustering => link.submit(Request::Cancel(consumer), out),
        Mode::Broadcasting => out.unsubscribe.push(consumer),
    }
}
