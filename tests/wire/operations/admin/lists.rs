//! Lists, the overview and the status of nodes, also across shards.

use harness::sharding::{TWO_SHARDS, log_in};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use harness::client::column;

#[test]
fn lists_are_searched_sorted_and_paged_on_the_server() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    for (queue, messages) in [("audit", 3), ("eu.Billing", 1), ("us.billing.old", 0), ("us.billing", 2)] {
        admin.post("/queues", json!({"name": queue}));
        for _ in 0..messages {
            admin.post(&format!("/queues/{queue}/publish"), json!({"data": "x", "persistent": false}));
        }
    }
    for (query, names, total) in [
        ("", json!(["audit", "eu.Billing", "us.billing", "us.billing.old"]), 4),
        ("search=BILLING", json!(["eu.Billing", "us.billing", "us.billing.old"]), 3),
        ("sort=-messages&max=1", json!(["audit"]), 4),
        ("search=billing&sort=counts.published&offset=1&max=5", json!(["eu.Billing", "us.billing"]), 3),
        ("name=us.*&nonempty", json!(["us.billing"]), 1),
        ("offset=4", json!([]), 4),
    ] {
        let page = admin.get(&format!("/queues?{query}"));
        assert_eq!((column(&page["queues"], "name"), &page["total"]), (names, &json!(total)), "{query}");
    }
    admin.fails(
        "GET /queues?sort=depth",
        Value::Null,
        400,
        "invalid sort \"depth\": expected one of vhost, name",
    );
    admin.fails("GET /queues?max=-1", Value::Null, 400, "invalid max \"-1\"");
    admin.fails("GET /queues?all_vhosts&vhost=%2F", Value::Null, 400, "either vhost or all_vhosts");
}

#[test]
fn lists_and_the_overview_gather_all_shards() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let admin = gateway.admin();
    let _clients = ["billing", "/"].map(|vhost| {
        let mut client = log_in(&gateway, vhost);
        client.declare("q");
        client.publish("q", &json!(1));
        client.consume("q", 1);
        client.delivery();
        client
    });
    for vhost in ["billing", "%2F"] {
        admin.post(&format!("/topics?vhost={vhost}"), json!({"name": "t"}));
        admin.post(&format!("/exchanges?vhost={vhost}"), json!({"name": "own", "kind": "fanout"}));
        admin.post(&format!("/bindings?vhost={vhost}"), json!({"exchange": "own", "queue": "q"}));
        let policy = json!({"pattern": "^none$", "definition": {"max-length": 1}});
        admin.put(&format!("/policies/p?vhost={vhost}"), policy);
    }
    for (list, filter) in [
        ("queues", ""),
        ("topics", ""),
        ("exchanges", "name=own"),
        ("bindings", "exchange=own"),
        ("policies", ""),
        ("consumers", ""),
        ("connections", "search=messagex"),
    ] {
        let vhosts = |scope| column(&admin.get(&format!("/{list}?{scope}&{filter}"))[list], "vhost");
        assert_eq!(vhosts("all_vhosts=true"), json!(["/", "billing"]), "{list}");
        assert_eq!(vhosts("vhost=billing"), json!(["billing"]), "{list}");
    }
    for (scope, expected) in [("all_vhosts=true", 2), ("vhost=billing", 1)] {
        let overview = admin.get(&format!("/overview?{scope}"));
        assert_eq!([&overview["totals"]["unacked"], &overview["messages"]["delivered"]], [expected; 2]);
    }
    assert_eq!(column(&admin.get("/vhosts")["vhosts"], "shard"), json!([0, 1]));
    assert_eq!(column(&admin.get("/nodes")["nodes"], "shards"), json!([[0, 1]]));
}

#[test]
fn busy_queue_reports_a_publish_rate() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "q"}));
    wait_until("a publish rate", || {
        admin.post("/queues/q/publish", json!({"data": "x", "persistent": false}));
        let rates = admin.get("/queues/q")["rates"].take();
        assert_eq!(rates["acked"], 0.0);
        (rates["published"].as_f64() > Some(0.0)).then_some(())
    });
}

#[test]
fn node_reports_its_resources_and_a_disk_alarm() {
    let options = Options::default().env("FRAMEGATE_FAULTS", &format!("quota={}", 512 << 20));
    let gateway = Gateway::start_with(options.config("[limits]\ndisk_free_min_bytes = 1073741824\n"));
    let admin = gateway.admin();
    let alarms = wait_until("the alarm", || Some(admin.get("/alarms")).filter(|list| list["total"] != 0));
    assert_eq!(column(&alarms["alarms"], "kind"), json!(["disk_low"]));
    assert_eq!(admin.get("/overview")["alarms"], alarms["alarms"]);
    let node = admin.get("/nodes")["nodes"][0].take();
    assert_eq!(node["alarms"], alarms["alarms"]);
    let figure = |name: &str| node[name].as_u64().expect(name);
    assert!(figure("disk_free_bytes") < figure("disk_free_min_bytes"), "{node}");
    if cfg!(target_os = "linux") {
        assert!(figure("memory_bytes") > 1 << 20, "{node}");
        assert!((4..figure("descriptors_max")).contains(&figure("descriptors_open")), "{node}");
    }
}
