//! Bridges: the routes that connect to another MQTT broker as its client.
//!
//! The routes with the same broker and client id share one `link`, which keeps a `client` connected. `outgoing` sends a
//! route's backlog. `reading` takes the remote broker's packets, and `incoming` stores its messages. Each side
//! acknowledges a message only after the other has, so delivery is at least once. After a refusal, either side repeats
//! the later messages of that topic too, so that they end in order. `replay` keeps old retained messages from
//! replacing newer ones.
//!
//! Two rules prevent an echo. The bridge subscribes with No Local, so the remote broker does not return its messages.
//! And an incoming message is marked with its broker and topic, so that no route sends it back.

mod client;
mod incoming;
mod limits;
mod link;
mod local;
mod outgoing;
mod reading;
mod replay;
mod retained;
mod socket;
mod subscriptions;
mod url;

use std::sync::Arc;

use framegate_adaptor_api::broker::routes::bridge::{Bridge, BridgePlugin, Direction, Runner};
use framegate_adaptor_api::broker::{Broker, Envelope, HeaderTable, Name};
use framegate_adaptor_api::frame::Frame;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::util::SteadyClock;
use framegate_adaptor_api::{FrameAdaptor, HttpContext};

use self::link::Links;
pub(crate) use self::url::CLIENT_ID;
use self::url::{Options, Remote};
use crate::adaptor::{self, BRIDGE_MARK, Head};
use crate::hash::stable_hash;
use crate::settings::Settings;
use crate::topic;

pub(crate) const PLUGIN: BridgePlugin = BridgePlugin {
    protocol: crate::NAME,
    schemes: [url::SCHEMES[0].0, url::SCHEMES[1].0],
    check_url: |url| url::parse(url.expose(), "").map(drop),
    check_topic,
};

/// What the bridges of a shard need from their server. It omits the server's state, which holds the routes.
struct Host {
    broker: Broker,
    adaptor: Arc<dyn FrameAdaptor>,
    converter: Converter,
    headers: HeaderTable,
    clock: SteadyClock,
    settings: Settings,
    message_bytes_max: usize,
}

/// A route with its parsed URL.
struct Route {
    bridge: Bridge,
    remote: Remote,
    options: Options,
}

impl Route {
    /// Returns the publisher of the messages that this route's broker has sent to the local topic `key`. With the
    /// topic in it, a copy that a local route has moved to another topic can still go out.
    fn mark(&self, key: &str) -> String {
        let server = &self.remote.server;
        let hash = stable_hash(&[server.host.as_bytes(), &server.port.to_be_bytes(), key.as_bytes()]);
        format!("{BRIDGE_MARK}{hash:016x}")
    }

    /// Returns whether a message of the local topic `key` came from this route's broker.
    fn is_echo(&self, key: &str, frame: &Frame) -> bool {
        adaptor::private(frame)
            .is_some_and(|private| Head::parse(&private).is_ok_and(|head| head.publisher == self.mark(key)))
    }

    /// Returns the topic that the route's source matches. A message of another protocol can have several.
    fn key_of<'a>(&self, envelope: &'a Envelope) -> Option<&'a Name> {
        envelope.keys.iter().find(|key| self.bridge.topics.convert(key).is_some())
    }
}

fn check_topic(pattern: &str) -> Result<(), String> {
    if pattern.split('/').any(|level| level == "+") {
        return Err("write the topic with . between its levels, and * in place of +".to_owned());
    }
    let filter = topic::Filter::parse(&topic::swapped(pattern)).map_err(|fault| fault.message)?;
    if filter.group.is_empty() { Ok(()) } else { Err("a bridge cannot use a shared subscription".to_owned()) }
}

pub(crate) fn start(context: &HttpContext) -> Runner {
    let host = Arc::new(Host {
        broker: context.broker.clone(),
        adaptor: context.adaptors.resolve(crate::NAME),
        converter: context.adaptors.converter().clone(),
        headers: context.adaptors.headers().clone(),
        clock: context.state().broker_clock(),
        settings: Settings::read(&context.settings).unwrap_or_default(),
        message_bytes_max: context.message_bytes_max,
    });
    let links = Arc::new(Links::default());
    Arc::new(move |bridge| Box::pin(run(Arc::clone(&host), Arc::clone(&links), bridge)))
}

async fn run(host: Arc<Host>, links: Arc<Links>, bridge: Bridge) {
    let route = match url::parse(bridge.url.expose(), &bridge.site) {
        Ok((remote, options)) => Arc::new(Route { bridge, remote, options }),
        Err(reason) => {
            bridge.block_at_remote(reason);
            return std::future::pending().await;
        }
    };
    let mut member = links.join(&host, &route).await;
    match &route.bridge.direction {
        Direction::Out { backlog } => Box::pin(outgoing::run(&host, &route, backlog, &mut member)).await,
        Direction::In => subscriptions::end_when_deleted(&route, &mut member).await,
    }
}
