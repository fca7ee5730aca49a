//! The subscribers that a gateway serves itself: their lists, limits, renewal, revocation and traffic.

use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, http, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::fencing::partition::Partition;
use crate::gateways::{options, start, wait_for_owner, with_short_lease};
use crate::nats::Nats;

const ADMIN: &str = "administrator-token-0123456789";

fn config() -> String {
    format!(
        "[listeners.amqp-http]\naddr = '127.0.0.1:0'\n\
         [[auth.tokens]]\nname = 'admin'\ntoken = '{ADMIN}'\ntags = ['administrator']\n\
         permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]\n"
    )
}

/// Starts the owner `g0` and its standbys.
fn cluster<const N: usize>(nats: &Nats) -> [Gateway; N] {
    start(nats, &config())
}

/// Starts an owner, and a standby that can be cut off from NATS.
fn partitioned_cluster(nats: &Nats) -> (Gateway, Gateway, Partition) {
    let [owner] = cluster(nats);
    let partition = Partition::new(nats);
    let standby = Gateway::start_with(partition.route(options(nats, "g1", &config())));
    (owner, standby, partition)
}

fn permissions(read: &str) -> Value {
    json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": read}])
}

/// Creates a user with the password `secret`.
fn create_user(node: &Gateway, name: &str, connections_max: Option<u32>) {
    let user =
        json!({"password": "secret", "permissions": permissions(".*"), "connections_max": connections_max});
    node.admin().token(ADMIN).ok(&format!("PUT /users/{name}"), &user);
}

/// `ann:secret` and `bob:secret`.
const ANN: &str = "Basic YW5uOnNlY3JldA==";
const BOB: &str = "Basic Ym9iOnNlY3JldA==";

/// Creates a token, and returns its `Authorization` header.
fn create_token(node: &Gateway, name: &str, read: &str) -> String {
    let token =
        node.admin().token(ADMIN).post("/tokens", json!({"name": name, "permissions": permissions(read)}));
    format!("Bearer {}", token["token"].as_str().expect("a secret"))
}

fn try_stream(node: &Gateway, authorization: &str) -> Result<Sse, Value> {
    let headers = [("Authorization", authorization), ("User-Agent", "reader/1")];
    let response =
        http::open(&node.address("http"), "GET", "/v1/sse?topic=news", &headers, b"").expect("a response");
    match response.status {
        200 => Ok(Sse::of(response)),
        _ => Err(response.finish().expect("a body").json()),
    }
}

fn stream(node: &Gateway, authorization: &str) -> Sse {
    try_stream(node, authorization).expect("a stream")
}

fn socket(node: &Gateway, authorization: &str) -> Ws {
    let headers = [("Authorization", authorization)];
    Ws::try_open_with(&node.address("http"), "/v1/ws", "framegate.v1.json", &headers).expect("an upgrade")
}

/// Returns the detail of the notice that ends a stream.
fn closing_detail(stream: &mut Sse) -> Value {
    let mut events = std::iter::from_fn(|| stream.try_next().expect("a complete stream"));
    let notice = events.find(|event| event.name == "framegate" && event.json()["closing"] == true);
    notice.expect("a notice").json()["detail"].take()
}

/// Lists the connections of `ann` and `bob` by the name of their gateway.
fn clients(node: &Gateway) -> Vec<Value> {
    let list = node.admin().token(ADMIN).get("/connections")["connections"].take();
    let mut rows: Vec<_> = list
        .as_array()
        .expect("a list")
        .iter()
        .filter(|row| row["user"] == "ann" || row["user"] == "bob")
        .cloned()
        .collect();
    rows.sort_by_key(|row| row["node"].to_string());
    rows
}

fn column(rows: &[Value], field: &str) -> Value {
    rows.iter().map(|row| row[field].clone()).collect()
}

/// Waits for a list with details, which a busy gateway may fail to send in time.
fn described_clients(node: &Gateway, count: usize) -> Vec<Value> {
    let is_described = |row: &Value| row["subscriptions"] == json!(["news"]);
    wait_until("the details", || {
        Some(clients(node)).filter(|rows| rows.len() == count && rows.iter().all(is_described))
    })
}

