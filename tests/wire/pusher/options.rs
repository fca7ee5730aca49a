//! Cache channels, required sign-in, the leave delay and the reload of apps.

use harness::pusher::{Pusher, api, data, trigger, webhook_events};
use harness::receiver::Receiver;
use harness::wait_until;
use nix::sys::signal::Signal;
use serde_json::json;

use super::{expect_error, start};

#[test]
fn a_cache_channel_sends_its_last_event_or_reports_a_miss() {
    let receiver = Receiver::start();
    let gateway = start(&format!("webhooks = [{{ url = '{}', events = ['cache_miss'] }}]\n", receiver.url()));
    for channel in ["cache-price", "private-cache-price"] {
        let mut first = Pusher::connect(&gateway);
        first.subscribe(channel);
        assert_eq!(first.expect("pusher:cache_miss")["channel"], channel);
        assert_eq!(webhook_events(&receiver, 1), [json!({"name": "cache_miss", "channel": channel})]);
        for price in ["1", "2"] {
            trigger(&gateway, channel, "price", price);
            assert_eq!(first.expect("price")["data"], price);
        }
        let mut second = Pusher::connect(&gateway);
        second.subscribe(channel);
        assert_eq!(second.expect("price")["data"], "2");
        trigger(&gateway, channel, "price", "3");
        assert_eq!(second.expect("price")["data"], "3");
    }
}

#[test]
fn an_excluded_socket_gets_the_cached_event_but_no_live_one() {
    let gateway = start("");
    let mut client = Pusher::connect(&gateway);
    let socket_id = client.socket_id.clone();
    let trigger_others = |channel: &str, price: &str| {
        let body = json!({"name": "price", "channels": [channel], "data": price, "socket_id": socket_id});
        assert_eq!(api(&gateway, "POST", "/events", &[], &body.to_string()).status, 200);
    };
    trigger_others("cache-full", "cached");
    client.subscribe("cache-full");
    assert_eq!(client.expect("price")["data"], "cached");
    client.subscribe("cache-empty");
    client.expect("pusher:cache_miss");
    for channel in ["cache-full", "cache-empty"] {
        trigger_others(channel, "excluded");
        trigger(&gateway, channel, "price", "live");
        assert_eq!(client.expect("price")["data"], "live");
    }
}

#[test]
fn an_app_can_require_clients_to_sign_in() {
    let gateway = start("require_signin = true\nsignin_timeout_ms = 2000\n");
    let mut known = Pusher::connect(&gateway);
    known.sign_in("ann");
    let mut unknown = Pusher::connect(&gateway);
    expect_error(&mut unknown, Some(4009), "sign in");
    assert_eq!(unknown.ws.receive(), Err(4009));
    known.ping();
}

#[test]
fn a_member_who_returns_within_the_leave_delay_stays() {
    for (delay, is_reported) in [("1m", false), ("50ms", true)] {
        let receiver = Receiver::start();
        let url = receiver.url();
        let gateway =
            start(&format!("webhooks = [{{ url = '{url}' }}]\n[presence]\nleave_delay_ms = '{delay}'\n"));
        let [mut ann, mut bob, mut eve] = [(); 3].map(|()| Pusher::connect(&gateway));
        ann.join("presence-a", "ann");
        bob.join("presence-a", "bob");
        ann.expect("pusher_internal:member_added");
        bob.send("pusher:unsubscribe", json!({"channel": "presence-a"}));
        if is_reported {
            ann.expect("pusher_internal:member_removed");
            assert_eq!(webhook_events(&receiver, 4)[3]["name"], "member_removed");
        } else {
            bob.join("presence-a", "bob");
            eve.join("presence-a", "eve");
            assert_eq!(data(&ann.expect("pusher_internal:member_added"))["user_id"], "eve");
            assert_eq!(webhook_events(&receiver, 4)[3]["user_id"], "eve");
        }
    }
}

#[test]
fn a_reload_disconnects_only_the_clients_of_changed_apps() {
    let app = |id: &str, secret: &str| {
        format!("[[protocols.pusher.apps]]\nid = '{id}'\nkey = '{id}'\nsecret = '{secret}'\n")
    };
    let before = app("rotated", "old") + &app("removed", "s");
    let gateway = start(&before);
    let mut unchanged = Pusher::connect(&gateway);
    unchanged.subscribe("news");
    let changed = ["rotated", "removed"].map(|key| Pusher::connect_with_key(&gateway, key));

    let path = gateway.home().join("framegate.toml");
    let after = app("rotated", "app-secret") + &app("added", "s");
    let config = std::fs::read_to_string(&path).expect("a file").replace(&before, &after);
    std::fs::write(&path, config).expect("write");
    gateway.signal(Signal::SIGHUP);
    for mut client in changed {
        assert_eq!(client.ws.receive(), Err(4100));
    }
    wait_until("the reload", || gateway.log().contains("reloaded").then_some(()));
    assert!(!gateway.log().contains("restart"), "{}", gateway.log());

    Pusher::connect_with_key(&gateway, "added").ping();
    let mut rotated = Pusher::connect_with_key(&gateway, "rotated");
    let auth = rotated.auth("private-a").replace("app-key", "rotated");
    rotated.send("pusher:subscribe", json!({"channel": "private-a", "auth": auth}));
    rotated.expect("pusher_internal:subscription_succeeded");
    trigger(&gateway, "news", "still-connected", "{}");
    unchanged.expect("still-connected");
}
