//! The connection that the routes with one remote broker and client id share. It reconnects while any of them runs.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use framegate_adaptor_api::broker::Name;
use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::routes::bridge::{Direction, Phase};
use framegate_adaptor_api::bytes::{Bytes, BytesMut};
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::tokio::sync::watch;
use framegate_adaptor_api::tokio::time::{Instant, sleep, timeout};
use framegate_adaptor_api::{tokio, tracing};

use super::client::{self, CONNECTED, Client, Closed, Connected, DISCONNECTED, ENDED};
use super::limits::{BRIDGE_CONNECT_TIMEOUT, BRIDGE_RETRY_DELAY_MAX};
use super::{Host, Route, incoming, subscriptions};
use crate::codec::Version;
use crate::codec::client::{DISCONNECT, Publication};

/// The first attempt waits for this long too, so that the routes that start together also subscribe together.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// How long a link without routes may take to write its last packets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The routes of a link, by id.
pub(super) type Routes = BTreeMap<u64, Arc<Route>>;
/// The vhost, host, port and client id.
type Key = (Name, String, u16, String);

/// The links of a shard.
#[derive(Default)]
pub(super) struct Links(Mutex<HashMap<Key, Weak<Link>>>);

/// Dropping a link ends its task.
struct Link {
    routes: watch::Sender<Routes>,
    /// The connection, once it has subscribed.
    client: watch::Receiver<Option<Arc<Client>>>,
}

/// A route's share of a link. Dropping it removes the route.
pub(super) struct Member {
    link: Arc<Link>,
    id: u64,
    client: watch::Receiver<Option<Arc<Client>>>,
}

impl Links {
    /// Adds a route to its link. The route waits while one with other settings runs, because two connections with
    /// one client id would keep closing each other.
    pub(super) async fn join(&self, host: &Arc<Host>, route: &Arc<Route>) -> Member {
        let link = self.find_or_open(host, route);
        let mut changes = link.routes.subscribe();
        loop {
            let mut rival = None;
            link.routes.send_if_modified(|routes| {
                let conflicts = |other: &&Arc<Route>| is_running(other) && other.remote != route.remote;
                rival = routes.values().find(conflicts).filter(|_| is_running(route)).cloned();
                if rival.is_none() {
                    routes.insert(route.bridge.id, Arc::clone(route));
                }
                rival.is_none()
            });
            let Some(rival) = rival else {
                let client = link.client.clone();
                return Member { link, id: route.bridge.id, client };
            };
            route.bridge.block_at_remote(format!(
                "the route {:?} connects with the same client id but other settings; use the same URL for both, or \
                 give this one another client_id",
                rival.bridge.name
            ));
            let _ = changes.changed().await;
        }
    }

    fn find_or_open(&self, host: &Arc<Host>, route: &Route) -> Arc<Link> {
        let server = &route.remote.server;
        let key =
            (route.bridge.vhost.clone(), server.host.clone(), server.port, route.remote.client_id.clone());
        let mut links = self.0.locked();
        links.retain(|_, link| link.strong_count() > 0);
        if let Some(link) = links.get(&key).and_then(Weak::upgrade) {
            return link;
        }
        let (routes, changes) = watch::channel(Routes::new());
        let (current, client) = watch::channel(None);
        task::spawn(Connector { host: Arc::clone(host), routes: changes, current }.run());
        let link = Arc::new(Link { routes, client });
        links.insert(key, Arc::downgrade(&link));
        link
    }
}

impl Member {
    /// Waits for a connection.
    pub(super) async fn client(&mut self) -> Arc<Client> {
        let client = self.client.wait_for(Option::is_some).await.ok().and_then(|client| client.clone());
        match client {
            Some(client) => client,
            None => pending().await,
        }
    }

    /// Waits until the link has noticed the end of `client`, and has told its routes why.
    pub(super) async fn replaced(&mut self, client: &Arc<Client>) {
        let _ = self.client.wait_for(|now| now.as_ref().is_none_or(|now| !Arc::ptr_eq(now, client))).await;
    }

    pub(super) fn routes(&self) -> Routes {
        self.link.routes.borrow().clone()
    }

    pub(super) fn has_predecessor(&self, route: &Route) -> bool {
        has_predecessor(&self.link.routes.borrow(), route)
    }

    /// Waits until the routes that `route` replaces have sent their backlogs, whose messages are older than its own.
    pub(super) async fn predecessors_drained(&self, route: &Route) {
        let mut routes = self.link.routes.subscribe();
        let _ = routes.wait_for(|routes| !has_predecessor(routes, route)).await;
    }
}

/// Returns whether a deleted outgoing route still sends the same topics as `route`.
fn has_predecessor(routes: &Routes, route: &Route) -> bool {
    routes.range(..route.bridge.id).any(|(_, other)| {
        !is_running(other)
            && other.bridge.direction != Direction::In
            && other.bridge.topics == route.bridge.topics
    })
}

impl Drop for Member {
    fn drop(&mut self) {
        self.link.routes.send_modify(|routes| drop(routes.remove(&self.id)));
    }
}

pub(super) fn is_running(route: &Route) -> bool {
    route.bridge.phase == Phase::Running
}

/// Returns the route whose URL the link uses. That of a deleted route may have an outdated password.
fn leader(routes: &Routes) -> Option<Arc<Route>> {
    routes.values().find(|route| is_running(route)).or(routes.values().next_back()).cloned()
}

