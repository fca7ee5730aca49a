//! RabbitMQ's management API and its handling of errors, through a node that does not own the shard.

use harness::amqp_spec::{CHANNEL_CLOSE, CONNECTION_OPEN_OK, DURABLE, NO_PROPERTIES, QUEUE_DELETE};
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::stomp::Stomp;
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, wait_until};
use serde_json::json;

use crate::gateways::{options, start, wait_for_owner};
use crate::nats::Nats;

#[test]
fn standby_serves_rabbitmqs_api_for_all_shards() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] =
        start(&nats, &format!("{TWO_SHARDS}[listeners.amqp-http]\naddr = '127.0.0.1:0'\n"));
    let handover = "/admin/v1/shards/1/handover?node=g1";
    assert!(nodes[0].http().send_bytes(&format!("POST {handover}"), b"").status < 300);
    nodes.iter().for_each(|node| wait_for_owner(node, 1, "g1"));
    let standby = &nodes[2];
    let get = |path: &str| standby.rabbitmq().get(&format!("/{path}"));

    let queues = ["billing", "shop"].map(|vhost| json!({"vhost": vhost, "name": "q", "durable": true}));
    standby.rabbitmq().post("/definitions", json!({"vhosts": [{"name": "shop"}], "queues": queues}));
    assert_eq!(get("definitions")["queues"].as_array().map(Vec::len), Some(2));
    let message = json!({"routing_key": "q", "payload": "x"});
    standby.rabbitmq().ok("POST /exchanges/billing/amq.default/publish", &message);
    assert_eq!(
        get("queues?columns=node,messages"),
        json!([{"node": "g1", "messages": 1}, {"node": "g0", "messages": 0}])
    );

    let mut client = Amqp::login(&standby.address("amqp"), "billing");
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    assert_eq!(get("channels?columns=node,number"), json!([{"node": "g1", "number": 1}]));
    standby.rabbitmq().delete("/connections/username/guest");
    assert!(client.method().summary().starts_with("connection 320"));
}

#[test]
fn each_node_imports_its_definitions_into_the_shards_of_any_owner() {
    let nats = Nats::single();
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("definitions.json");
    let config = format!(
        "{TWO_SHARDS}[listeners.amqp-http]\naddr = '127.0.0.1:0'\n[definitions]\npath = {file:?}\nskip_if_unchanged = true\n"
    );
    let start_node = |node: &str, queue: &str| {
        let queues = ["/", "billing"].map(|vhost| json!({"vhost": vhost, "name": queue}));
        std::fs::write(&file, json!({"queues": queues}).to_string()).expect("a file");
        Gateway::start_with(options(&nats, node, &config))
    };
    let names = |node: &Gateway| node.rabbitmq().get("/queues/billing?columns=name");
    let owner = start_node("g0", "a");
    owner.rabbitmq().delete("/queues/billing/a");
    assert_eq!(names(&start_node("g1", "a")), json!([]));
    assert_eq!(names(&start_node("g2", "b")), json!([{"name": "b"}]));
}

#[test]
fn node_with_unchanged_definitions_starts_although_one_stream_is_full() {
    let nats = Nats::single();
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("definitions.json");
    let config =
        format!("{TWO_SHARDS}[listeners.amqp-http]\naddr = '127.0.0.1:0'\n[definitions]\npath = {file:?}\n");
    let queue = json!({"vhost": "billing", "name": "q", "durable": true});
    std::fs::write(&file, json!({"queues": [queue]}).to_string()).expect("a file");
    let owner = Gateway::start_with(options(&nats, "g0", &config));
    owner.rabbitmq().delete("/queues/billing/q");
    let mut client = Amqp::login(&owner.address("amqp"), "billing");
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    let mut info = nats.request("$JS.API.STREAM.INFO.FG_framegate_1", b"").expect("stream info");
    let bytes_max = info["state"]["bytes"].as_u64().expect("a size") + 2000;
    info["config"]["max_bytes"] = json!(bytes_max);
    nats.request("$JS.API.STREAM.UPDATE.FG_framegate_1", info["config"].to_string().as_bytes())
        .expect("a reply");
    // These queues exceed the whole limit, so compaction cannot make room for them.
    let note = [("note", Field::Text("x".repeat(4000).leak()))];
    for number in 0..=bytes_max / 4000 {
        client.send_declare(1, &format!("large-{number}"), DURABLE, &note);
    }
    wait_until("a full stream", || (owner.metric("framegate_held_disk_full") > 0.0).then_some(()));

    let standby = Gateway::start_with(options(&nats, "g1", &config));
    assert!(owner.metric("framegate_held_disk_full") > 0.0);
    Amqp::connect(&standby.address("amqp")).declare("served");
}

#[test]
fn nothing_takes_effect_behind_a_failed_publish_of_a_forwarded_client() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "[listeners.stomp]\naddr = '127.0.0.1:0'\n");
    wait_for_owner(&standby, 0, "g0");
    let mut client = Amqp::connect(&owner.address("amqp"));
    for queue in ["amqp", "stomp"] {
        client.declare(queue);
        client.publish(1, "", queue, 0, NO_PROPERTIES, b"input");
    }

    let mut worker = Amqp::connect(&standby.address("amqp"));
    wait_until("the input", || worker.get("amqp"));
    worker.pipeline(|worker| {
        worker.publish(1, "missing", "", 0, NO_PROPERTIES, b"result");
        worker.ack(1, false);
    });
    worker.expect_method(CHANNEL_CLOSE);
    let mut worker = Amqp::connect(&standby.address("amqp"));
    worker.pipeline(|worker| {
        worker.publish(1, "missing", "", 0, NO_PROPERTIES, b"result");
        worker.send_method(1, QUEUE_DELETE, args().short(0).text("stomp").octet(0));
    });
    worker.expect_method(CHANNEL_CLOSE);
    let mut worker = Stomp::connect(&standby);
    worker.bytes(
        b"SEND\ndestination:/exchange/missing\n\n\0SUBSCRIBE\nid:s\ndestination:/amq/queue/stomp\n\n\0",
    );
    worker.expect("ERROR");
    for queue in ["amqp", "stomp"] {
        assert_eq!(wait_until("the input", || client.get(queue)).1.body, b"input");
    }
}
