//! Changing a route in place.

use harness::{Gateway, Options};
use serde_json::json;

#[test]
fn a_changed_route_keeps_its_name_and_its_other_settings_through_a_restart() {
    let gateway = Gateway::start();
    let path = "/routes/topic:a.*-%3Equeue:first";
    gateway
        .admin()
        .post("/routes", json!({"from": "topic:a.*", "to": "queue:first", "filter": "type = 'x'"}));
    let changed = gateway.admin().ok(&format!("PATCH {path}"), &json!({"to": "queue:second"}));
    assert_eq!([&changed["to"], &changed["filter"]], ["queue:second", "type = 'x'"]);
    gateway.admin().ok(&format!("PATCH {path}"), &json!({"filter": null}));

    let gateway = gateway.kill_and_restart();
    gateway.http().post("/v1/topics/a.b/events", json!(1));
    gateway.admin().wait_for_ready("second", 1);
    assert_eq!(gateway.admin().get("/queues/first")["ready"], 0);
}

#[test]
fn a_refused_change_leaves_the_route_running() {
    let configured = "routes = [{ name = 'fixed', from = 'queue:b', to = 'queue:c' }]";
    let gateway = Gateway::start_with(Options::default().config(configured));
    gateway.admin().post("/routes", json!({"name": "r", "from": "queue:a", "to": "queue:b"}));
    for (name, change, status, reason) in [
        ("r", json!({"from": "queue:c"}), 409, "cycle"),
        ("r", json!({"to": "queue:framegate.a2a"}), 403, "framegate.a2a"),
        ("r", json!({"filter": "type ="}), 400, "filter"),
        ("r", json!({"name": "other"}), 400, "unknown member 'name'"),
        ("r", json!({"vhost": "other"}), 400, "unknown member 'vhost'"),
        ("r", json!({"fliter": null}), 400, "fliter"),
        ("r", json!({"to": null}), 400, "to"),
        ("fixed", json!({"to": "queue:d"}), 409, "configuration"),
        ("missing", json!({"to": "queue:d"}), 404, "missing"),
    ] {
        gateway.admin().fails(&format!("PATCH /routes/{name}"), change, status, reason);
    }
    gateway.admin().post("/queues/a/publish", json!({"data": "x"}));
    gateway.admin().wait_for_ready("c", 1);
}

#[test]
fn concurrent_changes_do_not_undo_each_other() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/routes", json!({"name": "r", "from": "queue:a", "to": "queue:b"}));
    for round in 0..20 {
        let changes = [("to", format!("queue:b{round}")), ("filter", format!("type = 't{round}'"))];
        let statuses = std::thread::scope(|scope| {
            let requests = changes.each_ref().map(|(member, value)| {
                let admin = admin.clone();
                scope.spawn(move || admin.call("PATCH /routes/r", &json!({*member: value})).0)
            });
            requests.map(|request| request.join().expect("a response"))
        });
        assert!(matches!(statuses, [200, 200 | 409] | [409, 200]), "{statuses:?}");
        let route = admin.get("/routes/r");
        for ((member, value), status) in changes.iter().zip(statuses) {
            assert_eq!(route[member] == *value, status == 200, "{member}: {status} {route}");
        }
    }
}

#[test]
fn a_changed_relay_keeps_the_password_of_its_url() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let url = format!("amqp://guest:guest@{}", remote.address("amqp"));
    gateway.admin().post("/routes", json!({"name": "r", "from": "queue:a", "to": "queue:b", "to_url": url}));
    let changed = gateway.admin().ok("PATCH /routes/r", &json!({"to": "queue:c"}));
    assert_eq!(changed["to_url"], url.replace(":guest@", ":***@"));
    remote.admin().post("/queues", json!({"name": "c"}));
    gateway.admin().post("/queues/a/publish", json!({"data": "x"}));
    remote.admin().wait_for_ready("c", 1);
}
