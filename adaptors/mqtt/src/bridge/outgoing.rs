//! Sends the backlog of a route to the remote broker, and removes each message once that has acknowledged it.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::broker::routes::relay::USER;
use framegate_adaptor_api::broker::{BrokerError, Delivery, Name, Principal, Seq, SharedEvent};
use framegate_adaptor_api::bytes::BytesMut;
use framegate_adaptor_api::tokio::time::sleep;
use framegate_adaptor_api::{Egress, tokio};

use super::client::{Answer, Client, Closed};
use super::limits::{BRIDGE_INFLIGHT_MAX, BRIDGE_RETRY_DELAY_MAX};
use super::link::{Member, is_running};
use super::local::Local;
use super::{Host, Route};
use crate::adaptor::{self, Head};
use crate::codec::client::Publication;
use crate::topic;

const FETCH_WAIT_MS: u64 = 5000;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Why a route has stopped sending.
enum Failure {
    /// The link tells its routes the reason.
    Closed,
    Remote(String),
    Local(BrokerError),
}

impl From<Closed> for Failure {
    fn from(_: Closed) -> Self {
        Self::Closed
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        Self::Local(error)
    }
}

/// A message that has been handed to the connection, or left out.
enum Receipt {
    /// The message came from the remote broker, or the route does not cover it.
    Excluded,
    Unsendable(String),
    /// With QoS 0, there is no answer.
    Sent(Option<Answer>),
}

