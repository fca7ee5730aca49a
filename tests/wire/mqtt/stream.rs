//! A publisher and a subscriber with stored sessions, whose exchanges a test can interrupt at any step.
//!
//! Both follow the client's rules of the standard. The cluster tests use them too.

use std::collections::BTreeSet;

use harness::Gateway;
use harness::peers::mqtt::*;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// The publisher has only this many packet ids, so it reuses each at once.
const WINDOW: u16 = 6;

pub(crate) struct Stream {
    qos: u8,
    rng: StdRng,
    sent: usize,
    /// The number of messages for which the publisher has `PUBACK` or `PUBREC`.
    confirmed: usize,
    /// The publisher's unfinished messages, oldest first, and whether each awaits `PUBCOMP`.
    unfinished: Vec<(Packet, bool)>,
    /// The number of different messages that the subscriber has.
    received: usize,
    /// The ids for which the subscriber awaits `PUBREL`.
    unreleased: BTreeSet<u16>,
}

impl Stream {
    pub(crate) fn new(gateway: &Gateway, qos: u8, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        let unfinished = Vec::new();
        let unreleased = BTreeSet::new();
        let stream = Self { qos, rng, sent: 0, confirmed: 0, unfinished, received: 0, unreleased };
        let [_, mut subscriber] = stream.sessions().map(|connect| connect.open(gateway));
        subscriber.subscribe(&stream.topic(), qos);
        stream
    }

    fn topic(&self) -> String {
        format!("stream/{}", self.qos)
    }

    fn sessions(&self) -> [Connect; 2] {
        ["publisher", "subscriber"].map(|role| v5(&format!("{role}-{}", self.qos)).stored())
    }

    /// Resumes both sessions, and repeats what the publisher has not finished.
    pub(crate) fn resume(&self, gateway: &Gateway) -> [Mqtt; 2] {
        let mut clients = self.sessions().map(|connect| connect.resume(gateway));
        for (message, is_released) in &self.unfinished {
            match is_released {
                true => clients[0].ack(PUBREL, message.id),
                false => clients[0].send(&Packet { dup: true, ..message.clone() }),
            }
        }
        clients
    }

    /// Takes a random number of random steps, and returns the connections in the middle of their exchanges.
    pub(crate) fn run(&mut self, gateway: &Gateway) -> [Mqtt; 2] {
        let mut clients = self.resume(gateway);
        for _ in 0..self.rng.random_range(20..150) {
            match self.rng.random_range(0..5) {
                0 => self.publish(&mut clients[0]),
                1 | 2 => _ = self.step_publisher(&mut clients[0]),
                _ => _ = self.step_subscriber(&mut clients[1]),
            }
        }
        clients
    }

    /// Completes all exchanges. A last message shows that no repeat was still on its way.
    pub(crate) fn finish(&mut self, gateway: &Gateway) {
        let [mut publisher, mut subscriber] = self.resume(gateway);
        while self.step_publisher(&mut publisher) {}
        self.publish(&mut publisher);
        while self.step_publisher(&mut publisher) || self.step_subscriber(&mut subscriber) {}
        assert_eq!(self.received, self.sent);
        assert_eq!(subscriber.take_all(), []);
    }

    /// Sends a new message if a packet id is free.
    pub(crate) fn publish(&mut self, publisher: &mut Mqtt) {
        if let Some(id) = (1..=WINDOW).find(|id| self.unfinished.iter().all(|(other, _)| other.id != *id)) {
            let message = message(&self.topic(), self.sent.to_string()).with_qos(self.qos).with_id(id);
            publisher.send(&message);
            self.unfinished.push((message, false));
            self.sent += 1;
        }
    }

    /// Handles the publisher's next packet. Returns `false` if none is due.
    pub(crate) fn step_publisher(&mut self, publisher: &mut Mqtt) -> bool {
        if self.unfinished.is_empty() {
            return false;
        }
        let reply = publisher.receive().expect("an open connection");
        let index =
            self.unfinished.iter().position(|(message, _)| message.id == reply.id).expect("a known id");
        let expected = if self.unfinished[index].1 { PUBCOMP } else { PUBLISH + self.qos };
        assert!(reply.kind == expected && matches!(reply.code, 0 | 0x92), "{reply:?}");
        self.confirmed += usize::from(reply.kind != PUBCOMP);
        if reply.kind == PUBREC {
            self.unfinished[index].1 = true;
            publisher.ack(PUBREL, reply.id);
        } else {
            self.unfinished.remove(index);
        }
        true
    }

    /// Handles the subscriber's next packet. Returns `false` if none is due.
    pub(crate) fn step_subscriber(&mut self, subscriber: &mut Mqtt) -> bool {
        if self.received >= self.confirmed && self.unreleased.is_empty() {
            return false;
        }
        let packet = subscriber.receive().expect("an open connection");
        if packet.kind == PUBREL {
            self.unreleased.remove(&packet.id);
            subscriber.ack(PUBCOMP, packet.id);
            return true;
        }
        assert_eq!((packet.kind, packet.qos), (PUBLISH, self.qos), "{packet:?}");
        let number: usize = packet.body().parse().expect("a number");
        let is_new = if self.qos == 2 { self.unreleased.insert(packet.id) } else { number >= self.received };
        if is_new {
            assert_eq!(number, self.received, "a message is lost or repeated: {packet:?}");
            self.received += 1;
        }
        subscriber.ack(PUBLISH + self.qos, packet.id);
        true
    }
}
