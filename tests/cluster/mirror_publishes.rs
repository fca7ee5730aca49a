//! HTTP publishes that an edge parses itself, and passes to the owner on its mirror's channel.

use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use harness::http::{self};
use harness::{Gateway, wait_until};
use serde_json::json;

use crate::gateways::{options, wait_for_owner};
use crate::lost_gateways::proxy;
use crate::nats::Nats;

const USERS: &str = "[[auth.tokens]]\nname = 'admin'\ntoken = 'the-token-of-the-admin'\ntags = ['administrator']\n\
    permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
const ADMIN: &str = "the-token-of-the-admin";
const TOPIC: &str = "POST /v1/topics/t/events";
const CHECKED_TOPIC: &str = "POST /v1/topics/checked/events";

struct Cluster {
    edge: Gateway,
    owner: Gateway,
    /// The sockets of all links that have been opened to the owner.
    links: Arc<Mutex<Vec<TcpStream>>>,
    nats: Nats,
}

impl Cluster {
    fn start(edge_config: &str) -> Self {
        let nats = Nats::single();
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let target = Arc::default();
        let links = proxy(listener, Arc::clone(&target), || ());
        let owner =
            Gateway::start_with(options(&nats, "g0", USERS).env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
        target.get_or_init(|| owner.address("cluster"));
        let edge =
            Gateway::start_with(options(&nats, "e0", edge_config).env("FRAMEGATE_CLUSTER__EDGE", "true"));
        Self { edge, owner, links, nats }
    }

    fn link_sockets(&self) -> usize {
        self.links.lock().expect("lock").len()
    }

    fn wait_for_batching(&self, token: &str) {
        wait_until("a publish without a link of its own", || {
            let before = self.link_sockets();
            assert_eq!(self.edge.http().token(token).publish_json("probe", &json!(0)).status, 202);
            (self.link_sockets() == before).then_some(())
        });
    }
}

#[test]
fn an_edge_responds_like_the_owner_without_opening_a_link() {
    let cluster = Cluster::start(USERS);
    cluster.owner.admin().token(ADMIN).post("/queues", json!({"name": "q"}));
    cluster
        .owner
        .admin()
        .token(ADMIN)
        .put("/schemas/s", json!({"pattern": "checked", "schema": {"type": "object"}}));
    cluster.wait_for_batching(ADMIN);
    let event = |id: &str| json!({"specversion": "1.0", "id": id, "source": "/", "type": "t", "data": 1});
    let single = "application/cloudevents+json";
    let batch = "application/cloudevents-batch+json";
    for (line, content_type, body, status, is_forwarded) in [
        (TOPIC, single, event("a"), 202, false),
        (TOPIC, batch, json!([event("b"), event("c")]), 202, false),
        ("POST /v1/topics/t/events?ephemeral=true", single, event("d"), 202, false),
        ("POST /v1/topics/t/events?retain=true", single, event("e"), 202, false),
        ("POST /v1/queues/q/events", single, event("f"), 202, false),
        ("POST /v1/queues/missing/events", single, event("g"), 404, false),
        ("POST /v1/exchanges/amq.direct/events?key=k", single, event("h"), 422, false),
        (CHECKED_TOPIC, single, event("i"), 400, false),
        (CHECKED_TOPIC, batch, json!([{"type": "t", "data": {}}, event("j")]), 400, false),
        (TOPIC, single, json!({"specversion": "7"}), 400, true),
    ] {
        let before = cluster.link_sockets();
        // The first request stores the event, so the other two are both duplicates.
        let [first, through_edge, direct] = [&cluster.edge, &cluster.edge, &cluster.owner]
            .map(|node| node.http().token(ADMIN).header("Content-Type", content_type).send(line, &body));
        assert_eq!(first.status, status, "{line}: {}", first.text());
        assert_eq!((through_edge.status, through_edge.json()), (direct.status, direct.json()), "{line}");
        assert_eq!(cluster.link_sockets() > before, is_forwarded, "{line}");
    }
}

#[test]
fn a_token_publishes_through_an_edge_from_its_creation_to_its_deletion() {
    let cluster = Cluster::start(USERS);
    cluster.wait_for_batching(ADMIN);
    let permissions = json!([{"vhost": "*", "configure": "", "write": "^probe$", "read": ""}]);
    let created = cluster
        .owner
        .admin()
        .token(ADMIN)
        .post("/tokens", json!({"name": "ann", "permissions": permissions}));
    let token = created["token"].as_str().expect("a token");
    cluster.wait_for_batching(token);
    assert_eq!(cluster.edge.http().token(token).send(TOPIC, &json!(0)).status, 403);
    cluster.owner.admin().token(ADMIN).delete("/tokens/ann");
    // If the edge learns of the deletion during a request, it ends that request as revoked, and no login fails.
    let refused = |node: &Gateway| node.metric("framegate_listener_logins_refused_total");
    wait_until("a failed login", || {
        assert_eq!(cluster.edge.http().token(token).publish_json("probe", &json!(0)).status, 401);
        (refused(&cluster.owner) > 0.0).then_some(())
    });

    // Only the owner reports a failed login.
    assert_eq!(cluster.edge.http().token("an-unknown-token").publish_json("probe", &json!(0)).status, 401);
    assert_eq!([&cluster.edge, &cluster.owner].map(refused), [0.0, 2.0]);
}

#[test]
fn the_tokens_of_the_owner_apply_while_an_edge_has_others() {
    let cluster = Cluster::start(&USERS.replace(ADMIN, "the-token-of-the-edge"));
    // The first publish starts the mirror.
    for _ in 0..10 {
        assert_eq!(
            [ADMIN, "the-token-of-the-edge"].map(|token| cluster
                .edge
                .http()
                .token(token)
                .publish_json("probe", &json!(0))
                .status),
            [202, 401]
        );
    }
}

#[test]
fn concurrent_publishes_are_stored_once_through_a_stop_of_the_owner() {
    let cluster = Cluster::start(USERS);
    let standby = Gateway::start_with(options(&cluster.nats, "g1", USERS));
    cluster.wait_for_batching(ADMIN);
    let confirmed = Arc::new(AtomicUsize::new(0));
    let is_done = Arc::new(AtomicBool::new(false));
    let publishers = [(); 4].map(|()| {
        let address = cluster.edge.address("http");
        let confirmed = Arc::clone(&confirmed);
        let is_done = Arc::clone(&is_done);
        thread::spawn(move || {
            let mut offsets = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                let response = http::Client::new(&address).token(ADMIN).send(TOPIC, &json!(0));
                // A publish that arrives in the instant of the stop is refused, as it is on the owner.
                if response.json()["code"] != "draining" {
                    assert_eq!(response.status, 202, "{}", response.text());
                    offsets.push(response.json()["offset"].as_u64().expect("an offset"));
                    confirmed.fetch_add(1, Ordering::Relaxed);
                }
            }
            offsets
        })
    });
    let wait_for_publishes = || {
        let target = confirmed.load(Ordering::Relaxed) + 50;
        wait_until("publishes", || (confirmed.load(Ordering::Relaxed) >= target).then_some(()));
    };
    wait_for_publishes();
    cluster
        .owner
        .admin()
        .token(ADMIN)
        .put("/schemas/s", json!({"pattern": "checked", "schema": {"type": "object"}}));
    cluster.owner.terminate();
    wait_for_owner(&standby, 0, "g1");
    let refusal = standby.http().token(ADMIN).send(CHECKED_TOPIC, &json!(0));
    assert_eq!(refusal.json()["code"], "schema_violation", "the new owner has the schema");
    wait_for_publishes();
    is_done.store(true, Ordering::Relaxed);
    let mut offsets = publishers.map(|publisher| publisher.join().expect("no failed publish")).concat();
    offsets.sort_unstable();
    assert!(offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{offsets:?}");
}
