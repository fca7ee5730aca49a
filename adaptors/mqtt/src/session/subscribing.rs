//! Handles `SUBSCRIBE` and `UNSUBSCRIBE`, and starts the consumers that the subscriptions need.

use std::collections::BTreeMap;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::broker::{
    BrokerError, Consume, ConsumerId, Name, Principal, Reply, Request, RequestId, SessionRequest,
    SessionSubscription,
};

use super::inflight::POOL;
use super::subscriptions::{AUTO_ACK, MANUAL_ACK, Options, to_stored};
use super::{MqttSession, State, request};
use crate::codec::{Fault, reason};
use crate::topic::{self, Filter};

/// Every delivery is compared with each of these.
const WILDCARDS_MAX: usize = 1024;
/// Another member receives what one has not acknowledged, so a shared subscription cannot promise QoS 2.
const SHARED_QOS_MAX: u8 = 1;
/// No Local and Retain As Published.
const BRIDGE_OPTIONS: u8 = 0x0c;

/// A `SUBSCRIBE` or an `UNSUBSCRIBE` that waits for the broker.
#[derive(Default)]
pub(super) struct Change {
    packet_id: u16,
    is_subscribe: bool,
    /// The reason code of each filter.
    codes: Vec<u8>,
    /// The first refusal.
    problem: Option<String>,
    /// The accepted filters, each with its consumer if it is shared.
    filters: BTreeMap<Filter, (Options, Option<ConsumerId>)>,
    /// The patterns below `$SYS` whose values follow the `SUBACK`.
    system_patterns: Vec<Name>,
    replies_due: usize,
    /// Whether the change can alter the QoS of a message that is in flight.
    affects_qos: bool,
    /// Whether the broker has answered the change itself, and accepted it.
    is_accepted: Option<bool>,
}

impl Change {
    fn refuse(&mut self, fault: Fault) {
        self.codes.push(fault.code);
        self.problem.get_or_insert(fault.message);
    }
}

impl MqttSession {
    pub(super) fn subscribe(
        &mut self,
        packet_id: u16,
        subscription_id: Option<u32>,
        filters: Vec<(&str, u8)>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        filters.iter().try_for_each(|(text, _)| self.check_syntax(text))?;
        let mut change = Change { packet_id, is_subscribe: true, ..Change::default() };
        let mut requests = Vec::new();
        let mut consumers = Vec::new();
        let mut wildcards = self.subscriptions.wildcard_count();
        for (text, byte) in filters {
            let filter = match Filter::parse(text).and_then(|filter| self.authorize(filter, text, out)) {
                Ok(filter) => filter,
                Err(fault) => {
                    change.refuse(fault);
                    continue;
                }
            };
            let is_shared = !filter.group.is_empty();
            let earlier = change.filters.get(&filter).copied();
            let qos = if is_shared { SHARED_QOS_MAX.min(byte & 3) } else { byte & 3 };
            let implied = if self.is_bridge && !is_shared { BRIDGE_OPTIONS } else { 0 };
            let options = Options::new((byte & !3) | implied | qos, subscription_id);
            if is_shared && options.no_local() {
                return Err(Fault::invalid(
                    reason::PROTOCOL_ERROR,
                    "shared subscription",
                    text,
                    "has No Local",
                ));
            }
            let is_new = earlier.is_none() && !self.subscriptions.contains(&filter);
            if is_new && (is_shared || topic::has_wildcard(&filter.pattern)) {
                if wildcards >= WILDCARDS_MAX {
                    let problem = "exceeds the limit of 1024 shared and wildcard subscriptions";
                    change.refuse(Fault::invalid(reason::QUOTA_EXCEEDED, "topic filter", text, problem));
                    continue;
                }
                wildcards += 1;
            }

            let mut stored = to_stored(&filter, options);
            stored.wants_retained = matches!((byte >> 4, is_new), (0, _) | (1, true));
            let consumer = if is_shared && is_new {
                let consumer = self.subscriptions.next_consumer();
                consumers.push((consumer, stored.clone()));
                Some(consumer)
            } else if is_shared {
                earlier.and_then(|(_, consumer)| consumer).or(self.subscriptions.shared_consumer(&filter))
            } else {
                let earlier = self.subscriptions.own(&filter.pattern);
                change.affects_qos |= earlier.map_or(qos > 0, |earlier| earlier.0 != options.0);
                self.consume_own(qos > 0, out);
                if self.watch_system_topics(&filter.pattern, out) && stored.wants_retained {
                    change.system_patterns.push(filter.pattern.clone());
                }
                None
            };
            requests.push(stored);
            change.filters.insert(filter, (options, consumer));
            change.codes.push(qos);
        }

        change.replies_due = 1 + consumers.len();
        if change.affects_qos {
            self.store_sent_qos(out);
        }
        out.session(request::CHANGE, SessionRequest::Subscribe(requests));
        for (consumer, shared) in consumers {
            self.consume(request::CHANGE, consumer, Some(shared), out);
        }
        self.state = State::Changing(Box::new(change));
        Ok(())
    }

    /// Before 5.0, a malformed filter closes the connection (MQTT-4.8.0-1). 5.0 has a reason code for it.
    fn check_syntax(&self, filter: &str) -> Result<(), Fault> {
        if self.writer.is_v5() { Ok(()) } else { topic::check_filter(filter) }
    }

    /// Returns the rights of a user who may not read everything. A topic's being public does not open its shared
    /// subscriptions, whose members take messages from each other.
    pub(super) fn restrictions(&self, is_shared: bool) -> Option<&Principal> {
        self.restricted.as_ref().map(|user| if is_shared { user.own_rights() } else { user })
    }

