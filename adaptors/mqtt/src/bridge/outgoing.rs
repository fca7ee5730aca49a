//! Sends the backlog of a route to the remote broker, and removes each message once that has acknowledged it.

use std::collections::BTreeSet;
use std::time::Duration;

use framegate_adaptor_api::broker::{BrokerError, Delivery, Name, Seq};
use framegate_adaptor_api::bytes::BytesMut;
use framegate_adaptor_api::tokio::time::sleep;
use framegate_adaptor_api::{Egress, tokio};

use super::client::{Answer, Client};
use super::limits::{BRIDGE_INFLIGHT_MAX, BRIDGE_RETRY_DELAY_MAX};
use super::link::{Member, is_running};
use super::local::Local;
use super::retained::{self, RetainFlags};
use super::{Host, Route, replay};
use crate::adaptor::{self, Head};
use crate::codec::client::{Publication, Verdict};
use crate::topic;

const FETCH_WAIT_MS: u64 = 5000;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Why a route has stopped sending.
enum Failure {
    /// The link tells its routes the reason.
    Closed,
    Remote(String),
    Local(String),
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        Self::Local(error.to_string())
    }
}

/// A message of the local topic `key`.
struct Item<'a> {
    key: &'a str,
    message: Egress<'a>,
    retain: bool,
    /// Whether a refusal must not lose it. QoS 0 promises nothing, and a copied retained message stays in its topic.
    must_keep: bool,
}

/// A message that has been handed to the connection, or left out.
enum Receipt {
    /// The message came from the remote broker, or the route does not cover it.
    Excluded,
    Unsendable(String),
    /// With QoS 0, there is no answer.
    Sent(Option<Answer>),
}

/// What becomes of a message after an attempt.
enum Fate {
    Settled,
    Repeated,
    /// It can never cross, for this reason.
    Refused(String),
}

/// The size of the next batch. It is 1 after a failure, which singles out a message that causes failures, and
/// then doubles, which repeats few messages if the broker limits their rate.
#[derive(Clone, Copy)]
struct Window(u16);

impl Window {
    const FULL: Self = Self(BRIDGE_INFLIGHT_MAX);

    fn is_probing(self) -> bool {
        self.0 == 1
    }

    fn adjust(&mut self, has_failed: bool) {
        self.0 = if has_failed { 1 } else { self.0.saturating_mul(2) };
    }
}

/// The progress of copying the retained messages that are older than the backlog.
struct RetainedCopy {
    /// The backlog has the messages from this time on.
    until_ms: Option<u64>,
    after: Name,
    window: Window,
}

impl RetainedCopy {
    fn new() -> Self {
        Self { until_ms: None, after: Name::default(), window: Window::FULL }
    }
}

/// Returns once a deleted route has sent its backlog.
pub(super) async fn run(host: &Host, route: &Route, backlog: &Name, member: &mut Member) {
    let bridge = &route.bridge;
    let mut sender = Sender { host, route, backlog, window: Window::FULL, was_refused: false };
    let mut copy = Some(RetainedCopy::new());
    let mut delay = RETRY_DELAY_MIN;
    loop {
        let client = member.client().await;
        let handled = bridge.handled();
        match sender.send_backlog(&client, member, &mut copy).await {
            Ok(()) => return,
            Err(Failure::Closed) => {
                member.replaced(&client).await;
                sender.was_refused = client.refusal().is_some();
                // A broker that has lost the session has probably lost the retained messages too.
                if !member.client().await.terms.has_session {
                    copy.get_or_insert_with(RetainedCopy::new);
                }
                continue;
            }
            Err(Failure::Remote(reason)) => bridge.block_at_remote(reason),
            Err(Failure::Local(reason)) => bridge.block_locally(reason),
        }
        delay =
            if bridge.handled() > handled { RETRY_DELAY_MIN } else { BRIDGE_RETRY_DELAY_MAX.min(2 * delay) };
        sleep(delay).await;
    }
}

struct Sender<'a> {
    host: &'a Host,
    route: &'a Route,
    backlog: &'a Name,
    window: Window,
    /// Whether the previous connection ended with a `DISCONNECT` that a message can have caused.
    was_refused: bool,
}

