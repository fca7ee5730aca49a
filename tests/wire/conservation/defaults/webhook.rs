//! A webhook whose receiver fails in every way.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use harness::Gateway;
use harness::receiver::{Reaction, Receiver};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::conservation::ledger::Id;

const GONE: u16 = 410;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Good,
    /// Accepts half of the requests, and always fails for every fifth event.
    Flaky,
    /// Fails every request, each in another way.
    Broken,
    /// Asks the server to disable the webhook.
    Gone,
}

pub(super) struct Webhook {
    id: String,
    receiver: Receiver,
    accepted: Arc<Mutex<BTreeSet<Id>>>,
}

impl Webhook {
    pub(super) fn create(gateway: &Gateway, topic: &str) -> Self {
        let receiver = Receiver::start();
        let definition = json!({"config": {"topic": topic}, "sink": receiver.url()});
        let created = gateway.http().post("/v1/subscriptions", definition);
        Self { id: created["id"].as_str().expect("an id").to_owned(), receiver, accepted: Arc::default() }
    }

    pub(super) fn set_health(&self, health: Health, seed: u64) {
        let accepted = Arc::clone(&self.accepted);
        let mut rng = StdRng::seed_from_u64(seed);
        self.receiver.react(move |request| {
            let id = Id::of_delivery(&String::from_utf8_lossy(&request.body));
            match health {
                Health::Good => {}
                Health::Flaky if !id.0.is_multiple_of(5) && rng.random() => {}
                Health::Flaky | Health::Broken => return failure(&mut rng),
                Health::Gone => return Reaction::status(GONE),
            }
            accepted.lock().expect("a lock").insert(id);
            Reaction::status(204)
        });
    }

    /// Posts to one of the webhook's actions, such as `enable`.
    pub(super) fn act(&self, gateway: &Gateway, action: &str) {
        gateway.http().post(&format!("/v1/subscriptions/{}/{action}", self.id), Value::Null);
    }

    /// Resends one dead letter ahead of the older ones.
    pub(super) fn resend_last_dead_letter(&self, gateway: &Gateway) {
        let page =
            gateway.http().get(&format!("/v1/subscriptions/{}/dead-letters?from=latest&limit=1", self.id));
        if let Some(event) = page["deadLetters"][0]["ref"].as_str() {
            self.act(gateway, &format!("resend?ref={event}"));
        }
    }

    pub(super) fn requests(&self) -> usize {
        self.receiver.requests().len()
    }

    pub(super) fn accepted(&self) -> BTreeSet<Id> {
        self.accepted.lock().expect("a lock").clone()
    }

    /// Returns its row in the admin API's list.
    pub(super) fn status(&self, gateway: &Gateway) -> Value {
        let list = gateway.admin().get("/webhooks");
        let row = list["webhooks"].as_array().expect("a list").iter().find(|row| row["id"] == self.id);
        row.expect("the webhook").clone()
    }

    pub(super) fn dead_letters(&self, gateway: &Gateway) -> BTreeSet<Id> {
        let page = gateway.http().get(&format!("/v1/subscriptions/{}/dead-letters?limit=1000", self.id));
        assert!(page.get("next").is_none(), "one page holds all dead letters");
        let letters = page["deadLetters"].as_array().expect("a list");
        letters.iter().map(|letter| Id::of_delivery(&letter["event"].to_string())).collect()
    }
}

fn failure(rng: &mut StdRng) -> Reaction {
    match rng.random_range(280..600) {
        ..290 | GONE => Reaction::Close,
        290..300 => Reaction::Reset,
        status => Reaction::status(status),
    }
}
