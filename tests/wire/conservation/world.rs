//! The server together with its ledger, and the operations that change both.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use harness::wait::WAIT_MAX;
use harness::wait_until;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use serde_json::{Value, json};

use super::consumers::{CONSUMERS, Consumer, Receive, Source};
use super::ledger::{Id, Kind, Ledger, Link, Place, Via};
use super::publishers::{PUBLISHERS, Publisher};
use super::server::{GROUP, ROOT, Refusal, Server};

/// The places that exist for the whole run. Links lead only to later entries, so they form no cycle, and a
/// reader that goes through the list in order cannot miss a message that a route is moving.
const POOL: [(Kind, &str); 8] = [
    (Kind::Topic, "pay.events"),
    (Kind::Queue, "shop.in"),
    (Kind::Jobs, "shop.jobs"),
    (Kind::Topic, "shop.events"),
    (Kind::Queue, "pay.in"),
    (Kind::Queue, "shop.out"),
    (Kind::Jobs, "pay.jobs"),
    (Kind::Queue, DEAD_LETTERS),
];

/// A queue of the pool that has no route, and no limit between steps.
pub(super) const DEAD_LETTERS: &str = "pay.dead";

/// A longer queue or topic is emptied, which bounds the memory and the audits of a long run.
const BACKLOG_MAX: usize = 80;

/// Counters by table and name.
#[derive(Default)]
pub(super) struct Totals(BTreeMap<&'static str, BTreeMap<&'static str, usize>>);

impl Totals {
    pub(super) fn add(&mut self, table: &'static str, name: &'static str, count: usize) {
        *self.0.entry(table).or_default().entry(name).or_default() += count;
    }

    pub(super) fn get(&self, table: &str, name: &str) -> usize {
        self.0.get(table).and_then(|counts| counts.get(name)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (table, counts) in &self.0 {
            let rows: Vec<_> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
            writeln!(f, "  {table} {}: {}", counts.values().sum::<usize>(), rows.join(", "))?;
        }
        Ok(())
    }
}

pub(super) struct World {
    pub(super) server: Server,
    pub(super) ledger: Ledger,
    pub(super) rng: StdRng,
    pub(super) totals: Totals,
    /// Numbers messages and temporary names.
    counter: u64,
}

pub(super) fn pool() -> Vec<Place> {
    POOL.iter().map(|&(kind, name)| Place::new(kind, name)).collect()
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let server = Server::start();
        let rng = StdRng::seed_from_u64(seed);
        let mut world =
            Self { server, ledger: Ledger::default(), rng, totals: Totals::default(), counter: 0 };
        for place in pool() {
            match place.kind {
                // The first job creates the queue.
                Kind::Jobs => world.create_by_publishing(&place),
                _ => world.declare(&place, json!({})),
            }
            if place.is_topic() {
                let group = world.declare_group(&place);
                world.ledger.link(&place, &group, Via::Group);
            }
        }
        world
    }

    pub(super) fn pick<T>(&mut self, choices: impl IntoIterator<Item = T>) -> T {
        choices.into_iter().choose(&mut self.rng).expect("a choice")
    }

    /// Picks a place of the pool.
    pub(super) fn place(&mut self, suits: impl Fn(&Ledger, &Place) -> bool) -> Place {
        let places: Vec<_> = pool().into_iter().filter(|place| suits(&self.ledger, place)).collect();
        self.pick(places)
    }

