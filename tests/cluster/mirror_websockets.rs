//! WebSockets that a standby serves itself, and whose requests it sends to the shard's owner.

use harness::gateway::run;
use harness::messagex::MessageX;
use harness::sharding::log_in;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::gateways::{hand_over, options, start, with_short_lease};
use crate::nats::Nats;

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t", "data": id})
}

fn connect(gateway: &Gateway) -> Ws {
    Ws::connect(&gateway.address("http"))
}

fn ok(socket: &mut Ws, op: Value) -> Value {
    let response = socket.call(op);
    assert_eq!(response["op"], "ok", "{response}");
    response
}

fn publish_op(topic: &str, id: &str) -> Value {
    json!({"op": "publish", "topic": topic, "event": event(id)})
}

/// Sends an operation that causes one delivery, which may precede the response. Returns the delivery.
fn delivery_after(socket: &mut Ws, op: Value) -> Value {
    socket.send(op);
    let mut messages = [socket.message(), socket.message()];
    messages.sort_by_key(|message| message["op"] == "event");
    let [response, delivery] = messages;
    assert_eq!((&response["op"], &delivery["op"]), (&json!("ok"), &json!("event")), "{response} {delivery}");
    delivery
}

fn consume(gateway: &Gateway, queue: &str) -> Ws {
    let mut socket = connect(gateway);
    ok(&mut socket, json!({"op": "subscribe", "sub": "s", "queue": queue, "ack": "explicit", "credit": 1}));
    socket
}

/// Makes a request to `responder`, which subscribes to the topic `calls`.
fn request_and_reply(caller: &mut Ws, responder: &mut Ws, name: &str) {
    let id = caller.send(json!({"op": "request", "topic": "calls", "event": event(name)}));
    let request = responder.message()["event"].take();
    let mut reply = event("reply");
    reply["emcorrelationid"] = request["emcorrelationid"].clone();
    ok(responder, json!({"op": "publish", "topic": request["replyto"], "event": reply}));
    let received = caller.message();
    assert_eq!((&received["id"], &received["event"]["id"]), (&json!(id), &json!("reply")), "{received}");
}

fn assert_interrupted(response: &Value, id: u64) {
    assert_eq!(
        (&response["id"], &response["code"], &response["retryable"]),
        (&json!(id), &json!("interrupted"), &json!(true)),
        "{response}"
    );
    assert!(response["detail"].as_str().expect("a detail").contains("may have taken effect"), "{response}");
}

fn bind(client: &mut MessageX, queue: &str, exchange: &str, key: &str) {
    client.declare(queue);
    client.ok("QUEUE_BIND", json!({"queueName": queue, "exchangeName": exchange, "routingKey": key}));
}

#[test]
fn publishes_history_and_requests_pass_through_a_standby() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut socket = connect(&standby);
    let mut reader = connect(&standby);
    reader.subscribe("s", "t");
    let first = ok(&mut socket, publish_op("t", "a"));
    assert_eq!((&first["offset"], &first["duplicate"]), (&json!("0"), &json!(false)));
    assert_eq!(reader.message()["cursor"], first["cursor"]);
    assert_eq!(ok(&mut socket, publish_op("t", "a"))["duplicate"], true);
    let batch = json!({"op": "publish", "topic": "t", "events": [event("b"), event("c")]});
    assert_eq!(ok(&mut socket, batch)["accepted"], 2);
    let mut binding =
        Ws::try_connect(&standby.address("http"), "?topic=t", "cloudevents.json").expect("a WebSocket");
    binding.send_text(&event("d").to_string());
    assert_eq!([(); 3].map(|()| reader.message()["event"]["id"].take()), ["b", "c", "d"]);

    let mut direct = connect(&owner);
    for op in [
        json!({"op": "history", "topic": "t", "limit": 3}),
        json!({"op": "history", "topic": "none"}),
        json!({"op": "subscribe", "sub": "s", "queue": "none", "ack": "auto"}),
    ] {
        let [mut expected, mut response] = [&mut direct, &mut socket].map(|socket| socket.call(op.clone()));
        expected["id"] = Value::Null;
        response["id"] = Value::Null;
        assert_eq!(response, expected);
    }

    direct.subscribe("s", "calls");
    request_and_reply(&mut socket, &mut direct, "first");
}

