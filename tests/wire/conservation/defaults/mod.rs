//! Accounts for every confirmed message under default settings, with only our own interfaces.
//!
//! In each round, workers disappear, the receivers of webhooks fail, and the server is down for days. After each round,
//! every message must be acknowledged, waiting or a listed dead letter. In the end, all of them must arrive.

mod clients;
mod server;
mod webhook;

use std::collections::BTreeSet;

use harness::Gateway;
use harness::wait::wait_until;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use self::clients::{PUBLISHERS, WORKERS};
use self::server::Server;
use self::webhook::{Health, Webhook};
use super::ledger::{Id, Kind, Place};
use super::server::GROUP;

/// The receivers' health in each round. All rounds together last less than the 30 days for which dead letters are kept.
const ROUNDS: [Health; 10] = {
    use Health::{Broken, Flaky, Gone};
    [Flaky, Broken, Flaky, Gone, Flaky, Flaky, Broken, Broken, Broken, Flaky]
};
/// Longer than the default retention, and than the longest delay between two attempts of a webhook.
const DAYS_PER_ROUND: u64 = 2;
const MESSAGES_PER_ROUND: usize = 12;

const TOPIC: &str = "shop.orders";

/// A queue or consumer group, with the confirmed messages that nobody has acknowledged.
struct Backlog {
    place: Place,
    waiting: BTreeSet<Id>,
}

impl Backlog {
    fn new(kind: Kind, name: &str) -> Self {
        Self { place: Place::new(kind, name), waiting: BTreeSet::new() }
    }

    fn lose_workers(&mut self, gateway: &Gateway) {
        clients::subscribe_carelessly(gateway, &self.place);
        for (work, _) in WORKERS.iter().filter(|(_, kinds)| kinds.contains(&self.place.kind)) {
            self.waiting.remove(&work(gateway, &self.place));
        }
    }

    /// The server may hold more, because a worker can disappear before its acknowledgement is stored.
    fn audit(&self, gateway: &Gateway) {
        let held = match self.place.kind {
            Kind::Group => gateway.admin().get(&format!("/topics/{TOPIC}/groups/{GROUP}"))["lag"].as_u64(),
            _ => gateway.admin().get(&format!("/queues/{}", self.place.name))["ready"].as_u64(),
        };
        let held = held.expect("a count");
        let expected = self.waiting.len() as u64;
        assert!(held >= expected, "{} holds {held} of {expected} messages", self.place);
    }

    fn drain(&mut self, gateway: &Gateway) {
        assert!(!self.waiting.is_empty());
        wait_until(&format!("every message of {}", self.place), || {
            for event in clients::poll(gateway, &self.place, 100) {
                self.waiting.remove(&clients::acknowledge(gateway, &event));
            }
            self.waiting.is_empty().then_some(())
        });
    }
}

/// The events move while they are counted, so one reading that accounts for all of them is enough.
fn audit_webhook(gateway: &Gateway, webhook: &Webhook, events: &BTreeSet<Id>) {
    wait_until("every event of a webhook to be accepted, pending or a dead letter", || {
        let pending = webhook.status(gateway)["pending"].as_u64().expect("a count") as usize;
        let ended = &webhook.dead_letters(gateway) | &webhook.accepted();
        (events.difference(&ended).count() <= pending).then_some(())
    });
}

#[test]
fn default_settings_keep_every_confirmed_message_until_it_is_handled() {
    let seed = super::number("CONSERVATION_SEED").unwrap_or(1);
    println!("conservation: CONSERVATION_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut ids = (1..).map(Id);

    let mut server = Server::start();
    let topic = Place::new(Kind::Topic, TOPIC);
    let mut queue = Backlog::new(Kind::Queue, "work");
    let mut group = Backlog::new(Kind::Group, TOPIC);
    clients::tcp(&server.gateway).ok("QUEUE_DECLARE", json!({"name": queue.place.name}));
    assert!(clients::poll(&server.gateway, &group.place, 1).is_empty());
    let webhooks = [TOPIC, "shop.*"].map(|topic| Webhook::create(&server.gateway, topic));
    let mut events = BTreeSet::new();

    for health in ROUNDS {
        let gateway = &server.gateway;
        let requests = webhooks.each_ref().map(Webhook::requests);
        for webhook in &webhooks {
            webhook.set_health(health, rng.random());
            webhook.act(gateway, "enable");
        }
        for _ in 0..MESSAGES_PER_ROUND {
            let [message, event] = [(); 2].map(|()| ids.next().expect("an id"));
            PUBLISHERS.choose(&mut rng).expect("a publisher")(gateway, &queue.place, message);
            PUBLISHERS.choose(&mut rng).expect("a publisher")(gateway, &topic, event);
            queue.waiting.insert(message);
            group.waiting.insert(event);
            events.insert(event);
        }
        queue.lose_workers(gateway);
        group.lose_workers(gateway);
        for (webhook, before) in webhooks.iter().zip(requests) {
            wait_until("an attempt of a webhook", || (webhook.requests() > before).then_some(()));
            if health == Health::Gone {
                wait_until("a disabled webhook", || {
                    (webhook.status(gateway)["state"] == "disabled").then_some(())
                });
            } else if rng.random_ratio(1, 3) {
                webhook.act(gateway, "replay?from=latest");
            } else if health == Health::Good {
                webhook.act(gateway, "retry");
                webhook.resend_last_dead_letter(gateway);
            }
        }

        server = server.restart_after(DAYS_PER_ROUND, rng.random());
        queue.audit(&server.gateway);
        group.audit(&server.gateway);
        for webhook in &webhooks {
            audit_webhook(&server.gateway, webhook, &events);
        }
    }

    // Every retry is due after the last outage.
    for webhook in &webhooks {
        webhook.act(&server.gateway, "pause");
        webhook.set_health(Health::Good, 0);
    }
    server = server.restart_after(DAYS_PER_ROUND, true);
    let gateway = &server.gateway;
    queue.drain(gateway);
    group.drain(gateway);
    for webhook in &webhooks {
        assert!(!webhook.dead_letters(gateway).is_empty());
        webhook.act(gateway, "enable");
        wait_until("every event of a webhook", || {
            webhook.act(gateway, "dead-letters/resend");
            (webhook.accepted() == events).then_some(())
        });
    }
}
