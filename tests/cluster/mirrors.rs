//! Topic streams that a standby serves itself.

use harness::sse::Sse;
use harness::{Gateway, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::fencing::partition::Partition;
use crate::gateways::{hand_over, options, start, wait_for_owner, wait_until_paused, with_short_lease};
use crate::nats::Nats;

const USERS: &str = "[[auth.tokens]]\nname = 'admin'\ntoken = 'the-token-of-the-admin'\ntags = ['administrator']\n\
    permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
const ADMIN: &str = "the-token-of-the-admin";

/// Creates a token that may only read the matching topics, and returns its header value.
fn create_reader(node: &Gateway, name: &str, pattern: &str) -> String {
    let permissions = json!([{"vhost": "*", "configure": "", "write": "", "read": pattern}]);
    let token = node
        .admin()
        .token(ADMIN)
        .send("POST /tokens", &json!({"name": name, "permissions": permissions}))
        .expect_success();
    format!("Bearer {}", token.json()["token"].as_str().expect("a token"))
}

fn open_as(node: &Gateway, authorization: &str, query: &str) -> Sse {
    Sse::open(&node.address("http"), query, &[("Authorization", authorization)])
}

fn open(node: &Gateway, query: &str) -> Sse {
    let stream = open_as(node, &format!("Bearer {ADMIN}"), query);
    assert_eq!(stream.status, 200, "{query}");
    stream
}

/// Returns the data of the next event. A loss notice or the end of the stream fails the test.
fn next_data(stream: &mut Sse) -> Value {
    loop {
        let event = stream.try_next().expect("a readable stream").expect("an open stream");
        if event.name != "framegate" {
            return event.json()["data"].take();
        }
        assert!(event.json()["lost"].is_null() && event.json()["closing"].is_null(), "{event:?}");
    }
}

/// Returns the data of all events up to the end of the stream.
fn remaining_data(stream: &mut Sse) -> Vec<Value> {
    let events = std::iter::from_fn(|| stream.try_next().ok().flatten());
    events.filter(|event| event.name != "framegate").map(|event| event.json()["data"].take()).collect()
}

#[test]
fn streams_stay_open_through_a_kill_a_freeze_and_a_stop_of_the_owner() {
    let nats = Nats::single();
    let mut nodes: Vec<_> = (0..4)
        .map(|n| Gateway::start_with(with_short_lease(options(&nats, &format!("g{n}"), USERS))))
        .collect();
    let mut streams: Vec<_> = nodes.iter().map(|node| open(node, "topic=t")).collect();
    // These share each event with the streams above.
    let _others: Vec<_> = nodes.iter().map(|node| open(node, "topic=t&topic=users.ann")).collect();
    assert!(nodes.iter().all(|node| node.metric("framegate_cluster_links_open") == 0.0));
    let mut gone = Vec::new();
    for (round, signal) in (0..).zip([Signal::SIGKILL, Signal::SIGSTOP, Signal::SIGTERM]) {
        let owner = nodes.iter().position(|node| node.metric("framegate_cluster_shard_owned") == 1.0);
        let (owner, _stream) = owner.map(|at| (nodes.remove(at), streams.remove(at))).expect("an owner");
        owner.http().token(ADMIN).publish_json("t", &json!(2 * round)).expect_success();
        let name = owner.http().fetch("/clusterz").json()["node"].take();
        owner.signal(signal);
        gone.push(owner);
        for node in &nodes {
            wait_until("another owner", || {
                let owner = node.http().fetch("/clusterz").json()["shards"][0]["owner"].take();
                (owner.is_string() && owner != name).then_some(())
            });
            node.wait_until_ready();
        }
        nodes[0].http().token(ADMIN).publish_json("t", &json!(2 * round + 1)).expect_success();
        for stream in &mut streams {
            assert_eq!([next_data(stream), next_data(stream)], [2 * round, 2 * round + 1]);
        }
    }
}

#[test]
fn a_restricted_user_replays_and_resumes_on_any_gateway() {
    let nats = Nats::single();
    let [owner, first, second] = start(&nats, USERS);
    for data in 0..4 {
        owner
            .http()
            .token(ADMIN)
            .publish_json(["rooms.a", "rooms.b"][data as usize % 2], &json!(data))
            .expect_success();
    }
    // The standby must know the token as soon as it has been created.
    let ann = create_reader(&owner, "ann", "^rooms\\.a$");
    let mut stream = open_as(&first, &ann, "topic=rooms.*&from=earliest");
    let cursor = stream.next_event().id;
    assert_eq!(open_as(&first, &ann, "topic=rooms.b").status, 403);
    assert_eq!(Sse::open(&first.address("http"), "topic=rooms.a", &[]).status, 401);

    let headers = [("Authorization", ann.as_str()), ("Last-Event-ID", &cursor)];
    let mut resumed = Sse::open(&second.address("http"), "topic=rooms.*", &headers);
    assert_eq!(resumed.header("x-framegate-resume"), Some("exact"));
    first.http().token(ADMIN).publish_json("rooms.b", &json!(4)).expect_success();
    second.http().token(ADMIN).publish_json("rooms.a", &json!(5)).expect_success();
    for stream in [&mut stream, &mut resumed] {
        assert_eq!([next_data(stream), next_data(stream)], [2, 5]);
    }
}

#[test]
fn a_vhost_on_another_shard_is_served_from_its_creation_to_its_deletion() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, &format!("shards = 2\n[placement]\nshop = 1\n{USERS}"));
    assert_eq!(
        [&owner, &standby].map(|node| open_as(node, &format!("Bearer {ADMIN}"), "topic=t&vhost=shop").status),
        [403; 2]
    );
    owner.admin().token(ADMIN).put("/vhosts/shop", json!({}));
    let mut stream = open(&standby, "topic=t&vhost=shop");
    owner.http().token(ADMIN).publish_json("t", &json!(0)).expect_success();
    owner
        .http()
        .token(ADMIN)
        .header("Content-Type", "application/json")
        .send_text("POST /v1/topics/t/events?vhost=shop", "1")
        .expect_success();
    assert_eq!(next_data(&mut stream), 1);
    owner.admin().token(ADMIN).delete("/vhosts/shop");
    assert_eq!(remaining_data(&mut stream), [0; 0]);
}