#[test]
fn a_queue_is_consumed_and_settled_through_a_standby() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    client.declare("q");
    for n in 0..3 {
        client.publish("q", &json!(n));
    }
    let mut socket = consume(&standby, "q");
    let first = socket.message();
    ok(&mut socket, json!({"op": "extend", "sub": "s", "ackIds": [first["ackId"]], "by": 60_000}));
    let again = delivery_after(&mut socket, json!({"op": "nack", "sub": "s", "ackIds": [first["ackId"]]}));
    assert_eq!((&again["event"]["data"], &again["attempt"]), (&json!(0), &json!(2)));
    let second = delivery_after(&mut socket, json!({"op": "ack", "sub": "s", "ackIds": [again["ackId"]]}));
    let third = delivery_after(&mut socket, json!({"op": "credit", "sub": "s", "add": 1}));
    assert_eq!([&second["event"]["data"], &third["event"]["data"]], [1, 2]);

    ok(&mut socket, json!({"op": "unsubscribe", "sub": "s"}));
    let mut binding = Ws::try_connect(&standby.address("http"), "?queue=q&ack=auto", "cloudevents.json")
        .expect("a WebSocket");
    assert_eq!([(); 2].map(|()| binding.message()["data"].take()), [1, 2]);
    client.ok("QUEUE_DELETE", json!({"name": "q"}));
    assert_eq!(binding.receive(), Err(4404));
}

#[test]
fn the_owner_applies_the_filters_of_group_members() {
    let nats = Nats::single();
    let [_owner, standby] = start(&nats, "");
    let mut members = ["a", "b"].map(|name| {
        let mut socket = connect(&standby);
        let filters = json!([{"prefix": {"id": name}}]);
        let op =
            json!({"op": "subscribe", "sub": "s", "topic": "t", "group": name, "member": name, "filters": filters, "ack": "auto"});
        ok(&mut socket, op);
        socket
    });
    let mut socket = connect(&standby);
    for id in ["b1", "b2", "c1", "a1"] {
        ok(&mut socket, publish_op("t", id));
    }
    assert_eq!([1, 1, 0].map(|member| members[member].message()["event"]["id"].take()), ["b1", "b2", "a1"]);
    let presence = ok(&mut socket, json!({"op": "presence", "topic": "t"}));
    assert_eq!([&presence["members"][0]["name"], &presence["members"][1]["name"]], ["a", "b"]);
    let filters = json!([{"prefix": {"id": "b"}}]);
    let other = json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "a", "ack": "explicit", "filters": filters});
    assert_eq!(socket.call(other)["code"], "inequivalent");
    let sticky = json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "a", "distribution": "sticky", "ack": "auto"});
    assert_eq!(socket.call(sticky)["code"], "inequivalent");
}

