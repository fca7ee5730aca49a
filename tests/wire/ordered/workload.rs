//! Workers on every transport that share an ordered group, fail at random, and check the order of each key.
//!
//! An event is in progress from its receipt until just before its worker settles it. The cluster's tests also use this.

use std::panic::{self, AssertUnwindSafe};
use std::sync::{Mutex, MutexGuard};
use std::thread;

use harness::messagex::MessageX;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

const WORKERS: usize = 8;
/// The events of a key that are published next to each other, so that an unordered group would deliver them together.
const RUN: u64 = 3;
const EVENTS_PER_KEY: u64 = 2 * RUN;
const CREDIT: u32 = 8;
const MEMBER: &str = "group=g&distribution=ordered";

#[derive(Clone, Default)]
struct Key {
    /// The number of the event that must come next.
    next: u64,
    is_in_progress: bool,
    /// Set by an interruption, which may undo the latest acks.
    may_repeat: bool,
}

#[derive(Default)]
struct Progress {
    keys: Vec<Key>,
    acks: u64,
    failures: u64,
    /// The events that each worker has begun.
    deliveries: [u64; WORKERS],
    /// Set before an interruption. Leases end with it, so the workers abandon their events.
    is_ending: bool,
    faults: Vec<String>,
}

pub(crate) struct Workload {
    seed: u64,
    progress: Mutex<Progress>,
}

impl Workload {
    /// Creates the group, and publishes all events. `ORDERED_SEED` varies the failures.
    pub(crate) fn publish(gateway: &Gateway, keys: usize) -> Self {
        let seed = std::env::var("ORDERED_SEED").map_or(1, |seed| seed.parse().expect("an integer"));
        gateway.http().get(&format!("/v1/topics/t/events?{MEMBER}"));
        let runs = (0..EVENTS_PER_KEY / RUN).flat_map(|run| (0..keys).map(move |key| (run * RUN, key)));
        let events: Vec<Value> = runs
            .flat_map(|(first, key)| (first..first + RUN).map(move |n| (key, n)))
            .map(|(key, n)| {
                json!({"specversion": "1.0", "id": format!("{key}-{n}"), "source": "/t", "type": "t",
                    "partitionkey": key.to_string(), "data": [key, n]})
            })
            .collect();
        for batch in events.chunks(500) {
            gateway.http().publish("t", &json!(batch));
        }
        Self {
            seed,
            progress: Mutex::new(Progress { keys: vec![Key::default(); keys], ..Progress::default() }),
        }
    }

    /// Works through `nodes` on a quarter of the events, and then calls `interrupt`, which must stop those nodes.
    pub(crate) fn work_until_interrupted(&self, nodes: &[&Gateway], interrupt: impl FnOnce()) {
        let quarter = self.total() / 4;
        let target = self.progress().acks + quarter;
        self.work(nodes, || self.wait_for_acks(target), interrupt);
    }

    /// Works until the group is empty, and then calls `stop`, which must stop `node`.
    pub(crate) fn finish(&self, node: &Gateway, stop: impl FnOnce()) {
        let drain = || {
            self.wait_for_acks(self.total());
            wait_until("an empty group", || {
                (node.admin().get("/topics/t/groups/g")["lag"] == 0).then_some(())
            });
            assert_eq!(node.metric("framegate_invariant_violations_total"), 0.0);
        };
        self.work(&[node], drain, stop);
        let progress = self.progress();
        let unfinished = progress.keys.iter().position(|key| key.next != EVENTS_PER_KEY);
        assert_eq!(unfinished, None, "a key has lost events");
        assert!(progress.failures > 0 && !progress.deliveries.contains(&0), "{:?}", progress.deliveries);
    }

    fn total(&self) -> u64 {
        self.progress().keys.len() as u64 * EVENTS_PER_KEY
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no panic")
    }

    /// Times out only if the workers stop making progress.
    fn wait_for_acks(&self, target: u64) {
        let mut acks = 0;
        while acks < target {
            acks = wait_until("another ack", || {
                let progress = self.progress();
                if progress.faults.is_empty() {
                    Some(progress.acks).filter(|new| *new > acks)
                } else {
                    Some(target)
                }
            });
        }
    }

    fn work(&self, nodes: &[&Gateway], wait: impl FnOnce(), interrupt: impl FnOnce()) {
        let seed = self.seed << 32 | self.progress().acks << 3;
        let outcome = thread::scope(|scope| {
            for index in 0..WORKERS {
                let rng = StdRng::seed_from_u64(seed + index as u64);
                let node = nodes[index * nodes.len() / WORKERS];
                scope.spawn(move || Worker { workload: self, node, index, rng }.run());
            }
            // The workers must also end after a failure, because the scope waits for them.
            let outcome = panic::catch_unwind(AssertUnwindSafe(wait));
            self.progress().is_ending = true;
            interrupt();
            outcome
        });
        let faults = std::mem::take(&mut self.progress().faults);
        assert!(faults.is_empty(), "ORDERED_SEED={}: {faults:#?}", self.seed);
        outcome.unwrap_or_else(|cause| panic::resume_unwind(cause));
        let mut progress = self.progress();
        progress.is_ending = false;
        for key in &mut progress.keys {
            key.is_in_progress = false;
            key.may_repeat = true;
        }
    }
}

/// What a worker does with an event.
enum Outcome {
    Ack,
    Retry {
        delay_ms: u64,
    },
    /// Disconnects without settling it.
    Leave,
}

