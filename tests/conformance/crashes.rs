//! F1: kills the broker at random points. Recovery must yield every confirmed message in order, and no
//! message that was never published or whose ack was durable.

use std::collections::{BTreeMap, BTreeSet};

use framegate_broker::{
    Answer, Broker, Connection, ConsumerId, Delivery, Effect, Lease, Outbox, Outcome, Publish, Query, Reply,
    Request, RequestId, Role, Seq, Settle,
};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::fixture::Fixture;
use crate::support::{Client, anyone, consumer, frame, name, seq, text};
use crate::topics;

/// Number of kills. Backends on real files get fewer, because each kill costs several syncs.
const KILLS: u64 = 500;
const KILLS_ON_FILES: u64 = 100;
/// Number of kills after which the store is replaced, to keep the log short.
const KILLS_PER_STORE: u64 = 25;

/// The expected content of the store. Messages are numbered in publish order.
#[derive(Default)]
struct Model {
    /// The number of the next message.
    next: u64,
    /// Messages that may still be queued, and whether each was confirmed.
    queued: BTreeMap<u64, bool>,
    /// Messages acknowledged since the last start, and whether a later confirm proved the ack durable.
    acked: BTreeMap<u64, bool>,
    /// Confirmed topic events by offset.
    events: BTreeMap<u64, String>,
    /// Bodies of all published events.
    event_bodies: BTreeSet<String>,
}

/// A client connection that lasts from one start to the next kill.
struct Session {
    connection: Connection,
    outbox: Outbox,
    /// The id of the last request.
    next: u64,
    /// Unconfirmed publishes, each with its message number and the acks sent before it.
    pending_messages: BTreeMap<RequestId, (u64, Vec<u64>)>,
    pending_events: BTreeMap<RequestId, String>,
    leased: BTreeMap<u64, Seq>,
    acks: Vec<u64>,
}

impl Session {
    /// Submits a request. Errors are ignored because the store may already have crashed.
    async fn send(&mut self, request: Request) -> RequestId {
        self.next += 1;
        let id = RequestId(self.next);
        let _ = self.connection.submit(vec![(id, request)]).await;
        id
    }

    /// Records deliveries and confirms.
    fn apply_effects(&mut self, effects: Vec<Effect>, model: &mut Model) {
        for effect in effects {
            match effect {
                Effect::Delivery(delivery) => self.record_delivery(&delivery),
                Effect::Reply(id, Ok(Reply::Published(published))) => {
                    if let Some((number, acks)) = self.pending_messages.remove(&id) {
                        model.queued.insert(number, true);
                        for ack in acks {
                            model.acked.insert(ack, true);
                        }
                    }
                    if let Some(text) = self.pending_events.remove(&id) {
                        model.events.insert(published.offset.expect("missing offset").0, text);
                    }
                }
                _ => {}
            }
        }
    }

    fn record_delivery(&mut self, delivery: &Delivery) {
        self.connection.written(delivery.window_bytes());
        let number = text(&delivery.frame).parse().expect("invalid number");
        assert!(self.leased.insert(number, seq(delivery)).is_none(), "{number} was delivered twice");
    }

    /// Sends a random request.
    async fn random_step(&mut self, rng: &mut StdRng, model: &mut Model) {
        match rng.random_range(0..10) {
            0..5 => {
                let number = model.next;
                model.next += 1;
                model.queued.insert(number, false);
                let answer = Answer::Reply;
                let body = frame(&number.to_string());
                let publish = Publish { persistent: true, answer, ..Publish::new(name(""), name("q"), body) };
                let id = self.send(Request::Publish(publish)).await;
                self.pending_messages.insert(id, (number, self.acks.clone()));
            }
            5..8 => {
                let selected: Vec<u64> =
                    self.leased.keys().copied().filter(|_| rng.random_ratio(1, 3)).take(4).collect();
                if selected.is_empty() {
                    return;
                }
                let positions = selected.iter().filter_map(|n| self.leased.remove(n)).collect();
                let lease = Lease::Positions(ConsumerId(1), positions);
                let settle = Settle::new(lease, Outcome::Ack);
                self.send(Request::Settle(settle)).await;
                model.acked.extend(selected.iter().map(|n| (*n, false)));
                self.acks.extend(selected);
            }
            8 => {
                let body = format!("event {}", model.event_bodies.len());
                model.event_bodies.insert(body.clone());
                let publish = Publish::to_topic(name("t"), frame(&body));
                let id = self.send(Request::Publish(publish)).await;
                self.pending_events.insert(id, body);
            }
            _ => {
                // Give pending confirms a chance to arrive.
                self.send(Request::Query(Query::Stats)).await;
                if let Some(effects) = self.outbox.recv().await {
                    self.apply_effects(effects, model);
                }
            }
        }
        while let Some(effects) = self.outbox.try_recv() {
            self.apply_effects(effects, model);
        }
    }
}