/// Returns once a deleted route has sent its backlog.
pub(super) async fn run(host: &Host, route: &Route, backlog: &Name, member: &mut Member) {
    let bridge = &route.bridge;
    let mut sender = Sender { host, route, backlog, has_sent_retained: false };
    let mut delay = RETRY_DELAY_MIN;
    loop {
        let client = member.client().await;
        let handled = bridge.handled();
        match sender.send_backlog(&client).await {
            Ok(()) => return,
            Err(Failure::Closed) => {
                member.replaced(&client).await;
                // A broker that has lost the session has probably lost the retained messages too.
                sender.has_sent_retained &= member.client().await.terms.has_session;
                continue;
            }
            Err(Failure::Remote(reason)) => bridge.block_at_remote(reason),
            Err(Failure::Local(error)) => bridge.block_locally(error.to_string()),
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
    /// Whether the remote broker has the retained messages that are older than the backlog.
    has_sent_retained: bool,
}

impl Sender<'_> {
    async fn send_backlog(&mut self, client: &Client) -> Result<(), Failure> {
        let bridge = &self.route.bridge;
        let batch_max = bridge.prefetch.unwrap_or(BRIDGE_INFLIGHT_MAX);
        let mut local = Local::reader(&self.host.broker, bridge)?;
        let mut wait_ms = 0;
        loop {
            let now_ms = self.host.clock.now_ms();
            let messages = tokio::select! {
                messages = local.fetch(self.backlog, batch_max, wait_ms) => messages?,
                () = client.closed() => return Err(Failure::Closed),
            };
            if !is_running(self.route) && messages.is_empty() {
                return Ok(());
            }
            if is_running(self.route) && !self.has_sent_retained {
                self.send_retained(client, messages.first().map_or(now_ms, |first| first.envelope.time_ms))
                    .await?;
                self.has_sent_retained = true;
            }
            let mut settled = Vec::new();
            let result = self.send_batch(client, &messages, &mut settled).await;
            local.acknowledge(settled).await?;
            result?;
            bridge.unblock();
            wait_ms = if is_running(self.route) { FETCH_WAIT_MS } else { 0 };
        }
    }

    /// Sends the retained messages from before `until_ms`. The backlog has the later ones.
    async fn send_retained(&self, client: &Client, until_ms: u64) -> Result<(), Failure> {
        if !self.route.options.keeps_retain || !client.terms.can_retain {
            return Ok(());
        }
        let mut after = Name::default();
        loop {
            let (page, has_more) = self.retained(self.route.bridge.topics.source(), after).await?;
            let mut receipts = Vec::new();
            for event in page.iter().filter(|event| event.envelope.time_ms < until_ms) {
                let message = Egress::from_event(event, &self.host.headers);
                receipts.push((message, self.send(client, &event.topic, message, true).await?));
            }
            for (message, receipt) in receipts {
                self.settle(message, receipt).await?;
            }
            match page.last().filter(|_| has_more) {
                Some(last) => after = last.topic.clone(),
                None => return Ok(()),
            }
        }
    }

    async fn retained(&self, pattern: &Name, after: Name) -> Result<(Vec<SharedEvent>, bool), BrokerError> {
        let principal = Principal::internal(Name::from_static(USER));
        let vhost = &self.route.bridge.vhost;
        self.host
            .broker
            .retained_messages(&principal, vhost, pattern, after, BRIDGE_INFLIGHT_MAX.into())
            .await
    }

    /// Sends the messages, and adds those that need no further attempt to `settled`.
    async fn send_batch(
        &self,
        client: &Client,
        messages: &[Delivery],
        settled: &mut Vec<Seq>,
    ) -> Result<(), Failure> {
        let mut result = Ok(());
        let mut receipts = Vec::new();
        let mut retained = BTreeMap::new();
        for delivery in messages {
            let message = Egress::from_delivery(delivery, &self.host.headers);
            let topics = &self.route.bridge.topics;
            // A message of another protocol can have several keys.
            let Some(key) = delivery.envelope.keys.iter().find(|key| topics.convert(key).is_some()) else {
                receipts
                    .push((delivery, Receipt::Unsendable("the route's source does not match it".to_owned())));
                continue;
            };
            let retain = self.is_retained(key, delivery, &mut retained).await;
            match self.send(client, key, message, retain).await {
                Ok(receipt) => receipts.push((delivery, receipt)),
                Err(closed) => {
                    result = Err(closed.into());
                    break;
                }
            }
        }
        for (delivery, receipt) in receipts {
            match self.settle(Egress::from_delivery(delivery, &self.host.headers), receipt).await {
                Ok(()) => settled.push(Seq(delivery.origin.seq)),
                Err(failure) => result = result.and(Err(failure)),
            }
        }
        result
    }

    /// Returns whether a message has changed its topic's retained message. Only MQTT keeps that in the message, so
    /// any other is compared with the current one. `known` caches those.
    async fn is_retained(
        &self,
        key: &Name,
        message: &Delivery,
        known: &mut BTreeMap<Name, Option<SharedEvent>>,
    ) -> bool {
        if let Some(private) = adaptor::private(&message.frame) {
            return Head::parse(&private).is_ok_and(|head| head.retain);
        }
        if !known.contains_key(key) && topic::has_name(key) {
            let Ok((mut found, _)) = self.retained(key, Name::default()).await else { return false };
            known.insert(key.clone(), found.pop());
        }
        match known.get(key) {
            Some(Some(event)) => event.frame.as_bytes() == message.frame.as_bytes(),
            _ => message.frame.data().is_empty(),
        }
    }

    async fn send(
        &self,
        client: &Client,
        key: &str,
        message: Egress<'_>,
        retain: bool,
    ) -> Result<Receipt, Closed> {
        match self.convert(client, key, message, retain) {
            Ok(Some(publication)) => client.publish(&publication).await.map(Receipt::Sent),
            Ok(None) => Ok(Receipt::Excluded),
            Err(reason) => Ok(Receipt::Unsendable(reason)),
        }
    }

    fn convert(
        &self,
        client: &Client,
        key: &str,
        message: Egress<'_>,
        retain: bool,
    ) -> Result<Option<Publication>, String> {
        let Route { bridge, options, .. } = self.route;
        let envelope = message.envelope;
        let private = adaptor::private(message.frame);
        let head = private.as_deref().and_then(|bytes| Head::parse(bytes).ok());
        let is_echo = head.as_ref().is_some_and(|head| head.publisher == self.route.mark(key));
        if is_echo || topic::hides(bridge.topics.source(), key) {
            return Ok(None);
        }
        let target = bridge.topics.convert(key).filter(|target| topic::has_name(target));
        let target = target.ok_or("its topic has no valid MQTT name")?;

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

    /// Waits for the answer to a message, and counts it. Fails if the message must be sent again.
    async fn settle(&self, message: Egress<'_>, receipt: Receipt) -> Result<(), Failure> {
        let bridge = &self.route.bridge;
        let key = message.envelope.key();
        match receipt {
            Receipt::Excluded => {}
            Receipt::Unsendable(reason) => bridge.discard(key, Some(message.frame), &reason),
            Receipt::Sent(None) => bridge.count(1, 0),
            Receipt::Sent(Some(answer)) => {
                let verdict = answer.await.map_err(|_| Closed)?;
                let refusal = || format!("the broker refused the message: {verdict}");
                if verdict.is_final() {
                    bridge.discard(key, Some(message.frame), &refusal());
                } else if verdict.is_refusal() {
                    return Err(Failure::Remote(refusal()));
                } else {
                    bridge.count(1, 0);
                }
            }
        }
        Ok(())
    }
}