fn hand_over(nodes: &[Gateway], to: &str) {
    nodes[0].admin().token(ADMIN).post(&format!("/shards/0/handover?node={to}"), Value::Null);
    nodes.iter().for_each(|node| wait_for_owner(node, 0, to));
}

fn refresh(node: &Gateway, stream: &Sse, authorization: &str) -> u16 {
    let route = format!("POST /v1/sse/refresh?stream={}", stream.header("framegate-stream").expect("an id"));
    node.http().authorization(authorization).send(&route, &Value::Null).status
}

#[test]
fn any_gateway_lists_and_closes_the_streams_of_all_even_after_a_takeover() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] = cluster(&nats);
    create_user(&nodes[0], "ann", None);
    let [mut first, mut second] = [&nodes[1], &nodes[2]].map(|node| stream(node, ANN));
    assert_eq!(column(&clients(&nodes[0]), "node"), json!(["g1", "g2"]));
    nodes[0].http().token(ADMIN).publish_json("news", &json!({})).expect_success();
    second.next_event();

    let rows = described_clients(&nodes[1], 2);
    let row = &rows[1];
    let fields = ["user", "vhost", "protocol", "listener", "transport"].map(|field| &row[field]);
    assert_eq!(fields, ["ann", "/", "cloudevents", "http", "sse"]);
    assert_eq!(row["properties"]["user_agent"], "reader/1");
    assert!(row["bytes_out"].as_u64() > Some(0), "{row}");
    assert_ne!(rows[0]["id"], row["id"]);
    assert!(rows.iter().all(|row| row["id"].as_u64().is_some_and(|id| id < 1 << 53)), "{rows:?}");
    let listed = nodes[2].http_on("amqp-http").token(ADMIN).get("/api/connections?columns=node&sort=node");
    assert_eq!(listed, json!([{"node": "g1"}, {"node": "g2"}]));

    hand_over(&nodes, "g1");
    assert_eq!(column(&described_clients(&nodes[0], 2), "id"), column(&rows, "id"));
    nodes[0].admin().token(ADMIN).delete(&format!("/connections/{}?reason=bye", row["id"]));
    assert_eq!(closing_detail(&mut second), "bye");
    nodes[2].http_on("amqp-http").token(ADMIN).delete("/api/connections/username/ann");
    assert_eq!(closing_detail(&mut first), "Closed via management plugin");
    wait_until("an empty list", || clients(&nodes[0]).is_empty().then_some(()));
}

#[test]
fn hung_gateway_does_not_hold_up_a_list_a_change_or_other_subscribers() {
    let nats = Nats::single();
    let [owner, mut hung, healthy] = cluster(&nats);
    create_user(&owner, "ann", None);
    let _streams = [&hung, &healthy].map(|node| stream(node, ANN));
    hung.signal(Signal::SIGSTOP);
    // The lease outlasts the test, so the gateway's client stays listed.
    wait_until("the details of the healthy gateway alone", || {
        (column(&clients(&owner), "subscriptions") == json!([[], ["news"]])).then_some(())
    });
    create_user(&owner, "bob", None);
    let _other = stream(&healthy, BOB);
    hung.kill();
    wait_until("its client to leave", || {
        (column(&clients(&owner), "node") == json!(["g2", "g2"])).then_some(())
    });
}

#[test]
fn connection_limits_count_all_gateways_and_survive_a_takeover() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] = cluster(&nats);
    create_user(&nodes[0], "ann", Some(2));
    create_user(&nodes[0], "bob", None);
    let assert_refused = |authorization: &str, limit: &str| {
        for node in &nodes {
            let problem = try_stream(node, authorization).err().expect("a refusal");
            assert_eq!(
                (&problem["status"], &problem["detail"]),
                (&json!(429), &json!(format!("limit reached: at most {limit}")))
            );
        }
    };
    let [mut kept, leaving] = [&nodes[1], &nodes[2]].map(|node| stream(node, ANN));
    assert_refused(ANN, "2 connections per user");
    assert_eq!(nodes[0].metric("framegate_limit_refusals_total"), 3.0);

    // This stream opens before the vhost has a limit, and is then above it.
    let mut unlimited = stream(&nodes[2], BOB);
    nodes[0].admin().token(ADMIN).put("/limits", json!({"connections_max": 2}));
    assert_refused(BOB, "2 connections per vhost");
    hand_over(&nodes, "g1");
    described_clients(&nodes[1], 3);
    assert_refused(ANN, "2 connections per user");
    assert_refused(BOB, "2 connections per vhost");
    nodes[1].http().token(ADMIN).publish_json("news", &json!({})).expect_success();
    kept.next_event();
    unlimited.next_event();

    drop((leaving, unlimited));
    wait_until("a free place", || try_stream(&nodes[0], ANN).ok());
}

