//! Many webhooks: ids that the caller chooses, the paged list, vhosts, and the cost of an idle one.

use harness::client::column;
use harness::receiver::Receiver;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::dead_letters::publish;
use super::subscriptions::{ALLOW_LOOPBACK, event_with, start, subscribe};

#[test]
fn a_repeated_creation_with_an_id_makes_one_webhook() {
    let gateway = start();
    let receiver = Receiver::start();
    let definition = |id: Value| json!({"id": id, "config": {"topic": "t"}, "sink": receiver.url()});
    let acme = definition("acme_1-A".into());
    let created = gateway.http().expect(201, "POST /v1/subscriptions", &acme);
    let gateway = gateway.kill_and_restart();
    let http = gateway.http();
    assert_eq!(http.expect(200, "POST /v1/subscriptions", &acme), created);

    // After a change, the response is no longer one that the caller may have missed.
    http.post("/v1/subscriptions/acme_1-A/enable", Value::Null);
    assert_eq!(http.expect(200, "POST /v1/subscriptions", &acme).get("secret"), None);
    let mut other = acme.clone();
    other["maxInflight"] = 2.into();
    http.fails("POST /v1/subscriptions", other, 409, "acme_1-A");
    for id in [json!(""), json!("a.b"), json!("a/b"), json!("é"), json!(7), json!("x".repeat(129))] {
        http.fails("POST /v1/subscriptions", definition(id), 400, "/id");
    }
    assert_eq!(column(&gateway.admin().get("/webhooks")["webhooks"], "id"), json!(["acme_1-A"]));

    // A later webhook of the same id starts afresh.
    http.post("/v1/subscriptions/acme_1-A/pause", Value::Null);
    publish(&gateway, "t", "old");
    let read = || {
        http.clone()
            .header("If-Match", http.fetch("/v1/subscriptions/acme_1-A").header("etag").expect("a tag"))
    };
    let stale = read();
    stale.post("/v1/subscriptions/acme_1-A/pause", Value::Null);
    stale.fails("DELETE /v1/subscriptions/acme_1-A", Value::Null, 412, "has changed");
    let stale = read();
    http.delete("/v1/subscriptions/acme_1-A");
    assert_ne!(http.expect(201, "POST /v1/subscriptions", &acme)["secret"], created["secret"]);
    stale.fails("DELETE /v1/subscriptions/acme_1-A", Value::Null, 412, "has changed");
    publish(&gateway, "t", "new");
    assert_eq!(receiver.post().json()["id"], "new");
}

#[test]
fn another_user_cannot_take_an_id_or_learn_its_secret() {
    let user = |name| {
        format!(
            "[[auth.users]]\nname = '{name}'\npassword = 'pw'\nscopes = ['read:topic:#', 'configure:topic:#']\n"
        )
    };
    let gateway = Gateway::start_with(
        Options::default().config(ALLOW_LOOPBACK).config(&user("ann")).config(&user("bob")),
    );
    let receiver = Receiver::start();
    let definition = json!({"id": "hook", "config": {"topic": "t"}, "sink": receiver.url()});
    gateway.http().password("ann", "pw").expect(201, "POST /v1/subscriptions", &definition);
    gateway.http().password("bob", "pw").fails("POST /v1/subscriptions", definition, 409, "already exists");
}

#[test]
fn the_list_has_pages_that_outlast_a_deletion() {
    let gateway = start();
    let receiver = Receiver::start();
    for (id, topic) in [("e", "t"), ("d", "t"), ("other", "u"), ("c", "t"), ("b", "t")] {
        subscribe(&gateway, &receiver, topic, &json!({"id": id}));
    }
    let first = gateway.http().get("/v1/subscriptions?topic=t&limit=2");
    assert_eq!(column(&first["subscriptions"], "id"), json!(["e", "d"]));
    gateway.http().delete("/v1/subscriptions/d");
    let next = first["next"].as_str().expect("a next page");
    let last = gateway.http().get(&format!("/v1/subscriptions?topic=t&limit=2&after={next}"));
    assert_eq!((column(&last["subscriptions"], "id"), last.get("next")), (json!(["c", "b"]), None));
    gateway.http().fails("GET /v1/subscriptions?after=e", Value::Null, 400, "after");
}

#[test]
fn webhooks_belong_to_the_vhost_of_the_request_and_end_with_it() {
    // With several shards, some of these vhosts are on another one than the listener's.
    let mut gateway = Gateway::start_with(Options::default().config("shards = 3\n").config(ALLOW_LOOPBACK));
    let receiver = Receiver::start();
    let vhosts = ["acme", "globex", "initech", "umbrella"];
    let definition = json!({"id": "hook", "config": {"topic": "t"}, "sink": receiver.url()});
    let publish = |gateway: &Gateway, vhost: &str, id: &str| {
        let path = format!("/v1/topics/t/events?vhost={vhost}");
        assert_eq!(gateway.http().post_event(&path, &event_with(json!({"id": id}))).status, 202);
    };
    for vhost in vhosts {
        gateway.admin().put(&format!("/vhosts/{vhost}"), json!({}));
        let response = gateway.http().send(&format!("POST /v1/subscriptions?vhost={vhost}"), &definition);
        assert_eq!(response.header("location"), Some(&*format!("/v1/subscriptions/hook?vhost={vhost}")));
    }
    assert_eq!(gateway.http().get("/v1/subscriptions")["subscriptions"], json!([]));

    // No request for its webhooks precedes the deliveries of a vhost.
    gateway = gateway.kill_and_restart();
    publish(&gateway, "/", "unwanted");
    for vhost in vhosts {
        publish(&gateway, vhost, vhost);
        assert_eq!(receiver.post().json()["id"], vhost);
    }

    gateway.admin().delete("/vhosts/acme");
    gateway.admin().put("/vhosts/acme", json!({}));
    publish(&gateway, "acme", "unwanted");
    assert_eq!(gateway.http().get("/v1/subscriptions?vhost=acme")["subscriptions"], json!([]));
    assert_eq!(gateway.admin().get("/groups?vhost=acme")["groups"], json!([]));
    publish(&gateway, "globex", "last");
    assert_eq!(receiver.post().json()["id"], "last");
}

#[test]
fn idle_webhooks_have_no_worker_and_take_under_4_kib() {
    const COUNT: usize = 500;
    let config = format!("{ALLOW_LOOPBACK}handshake_required = false\n");
    let gateway = Gateway::start_with(Options::default().config(&config).env("COUNT_ALLOCATIONS", "1"));
    let receiver = Receiver::start();
    let create = |name: String| subscribe(&gateway, &receiver, &name, &json!({"handshake": false}));
    create("first".to_owned());
    for number in 0..COUNT {
        gateway.admin().post("/topics", json!({"name": format!("t.{number}")}));
    }
    let before = gateway.metric("framegate_allocator_live_bytes_total");
    (0..COUNT).for_each(|number| drop(create(format!("t.{number}"))));
    let each = (gateway.metric("framegate_allocator_live_bytes_total") - before) / COUNT as f64;
    assert!((512.0..4096.0).contains(&each), "{each} bytes");
    assert_eq!(gateway.admin().get("/consumers")["consumers"], json!([]));

    // Deleting a topic deletes its groups, which must wake their webhooks too.
    gateway.admin().delete("/topics/t.7");
    wait_until("the new group", || gateway.admin().fetch("/topics/t.7").status.eq(&200).then_some(()));
    for topic in ["t.7", "t.499"] {
        publish(&gateway, topic, topic);
        assert_eq!(receiver.post().json()["id"], topic);
    }
}
