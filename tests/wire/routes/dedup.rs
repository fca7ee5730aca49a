//! A refused event is stored nowhere, and a confirmed one is never taken for the duplicate of a deleted one.

use harness::Gateway;
use serde_json::{Value, json};

fn event_with_id(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/test", "type": "kind", "data": 1})
}

fn is_duplicate(gateway: &Gateway, path: &str) -> bool {
    let response = gateway.http().post_event(path, &event_with_id("1"));
    assert_eq!(response.status, 202, "{path}: {}", response.text());
    response.json()["duplicate"] == true
}

#[test]
fn refused_event_is_stored_nowhere_until_a_retry_succeeds() {
    const PATH: &str = "/v1/topics/p/events";
    for overflow in ["reject-publish", "reject-publish-dlx"] {
        let gateway = Gateway::start();
        let full = json!({
            "name": "full", "length_max": 1, "overflow": overflow,
            "dead_letter_exchange": "", "dead_letter_key": "dead",
        });
        for queue in [full, json!({"name": "roomy"}), json!({"name": "dead"})] {
            gateway.admin().ok("POST /queues", &queue);
        }
        for queue in ["roomy", "full"] {
            gateway.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": queue, "key": "p"}));
        }
        let stored = || {
            let ready = |queue| gateway.admin().get(&format!("/queues/{queue}"))["ready"].take();
            [gateway.admin().get("/topics/p")["events"].take(), ready("roomy"), ready("dead")]
        };
        assert_eq!(gateway.http().post_event(PATH, &event_with_id("0")).status, 202);
        for headers in [&[][..], &[], &[("Prefer", "dedupe=none")]] {
            assert_eq!(gateway.http().headers(headers).post_event(PATH, &event_with_id("1")).status, 429);
        }
        assert_eq!(stored(), [1, 1, 0], "{overflow}");

        gateway.admin().post("/queues/full/purge", Value::Null);
        assert_eq!([is_duplicate(&gateway, PATH), is_duplicate(&gateway, PATH)], [false, true]);
        assert_eq!(stored(), [2, 2, 0], "{overflow}");
    }
}

#[test]
fn deduplication_key_ends_with_its_topic_or_queue() {
    let paths = ["/v1/topics/t/events", "/v1/queues/q/events", "/v1/topics/other/events"];
    let duplicates = |gateway: &Gateway| paths.map(|path| is_duplicate(gateway, path));
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "q"}));
    assert_eq!(duplicates(&gateway), [false; 3]);
    let gateway = gateway.restart();
    assert_eq!(duplicates(&gateway), [true; 3]);

    gateway.admin().delete("/topics/t");
    gateway.admin().delete("/queues/q");
    gateway.admin().post("/queues", json!({"name": "q"}));
    let gateway = gateway.kill_and_restart();
    assert_eq!(duplicates(&gateway), [false, false, true]);
    let gateway = gateway.kill_and_restart();
    assert_eq!(duplicates(&gateway), [true; 3]);
    assert_eq!(
        [&gateway.admin().get("/topics/t")["events"], &gateway.admin().get("/queues/q")["ready"]],
        [1, 1]
    );
}

#[test]
fn deduplication_key_ends_with_its_vhost() {
    const PATH: &str = "/v1/topics/t/events?vhost=shop";
    let gateway = Gateway::start();
    for _ in 0..2 {
        gateway.admin().put("/vhosts/shop", json!({}));
        assert_eq!([is_duplicate(&gateway, PATH), is_duplicate(&gateway, PATH)], [false, true]);
        assert_eq!(gateway.admin().get("/topics/t?vhost=shop")["events"], 1);
        gateway.admin().delete("/vhosts/shop");
    }
}
