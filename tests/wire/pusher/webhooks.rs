//! The webhooks of an app.

use harness::pusher::{Pusher, webhook_events};
use harness::receiver::{Reaction, Receiver};
use serde_json::json;

use super::{expect_error, start};

#[test]
fn webhooks_are_signed_and_keep_their_order_through_a_retry() {
    let mut statuses = [500].into_iter();
    let all = Receiver::with(move |_| Reaction::status(statuses.next().unwrap_or(200)));
    let vacated = Receiver::start();
    let gateway = start(&format!(
        "webhooks = [{{ url = '{}' }}, {{ url = '{}', events = ['channel_vacated'] }}]\n",
        all.url(),
        vacated.url()
    ));
    let mut client = Pusher::connect(&gateway);
    client.join("presence-a", "ann");
    assert_eq!(all.post().json()["events"][0]["name"], "channel_occupied");
    // No webhook reports an event that a schema refuses.
    let schema = br#"{"pattern": "pusher.1.presence-a", "schema": {"required": ["on"]}}"#;
    let headers = [("Content-Type", "application/json")];
    let response = gateway.admin().headers(&headers).send_bytes("PUT /schemas/typing", schema);
    assert_eq!(response.json()["name"], "typing");
    client.whisper("presence-a", "client-typing", json!({}));
    expect_error(&mut client, Some(4301), "does not match schema 'typing'");
    client.whisper("presence-a", "client-typing", json!({"on": true}));
    client.ping();
    let expected = [
        json!({"name": "channel_occupied", "channel": "presence-a"}),
        json!({"name": "member_added", "channel": "presence-a", "user_id": "ann"}),
        json!({
            "name": "client_event", "channel": "presence-a", "event": "client-typing", "data": r#"{"on":true}"#,
            "socket_id": client.socket_id, "user_id": "ann",
        }),
        json!({"name": "member_removed", "channel": "presence-a", "user_id": "ann"}),
        json!({"name": "channel_vacated", "channel": "presence-a"}),
    ];
    drop(client);
    assert_eq!(webhook_events(&all, 5), expected);
    assert_eq!(webhook_events(&vacated, 1), expected[4..]);
}

#[test]
fn a_webhook_request_has_one_event_unless_the_app_batches() {
    for (setting, sizes) in [("", &[1, 1, 1][..]), ("batch_webhooks = true", &[1, 2])] {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (arrive, arrived) = std::sync::mpsc::channel();
        let receiver = Receiver::with(move |_| {
            let _ = arrive.send(());
            let _ = released.recv();
            Reaction::status(200)
        });
        let gateway = start(&format!("{setting}\nwebhooks = [{{ url = '{}' }}]\n", receiver.url()));
        let mut client = Pusher::connect(&gateway);
        client.subscribe("a");
        arrived.recv().expect("the first request");
        client.subscribe("b");
        client.subscribe("c");
        drop(release);
        for size in sizes {
            assert_eq!(receiver.post().json()["events"].as_array().map(Vec::len), Some(*size), "{setting}");
        }
    }
}
