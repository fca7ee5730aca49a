//! Finds brokers through the name servers, and caches the routes of topics.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_engine::{EngineError, Partition};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::command::{Malformed, Request, RequestCode, Response, status};
use crate::connection::{CallError, ConnectionPool, lock};
use crate::names;
use crate::options::Options;
use crate::route::{self, Route};

/// The age at which a route is refreshed, normally and after a failure.
const ROUTE_AGE_MAX: Duration = Duration::from_secs(30);
const ROUTE_AGE_AFTER_FAILURE_MAX: Duration = Duration::from_millis(500);

/// How long to wait for the other name servers after one has answered "not found".
const SECOND_OPINION_WAIT: Duration = Duration::from_millis(500);

struct CachedRoute {
    route: Arc<Route>,
    requested_at: Instant,
}

pub(crate) struct Cluster {
    pub(crate) timeout: Duration,
    pub(crate) consumer_group: String,
    pub(crate) connections: ConnectionPool,
    name_servers: Vec<String>,
    routes: Mutex<HashMap<String, CachedRoute>>,
}

impl Cluster {
    pub(crate) fn new(options: Options) -> Self {
        let Options { name_servers, timeout, credentials, consumer_group } = options;
        let connections = ConnectionPool::new(credentials, timeout);
        Self { timeout, consumer_group, connections, name_servers, routes: Mutex::default() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Asks all name servers, and returns the first answer for which `parse` finds something. They do not
    /// share state, and one that has just started knows no brokers.
    async fn query<T>(
        &self,
        request: Request,
        mut deadline: Instant,
        parse: impl Fn(&[u8]) -> Result<Option<T>, Malformed>,
    ) -> Result<Option<T>, EngineError> {
        let mut calls = FuturesUnordered::new();
        for server in &self.name_servers {
            calls.push(self.connections.call(server, request.clone(), deadline));
        }
        let mut outcome =
            Err(EngineError::Unavailable("no RocketMQ name server answered in time".to_owned()));
        while let Ok(Some(response)) = timeout_at(deadline, calls.next()).await {
            let answer = response.map_err(EngineError::from).and_then(|response| match response.code {
                status::TOPIC_NOT_EXIST => Ok(None),
                _ => Ok(parse(&response.success()?.body)?),
            });
            match answer {
                Ok(Some(found)) => return Ok(Some(found)),
                Ok(None) => {
                    deadline = deadline.min(Instant::now() + SECOND_OPINION_WAIT);
                    outcome = Ok(None);
                }
                Err(error) => outcome = outcome.or(Err(error)),
            }
        }
        outcome
    }

    /// Returns the address of each master, by broker name. There is at least one.
    pub(crate) async fn masters(&self, deadline: Instant) -> Result<BTreeMap<String, String>, EngineError> {
        let parse = |json: &[u8]| Ok(Some(route::parse_masters(json)?).filter(|masters| !masters.is_empty()));
        self.query(Request::new(RequestCode::ClusterInfo), deadline, parse).await?.ok_or_else(no_brokers)
    }

    /// Returns the stored names of all topics, including the system topics that every broker has.
    pub(crate) async fn stored_topics(&self, deadline: Instant) -> Result<Vec<String>, EngineError> {
        let parse = |json: &[u8]| Ok(Some(route::parse_topics(json)?).filter(|topics| !topics.is_empty()));
        self.query(Request::new(RequestCode::ListTopics), deadline, parse).await?.ok_or_else(no_brokers)
    }

    /// Asks the name servers for a topic's route, and updates the cache.
    pub(crate) async fn fetch_route(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<Arc<Route>, EngineError> {
        let request = Request::new(RequestCode::Route).field("topic", names::to_stored(topic));
        let query = || self.query(request.clone(), deadline, |json| Route::parse(topic, json).map(Some));
        let mut route = query().await?;
        if route.is_none() {
            // Name servers forget the topics of a broker that is down. It may also have just come back.
            self.masters(deadline).await?;
            route = query().await?;
        }
        let Some(route) = route.map(Arc::new) else {
            lock(&self.routes).remove(topic);
            return Err(EngineError::UnknownTopic(topic.to_owned()));
        };
        if route.is_system_topic {
            return Err(names::reserved(topic));
        }
        let cached = CachedRoute { route: route.clone(), requested_at: Instant::now() };
        lock(&self.routes).insert(topic.to_owned(), cached);
        Ok(route)
    }

    /// Returns a topic's route. A cached one stays in use while the name servers are down.
    pub(crate) async fn route(
        self: &Arc<Self>,
        topic: &str,
        deadline: Instant,
    ) -> Result<Arc<Route>, EngineError> {
        match self.cached_route(topic, ROUTE_AGE_MAX) {
            Some(route) => Ok(route),
            None => self.fetch_route(topic, deadline).await,
        }
    }

    /// Refreshes a route in the background, because a request that used it has failed.
    pub(crate) fn refresh_route(self: &Arc<Self>, topic: &str) {
        self.cached_route(topic, ROUTE_AGE_AFTER_FAILURE_MAX);
    }

    /// Returns the cached route, and starts to refresh it if it is older than `age_max`.
    fn cached_route(self: &Arc<Self>, topic: &str, age_max: Duration) -> Option<Arc<Route>> {
        let mut routes = lock(&self.routes);
        let cached = routes.get_mut(topic)?;
        if cached.requested_at.elapsed() > age_max {
            cached.requested_at = Instant::now();
            let cluster = self.clone();
            let topic = topic.to_owned();
            tokio::spawn(async move { cluster.fetch_route(&topic, cluster.deadline()).await });
        }
        Some(cached.route.clone())
    }

    /// Sends a request about one queue to its master. Slaves are not used, because they may lag.
    pub(crate) async fn call_queue(
        &self,
        route: &Route,
        queue: &Partition,
        request: Request,
        deadline: Instant,
    ) -> Result<Response, CallError> {
        let Some(address) = queue.broker.as_deref().and_then(|broker| route.master(broker)) else {
            return Err(CallError::NotSent(format!("RocketMQ has no master broker for {queue}")));
        };
        let request = request.field("topic", names::to_stored(&queue.topic)).field("queueId", queue.index);
        self.connections.call(address, request, deadline).await
    }
}

fn no_brokers() -> EngineError {
    EngineError::Unavailable("no RocketMQ master broker is registered with the name servers".to_owned())
}