    pub(super) fn publisher(&mut self, place: &Place) -> &'static Publisher {
        self.pick(PUBLISHERS.iter().filter(|publisher| publisher.suits(place)))
    }

    pub(super) fn next_id(&mut self) -> Id {
        self.counter += 1;
        Id(self.counter)
    }

    /// Returns a place whose name has not been used. It does not exist yet.
    pub(super) fn unused(&mut self, kind: Kind, prefix: &str) -> Place {
        Place::new(kind, &format!("{prefix}.{}", self.next_id().0))
    }

    /// Declares a queue or topic with further members of the admin API's request.
    pub(super) fn declare(&mut self, place: &Place, mut settings: Value) {
        settings["name"] = place.name.as_str().into();
        self.server.admin().ok(if place.is_topic() { "POST /topics" } else { "POST /queues" }, &settings);
        self.ledger.create(place);
    }

    fn declare_group(&mut self, topic: &Place) -> Place {
        let route = format!("GET /v1/topics/{}/events?group={GROUP}", topic.name);
        assert_eq!(self.server.login(ROOT).http("http").ok(&route, &Value::Null), json!([]));
        let group = Place::new(Kind::Group, &topic.name);
        self.ledger.create(&group);
        self.wait_for_no_consumer(&group);
        group
    }

    pub(super) fn create_by_publishing(&mut self, place: &Place) {
        let publisher =
            self.pick(PUBLISHERS.iter().filter(|publisher| publisher.creates.contains(&place.kind)));
        self.ledger.create(place);
        self.publish_with(publisher, place);
    }

    /// Consumes what a temporary queue holds, and deletes it. A topic is only deleted.
    pub(super) fn retire(&mut self, place: &Place) {
        self.audit(place);
        if place.is_queue() {
            self.drain(place);
        }
        let collection = if place.is_topic() { "topics" } else { "queues" };
        self.server.admin().delete(&format!("/{collection}/{}", place.name));
        self.ledger.delete(place);
    }

    /// Sends a new message, and enters it in the ledger if it is confirmed.
    pub(super) fn try_publish(
        &mut self,
        user: &'static str,
        publisher: &Publisher,
        place: &Place,
    ) -> Result<Id, Refusal> {
        let id = self.next_id();
        let outcome = (publisher.send)(self.server.login(user), place, id);
        self.totals.add(if outcome.is_ok() { "confirmed" } else { "refused" }, publisher.name, 1);
        outcome?;
        self.ledger.add(place, id);
        // The order of arrival decides what a limit drops, so the next message must not overtake this one.
        for reached in self.ledger.reach(place) {
            if self.ledger.is_limited(&reached) {
                self.audit(&reached);
            }
        }
        Ok(id)
    }

    pub(super) fn publish_with(&mut self, publisher: &Publisher, place: &Place) -> Id {
        let outcome = self.try_publish(ROOT, publisher, place);
        outcome.unwrap_or_else(|refusal| panic!("{} to {place}: {refusal}", publisher.name))
    }

    pub(super) fn publish(&mut self, place: &Place) -> Id {
        let publisher = self.publisher(place);
        self.publish_with(publisher, place)
    }

    pub(super) fn subscribe(&self, consumer: &Consumer, name: &str, source: Source) -> Receive {
        let outcome = (consumer.open)(self.server.login(ROOT), name, source);
        outcome.unwrap_or_else(|refusal| panic!("{} from {name}: {refusal}", consumer.name))
    }

    pub(super) fn receive(&mut self, consumer: &Consumer, receive: &mut Receive, count: usize) -> Vec<Id> {
        let mut ids = Vec::new();
        for received in 1..=count {
            wait_until(&format!("message {received} of {count} over {}", consumer.name), || {
                receive(&mut ids);
                (ids.len() == received).then_some(())
            });
        }
        self.totals.add("received", consumer.name, count);
        ids
    }

    /// Receives and settles every message of a queue or group.
    pub(super) fn drain_with(&mut self, consumer: &Consumer, place: &Place, source: Source) {
        self.audit(place);
        let mut receive = self.subscribe(consumer, &place.name, source);
        for id in self.receive(consumer, &mut receive, self.ledger.contents(place).len()) {
            self.ledger.settle(place, id);
        }
        // Some acknowledgements have no reply, so the connection stays open until they have taken effect.
        self.audit(place);
        drop(receive);
        self.wait_for_no_consumer(place);
    }

    pub(super) fn drain(&mut self, place: &Place) {
        if self.ledger.contents(place).is_empty() {
            return;
        }
        let pairs =
            CONSUMERS.iter().flat_map(|consumer| consumer.reads.iter().map(move |&read| (consumer, read)));
        let (consumer, source) = self.pick(pairs.filter(|(_, source)| source.kind() == place.kind));
        self.drain_with(consumer, place, source);
    }

    /// A consumer whose disconnection the server has not noticed yet would take the next message.
    fn wait_for_no_consumer(&self, place: &Place) {
        let route =
            format!("GET /consumers?{}={}", if place.is_queue() { "queue" } else { "topic" }, place.name);
        wait_until(&format!("the consumers of {place} to leave"), || {
            (self.server.admin().ok(&route, &Value::Null)["total"] == 0).then_some(())
        });
    }

    pub(super) fn try_add_route(&mut self, from: &Place, to: &Place) -> Result<Value, Refusal> {
        let route = json!({"name": route_name(from, to), "from": from.to_string(), "to": to.to_string()});
        self.server.admin().try_ok("POST /routes", &route)
    }

    /// Adds a route or a binding.
    pub(super) fn link(&mut self, from: &Place, to: &Place, via: Via) {
        match via {
            Via::Binding => self.server.admin().post("/bindings", binding(from, to)),
            _ => self.try_add_route(from, to).unwrap_or_else(|refusal| panic!("{refusal}")),
        };
        self.ledger.link(from, to, via);
    }

    /// Deletes a route or a binding.
    pub(super) fn unlink(&mut self, from: &Place, to: &Place, via: Via) {
        self.audit_all();
        if via == Via::Binding {
            self.server.admin().ok("DELETE /bindings", &binding(from, to));
        } else {
            let name = route_name(from, to);
            self.server.admin().delete(&format!("/routes/{name}"));
            wait_until("the route to end", || {
                let routes = self.server.admin().get("/routes");
                routes["routes"].as_array()?.iter().all(|route| route["name"] != name).then_some(())
            });
            self.wait_for_no_consumer(from);
        }
        self.ledger.unlink(&Link { from: from.clone(), to: to.clone(), via });
    }

    /// Moves up to `count` messages between queues, as an operator does.
    pub(super) fn try_move(&mut self, from: &Place, to: &Place, count: usize) -> Result<(), Refusal> {
        self.audit_all();
        let route = format!("POST /queues/{}/move", from.name);
        let reply = self.server.admin().try_ok(&route, &json!({"target": to.name, "count": count}))?;
        let moved = reply["moved"].as_u64().expect("a count") as usize;
        let expected = count.min(self.ledger.contents(from).len());
        self.ledger.transfer(from, to, moved);
        if moved == expected { Ok(()) } else { Err(reply.to_string()) }
    }

    /// Deletes a topic of the pool with its events, after its group has settled them, and declares it again.
    pub(super) fn renew(&mut self, topic: &Place) {
        self.audit_all();
        self.drain(&Place::new(Kind::Group, &topic.name));
        self.server.admin().delete(&format!("/topics/{}", topic.name));
        self.declare(topic, json!({}));
        self.declare_group(topic);
    }

    pub(super) fn shorten_backlogs(&mut self) {
        for place in pool() {
            match self.ledger.contents(&place).len() {
                ..=BACKLOG_MAX => {}
                _ if place.is_topic() => self.renew(&place),
                _ => self.drain(&place),
            }
        }
    }

    pub(super) fn drain_all(&mut self) {
        self.ledger.places().iter().filter(|place| !place.is_topic()).for_each(|place| self.drain(place));
        self.audit_all();
    }

    /// Waits until a place holds exactly the ledger's messages, each as often as the ledger has it.
    pub(super) fn audit(&mut self, place: &Place) {
        let expected = self.ledger.contents(place);
        let deadline = Instant::now() + WAIT_MAX * 2 / 3;
        wait_until("an audit", || {
            let difference = if place.kind == Kind::Group {
                // A group cannot be browsed. Its ids are checked when it is drained.
                let lag = self.server.lag(&place.name);
                (lag != expected.len()).then(|| format!("has a lag of {lag}, but should hold {expected:?}"))
            } else {
                let found = self.server.browse(place);
                let lost = without(&expected, &found);
                let extra = without(&found, &expected);
                if lost.is_empty() && extra.is_empty() {
                    self.ledger.reorder(place, found);
                    None
                } else {
                    Some(format!("has lost {lost:?}, and should not hold {extra:?}"))
                }
            };
            let Some(difference) = difference else { return Some(()) };
            let links =
                self.ledger.links().iter().map(|Link { from, to, via }| format!("{via:?} {from} {to}"));
            assert!(
                Instant::now() < deadline,
                "{place} {difference}; links: {:?}",
                links.collect::<Vec<_>>()
            );
            None
        });
    }

    /// Returns by how much each pooled queue's count of discarded messages exceeds the ledger's. Only a restart, which
    /// resets the counters, may change this.
    pub(super) fn discards_beyond_ledger(&self) -> Vec<(Place, i64)> {
        let difference = |place: Place| {
            let queue = self.server.admin().get(&format!("/queues/{}", place.name));
            let counts = queue["discarded"].as_object().expect("counters").values();
            let excess = counts.filter_map(Value::as_i64).sum::<i64>() - self.ledger.discarded(&place) as i64;
            (place, excess)
        };
        pool().into_iter().filter(Place::is_queue).map(difference).collect()
    }

    pub(super) fn audit_all(&mut self) {
        self.ledger.places().iter().for_each(|place| self.audit(place));
    }
}

fn route_name(from: &Place, to: &Place) -> String {
    format!("{}-{}", from.name, to.name)
}

fn binding(topic: &Place, queue: &Place) -> Value {
    json!({"exchange": "amq.topic", "queue": queue.name, "key": topic.name})
}

/// Subtracts one multiset from another.
fn without(ids: &[Id], removed: &[Id]) -> Vec<Id> {
    let mut rest = ids.to_vec();
    for id in removed {
        if let Some(index) = rest.iter().position(|other| other == id) {
            rest.remove(index);
        }
    }
    rest
}
