//! Clients of every protocol connect, subscribe under a new name, and drop their sockets.

use std::collections::BTreeSet;

use harness::Gateway;
use harness::amqp_spec::*;
use harness::bunqueue::Bunqueue;
use harness::eventmesh::{EventMesh, Generation};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::peers::amqp::v1::{self, Amqp10};
use harness::peers::mqtt::v5;
use harness::peers::stomp::Stomp;
use harness::peers::{a2a, peers};
use harness::pusher::{self, Pusher};
use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::json;

use super::rounds::{ROUNDS, Rounds, expire_topics, start};

type Visit = fn(&Gateway, name: &str);

const VISITS: [(&str, Visit); 11] = [
    ("a2a", |gateway, name| {
        let client = a2a::Client::new(gateway, &format!("/a2a/topics/{name}"));
        let first = client.stream("SubscribeToTask", &json!({"id": name}), &[]).next_event().json();
        assert!(first["result"]["task"].is_object(), "{first}");
    }),
    ("amqp", |gateway, name| {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        let queue = format!("amqp-{name}");
        client.send_declare(1, &queue, EXCLUSIVE, &[]);
        client.expect_method(QUEUE_DECLARE_OK);
        client.consume(&queue, name, 0);
    }),
    ("amqp10", |gateway, name| {
        let mut client = Amqp10::connect(gateway);
        let queue = v1::queue_address(&format!("amqp10-{name}"));
        let settings = [("durable", v1::Value::Bool(false)), ("exclusive", v1::Value::Bool(true))];
        client.manage("PUT", &queue, v1::map(&settings)).expect("a queue");
        client.consume(v1::source(&queue, None), 1).expect("a receiver");
    }),
    ("bunqueue", |gateway, name| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        client.ok("RegisterWorker", [("name", name.into()), ("queues", vec![name].into())]);
        client.ok("PULL", [("queue", "jobs".into()), ("owner", name.into())]);
    }),
    ("cloudevents", |gateway, name| {
        assert_eq!(Sse::open(&gateway.address("http"), &format!("topic={name}.*"), &[]).status, 200);
    }),
    ("cloudevents", |gateway, name| {
        Ws::connect(&gateway.address("http")).subscribe(name, &format!("{name}.*"));
    }),
    ("eventmesh", |gateway, name| {
        let mut client = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", name);
        client.listen(name, "BROADCASTING", "ASYNC");
    }),
    ("messagex", |gateway, name| {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        let queue = format!("messagex-{name}");
        client.ok("QUEUE_DECLARE", json!({"name": queue, "durable": false, "exclusive": true}));
        client.consume(&queue, 1);
    }),
    ("mqtt", |gateway, name| v5(name).open(gateway).subscribe(&format!("{name}/+"), 1)),
    ("pusher", |gateway, name| Pusher::connect(gateway).sign_in(name)),
    ("stomp", |gateway, name| {
        let destination = format!("/topic/{name}");
        Stomp::connect(gateway).call("SUBSCRIBE", &[("id", name), ("destination", &destination)], b"");
    }),
];

#[test]
fn connections_of_every_protocol_leave_nothing_behind() {
    let protocols = BTreeSet::from_iter(peers().iter().map(|peer| peer.protocol));
    assert_eq!(BTreeSet::from(VISITS.map(|(protocol, _)| protocol)), protocols);
    let gateway = start(with_optional_listeners(pusher::options("")));
    // A pull creates its queue, which outlives the connection.
    Bunqueue::connect(&gateway.address("bunqueue")).ok("PULL", [("queue", "jobs".into())]);
    let rounds = Rounds { items: 250, ..ROUNDS };
    expire_topics(&gateway, rounds.names());
    rounds.assert_no_growth(&gateway, &mut |names| {
        for (_, visit) in VISITS {
            names.iter().for_each(|name| visit(&gateway, name));
        }
    });
}