/// The task of a link.
struct Connector {
    host: Arc<Host>,
    routes: watch::Receiver<Routes>,
    current: watch::Sender<Option<Arc<Client>>>,
}

impl Connector {
    async fn run(mut self) {
        let mut delay = RETRY_DELAY_MIN;
        let mut has_connected = false;
        loop {
            // A new route need not wait for the end of a long pause.
            if timeout(delay, self.routes.changed()).await.is_ok() {
                sleep(RETRY_DELAY_MIN).await;
            }
            if self.routes.has_changed().is_err() {
                return;
            }
            let Some(leader) = leader(&self.routes.borrow_and_update()) else { continue };
            let name = leader.bridge.url.to_string();
            let connect = Box::pin(client::connect(&leader.remote, &name, self.host.message_bytes_max));
            let timed_out = |_| Err(format!("{name} did not answer in time"));
            let result = match timeout(BRIDGE_CONNECT_TIMEOUT, connect).await.unwrap_or_else(timed_out) {
                Ok(connected) => {
                    let connected_at = Instant::now();
                    let client = Arc::clone(&connected.client);
                    self.warn_of_lost_session(&leader, &client, has_connected);
                    has_connected = true;
                    let result = Box::pin(self.serve(&leader, connected)).await;
                    let suspect = client.suspect();
                    // A broker that closes every connection at once gets growing pauses too, unless the cause is
                    // a message that its route is about to set aside.
                    if connected_at.elapsed() > BRIDGE_RETRY_DELAY_MAX
                        || (suspect.is_some() && client.refusal().is_some())
                    {
                        delay = Duration::ZERO;
                    }
                    result.map_err(|reason| match suspect {
                        Some(topic) => format!("{reason}; the unanswered message is for {topic:?}"),
                        None => reason,
                    })
                }
                Err(reason) => Err(reason),
            };
            if let Err(reason) = result {
                self.routes.borrow().values().for_each(|route| route.bridge.block_at_remote(reason.clone()));
            }
            if self.current.send_replace(None).is_some() {
                incoming::store_state(&self.host, &leader, DISCONNECTED).await;
            }
            delay = (2 * delay).clamp(RETRY_DELAY_MIN, BRIDGE_RETRY_DELAY_MAX);
        }
    }

    fn warn_of_lost_session(&self, leader: &Route, client: &Client, has_connected: bool) {
        let had_subscribed = |route: &Arc<Route>| {
            route.bridge.direction == Direction::In && (has_connected || !route.bridge.is_new)
        };
        // The `CONNACK` of 3.1 does not tell.
        let is_lost = !client.terms.has_session && !leader.remote.is_clean && client.version != Version::V3_1;
        if is_lost && self.routes.borrow().values().any(had_subscribed) {
            tracing::warn!(
                vhost = %leader.bridge.vhost,
                url = %leader.bridge.url,
                client_id = leader.remote.client_id,
                "the remote broker has lost a bridge's session, and any messages that waited in it; check that \
                 broker's session expiry and persistence"
            );
        }
    }

    /// Runs a connection until it fails, its routes are gone or need other settings, or messages must be sent again.
    async fn serve(&self, route: &Route, connected: Connected) -> Result<(), String> {
        let Connected { client, reader, writer, output } = connected;
        let mut write = pin!(writer.write_all(output));
        let mut routes = self.routes.clone();
        let is_outdated =
            |routes: &Routes| leader(routes).is_some_and(|leader| leader.remote != route.remote);
        let result = tokio::select! {
            // The reader knows best why a connection has ended.
            biased;
            result = incoming::receive(&self.host, route, self.routes.clone(), &client, reader) => result,
            result = &mut write => result.and(Err(ENDED.to_owned())),
            Closed = client.keep_alive() => Err(ENDED.to_owned()),
            reason = client.answer_overdue() => Err(reason),
            Closed = self.announce_and_subscribe(route, &client) => Err(ENDED.to_owned()),
            () = async { drop(routes.wait_for(is_outdated).await) } => Ok(()),
        };
        client.close();
        if result.is_ok() {
            let finish = async {
                // Without DISCONNECT, the remote broker publishes the will.
                if route.remote.state_topic.is_none() {
                    client.send(DISCONNECT).await?;
                }
                client.send(Bytes::new()).await
            };
            let _ = timeout(CLOSE_TIMEOUT, async { tokio::join!(finish, write) }).await;
        }
        result
    }

    /// Offers the connection to the routes once it has subscribed, so that no reply to their messages is missed.
    async fn announce_and_subscribe(&self, route: &Route, client: &Arc<Client>) -> Closed {
        if let Some(topic) = &route.remote.state_topic {
            let state = Publication {
                qos: client.terms.qos_max,
                retain: client.terms.can_retain,
                topic: topic.clone(),
                properties: BytesMut::new(),
                payload: Bytes::from_static(CONNECTED.as_bytes()),
            };
            // If the connection has ended, the subscriptions fail too.
            let _ = client.publish(&state, false).await;
            incoming::store_state(&self.host, route, CONNECTED).await;
        }
        let offer = || {
            self.current.send_if_modified(|current| current.replace(Arc::clone(client)).is_none());
        };
        subscriptions::maintain(self.routes.clone(), client, offer).await
    }
}