#[test]
fn the_owner_applies_the_permissions_and_identity_of_the_current_token() {
    let config = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
        keys = [{ algorithm = 'HS256', secret = 'a-secret-for-tests-0123456789abcdef' }]\n";
    let nats = Nats::single();
    let [owner, standby] = start(&nats, config);
    let token = |user: &str, scope: &str| {
        let args = ["jwt", "sign", "--config", "framegate.toml", "--subject", user, "--scope", scope];
        let (code, token, error) = run(&args, &[], owner.home());
        assert_eq!(code, Some(0), "{error}");
        token.trim().to_owned()
    };
    let log_in = |gateway: &Gateway, token: &str| {
        let query = format!("?access_token={token}");
        Ws::try_connect(&gateway.address("http"), &query, "framegate.v1.json").expect("a WebSocket")
    };
    let reader = "read:topic:open";
    let writer = "read:topic:open write:topic:open";
    let mut ann = log_in(&standby, &token("ann", writer));
    let [mut bob, mut direct] = [&standby, &owner].map(|gateway| log_in(gateway, &token("bob", reader)));
    ann.subscribe("s", "open");
    direct.subscribe("s", "open");
    assert_eq!(delivery_after(&mut ann, publish_op("open", "a"))["event"]["framegateuser"], "jwt:ann");
    for op in [
        publish_op("open", "b"),
        json!({"op": "request", "topic": "open", "event": event("c")}),
        json!({"op": "history", "topic": "closed"}),
        json!({"op": "presence", "topic": "closed"}),
        json!({"op": "subscribe", "sub": "s", "queue": "closed", "ack": "auto"}),
        json!({"op": "subscribe", "sub": "s", "topic": "closed", "group": "g", "ack": "auto"}),
    ] {
        assert_eq!(bob.call(op.clone())["code"], "forbidden", "{op}");
    }

    let first = ok(&mut bob, json!({"op": "presence", "topic": "open", "limit": 1}));
    assert_eq!((&first["users"][0]["user"], &first["userCount"]), (&json!("jwt:ann"), &json!(2)), "{first}");
    let second = ok(&mut bob, json!({"op": "presence", "topic": "open", "after": first["next"]}));
    assert_eq!((&second["users"][0]["user"], &second["next"]), (&json!("jwt:bob"), &Value::Null), "{second}");

    ok(&mut bob, json!({"op": "refresh", "token": token("bob", writer)}));
    ok(&mut bob, publish_op("open", "d"));
    assert_eq!(ann.message()["event"]["framegateuser"], "jwt:bob");
    let mut late = publish_op("open", "late");
    late["id"] = "p".into();
    bob.send_text(&json!([{"op": "refresh", "id": "r", "token": token("bob", reader)}, late]).to_string());
    let refreshed = bob.message();
    let refused = bob.message();
    assert_eq!([&refreshed["op"], &refused["code"]], ["ok", "forbidden"], "{refreshed} {refused}");
    assert_eq!(bob.call(publish_op("open", "e"))["code"], "forbidden");
}

