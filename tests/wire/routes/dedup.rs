//! A refused event is stored nowhere, and a confirmed one is never taken for the duplicate of a deleted one.

use harness::{Gateway, http};
use serde_json::{Value, json};

use super::{admin, get};

fn post(gateway: &Gateway, path: &str, id: &str, headers: &[(&str, &str)]) -> http::Response {
    let event = json!({"specversion": "1.0", "id": id, "source": "/test", "type": "kind", "data": 1});
    let headers = [&[("Content-Type", "application/cloudevents+json")][..], headers].concat();
    http::request(&gateway.address("http"), "POST", path, &headers, event.to_string().as_bytes())
}

fn is_duplicate(gateway: &Gateway, path: &str) -> bool {
    let response = post(gateway, path, "1", &[]);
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
            admin(&gateway, "POST /queues", queue);
        }
        for queue in ["roomy", "full"] {
            admin(&gateway, "POST /bindings", json!({"exchange": "amq.topic", "queue": queue, "key": "p"}));
        }
        let stored = || {
            let ready = |queue| get(&gateway, &format!("/queues/{queue}"))["ready"].take();
            [get(&gateway, "/topics/p")["events"].take(), ready("roomy"), ready("dead")]
        };
        assert_eq!(post(&gateway, PATH, "0", &[]).status, 202);
        for headers in [&[][..], &[], &[("Prefer", "dedupe=none")]] {
            assert_eq!(post(&gateway, PATH, "1", headers).status, 429);
        }
        assert_eq!(stored(), [1, 1, 0], "{overflow}");

        admin(&gateway, "POST /queues/full/purge", Value::Null);
        assert_eq!([is_duplicate(&gateway, PATH), is_duplicate(&gateway, PATH)], [false, true]);
        assert_eq!(stored(), [2, 2, 0], "{overflow}");
    }
}

#[test]
fn deduplication_key_ends_with_its_topic_or_queue() {
    let paths = ["/v1/topics/t/events", "/v1/queues/q/events", "/v1/topics/other/events"];
    let duplicates = |gateway: &Gateway| paths.map(|path| is_duplicate(gateway, path));
    let gateway = Gateway::start();
    admin(&gateway, "POST /queues", json!({"name": "q"}));
    assert_eq!(duplicates(&gateway), [false; 3]);
    let gateway = gateway.restart();
    assert_eq!(duplicates(&gateway), [true; 3]);

    admin(&gateway, "DELETE /topics/t", Value::Null);
    admin(&gateway, "DELETE /queues/q", Value::Null);
    admin(&gateway, "POST /queues", json!({"name": "q"}));
    let gateway = gateway.kill_and_restart();
    assert_eq!(duplicates(&gateway), [false, false, true]);
    let gateway = gateway.kill_and_restart();
    assert_eq!(duplicates(&gateway), [true; 3]);
    assert_eq!([&get(&gateway, "/topics/t")["events"], &get(&gateway, "/queues/q")["ready"]], [1, 1]);
}

#[test]
fn deduplication_key_ends_with_its_vhost() {
    const PATH: &str = "/v1/topics/t/events?vhost=shop";
    let gateway = Gateway::start();
    for _ in 0..2 {
        admin(&gateway, "PUT /vhosts/shop", json!({}));
        assert_eq!([is_duplicate(&gateway, PATH), is_duplicate(&gateway, PATH)], [false, true]);
        assert_eq!(get(&gateway, "/topics/t?vhost=shop")["events"], 1);
        admin(&gateway, "DELETE /vhosts/shop", Value::Null);
    }
}
