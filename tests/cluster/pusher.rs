//! Pusher's channels and webhooks, with clients on different gateways.

use harness::pusher::{self, Pusher, api, data, trigger, webhook_events};
use harness::receiver::Receiver;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{start, wait_for_owner};
use crate::nats::Nats;

const PRIVATE: &str = "private-orders";
const PRESENCE: &str = "presence-room";

fn config(receiver: &Receiver) -> String {
    pusher::options(&format!("webhooks = [{{ url = '{}' }}]\n", receiver.url())).config
}

fn channel_event(name: &str, channel: &str) -> Value {
    json!({"name": name, "channel": channel})
}

fn member_event(name: &str, user: &str) -> Value {
    json!({"name": name, "channel": PRESENCE, "user_id": user})
}

#[track_caller]
fn expect_webhooks(receiver: &Receiver, expected: &[Value]) {
    assert_eq!(webhook_events(receiver, expected.len()), expected);
}

#[test]
fn a_private_channel_spans_gateways_and_each_webhook_is_sent_once() {
    let nats = Nats::single();
    let receiver = Receiver::start();
    let [owner, standby] = start(&nats, &config(&receiver));
    let [mut ann, mut bob] = [&owner, &standby].map(Pusher::connect);
    bob.send("pusher:subscribe", json!({"channel": PRIVATE, "auth": ann.auth(PRIVATE)}));
    assert_eq!(bob.expect("pusher:error")["data"]["code"], 4009);
    bob.expect("pusher:subscription_error");
    ann.subscribe(PRIVATE);
    bob.subscribe(PRIVATE);

    bob.whisper(PRIVATE, "client-typing", json!({}));
    ann.expect("client-typing");
    let to_others = json!({"name": "paid", "channel": PRIVATE, "data": "1", "socket_id": bob.socket_id});
    assert_eq!(api(&owner, "POST", "/events", &[], &to_others.to_string()).status, 200);
    ann.expect("paid");
    trigger(&standby, PRIVATE, "shipped", "2");
    for client in [&mut ann, &mut bob] {
        assert_eq!(client.expect("shipped")["data"], "2");
    }

    let typing = json!({
        "name": "client_event", "channel": PRIVATE, "event": "client-typing", "data": "{}",
        "socket_id": bob.socket_id,
    });
    drop((ann, bob));
    expect_webhooks(
        &receiver,
        &[channel_event("channel_occupied", PRIVATE), typing, channel_event("channel_vacated", PRIVATE)],
    );
}

#[test]
fn a_presence_channel_spans_gateways_and_starts_again_under_a_new_owner() {
    let nats = Nats::single();
    let receiver = Receiver::start();
    let [owner, standby] = start(&nats, &config(&receiver));
    let ann_arrives = [channel_event("channel_occupied", PRESENCE), member_event("member_added", "ann")];
    let mut ann = Pusher::connect(&standby);
    ann.join(PRESENCE, "ann");
    expect_webhooks(&receiver, &ann_arrives);

    // A user with a connection on each gateway is one member.
    let mut tabs = [&owner, &standby].map(Pusher::connect);
    for tab in &mut tabs {
        assert_eq!(
            tab.join(PRESENCE, "bob")["hash"],
            json!({"ann": {"name": "ann"}, "bob": {"name": "bob"}})
        );
    }
    assert_eq!(data(&ann.expect("pusher_internal:member_added"))["user_id"], "bob");
    let path = format!("/channels/{PRESENCE}");
    let query = [("info", "user_count,subscription_count")];
    for gateway in [&owner, &standby] {
        let counts = api(gateway, "GET", &path, &query, "").json();
        assert_eq!(counts, json!({"occupied": true, "user_count": 2, "subscription_count": 3}));
    }

    assert_eq!(api(&standby, "POST", "/users/bob/terminate_connections", &[], "{}").status, 200);
    for mut tab in tabs {
        assert_eq!(tab.ws.receive(), Err(4009));
    }
    assert_eq!(data(&ann.expect("pusher_internal:member_removed"))["user_id"], "bob");
    expect_webhooks(&receiver, &[member_event("member_added", "bob"), member_event("member_removed", "bob")]);

    owner.signal(Signal::SIGTERM);
    assert_eq!(ann.ws.receive(), Err(4100));
    drop(ann);
    wait_for_owner(&standby, 0, "g1");
    let mut ann = Pusher::connect(&standby);
    assert_eq!(ann.join(PRESENCE, "ann")["ids"], json!(["ann"]));
    expect_webhooks(&receiver, &ann_arrives);
}