#[test]
fn deliveries_return_when_their_websocket_or_its_gateway_is_gone() {
    let nats = Nats::single();
    let [owner, mut standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    client.declare("q");
    client.publish("q", &json!("held"));
    assert_eq!(consume(&standby, "q").message()["event"]["data"], "held");
    let mut successor = consume(&standby, "q");
    assert_eq!(successor.message()["event"]["data"], "held");
    assert_eq!(client.get("q"), None);
    standby.kill();
    assert_eq!(wait_until("the requeued message", || client.get("q"))["body"], "held");
}

#[test]
fn an_automatic_ack_waits_until_the_gateway_has_the_message() {
    let nats = Nats::single();
    let [owner, mut standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    client.declare("q");
    let mut socket = connect(&standby);
    ok(&mut socket, json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto"}));
    standby.signal(Signal::SIGSTOP);
    client.publish("q", &json!("in flight"));
    standby.kill();
    assert_eq!(wait_until("the requeued message", || client.get("q"))["body"], "in flight");
}

#[test]
fn a_consumer_that_does_not_read_delays_no_other() {
    const MESSAGES: usize = 60;
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    client.declare("q");
    let mut stalled = connect(&standby);
    let body = json!("x".repeat(400_000));
    for _ in 0..MESSAGES {
        client.publish("q", &body);
    }
    ok(&mut stalled, json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto"}));
    wait_until("the first delivery", || {
        (client.ok("QUEUE_GET", json!({"name": "q"}))["messageCount"] != MESSAGES).then_some(())
    });

    let mut other = connect(&standby);
    for n in 0..20 {
        ok(&mut other, publish_op("t", &n.to_string()));
    }
    assert_ne!(client.ok("QUEUE_GET", json!({"name": "q"}))["messageCount"], 0, "the window has no effect");
    for _ in 0..MESSAGES {
        assert!(stalled.message()["event"]["data"] == body);
    }
}

#[test]
fn a_blocked_publisher_delays_no_other_and_learns_that_the_owner_is_gone() {
    let nats = Nats::single();
    let [mut owner, standby] = start(&nats, "[limits]\nindex_bytes_max = 1048576\nlook_every_ms = 20");
    let mut client = log_in(&owner, "/");
    for n in 0..100 {
        bind(&mut client, &format!("q{n}"), "amq.topic", "t");
    }
    let mut filler = connect(&standby);
    let mut ids = 0..;
    wait_until("the notice", || {
        let events: Vec<_> = ids.by_ref().take(100).map(|id: u32| event(&id.to_string())).collect();
        filler.send(json!({"op": "publish", "topic": "t", "events": events}));
        (filler.message()["code"] == "blocked").then_some(())
    });
    // This notice shows that the owner has the request.
    let mut blocked = connect(&standby);
    let id = blocked.send(publish_op("t", "last"));
    assert_eq!(blocked.message()["code"], "blocked");
    assert_eq!(consume(&standby, "q0").message()["event"]["id"], "0");

    owner.kill();
    assert_interrupted(&blocked.message(), id);
    assert_eq!(blocked.message()["code"], "unblocked");
}

#[test]
fn only_the_consumers_of_queues_are_closed_at_a_takeover() {
    let nats = Nats::single();
    let [owner, standby] =
        ["g0", "g1"].map(|node| Gateway::start_with(with_short_lease(options(&nats, node, ""))));
    let mut client = log_in(&owner, "/");
    client.declare("q");
    client.publish("q", &json!("held"));
    let mut consumer = consume(&standby, "q");
    consumer.message();
    let [mut subscriber, mut responder, mut idle_caller, mut caller] = [(); 4].map(|()| connect(&standby));
    subscriber.subscribe("s", "t");
    responder.subscribe("s", "calls");
    request_and_reply(&mut idle_caller, &mut responder, "answered");
    ok(&mut caller, publish_op("t", "before"));
    let id =
        caller.send(json!({"op": "request", "topic": "calls", "timeout": 300_000, "event": event("open")}));
    responder.message();

    owner.signal(Signal::SIGSTOP);
    assert_interrupted(&caller.message(), id);
    ok(&mut caller, publish_op("t", "after"));
    assert_eq!([(); 2].map(|()| subscriber.message()["event"]["id"].take()), ["before", "after"]);
    request_and_reply(&mut idle_caller, &mut responder, "again");
    let notice = consumer.message();
    assert_eq!([&notice["code"], &notice["detail"]], ["draining", "the gateway has lost the vhost's owner"]);
    assert_eq!(consumer.receive(), Err(1001));
    assert_eq!(consume(&standby, "q").message()["event"]["data"], "held");
}

#[test]
fn a_subscriber_has_a_connection_on_the_owner_only_while_broker_events_are_bound() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    let before = client.ok("STATS", json!({}))["connections"].as_u64().expect("a count");
    let mut early = connect(&standby);
    early.subscribe("s", "t");
    // The owner handles this after the subscriber's announcement.
    let mut publisher = connect(&standby);
    ok(&mut publisher, publish_op("u", "a"));
    assert_eq!(client.ok("STATS", json!({}))["connections"], before + 1);

    bind(&mut client, "events", "amq.framegate.event", "connection.*");
    let mut next_event = || wait_until("an event", || client.get("events"));
    let mut subscriber = connect(&standby);
    subscriber.subscribe("s", "t");
    let opened = next_event();
    assert_eq!(opened["routingKey"], "connection.open");
    drop(subscriber);
    let closed =
        wait_until("the close", || Some(next_event()).filter(|e| e["routingKey"] == "connection.close"));
    assert_eq!(closed["body"]["connection"], opened["body"]["connection"]);
}

#[test]
fn a_publisher_loses_nothing_and_stays_connected_through_a_handover() {
    let nats = Nats::single();
    let [_owner, standby, successor] = start(&nats, "");
    let mut publisher = connect(&standby);
    let mut subscriber = connect(&standby);
    subscriber.subscribe("s", "t");
    let mut count = 0;
    let mut publish_next = || {
        // The id makes a retry idempotent.
        wait_until("a confirm", || {
            let response = publisher.call(publish_op("t", &count.to_string()));
            assert!(response["op"] == "ok" || response["retryable"] == true, "{response}");
            (response["op"] == "ok").then_some(())
        });
        count += 1;
    };
    publish_next();
    std::thread::scope(|scope| {
        let handover = scope.spawn(|| hand_over(&successor, "0", "g2").expect("a handover"));
        wait_until("the handover", || {
            publish_next();
            handover.is_finished().then_some(())
        });
    });
    publish_next();
    for id in 0..count {
        assert_eq!(subscriber.message()["event"]["id"], id.to_string());
    }
}

#[test]
fn a_token_is_valid_on_an_open_websocket_as_soon_as_it_is_created() {
    let config = "[[auth.tokens]]\nname = 'admin'\ntoken = 'admin-secret'\ntags = ['administrator']\n\
        permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
    let nats = Nats::single();
    let [owner, standby] = start(&nats, config);
    let mut socket = connect(&standby);
    let permissions = json!([{"vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]);
    let token = json!({"name": "new", "permissions": permissions}).to_string();
    let headers = [("Authorization", "Bearer admin-secret")];
    let created = owner.admin().headers(&headers).send_bytes("POST /tokens", token.as_bytes());
    assert!(created.status < 300, "{}", created.text());
    assert_eq!(socket.call(json!({"op": "hello", "token": created.json()["token"]}))["op"], "welcome");
}

#[test]
fn a_consumer_is_listed_once_with_its_deliveries_and_can_be_closed() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let mut client = log_in(&owner, "/");
    client.declare("q");
    client.publish("q", &json!("held"));
    let mut socket = consume(&standby, "q");
    socket.message();
    // A busy gateway may fail to describe its client in time.
    let row = wait_until("one row for the WebSocket", || {
        let list = owner.admin().fetch("/connections").json()["connections"].take();
        let is_socket = |row: &&Value| row["node"] == "g1" || row["consumers"] == 1;
        let rows: Vec<_> = list.as_array().expect("a list").iter().filter(is_socket).collect();
        (rows.len() == 1).then(|| rows[0].clone())
    });
    assert_eq!((&row["node"], &row["consumers"], &row["unacked"]), (&json!("g1"), &json!(1), &json!(1)));
    let path = format!("/admin/v1/connections/{}", row["id"]);
    assert!(owner.http().send_bytes(&format!("DELETE {path}"), b"").status < 300);
    assert_eq!(wait_until("the requeued message", || client.get("q"))["body"], "held");
}

#[test]
fn publish_through_a_standby_follows_the_subscription_before_it() {
    let nats = Nats::single();
    let [_owner, standby] = start(&nats, "");
    let mut socket = connect(&standby);
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "t"});
    socket.send_text(&json!([subscribe, publish_op("t", "a")]).to_string());
    assert_eq!(socket.message()["event"]["id"], "a");
    let mut binding =
        Ws::try_connect(&standby.address("http"), "?topic=u", "cloudevents.json").expect("a WebSocket");
    binding.send_text(&event("b").to_string());
    assert_eq!(binding.message()["id"], "b");
}

#[test]
fn cursors_and_loss_notices_pass_through_a_standby() {
    let nats = Nats::single();
    let [_owner, standby] = start(&nats, "");
    let mut socket = connect(&standby);
    let before = standby.http().get("/v1/topics/t.*/cursor")["cursor"].take();
    ok(&mut socket, publish_op("t.a", "deleted"));
    standby.admin().delete("/topics/t.a");
    let after = standby.http().get("/v1/topics/t.*/cursor")["cursor"].take();
    ok(&mut socket, publish_op("t.a", "kept"));
    for (row, (from, is_lost)) in
        [(before, true), (json!("2020-01-01T00:00:00Z"), true), (after, false)].into_iter().enumerate()
    {
        let page = ok(&mut socket, json!({"op": "history", "topic": "t.a", "from": from}));
        assert_eq!((&page["events"][0]["id"], page["lost"] == true), (&json!("kept"), is_lost), "{from}");
        let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "t.*", "from": from});
        assert_eq!(ok(&mut connect(&standby), subscribe)["lost"], is_lost, "{from}");
        let group = format!("g{row}");
        let join = json!({"op": "subscribe", "sub": "s", "topic": "t.a", "group": group, "ack": "explicit", "from": from});
        assert_eq!(ok(&mut connect(&standby), join)["lost"] == true, is_lost, "{from}");
    }
}
