//! Users and vhosts in a cluster whose shards run on different nodes.

use std::thread;

use harness::messagex::{Failure, MessageX};
use harness::{Gateway, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{start, wait_for_owner};
use crate::nats::Nats;

const PLACEMENT: &str = "shards = 2\n[placement]\nshop = 1\n";
/// `admin:secret`.
const ADMIN: &str = "Basic YWRtaW46c2VjcmV0";

fn try_log_in(node: &Gateway, user: &str, password: &str) -> Result<MessageX, Failure> {
    let mut client = MessageX::connect(&node.address("messagex"));
    client.call("AUTH", json!({"username": user, "password": password, "vhost": "shop"})).map(|_| client)
}

fn assert_closed(mut client: MessageX, reason: &str) {
    let farewell = client.read_message().expect("a reason").to_string();
    assert!(farewell.contains(reason), "{farewell}");
}

fn move_shard_1(nodes: &[Gateway], authorization: Option<&str>) {
    let response = nodes[0]
        .admin()
        .authorization(authorization.unwrap_or_default())
        .send("POST /shards/1/handover?node=g1", &Value::Null);
    assert!(response.status < 300, "{}", response.text());
    nodes.iter().for_each(|node| wait_for_owner(node, 1, "g1"));
}

#[test]
fn changes_reach_every_node_and_survive_a_takeover_and_a_restart() {
    let nats = Nats::single();
    let nodes: [Gateway; 2] = start(&nats, PLACEMENT);
    move_shard_1(&nodes, None);
    let [mut first, second] = nodes;
    let everything = json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": ".*"}]);
    let user = json!({"password": "secret", "tags": ["administrator"], "permissions": everything});
    assert_eq!(second.admin().send("PUT /users/admin", &user).status, 201);
    second.admin().authorization(ADMIN).put("/vhosts/shop", json!({}));
    // This request runs on shard 1, whose node sends the change to shard 0.
    first
        .admin()
        .authorization(ADMIN)
        .put("/users/ann?vhost=shop", json!({"password": "first", "permissions": everything}));

    assert_eq!(second.admin().fetch("/queues?vhost=shop").status, 401);
    let mut clients = [&first, &second].map(|node| try_log_in(node, "ann", "first").expect("no delay"));
    clients[0].declare("q");
    clients[1].publish("q", &json!("kept"));
    first.admin().authorization(ADMIN).put("/users/ann", json!({"password": "second"}));
    clients.into_iter().for_each(|client| assert_closed(client, "the credentials were changed"));

    first.terminate();
    assert!(first.wait().success());
    wait_for_owner(&second, 0, "g1");
    second
        .admin()
        .authorization(ADMIN)
        .put("/users/bob", json!({"password": "first", "permissions": everything}));
    let first = first.kill_and_restart();
    assert!(try_log_in(&first, "ann", "first").is_err());
    let mut client = try_log_in(&first, "bob", "first").expect("known from the start");
    assert_eq!(client.get("q").expect("a message")["body"], "kept");
    first.admin().authorization(ADMIN).delete("/vhosts/shop");
    assert_closed(client, "the vhost was deleted");
}

#[test]
fn a_change_that_waits_for_a_shard_does_not_outlast_the_grace_period() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] = start(&nats, &format!("shutdown.grace_ms = 6000\n{PLACEMENT}"));
    move_shard_1(&nodes, None);
    let [mut first, mut second, third] = nodes;
    // The lease outlasts the test, so no node applies the change to shard 1.
    second.kill();
    // The owner cancels its own clients' requests after a release, but lets forwarded ones finish.
    let admin = third.admin();
    let change = thread::spawn(move || admin.try_send("PUT /vhosts/late", &json!({})));
    wait_until("the change to be stored", || {
        (first.admin().fetch("/queues?vhost=late").status == 200).then_some(())
    });

    first.terminate();
    assert!(first.wait().success(), "{}", first.log());
    let response = change.join().expect("no panic").expect("a response");
    assert_eq!(response.status, 503, "{}", response.text());
}

#[test]
fn nodes_stay_linked_while_they_reload_one_after_the_other() {
    let user = |name: &str| {
        format!(
            "\n[[auth.users]]\nname = '{name}'\npassword = 'secret'\ntags = ['administrator']\n\
             permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]\n"
        )
    };
    let nats = Nats::single();
    let nodes: [Gateway; 2] = start(&nats, &format!("vhosts = ['/', 'shop']\n{PLACEMENT}{}", user("admin")));
    move_shard_1(&nodes, Some(ADMIN));
    for node in &nodes {
        let file = node.home().join("framegate.toml");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &user("ann")).unwrap();
        node.signal(Signal::SIGHUP);
        wait_until("the reload", || node.log().contains("reloaded the configuration").then_some(()));
        // Each request opens a link, in one direction or the other.
        nodes[0].admin().authorization(ADMIN).get("/queues?vhost=shop");
        nodes[1].admin().authorization(ADMIN).get("/queues");
    }
    try_log_in(&nodes[0], "ann", "secret").expect("the new user").declare("q");
}