#[test]
fn presence_lists_the_users_of_all_gateways_after_a_handover() {
    let nats = Nats::single();
    let [owner, first, second] = start(&nats, "auth.allow_anonymous = true");
    let everything = json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": ".*"}]);
    let _streams = [(&first, "ann"), (&second, "bob")].map(|(node, name)| {
        let token = json!({"name": name, "tags": ["administrator"], "permissions": everything}).to_string();
        let token = owner.admin().send_bytes("POST /tokens", token.as_bytes());
        open_as(node, &format!("Bearer {}", token.json()["token"].as_str().expect("a token")), "topic=room")
    });
    let counts = |node: &Gateway| {
        let page = node.http().fetch("/v1/topics/room/presence").json();
        (page["subscribers"] == 2 && page["userCount"] == 2).then_some(())
    };
    assert!(counts(&owner).is_some());
    hand_over(&owner, "0", "g1").expect("handed over");
    wait_for_owner(&second, 0, "g1");
    wait_until("both users", || counts(&second));
}

#[test]
fn a_presence_watcher_sees_nobody_leave_or_join_at_a_change_of_owner() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, USERS);
    let edge = Gateway::start_with(options(&nats, "e0", USERS).env("FRAMEGATE_CLUSTER__EDGE", "true"));
    let ann = open_as(&edge, &create_reader(&owner, "ann", ".*"), "topic=room");
    let mut watcher = open(&standby, "topic=room&presence=true");
    let mut next_presence = || loop {
        let event = watcher.try_next().expect("an event").expect("an open stream").json();
        if event["presence"].is_string() {
            return json!([event["presence"], event["userCount"]]);
        }
    };
    assert_eq!(next_presence(), json!(["sync", 2]));

    // The edge finds the new owner only after the watcher has rejoined.
    edge.signal(Signal::SIGSTOP);
    owner.terminate();
    wait_for_owner(&standby, 0, "g1");
    wait_until("the watcher", || {
        (standby.http().token(ADMIN).get("/v1/topics/room/presence")["userCount"] == 1).then_some(())
    });
    edge.signal(Signal::SIGCONT);
    assert_eq!(next_presence(), json!(["sync", 2]));
    drop(ann);
    assert_eq!(next_presence()[0], "leave");
}

#[test]
fn a_gateway_that_cannot_read_the_users_delivers_nothing_to_a_revoked_token() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let owner = Gateway::start_with(with_short_lease(options(&nats, "g0", USERS)));
    let cut_off = Gateway::start_with(partition.route(with_short_lease(options(&nats, "g1", USERS))));
    let ann = create_reader(&owner, "ann", ".*");
    let mut revoked = open_as(&cut_off, &ann, "topic=t");
    let mut valid = open(&cut_off, "topic=t");
    owner.http().token(ADMIN).publish_json("t", &json!(0)).expect_success();
    assert_eq!([next_data(&mut revoked), next_data(&mut valid)], [0, 0]);

    partition.cut_all();
    owner.admin().token(ADMIN).delete("/tokens/ann");
    // That takes longer than a lease.
    wait_until_paused(&cut_off, "stale");
    owner.http().token(ADMIN).publish_json("t", &json!(1)).expect_success();
    partition.heal();
    assert_eq!(remaining_data(&mut revoked), [0; 0]);
    assert_eq!(next_data(&mut valid), 1);
}

#[test]
fn a_gateway_closes_its_streams_when_it_cannot_serve_them_for_long() {
    let nats = Nats::single();
    let [mut owner, standby] = [("g0", "30000"), ("g1", "5000")].map(|(node, timeout_ms)| {
        let options = options(&nats, node, USERS);
        Gateway::start_with(options.env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", timeout_ms))
    });
    let mut stream = open(&standby, "topic=t");
    // The lease outlasts the test, so there is no new owner.
    owner.kill();
    let events: Vec<_> = std::iter::from_fn(|| stream.try_next().expect("a complete stream")).collect();
    assert!(events.last().is_some_and(|event| event.json()["closing"] == true), "{events:?}");
}
