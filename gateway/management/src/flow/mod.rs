//! Builds the flow graph of a vhost from its definitions and the latest sample.

mod graph;

use std::collections::HashMap;

use framegate_adaptor_api::connections::Connections;
use framegate_broker::routes::{Endpoint, RouteInfo, Routes};
use framegate_broker::{AMQ_TOPIC, BindTarget, BindingInfo, ConsumerInfo, Name, Statistics, TransferPath};

use self::graph::{Graph, Key};
use crate::rates::{Object, PathRate, RateTable, Sample};
use crate::{Error, Flow, FlowKind, Role, SessionTotals, VhostAdmin};

const NODES_MAX: usize = 200;

impl VhostAdmin {
    /// Returns the paths from publishers to consumers through the `max` busiest objects.
    ///
    /// # Errors
    /// 400 unless `max` is 1 to 200, and 403 without [`Role::Monitor`].
    pub async fn flow(&self, max: usize) -> Result<Flow, Error> {
        self.caller().require(Role::Monitor)?;
        if !(1..=NODES_MAX).contains(&max) {
            return Err(Error::invalid(format!("invalid max {max}: expected 1 to {NODES_MAX}")));
        }
        let shard = self.caller().management();
        let principal = self.caller().principal();
        let vhost = self.name();
        let sample = shard.state().get::<RateTable>().latest();
        let mut statistics = self.summary().await?;
        let large = statistics.topic_summaries.pop().filter(|summary| summary.is_large);
        if large.is_some() {
            let mut busiest = sample.busiest_topics(vhost, max);
            busiest.retain(|name| statistics.topics.binary_search_by(|topic| topic.name.cmp(name)).is_err());
            statistics.topics.extend(shard.broker().admin().named_topics(principal, vhost, &busiest).await?);
        }
        let consumers = shard.broker().admin().consumers(principal, Some(vhost)).await?;
        let sessions = self.session_totals().await?;
        let routes = shard.state().get::<Routes>().list(principal, vhost).await?;
        let bindings = self.client().queries().bindings(None, None).await?;

        let mut builder = Builder { graph: Graph::default(), sample: &sample, vhost, groups: HashMap::new() };
        builder.add_objects(&statistics);
        let is_idle = |path: &&PathRate| large.is_some() && path.rate == 0.0;
        let (idle, active): (Vec<_>, Vec<_>) = sample.paths(vhost).iter().partition(is_idle);
        active.iter().chain(idle.iter().take(max)).for_each(|path| builder.add_path(path));
        builder.add_sessions(&sessions);
        routes.iter().for_each(|route| builder.add_route(route));
        bindings.iter().for_each(|binding| builder.add_binding(binding));
        builder.add_consumers(&consumers, &shard.state().get());
        let mut flow = builder.graph.reduce(max, sample.interval_ms());
        flow.omitted.nodes +=
            large.map_or(0, |large| (large.topics as usize).saturating_sub(statistics.topics.len()));
        Ok(flow)
    }
}

struct Builder<'a> {
    graph: Graph,
    sample: &'a Sample,
    vhost: &'a Name,
    /// The names of each topic's groups.
    groups: HashMap<&'a Name, Vec<&'a Name>>,
}

impl<'a> Builder<'a> {
    fn add_objects(&mut self, statistics: &'a Statistics) {
        let vhost = self.vhost;
        for queue in &statistics.queues {
            let object = Object::Queue(vhost.clone(), queue.name.clone());
            let messages = queue.ready + queue.unacked + queue.delayed;
            self.add_object(&Key::new(FlowKind::Queue, &queue.name), &object, messages);
        }
        for topic in &statistics.topics {
            let object = Object::Topic(vhost.clone(), topic.name.clone());
            let events = topic.events;
            self.add_object(&Key::new(FlowKind::Topic, &topic.name), &object, events);
        }
        for group in &statistics.groups {
            let key = Key::group(&group.topic, &group.name);
            let topic = Key::new(FlowKind::Topic, &group.topic);
            let object = Object::Group(vhost.clone(), group.topic.clone(), group.name.clone());
            self.add_object(&key, &object, group.lag);
            self.add_read(&topic, &key, self.sample.rates(&object).published);
            self.groups.entry(&group.topic).or_default().push(&group.name);
        }
    }

    fn add_object(&mut self, key: &Key, object: &Object, messages: u64) {
        let node = self.graph.node(key);
        let rates = self.sample.rates(object);
        node.rate_in = rates.published;
        node.rate_out = rates.delivered + rates.fetched;
        node.messages = Some(messages);
    }

    /// Adds an edge from a topic or subscription, neither of which counts what is read from it.
    fn add_read(&mut self, from: &Key, to: &Key, rate: f64) {
        self.graph.add_rate(from, to, rate);
        if let Some(node) = self.graph.get_mut(from) {
            node.rate_out += rate;
        }
    }

    fn add_path(&mut self, PathRate { protocol, path, group, rate }: &PathRate) {
        let publisher = Key::new(FlowKind::Publisher, protocol);
        let rate = *rate;
        let (exchange, target) = match path {
            TransferPath::Published(exchange) => {
                self.graph.node(&publisher).rate_out += rate;
                if !exchange.is_empty() {
                    let exchange = Key::new(FlowKind::Exchange, exchange);
                    self.graph.node(&exchange).rate_in += rate;
                    self.graph.add_rate(&publisher, &exchange, rate);
                }
                return;
            }
            TransferPath::ToQueue { exchange, queue } => (exchange, Key::new(FlowKind::Queue, queue)),
            TransferPath::ToTopic { exchange, topic } => (exchange, Key::new(FlowKind::Topic, topic)),
            TransferPath::ToSessions(exchange) => {
                self.graph.node(&Key::sessions()).rate_in += rate;
                (exchange, Key::sessions())
            }
            _ => return self.add_delivery(protocol, path, group.as_ref(), rate),
        };
        if exchange.is_empty() {
            self.graph.node(&publisher);
            self.graph.add_rate(&publisher, &target, rate);
        } else {
            let exchange = Key::new(FlowKind::Exchange, exchange);
            self.graph.node(&exchange).rate_out += rate;
            self.graph.add_rate(&exchange, &target, rate);
        }
    }