#[test]
fn stream_is_renewed_through_any_gateway_and_then_follows_its_new_credentials() {
    let nats = Nats::single();
    let nodes: [Gateway; 3] = cluster(&nats);
    create_user(&nodes[0], "ann", None);
    create_user(&nodes[0], "bob", None);
    let mut renewed = stream(&nodes[1], ANN);
    let narrow = create_token(&nodes[0], "ann", "^news$");
    assert_eq!([narrow.as_str(), BOB].map(|login| refresh(&nodes[2], &renewed, login)), [403, 404]);
    nodes[0].admin().token(ADMIN).delete("/tokens/ann");

    let token = create_token(&nodes[0], "ann", ".*");
    let mut unchanged = stream(&nodes[1], ANN);
    assert_eq!(nodes.each_ref().map(|node| refresh(node, &renewed, &token)), [204; 3]);
    nodes[2].admin().token(ADMIN).put("/users/ann", json!({"password": "another"}));
    assert_eq!(closing_detail(&mut unchanged), "the credentials were changed");
    nodes[0].http().token(ADMIN).publish_json("news", &json!({})).expect_success();
    renewed.next_event();

    nodes[2].admin().token(ADMIN).delete("/tokens/ann");
    assert_eq!(closing_detail(&mut renewed), "the user or token was deleted");
}

#[test]
fn deliveries_of_a_gateway_appear_in_the_flow_and_in_its_metrics() {
    let nats = Nats::single();
    let [owner, standby] = cluster(&nats);
    let mut subscriber = stream(&standby, &format!("Bearer {ADMIN}"));
    let mut events = 0.0;
    wait_until("a rate of deliveries", || {
        owner.http().token(ADMIN).publish_json("news", &json!({})).expect_success();
        subscriber.next_event();
        events += 1.0;
        let flow = owner.admin().token(ADMIN).get("/flow");
        let is_reading = |node: &Value| {
            node["kind"] == "consumer"
                && node["name"] == "cloudevents"
                && node["rate_in"].as_f64() > Some(0.0)
        };
        flow["nodes"].as_array().expect("a list").iter().any(is_reading).then_some(())
    });
    let names = ["cloudevents_delivered_total", "cluster_mirror_clients", "cluster_mirror_linked"];
    let metrics = |node: &Gateway| names.map(|name| node.metric(&format!("framegate_{name}")));
    wait_until("the standby's metrics", || (metrics(&standby) == [events, 1.0, 1.0]).then_some(()));
    assert_eq!(metrics(&owner), [0.0; 3]);
}

#[test]
fn websocket_is_listed_once_limited_and_closed() {
    let nats = Nats::single();
    let [owner, first, second] = cluster(&nats);
    create_user(&owner, "ann", Some(1));
    let mut client = socket(&first, ANN);
    client.subscribe("s", "news");
    let log_id = described_clients(&owner, 1)[0]["log_id"].clone();
    // The client gets a broker connection at the owner only now.
    owner.admin().token(ADMIN).post("/queues", json!({"name": "q"}));
    let reply = client.call(json!({"op": "subscribe", "sub": "c", "queue": "q", "ack": "explicit"}));
    assert_eq!(reply["op"], "ok", "{reply}");
    let consumers = second.admin().token(ADMIN).get("/consumers")["consumers"].take();
    let consumer =
        consumers.as_array().expect("a list").iter().find(|row| row["queue"] == "q").expect("a consumer");
    assert_eq!(consumer["protocol"], "cloudevents");
    let id = &consumer["connection"];
    let rows = described_clients(&second, 1);
    let fields = ["id", "log_id", "node", "transport", "consumers"].map(|field| rows[0][field].clone());
    assert_eq!(json!(fields), json!([id, log_id, "g1", "websocket", 1]));

    for node in [&owner, &second] {
        let mut refused = socket(node, ANN);
        let messages: Value = std::iter::from_fn(|| refused.receive().ok()).collect();
        assert!(messages.to_string().contains("at most 1 connections per user"), "{messages}");
    }
    second.admin().token(ADMIN).delete(&format!("/connections/{id}?reason=bye"));
    assert_eq!(client.message()["detail"], "bye");
}

