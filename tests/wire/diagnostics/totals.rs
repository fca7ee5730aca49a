//! A loss is counted once, and every place that reports it has the same total.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::amqp_spec::PERSISTENT;
use harness::peers::amqp::Amqp;
use harness::{Gateway, wait_until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

const REASONS: [&str; 4] = ["unroutable", "expired", "max_length", "no_route"];

/// Losses by reason and by the path of their object.
type Totals = BTreeMap<(String, String), u64>;

/// Declares an exchange and an object that loses all of its messages. Returns that object's path.
fn declare(gateway: &Gateway, reason: &str, name: &str) -> String {
    let admin = gateway.admin();
    admin.post("/exchanges", json!({"name": name, "kind": "fanout"}));
    let queue = match reason {
        "unroutable" => return format!("/exchanges/{name}"),
        "expired" => json!({"name": name, "message_ttl_ms": 1}),
        "max_length" => json!({"name": name, "length_max": 0}),
        _ => json!({"name": name, "message_ttl_ms": 1, "dead_letter_exchange": "amq.direct"}),
    };
    admin.post("/queues", queue);
    admin.post("/bindings", json!({"exchange": name, "queue": name}));
    format!("/queues/{name}")
}

/// Loses `count` messages with random reasons and keys, in `objects` objects for each reason.
fn lose(gateway: &Gateway, rng: &mut StdRng, objects: u32, count: u32, totals: &mut Totals) {
    let mut targets = Vec::new();
    for reason in REASONS {
        for name in (0..objects).map(|index| format!("{reason}.{index}")) {
            targets.push((reason, declare(gateway, reason, &name), name));
        }
    }
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.pipeline(|client| {
        for _ in 0..count {
            let (reason, path, name) = &targets[rng.random_range(0..targets.len())];
            let keys = if rng.random_bool(0.5) { 3 } else { 10_000 };
            client.publish(1, name, &format!("key.{}", rng.random_range(0..keys)), 0, PERSISTENT, b"x");
            *totals.entry(((*reason).to_owned(), path.clone())).or_default() += 1;
        }
    });
    client.declare("done");
    for ((reason, path), count) in totals.iter() {
        wait_until(&format!("{count} losses of {path}"), || {
            (gateway.admin().get(path)["discarded"] == json!({reason: count})).then_some(())
        });
    }
}

fn listed(gateway: &Gateway, since_ms: u64) -> Totals {
    let mut totals = Totals::new();
    let list = gateway.admin().get(&format!("/problems?since_ms={since_ms}"));
    for problem in list["problems"].as_array().expect("problems") {
        let [reason, kind, name] =
            ["reason", "kind", "destination"].map(|key| problem[key].as_str().expect(key));
        let count = problem["count"].as_u64().expect("a count");
        *totals.entry((reason.to_owned(), format!("/{kind}s/{name}"))).or_default() += count;
    }
    totals
}

fn by_reason(totals: &Totals) -> [u64; 4] {
    REASONS
        .map(|reason| totals.iter().filter(|((other, _), _)| other == reason).map(|(_, count)| count).sum())
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_millis() as u64
}

#[test]
fn objects_problems_and_metrics_agree_on_random_losses() {
    let mut rng = StdRng::seed_from_u64(112);
    let gateway = Gateway::start();
    let metrics = || {
        REASONS
            .map(|reason| gateway.metric(&format!("framegate_problems_total{{reason=\"{reason}\"}}")) as u64)
    };
    let mut totals = Totals::new();
    lose(&gateway, &mut rng, 5, 3000, &mut totals);
    assert_eq!(listed(&gateway, 0), totals);
    assert_eq!(metrics(), by_reason(&totals));

    // Recent losses are counted by the second.
    let since_ms = (now_ms() / 1000 + 2) * 1000;
    wait_until("a later second", || (now_ms() > since_ms + 100).then_some(()));
    let earlier = by_reason(&totals);
    // The list cannot name this many destinations, but still counts their losses.
    lose(&gateway, &mut rng, 45, 3000, &mut totals);
    let all = by_reason(&totals);
    assert_eq!([by_reason(&listed(&gateway, 0)), metrics()], [all, all]);
    assert_eq!(
        by_reason(&listed(&gateway, since_ms)),
        std::array::from_fn(|index| all[index] - earlier[index])
    );
}

#[test]
fn messages_that_expire_together_are_listed_under_their_own_keys() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "q"}));
    admin.post("/bindings", json!({"exchange": "amq.fanout", "queue": "q"}));
    for key in ["a", "a", "b"] {
        admin.post("/exchanges/amq.fanout/publish", json!({"key": key, "data": "x"}));
    }
    admin.put("/policies/none", json!({"pattern": "^q$", "definition": {"max-length": 0}}));
    admin.wait_for_ready("q", 0);
    let problems = admin.get("/problems?sort=key")["problems"].take();
    let rows: Value = (0..2).map(|index| json!([problems[index]["key"], problems[index]["count"]])).collect();
    assert_eq!(rows, json!([["a", 2], ["b", 1]]));
}

#[test]
fn a_removed_event_counts_once_and_keeps_its_reason() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    for _ in 0..5 {
        gateway.http().publish_json("t", &json!(1)).expect_status(202);
    }
    admin.delete("/topics/t/messages/1");
    assert_eq!(admin.get("/topics/t")["discarded"], json!({"deleted": 1}));
    admin.ok("PATCH /topics/t", &json!({"bytes_max": 0}));
    let expected = json!({"deleted": 1, "retention": 4});
    wait_until("the retention", || (admin.get("/topics/t")["discarded"] == expected).then_some(()));
    // A clean stop writes a snapshot, which no longer has the removed offset.
    let gateway = gateway.restart();
    assert_eq!(gateway.admin().get("/topics/t")["discarded"], expected);
}