struct Worker<'a> {
    workload: &'a Workload,
    node: &'a Gateway,
    index: usize,
    rng: StdRng,
}

impl Worker<'_> {
    fn run(mut self) {
        let session = [Self::poll, Self::sse, Self::websocket, Self::raw_tcp][self.index % 4];
        while !self.workload.progress().is_ending {
            // The clients of the harness panic when their connection breaks.
            let Err(cause) = panic::catch_unwind(AssertUnwindSafe(|| session(&mut self))) else { continue };
            let mut progress = self.workload.progress();
            if !progress.is_ending {
                progress.faults.push(format!("worker {}: {:?}", self.index, cause.downcast_ref::<String>()));
            }
            return;
        }
    }

    /// Checks that an event may start. Returns its key, or `None` if the work is ending.
    fn begin(&self, data: &Value) -> Option<usize> {
        let (index, n): (usize, u64) = serde_json::from_value(data.clone()).expect("a key and a number");
        let mut progress = self.workload.progress();
        if progress.is_ending {
            return None;
        }
        let begun = Key { next: n, is_in_progress: true, may_repeat: false };
        let Key { next, is_in_progress, may_repeat } = std::mem::replace(&mut progress.keys[index], begun);
        if is_in_progress || n > next || (n < next && !may_repeat) {
            let state = if is_in_progress { "is in progress" } else { "is due" };
            progress
                .faults
                .push(format!("key {index}: worker {} got event {n}, but {next} {state}", self.index));
        }
        progress.deliveries[self.index] += 1;
        Some(index)
    }

    /// Ends the work on a key's event. Only a member whose leases end with its connection `may_leave`.
    fn end(&mut self, key: usize, may_leave: bool) -> Outcome {
        thread::yield_now();
        let outcome = match self.rng.random_range(0..100) {
            0 if may_leave => Outcome::Leave,
            0..15 => Outcome::Retry { delay_ms: self.rng.random_range(1..50) },
            _ => Outcome::Ack,
        };
        let is_done = matches!(outcome, Outcome::Ack);
        let mut progress = self.workload.progress();
        progress.keys[key].is_in_progress = false;
        progress.keys[key].next += u64::from(is_done);
        progress.acks += u64::from(is_done);
        progress.failures += u64::from(!is_done);
        outcome
    }

    /// Works on several events at once, and settles them with one request.
    fn handle_over_http(&mut self, events: &[Value]) -> Option<()> {
        let keys: Vec<usize> =
            events.iter().map(|event| self.begin(&event["data"])).collect::<Option<_>>()?;
        let mut acks = Vec::new();
        let mut nacks = Vec::new();
        for (key, event) in keys.into_iter().zip(events) {
            let id = &event["framegateackid"];
            match self.end(key, false) {
                Outcome::Retry { delay_ms } => nacks.push(json!({"id": id, "delay": delay_ms})),
                _ => acks.push(id),
            }
        }
        let reply = self.node.http().post("/v1/acks", json!({"acks": acks, "nacks": nacks}));
        assert_eq!(reply["settled"], events.len(), "{reply}");
        Some(())
    }

    fn poll(&mut self) -> Option<()> {
        let batch = self.node.http().get(&format!("/v1/topics/t/events?{MEMBER}&max={CREDIT}&wait=1"));
        self.handle_over_http(batch.as_array().filter(|events| !events.is_empty())?)
    }

    fn sse(&mut self) -> Option<()> {
        let mut stream =
            self.node.http().subscribe(&format!("topic=t&{MEMBER}&ack=explicit&credit={CREDIT}"));
        assert_eq!(stream.status, 200);
        loop {
            self.handle_over_http(&[stream.next_event().json()])?;
        }
    }

    fn websocket(&mut self) -> Option<()> {
        let mut socket = Ws::connect(&self.node.address("http"));
        let reply = socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "g",
            "distribution": "ordered", "ack": "explicit", "credit": CREDIT}));
        assert_eq!(reply["op"], "ok", "{reply}");
        loop {
            let message = socket.message();
            if message["op"] == "ok" {
                continue;
            }
            assert_eq!(message["op"], "event", "{message}");
            let key = self.begin(&message["event"]["data"])?;
            let ids = [&message["ackId"]];
            socket.send(match self.end(key, true) {
                Outcome::Ack => json!({"op": "ack", "sub": "s", "ackIds": ids}),
                Outcome::Retry { delay_ms } => {
                    json!({"op": "nack", "sub": "s", "ackIds": ids, "delay": delay_ms})
                }
                Outcome::Leave => {
                    // Unlike a reset, a close cannot overtake the earlier acks.
                    socket.close();
                    return None;
                }
            });
        }
    }

    fn raw_tcp(&mut self) -> Option<()> {
        let mut client = MessageX::connect(&self.node.address("messagex"));
        client.ok(
            "GROUP_CONSUME",
            json!({"topic": "t", "group": "g", "distribution": "ordered", "prefetch": CREDIT}),
        );
        loop {
            let delivery = client.delivery();
            let key = self.begin(&delivery["body"])?;
            match self.end(key, true) {
                Outcome::Ack => client.ack(&delivery),
                Outcome::Retry { delay_ms } => {
                    client.ok("NACK", json!({"deliveryTag": delivery["deliveryTag"], "delay": delay_ms}));
                }
                Outcome::Leave => return None,
            }
        }
    }
}