#[test]
fn subscribers_of_a_deleted_vhost_learn_the_reason() {
    let nats = Nats::single();
    let [owner, standby] = cluster(&nats);
    owner.admin().token(ADMIN).put("/vhosts/shop", json!({}));
    let mut stream = wait_until("the vhost on the standby", || {
        let path = format!("/v1/sse?topic=news&vhost=shop&access_token={ADMIN}");
        let response = http::open(&standby.address("http"), "GET", &path, &[], b"").expect("a response");
        (response.status == 200).then(|| Sse::of(response))
    });
    owner.admin().token(ADMIN).delete("/vhosts/shop");
    let last = std::iter::from_fn(|| stream.try_next().expect("a complete stream")).last().expect("a notice");
    assert_eq!(last.json(), json!({"closing": true, "code": "revoked", "detail": "the vhost was deleted"}));
}

#[test]
fn owner_refuses_a_deleted_user_whose_gateway_has_missed_the_deletion() {
    let nats = Nats::single();
    let (owner, standby, partition) = partitioned_cluster(&nats);
    create_user(&owner, "ann", None);
    let mut socket = socket(&standby, ANN);
    assert_eq!(socket.call(json!({"op": "ping"}))["op"], "pong");
    partition.cut_all();
    owner.admin().token(ADMIN).delete("/users/ann");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t"});
    socket.send(json!({"op": "publish", "topic": "news", "event": event}));
    // On a slow machine, the standby's directory may become stale first, which also keeps the publish back.
    let response = socket.message();
    assert!(response["code"] == "forbidden" || response["code"] == "draining", "{response}");
}

#[test]
fn subscribers_of_a_vhost_are_closed_if_their_gateway_sees_only_its_successor() {
    let nats = Nats::single();
    let start_owner = |node| Gateway::start_with(with_short_lease(options(&nats, node, &config())));
    let mut owner = start_owner("g0");
    let partition = Partition::new(&nats);
    let standby = Gateway::start_with(partition.route(options(&nats, "g1", &config())));
    owner.admin().token(ADMIN).put("/vhosts/shop", json!({}));
    let mut stream = wait_until("the vhost on the standby", || {
        let path = format!("/v1/sse?topic=news&vhost=shop&access_token={ADMIN}");
        let response = http::open(&standby.address("http"), "GET", &path, &[], b"").expect("a response");
        (response.status == 200).then(|| Sse::of(response))
    });
    partition.cut_all();
    // The standby cannot learn the new owner's address, so no link tells it of the deletion.
    owner.kill();
    let owner = start_owner("g2");
    wait_for_owner(&owner, 0, "g2");
    owner.admin().token(ADMIN).delete("/vhosts/shop");
    owner.admin().token(ADMIN).put("/vhosts/shop", json!({}));
    partition.heal();
    assert_eq!(closing_detail(&mut stream), "the vhost was deleted");
}

#[test]
fn idle_consumer_outlives_the_login_that_it_has_replaced() {
    let nats = Nats::single();
    let [owner, standby] = cluster(&nats);
    let mut publisher = harness::messagex::MessageX::connect(&owner.address("messagex"));
    publisher.ok("AUTH", json!({"token": ADMIN}));
    publisher.declare("q");
    create_user(&owner, "ann", None);
    let bearer = create_token(&owner, "ann", ".*");
    wait_until("the token on the standby", || try_stream(&standby, &bearer).ok());
    let mut socket = socket(&standby, ANN);
    assert_eq!(socket.call(json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto"}))["op"], "ok");
    assert_eq!(socket.call(json!({"op": "refresh", "token": bearer.strip_prefix("Bearer ")}))["op"], "ok");
    owner.admin().token(ADMIN).delete("/users/ann");
    publisher.publish("q", &json!("later"));
    assert_eq!(socket.message()["event"]["data"], "later");
}