    fn add_delivery(&mut self, protocol: &str, path: &TransferPath, group: Option<&Name>, rate: f64) {
        let consumer = Key::new(FlowKind::Consumer, protocol);
        self.graph.node(&consumer).rate_in += rate;
        let source = match path {
            TransferPath::FromJobQueue(queue) => Key::new(FlowKind::Queue, queue),
            TransferPath::ToConsumer { source, .. } => match group {
                Some(group) => Key::group(source, group),
                None => self.queue_or_group(source),
            },
            TransferPath::FromSubscription(patterns) => {
                let source = self.topic_source(patterns);
                return self.add_read(&source, &consumer, rate);
            }
            TransferPath::FromSessions => {
                self.graph.node(&Key::sessions()).rate_out += rate;
                Key::sessions()
            }
            _ => return,
        };
        self.graph.add_rate(&source, &consumer, rate);
    }

    /// Returns what a consumer without a known group has read. It may have been a member that has left.
    fn queue_or_group(&mut self, source: &Name) -> Key {
        let queue = Key::new(FlowKind::Queue, source);
        match self.groups.get(source).map(Vec::as_slice) {
            _ if self.graph.get_mut(&queue).is_some() => queue,
            Some([group]) => Key::group(source, group),
            Some(_) => Key::new(FlowKind::Topic, source),
            None => queue,
        }
    }

    /// Returns the topic that `patterns` names, or else a subscription.
    fn topic_source(&mut self, patterns: &[Name]) -> Key {
        if let [name] = patterns {
            let topic = Key::new(FlowKind::Topic, name);
            if self.graph.get_mut(&topic).is_some() {
                return topic;
            }
        }
        let patterns: Vec<_> = patterns.iter().map(Name::to_string).collect();
        let name = match &patterns[..] {
            [first, second, rest @ ..] if rest.len() > 1 => {
                format!("{first}, {second} and {} more", rest.len())
            }
            all => all.join(", "),
        };
        let key = Key::new(FlowKind::Subscription, &name);
        self.graph.node(&key).patterns = patterns;
        key
    }

    /// Adds the backlog of the sessions, and shows their source even if they are idle.
    fn add_sessions(&mut self, totals: &SessionTotals) {
        if totals.sessions == 0 {
            return;
        }
        self.graph.node(&Key::sessions()).messages = Some(totals.messages);
        if totals.subscriptions > 0 {
            let exchange = Key::new(FlowKind::Exchange, AMQ_TOPIC);
            self.graph.node(&exchange);
            self.graph.link(&exchange, &Key::sessions());
        }
    }

    fn add_route(&mut self, route: &RouteInfo) {
        let name = route.spec.name();
        let key = Key::new(FlowKind::Route, &name);
        let object = Object::Route(self.vhost.clone(), name);
        self.add_object(&key, &object, route.pending);
        let rates = self.sample.rates(&object);
        let [has_source, has_target] = route.spec.own_endpoints();
        match &route.spec.from {
            _ if !has_source => {}
            Endpoint::Exchange(name) => {
                self.graph.add_rate(&Key::new(FlowKind::Exchange, name), &key, rates.published);
            }
            Endpoint::Topic(pattern) => {
                let source = self.topic_source(std::slice::from_ref(pattern));
                self.add_read(&source, &key, rates.published);
            }
            queue => self.graph.add_rate(&Key::new(FlowKind::Queue, queue.name()), &key, rates.published),
        }
        let kind = match route.spec.to {
            _ if !has_target => return,
            Endpoint::Topic(_) => FlowKind::Topic,
            Endpoint::Exchange(_) => FlowKind::Exchange,
            _ => FlowKind::Queue,
        };
        self.graph.add_rate(&key, &Key::new(kind, route.spec.to.name()), rates.delivered);
    }

    fn add_binding(&mut self, binding: &BindingInfo) {
        if binding.exchange.is_empty() {
            return;
        }
        let exchange = Key::new(FlowKind::Exchange, &binding.exchange);
        self.graph.node(&exchange);
        let target = match &binding.target {
            BindTarget::Queue(name) => Key::new(FlowKind::Queue, name),
            BindTarget::Topic(name) => Key::new(FlowKind::Topic, name),
            BindTarget::Exchange(name) => {
                let target = Key::new(FlowKind::Exchange, name);
                self.graph.node(&target);
                target
            }
        };
        self.graph.link(&exchange, &target);
    }

    /// Adds the edges of idle consumers, and of pulls that wait or hold messages.
    fn add_consumers(&mut self, consumers: &[ConsumerInfo], connections: &Connections) {
        let clients = connections.summaries().into_iter();
        let protocols: HashMap<_, _> = clients
            .filter_map(|client| Some((client.broker_connection?, client.endpoint.protocol)))
            .collect();
        for consumer in consumers {
            let Some(protocol) = protocols.get(&consumer.connection) else { continue };
            let source = match &consumer.group {
                Some(group) => Key::group(&consumer.queue, group),
                None => Key::new(FlowKind::Queue, &consumer.queue),
            };
            let key = Key::new(FlowKind::Consumer, protocol);
            self.graph.node(&key);
            self.graph.add_rate(&source, &key, 0.0);
        }
    }
}