impl Sender<'_> {
    async fn send_backlog(
        &mut self,
        client: &Client,
        member: &Member,
        copy: &mut Option<RetainedCopy>,
    ) -> Result<(), Failure> {
        let bridge = &self.route.bridge;
        if member.has_predecessor(self.route) {
            // The predecessor shows what blocks both.
            bridge.unblock();
        }
        tokio::select! {
            () = member.predecessors_drained(self.route) => {}
            () = client.closed() => return Err(Failure::Closed),
        }
        let mut local = Local::reader(&self.host.broker, bridge)?;
        let mut wait_ms = 0;
        loop {
            let now_ms = self.host.clock.now_ms();
            let messages = tokio::select! {
                messages = local.fetch(self.backlog, self.batch_max(self.window), wait_ms) => messages?,
                () = client.closed() => return Err(Failure::Closed),
            };
            if !is_running(self.route) && messages.is_empty() {
                return Ok(());
            }
            if let Some(progress) = copy.as_mut().filter(|_| is_running(self.route)) {
                progress
                    .until_ms
                    .get_or_insert(messages.first().map_or(now_ms, |first| first.envelope.time_ms));
                if Box::pin(self.copy_retained(client, member, progress)).await? {
                    *copy = None;
                }
            }
            if !messages.is_empty() {
                let (settled, result) = Box::pin(self.send_deliveries(client, member, &messages)).await;
                self.window.adjust(result.is_err());
                local.acknowledge(settled).await?;
                result?;
            }
            bridge.unblock();
            wait_ms = if is_running(self.route) { FETCH_WAIT_MS } else { 0 };
        }
    }

    /// With a rate limit, a batch takes a second at most, so that the backlog shrinks steadily.
    fn batch_max(&self, window: Window) -> u16 {
        let rate = self.route.remote.rate_limit.and_then(|rate| u16::try_from(rate).ok());
        window.0.min(self.route.bridge.prefetch.unwrap_or(BRIDGE_INFLIGHT_MAX)).min(rate.unwrap_or(u16::MAX))
    }

    /// Returns whether the remote broker may still be replaying a retained message for the topic of an item.
    fn meets_replay(&self, client: &Client, member: &Member, items: &[Item<'_>]) -> bool {
        if client.replay.is_over() {
            return false;
        }
        let routes = member.routes();
        items.iter().any(|item| item.retain && replay::is_two_way(&routes, self.route, item.key))
    }

    /// Continues the copy, and returns whether it is complete.
    async fn copy_retained(
        &self,
        client: &Client,
        member: &Member,
        copy: &mut RetainedCopy,
    ) -> Result<bool, Failure> {
        if !self.route.options.keeps_retain || !client.terms.can_retain {
            return Ok(true);
        }
        let pattern = self.route.bridge.topics.source();
        loop {
            let max = self.batch_max(copy.window);
            let (page, has_more) =
                retained::page(self.host, self.route, pattern, copy.after.clone(), max).await?;
            let events: Vec<_> =
                page.iter().filter(|event| Some(event.envelope.time_ms) < copy.until_ms).collect();
            let mut items = Vec::new();
            for event in &events {
                let message = Egress::from_event(event, &self.host.headers);
                items.push(Item { key: &event.topic, message, retain: true, must_keep: false });
            }
            // The remote broker may have newer values, which replace these first.
            if self.meets_replay(client, member, &items) {
                if client.replay.wait().await {
                    continue;
                }
                return Ok(false);
            }
            let (settled, result) = self.send_batch(client, &items, copy.window.is_probing()).await;
            copy.window.adjust(result.is_err());
            let prefix = settled.iter().take_while(|is_settled| **is_settled).count();
            if let Some(last) = events[..prefix].last() {
                copy.after = last.topic.clone();
            }
            result?;
            match page.last().filter(|_| has_more) {
                Some(last) => copy.after = last.topic.clone(),
                None => return Ok(true),
            }
        }
    }

    /// Sends messages of the backlog, and returns those that need no further attempt.
    async fn send_deliveries(
        &self,
        client: &Client,
        member: &Member,
        deliveries: &[Delivery],
    ) -> (Vec<Seq>, Result<(), Failure>) {
        let routes = member.routes();
        let mut flags = RetainFlags::new(self.host, self.route);
        let mut items = Vec::new();
        for delivery in deliveries {
            let message = Egress::from_delivery(delivery, &self.host.headers);
            let (key, retain) = match self.route.key_of(&delivery.envelope) {
                Some(key) => {
                    let frame = &delivery.frame;
                    let retain = flags.is_retained(key, frame).await
                        && !(replay::is_two_way(&routes, self.route, key)
                            && flags.is_outdated(key, frame).await);
                    (key.as_str(), retain)
                }
                None => (delivery.envelope.key(), false),
            };
            items.push(Item { key, message, retain, must_keep: delivery.envelope.persistent });
        }
        if self.meets_replay(client, member, &items) && !client.replay.wait().await {
            for item in items.iter().filter(|item| item.retain) {
                if !self.route.is_echo(item.key, item.message.frame) {
                    client.replay.record_sent(item.key);
                }
            }
        }
        let (settled, result) = self.send_batch(client, &items, self.window.is_probing()).await;
        let settled = deliveries.iter().zip(settled).filter(|(_, is_settled)| *is_settled);
        (settled.map(|(delivery, _)| Seq(delivery.origin.seq)).collect(), result)
    }

    /// Sends the items, and returns for each one that was sent whether it needs no further attempt.
    async fn send_batch(
        &self,
        client: &Client,
        items: &[Item<'_>],
        is_alone: bool,
    ) -> (Vec<bool>, Result<(), Failure>) {
        let mut result = Ok(());
        let mut receipts = Vec::new();
        for item in items {
            let receipt = match self.convert(client, item) {
                Ok(Some(publication)) => client.publish(&publication, is_alone).await.map(Receipt::Sent),
                Ok(None) => Ok(Receipt::Excluded),
                Err(reason) => Ok(Receipt::Unsendable(reason)),
            };
            let Ok(receipt) = receipt else {
                result = Err(Failure::Closed);
                break;
            };
            receipts.push(receipt);
        }
        let bridge = &self.route.bridge;
        let mut settled = Vec::new();
        // The remote topics with a message that must be sent again.
        let mut unsettled = BTreeSet::new();
        for (item, receipt) in items.iter().zip(receipts) {
            let target = || bridge.topics.convert(item.key);
            let accept = |may_repeat: bool| {
                let is_repeated = may_repeat && !unsettled.is_empty() && unsettled.contains(&target());
                bridge.count((!is_repeated).into(), 0);
                if is_repeated { Fate::Repeated } else { Fate::Settled }
            };
            let fate = match receipt {
                Receipt::Excluded => Fate::Settled,
                Receipt::Unsendable(reason) => Fate::Refused(reason),
                // QoS 0 is repeated only if an older message would otherwise stay retained.
                Receipt::Sent(None) => accept(item.retain),
                Receipt::Sent(Some(answer)) => match answer.await {
                    Ok(verdict) if verdict.is_final() => Fate::Refused(describe(&verdict)),
                    Ok(verdict) if verdict.is_refusal() => {
                        result = result.and(Err(Failure::Remote(describe(&verdict))));
                        Fate::Repeated
                    }
                    Ok(_) => accept(true),
                    Err(_) => {
                        result = Err(Failure::Closed);
                        // A `DISCONNECT` names no message, and one alone could be a coincidence.
                        let refusal = client.refusal().filter(|_| is_alone && self.was_refused);
                        refusal.map_or(Fate::Repeated, |verdict| Fate::Refused(describe(verdict)))
                    }
                },
            };
            let is_settled = match fate {
                Fate::Settled => true,
                Fate::Repeated => false,
                Fate::Refused(reason) if item.must_keep => {
                    let kept = Box::pin(bridge.set_aside(item.key, item.message.frame, &reason)).await;
                    if let Err(error) = &kept {
                        result = Err(Failure::Local(error.to_string()));
                    }
                    kept.is_ok()
                }
                Fate::Refused(reason) => {
                    bridge.discard(item.key, Some(item.message.frame), &reason);
                    true
                }
            };
            if !is_settled {
                unsettled.insert(target());
            }
            settled.push(is_settled);
        }
        (settled, result)
    }

    fn convert(&self, client: &Client, item: &Item<'_>) -> Result<Option<Publication>, String> {
        let Route { bridge, options, .. } = self.route;
        let &Item { key, message, retain, .. } = item;
        let envelope = message.envelope;
        let private = adaptor::private(message.frame);
        let head = private.as_deref().and_then(|bytes| Head::parse(bytes).ok());
        if self.route.is_echo(key, message.frame) || topic::hides(bridge.topics.source(), key) {
            return Ok(None);
        }
        let target = bridge.topics.convert(key).ok_or("the route's source does not match it")?;
        if !topic::has_name(&target) {
            return Err("its topic has no valid MQTT name".to_owned());
        }

        let frame = adaptor::convert_foreign(&self.host.converter, message.frame);
        let mut version = client.version;
        let mut properties = BytesMut::new();
        let payload =
            self.host.adaptor.encode(Egress { frame: &frame, ..message }, &mut version, &mut properties);
        if let Some(ttl_ms) = envelope.ttl_ms {
            let remaining_ms = envelope.expires_at_ms.saturating_sub(self.host.clock.now_ms());
            adaptor::put_expiry(&mut properties, remaining_ms.max(1).min(ttl_ms));
        }
        let published_qos = head.map_or(envelope.persistent.into(), |head| head.qos);
        let publication = Publication {
            qos: published_qos.min(options.qos).min(client.terms.qos_max),
            retain: retain && options.keeps_retain && client.terms.can_retain,
            topic: topic::swapped(&target),
            properties,
            payload: payload.map_err(|error| error.to_string())?,
        };
        let bytes = publication.encode_head(client.version, 0).len() + publication.payload.len();
        let max = client.terms.packet_bytes_max;
        if bytes > max {
            return Err(format!("its {bytes} bytes exceed the remote broker's limit of {max}"));
        }
        Ok(Some(publication))
    }
}

fn describe(verdict: &Verdict) -> String {
    format!("the broker refused the message: {verdict}")
}