pub(crate) async fn f1_kills(fixture: &mut Fixture) -> String {
    let kills = if matches!(fixture.backend(), "journal" | "jetstream") { KILLS_ON_FILES } else { KILLS };
    let mut rng = StdRng::seed_from_u64(1);
    let mut recovered = 0;
    let mut confirmed = 0;
    let mut model = Model::default();
    let mut broker = fixture.fresh().await;
    for kill in 0..kills {
        if kill % KILLS_PER_STORE == 0 {
            model = Model::default();
            broker = fixture.fresh().await;
            let mut client = Client::new(&broker);
            client.declare("q").await;
            topics::publish_event(&mut client, "t", "first").await;
            model.events.insert(0, "first".to_owned());
            model.event_bodies.insert("first".to_owned());
        }
        check_topic(&broker, &model, kill).await;
        let (connection, outbox) =
            broker.connect(&anyone(), &name("/"), "test", Role::Client).expect("connect failed");
        let mut session = Session {
            connection,
            outbox,
            next: 0,
            pending_messages: BTreeMap::new(),
            pending_events: BTreeMap::new(),
            leased: BTreeMap::new(),
            acks: Vec::new(),
        };
        check_queue(&mut session, &mut model, kill).await;
        recovered += session.leased.len();
        if rng.random_ratio(3, 4) {
            fixture.crash_after(rng.random_range(1..=40));
        }
        for _ in 0..rng.random_range(0..30) {
            session.random_step(&mut rng, &mut model).await;
        }
        fixture.kill().await;
        while let Some(effects) = session.outbox.try_recv() {
            session.apply_effects(effects, &mut model);
        }
        confirmed += model.queued.values().filter(|confirmed| **confirmed).count();
        drop(session);
        broker = fixture.reopen();
    }
    assert!(
        recovered > 100 && confirmed > 100,
        "{recovered} recovered, {confirmed} confirmed: the workload is too small"
    );
    format!("{kills} kills")
}

/// Leases all recovered messages and compares them with the model.
async fn check_queue(session: &mut Session, model: &mut Model, kill: u64) {
    let query_id = session.send(Request::Query(Query::Queue(name("q")))).await;
    let mut ready = None;
    while ready.is_none() {
        for effect in session.outbox.recv().await.expect("broker stopped") {
            if let Effect::Reply(id, Ok(Reply::Queue(info))) = effect
                && id == query_id
            {
                ready = Some(info.ready);
            }
        }
    }
    session.send(Request::Consume(consumer(1, "q", None))).await;
    let mut order = Vec::new();
    while (order.len() as u64) < ready.expect("queue length") {
        for effect in session.outbox.recv().await.expect("broker stopped") {
            if let Effect::Delivery(delivery) = effect {
                order.push(text(&delivery.frame).parse::<u64>().expect("invalid number"));
                session.record_delivery(&delivery);
            }
        }
    }
    assert!(order.is_sorted_by(|a, b| a < b), "kill {kill}: order {order:?}");
    let present: BTreeSet<u64> = order.into_iter().collect();
    for number in &present {
        assert!(
            model.queued.contains_key(number),
            "kill {kill}: {number} was never published or already removed"
        );
        assert_ne!(
            model.acked.get(number),
            Some(&true),
            "kill {kill}: {number} reappeared after a durable ack"
        );
    }
    for (number, confirmed) in &model.queued {
        let may_be_gone = !confirmed || model.acked.contains_key(number);
        assert!(may_be_gone || present.contains(number), "kill {kill}: {number} was confirmed and is lost");
    }
    // Recovered messages are now durable, and missing ones must never reappear.
    model.queued = present.into_iter().map(|number| (number, true)).collect();
    model.acked.clear();
}

async fn check_topic(broker: &Broker, model: &Model, kill: u64) {
    let mut client = Client::new(broker);
    let info = topics::topic(&mut client, "t").await;
    let events = topics::replay(broker, "t", (info.next.0 - info.first.0) as usize).await;
    for (offset, event) in events.iter().enumerate() {
        assert_eq!(event.offset, offset as u64, "kill {kill}: offsets are contiguous");
        assert!(model.event_bodies.contains(&event.text), "kill {kill}: {} was not published", event.text);
    }
    for (offset, text) in &model.events {
        let recovered = events.get(*offset as usize).map(|event| &event.text);
        assert_eq!(recovered, Some(text), "kill {kill}: the event with offset {offset}");
    }
}
