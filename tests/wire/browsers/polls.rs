//! A request that takes messages from a queue either delivers them or leaves them ready.

use std::thread;

use framegate_adaptor_api::util::now_ms;
use harness::{Options, http, wait_until};
use serde_json::{Value, json};

use super::streams::{EVERYTHING, Site, jwt, jwt_until};

const EVENTS: u64 = 250;
const READERS: usize = 8;
const RABBITMQ_GET: &str = r#"{"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}"#;

/// The queue, listener, method, path and body of each request that takes one message.
const ROUTES: [[&str; 5]; 5] = [
    ["a", "http", "GET", "/v1/queues/a/events?ack=auto&max=1", ""],
    ["b", "http", "GET", "/v1/queues/b/events?ack=auto&max=1&wait=5", ""],
    ["c", "http", "POST", "/admin/v1/queues/c/get", r#"{"outcome":"ack"}"#],
    ["d", "amqp-http", "POST", "/api/queues/%2F/d/get", RABBITMQ_GET],
    ["e", "http", "GET", "/v1/queues/e/events?max=1&lease=600", ""],
];

/// Declares a queue that drops a message after one failed delivery.
fn declare(site: &Site, queue: &str) {
    let declaration = json!({"name": queue, "durable": true, "arguments": {"x-delivery-limit": 0}});
    site.messagex().ok("QUEUE_DECLARE", declaration);
}

fn wait_until_ready(site: &Site, queue: &str, count: u64) -> Value {
    wait_until(&format!("{count} ready messages in {queue}"), || {
        let info = site.http().admin().get(&format!("/queues/{queue}"));
        (info["ready"] == count).then_some(info)
    })
}

fn fill(site: &Site, queue: &str) {
    declare(site, queue);
    let event = |n: u64| json!({"specversion": "1.0", "id": n.to_string(), "source": "/t", "type": "t", "data": "payload"});
    let batch = Value::Array((0..EVENTS).map(event).collect()).to_string();
    let bearer = format!("Bearer {}", jwt("ann", EVERYTHING));
    let headers =
        [("Authorization", bearer.as_str()), ("Content-Type", "application/cloudevents-batch+json")];
    let path = format!("/v1/queues/{queue}/events");
    assert_eq!(
        http::Client::new(&site.address)
            .headers(&headers)
            .send_bytes(&format!("POST {path}"), batch.as_bytes())
            .status,
        202
    );
}

/// Takes messages until the token has expired, and returns their number.
fn take_until_refused(address: &str, [_, _, method, path, body]: [&str; 5], token: &str) -> u64 {
    let bearer = format!("Bearer {token}");
    let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
    let mut taken = 0;
    loop {
        let response = http::Client::new(address)
            .headers(&headers)
            .send_bytes(&format!("{method} {path}"), body.as_bytes());
        if response.status == 401 {
            return taken;
        }
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        taken += u64::from(response.text().contains("payload"));
    }
}

#[test]
fn the_expiry_of_a_token_loses_no_message_of_requests_in_progress() {
    let site = Site::start(Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'"));
    for [queue, ..] in ROUTES {
        fill(&site, queue);
    }
    let expiry_s = (now_ms() + 200).div_ceil(1000);
    let token = &jwt_until("ann", &format!("{EVERYTHING} tag:administrator"), expiry_s);
    // The readers start late, so that the queues still have messages at the expiry.
    wait_until("the token's last moments", || (now_ms() + 200 >= expiry_s * 1000).then_some(()));

    let taken = thread::scope(|scope| {
        let mut readers = Vec::new();
        for index in (0..READERS * ROUTES.len()).map(|n| n % ROUTES.len()) {
            let address = site.gateway.address(ROUTES[index][1]);
            readers.push((index, scope.spawn(move || take_until_refused(&address, ROUTES[index], token))));
        }
        let mut taken = [0; ROUTES.len()];
        for (index, reader) in readers {
            taken[index] += reader.join().expect("a reader");
        }
        taken
    });

    for ([queue, _, _, path, _], taken) in ROUTES.into_iter().zip(taken) {
        let info = wait_until_ready(&site, queue, EVENTS - taken);
        assert_eq!(info["unacked"], if path.contains("lease") { taken } else { 0 }, "{path}");
    }
}