    /// The broker checks this too, but it would refuse all filters of the packet.
    fn authorize(&self, filter: Filter, text: &str, out: &Outbound) -> Result<Filter, Fault> {
        if let Some(user) = self.restrictions(!filter.group.is_empty())
            && let Err(error) = user.check_subscription(&filter.pattern, &self.vhost)
        {
            out.report_refusal(&error);
            let problem = format!("is refused for user '{}': no read permission", user.name());
            return Err(Fault::invalid(reason::NOT_AUTHORIZED, "topic filter", text, &problem));
        }
        Ok(filter)
    }

    pub(super) fn unsubscribe(
        &mut self,
        packet_id: u16,
        filters: Vec<&str>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        filters.iter().try_for_each(|text| self.check_syntax(text))?;
        let mut change = Change { packet_id, replies_due: 1, ..Change::default() };
        for text in filters {
            match Filter::parse(text) {
                Ok(filter)
                    if self.subscriptions.contains(&filter) && !change.filters.contains_key(&filter) =>
                {
                    if let Some(consumer) = self.subscriptions.shared_consumer(&filter) {
                        out.request(request::IGNORED, Request::Cancel(consumer));
                    }
                    change.affects_qos |= filter.group.is_empty();
                    change.filters.insert(filter, (Options(0), None));
                    change.codes.push(reason::SUCCESS);
                }
                Ok(_) => change.codes.push(reason::NO_SUBSCRIPTION),
                Err(fault) => change.refuse(fault),
            }
        }
        let ended = change.filters.keys().map(|filter| to_stored(filter, Options(0))).collect();
        if change.affects_qos {
            self.store_sent_qos(out);
        }
        out.session(request::CHANGE, SessionRequest::Unsubscribe(ended));
        self.state = State::Changing(Box::new(change));
        Ok(())
    }

    /// Handles the reply to the change, or to the start of one of its consumers.
    pub(super) fn continue_change(
        &mut self,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        // The messages that were sent while the change was in progress still had the old QoS.
        if matches!(&self.state, State::Changing(change) if change.affects_qos && change.is_accepted.is_none())
        {
            self.store_sent_qos(out);
        }
        let State::Changing(change) = &mut self.state else { return Ok(()) };
        match (change.is_accepted, result) {
            (None, Ok(_)) => {
                change.is_accepted = Some(true);
                for (filter, (options, consumer)) in std::mem::take(&mut change.filters) {
                    match change.is_subscribe {
                        true => self.subscriptions.insert(filter, options, consumer),
                        false => self.subscriptions.remove(&filter),
                    }
                }
            }
            (None, Err(error @ (BrokerError::Limit { .. } | BrokerError::Forbidden { .. }))) => {
                let fault = Fault::from(error);
                change
                    .codes
                    .iter_mut()
                    .filter(|code| **code < reason::UNSPECIFIED)
                    .for_each(|code| *code = fault.code);
                change.is_accepted = Some(false);
                change.problem = Some(fault.message);
            }
            (None | Some(true), Err(error)) => return Err(error.into()),
            (Some(_), _) => {}
        }
        change.replies_due -= 1;
        if change.replies_due == 0 {
            let problem = change.problem.as_deref().inspect(|problem| out.log_error(problem));
            match change.is_subscribe {
                true => {
                    self.writer.subscribed(out, change.packet_id, &change.codes, problem.unwrap_or_default());
                }
                false => self.writer.unsubscribed(out, change.packet_id, &change.codes),
            }
            for pattern in std::mem::take(&mut change.system_patterns) {
                self.send_system_topics(Some(&pattern), out);
            }
            self.state = State::Connected;
        }
        Ok(())
    }

    /// Restores the subscriptions of a stored session, and starts to receive what has waited for it.
    pub(super) fn resume(&mut self, subscriptions: Vec<SessionSubscription>, out: &mut Outbound) {
        // Whatever its QoS is now, the session may have to repeat the messages of a subscription that has ended.
        self.consume_own(true, out);
        for stored in subscriptions {
            self.watch_system_topics(&stored.pattern, out);
            let filter = Filter { group: stored.group.clone(), pattern: stored.pattern.clone() };
            let consumer = (!filter.group.is_empty()).then(|| self.subscriptions.next_consumer());
            self.subscriptions.insert(filter, Options(stored.options), consumer);
            if let Some(consumer) = consumer {
                self.consume(request::ESSENTIAL, consumer, Some(stored), out);
            }
        }
    }

    /// Starts the consumer of the session's queue, or replaces one that cannot acknowledge.
    fn consume_own(&mut self, needs_acks: bool, out: &mut Outbound) {
        let current = self.subscriptions.consumer;
        let wanted = if needs_acks { MANUAL_ACK } else { AUTO_ACK };
        if current != Some(wanted) && current != Some(MANUAL_ACK) {
            if let Some(current) = current {
                out.request(request::IGNORED, Request::Cancel(current));
            }
            self.subscriptions.consumer = Some(wanted);
            self.consume(request::ESSENTIAL, wanted, None, out);
        }
    }

    fn consume(
        &mut self,
        id: RequestId,
        consumer: ConsumerId,
        shared: Option<SessionSubscription>,
        out: &mut Outbound,
    ) {
        let auto_ack = consumer == AUTO_ACK;
        if auto_ack {
            // QoS 0 promises no delivery, so a client that has vanished need not delay a takeover or a stop.
            out.set_at_most_once();
        } else {
            self.inflight.update_credit(out);
        }
        let consume = Consume {
            auto_ack,
            pool: (!auto_ack).then_some(POOL),
            ..Consume::new(consumer, Name::default())
        };
        out.session(id, SessionRequest::Consume(consume, shared));
    }
}
