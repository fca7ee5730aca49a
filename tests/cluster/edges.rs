//! Edge gateways, which serve clients but follow no log and never own a shard.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use harness::gateway::run;
use harness::messagex::MessageX;
use harness::peers::amqp::Amqp;
use harness::sharding::{TWO_SHARDS, check_vhost_selection, log_in};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, problems, wait_until};
use serde_json::{Value, json};

use crate::gateways::{hand_over, options, start, wait_for_owner, wait_until_paused, wait_until_unready};
use crate::nats::Nats;

/// `admin:secret`.
const ADMIN: &str = "Basic YWRtaW46c2VjcmV0";

fn edge(nats: &Nats, config: &str) -> Options {
    options(nats, "e0", config).env("FRAMEGATE_CLUSTER__EDGE", "true")
}

fn stop(node: &mut Gateway) {
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
}

#[test]
fn an_edge_serves_every_vhost_and_shows_its_role() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, TWO_SHARDS);
    let mut edge = Gateway::start_with(edge(&nats, TWO_SHARDS));
    check_vhost_selection(&edge, "via-edge");
    let roles = [&edge, &owner, &standby].map(|node| node.http().fetch("/clusterz").json()["role"].take());
    assert_eq!(roles, ["edge", "owner", "standby"]);
    wait_until("the roles of all nodes", || {
        let (_, table, _) = run(&["nodes", "--url", &owner.address("http")], &[], owner.home());
        table
            .lines()
            .filter_map(|row| row.split_whitespace().nth(2))
            .eq(["role", "edge", "owner", "standby"])
            .then_some(())
    });
    assert_eq!(owner.metric("framegate_cluster_standbys{shard=\"0\"}"), 1.0);
    assert_eq!(owner.metric("framegate_cluster_settings_differing"), 0.0);

    let error = hand_over(&edge, "1", "e0").expect_err("refused");
    let expected = r#"node "e0" is an edge gateway, which cannot own a shard: expected one of ["g1"]"#;
    assert!(error.contains(expected), "{error}");
    hand_over(&edge, "1", "g1").expect("handed over");

    let _clients = (Amqp::connect(&edge.address("amqp")), Sse::open(&edge.address("http"), "topic=t", &[]));
    stop(&mut edge);
}

#[test]
fn ephemeral_events_and_filtered_starts_work_through_an_edge() {
    let nats = Nats::single();
    let [owner] = start(&nats, "");
    let edge = Gateway::start_with(edge(&nats, ""));
    let address = edge.address("http");
    let mut streams = [&owner, &edge].map(|node| Sse::open(&node.address("http"), "topic=t", &[]));
    let [mut publisher, mut slow] = [(); 2].map(|()| Ws::connect(&address));
    slow.subscribe("s", "t");
    slow.call(json!({"op": "pause", "sub": "s"}));
    let event = |id: u32| json!({"specversion": "1.0", "id": id.to_string(), "source": "/t", "type": "t"});
    let mut cursor = String::new();
    // These are more events than the edge keeps for the paused subscriber.
    for _ in 0..5 {
        let events: Vec<_> = (0..1000).map(event).collect();
        let response =
            publisher.call(json!({"op": "publish", "topic": "t", "events": events, "ephemeral": true}));
        assert_eq!(response["op"], "ok", "{response}");
        for stream in &mut streams {
            for id in 0..1000 {
                let received = stream.next_event();
                assert_eq!(received.json()["id"], id.to_string());
                cursor = received.id;
            }
        }
    }
    let stored = edge.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
    for from in ["earliest", &cursor] {
        assert_eq!(
            Sse::open(&address, &format!("topic=t&from={from}"), &[]).next_event().json()["id"],
            stored
        );
    }
    slow.send(json!({"op": "resume", "sub": "s"}));
    let mut earlier =
        std::iter::repeat_with(|| slow.message()).take_while(|message| message["event"]["id"] != stored);
    assert_eq!(earlier.find(|message| message["code"] == "lost"), None);

    publisher.call(json!({"op": "publish", "topic": "t", "events": Vec::from_iter((0..20).map(event))}));
    let filters = json!({"exact": {"id": stored}});
    publisher
        .call(json!({"op": "subscribe", "sub": "s", "topic": "t", "from": {"last": 1}, "filters": filters}));
    assert_eq!(publisher.message()["event"]["id"], stored);
}

#[test]
fn an_edge_neither_creates_nor_claims_a_shard() {
    let nats = Nats::single();
    let edge = Gateway::spawn(edge(&nats, ""));
    wait_until("the warning", || {
        edge.log().contains("that is not an edge to create the shard").then_some(())
    });
    wait_until_unready(&edge, "it has no owner");
    assert_eq!(nats.request("$JS.API.STREAM.NAMES", b"{}").expect("a reply")["total"], 0);

    let config = "shutdown.grace_ms = '1h'\n";
    let [mut owner] = start(&nats, config);
    wait_for_owner(&edge, 0, "g0");
    let id = edge.http().publish_bytes("t", b"x").expect_status(202).json()["id"].take();
    // The owner stops as soon as its clients have gone, although the edge keeps its links open.
    let _clients = [&owner, &edge].map(|node| Amqp::connect(&node.address("amqp")));
    stop(&mut owner);
    wait_until_paused(&edge, "it has no owner");

    let _owner = Gateway::start_with(options(&nats, "g1", ""));
    wait_for_owner(&edge, 0, "g1");
    assert_eq!(Sse::open(&edge.address("http"), "topic=t&from=earliest", &[]).next_event().json()["id"], id);
    assert_eq!(edge.metric("framegate_cluster_takeovers_total"), 0.0);
}

#[test]
fn a_stream_on_an_edge_survives_a_takeover() {
    let nats = Nats::single();
    let [mut first, second] = start(&nats, "");
    let edge = Gateway::start_with(edge(&nats, ""));
    let mut stream = Sse::open(&edge.address("http"), "topic=t", &[]);
    let id = first.http().publish_bytes("t", b"before").expect_status(202).json()["id"].take();
    assert_eq!(stream.next_event().json()["id"], id);
    stop(&mut first);
    wait_for_owner(&second, 0, "g1");
    let id = second.http().publish_bytes("t", b"after").expect_status(202).json()["id"].take();
    assert_eq!(stream.next_event().json()["id"], id);
}

/// Routes a node's connections to NATS through a proxy, which counts the bytes that the node receives.
fn count_received(nats: &Nats, options: Options) -> (Options, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let servers = format!("['nats://{}']", listener.local_addr().expect("an address"));
    let target = nats.address(0).to_owned();
    let received = Arc::<AtomicUsize>::default();
    let relay = |from: &TcpStream, to: &TcpStream, count: Arc<AtomicUsize>| {
        let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a socket"));
        let _ = to.set_nodelay(true);
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                count.fetch_add(len, Ordering::Relaxed);
                if to.write_all(&buffer[..len]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    let counter = Arc::downgrade(&received);
    thread::spawn(move || {
        while let (Ok((client, _)), Some(counter)) = (listener.accept(), counter.upgrade()) {
            let Ok(server) = TcpStream::connect(&target) else { return };
            relay(&client, &server, Arc::default());
            relay(&server, &client, counter);
        }
    });
    (options.env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers), received)
}

#[test]
fn an_edge_does_not_read_the_log_that_a_standby_reads() {
    const BATCH_BYTES: usize = 2 << 20;
    let nats = Nats::single();
    let [owner] = start(&nats, "");
    let publish_batch = |node: &Gateway| {
        for _ in 0..8 {
            node.http().publish_bytes("t", &vec![b'x'; BATCH_BYTES / 8]).expect_status(202);
        }
    };
    publish_batch(&owner);
    let (edge, by_edge) = count_received(&nats, edge(&nats, ""));
    let (standby, by_standby) = count_received(&nats, options(&nats, "g1", ""));
    let [_standby, edge] = [standby, edge].map(Gateway::start_with);
    publish_batch(&edge);
    wait_until("the standby's reads", || {
        (by_standby.load(Ordering::Relaxed) > 2 * BATCH_BYTES).then_some(())
    });
    let received = by_edge.load(Ordering::Relaxed);
    assert!((1..BATCH_BYTES).contains(&received), "the edge received {received} bytes");
}

#[test]
fn an_edge_knows_the_stored_users_tokens_and_vhosts_of_each_owner() {
    let nats = Nats::single();
    let config = "shards = 2\nplacement.shop = 1\n";
    let [mut first, second] = start(&nats, config);
    let everything = json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": ".*"}]);
    let user =
        json!({"password": "secret", "tags": ["administrator"], "permissions": everything}).to_string();
    let created = first.admin().send_bytes("PUT /users/admin", user.as_bytes());
    assert_eq!(created.status, 201);
    let edge = Gateway::start_with(edge(&nats, config));
    // The edge itself authorizes a handover. Shard 9 does not exist, so 404 means that the caller was accepted.
    let status = |headers: &[(&str, &str)]| {
        edge.admin().headers(headers).send_bytes("POST /shards/9/handover", b"").status
    };
    assert_eq!([status(&[]), status(&[("Authorization", ADMIN)])], [401, 404]);

    first.admin().authorization(ADMIN).put("/vhosts/shop", json!({}));
    let mut client = MessageX::connect(&edge.address("messagex"));
    client.ok("AUTH", json!({"username": "admin", "password": "secret", "vhost": "shop"}));
    client.declare("q");
    drop(client);
    let token =
        edge.admin().authorization(ADMIN).post("/tokens", json!({"name": "ci", "tags": ["administrator"]}));
    let bearer = format!("Bearer {}", token["token"].as_str().expect("a secret"));
    assert_eq!(status(&[("Authorization", &bearer)]), 404);

    stop(&mut first);
    (0..2).for_each(|shard| wait_for_owner(&second, shard, "g1"));
    second.admin().authorization(ADMIN).delete("/tokens/ci");
    assert_eq!([status(&[("Authorization", &bearer)]), status(&[("Authorization", ADMIN)])], [401, 404]);
}

#[test]
fn an_edge_has_no_say_in_routes_or_retention() {
    let nats = Nats::single();
    let route = "[[routes]]\nname = 'old'\nfrom = 'topic:t'\nto = 'queue:q'\n";
    let [mut old] = start(&nats, route);
    let edge = Gateway::start_with(edge(&nats, &format!("limits.topic_age_ms_max = 1\n{route}")));
    let owner = Gateway::start_with(options(&nats, "g1", ""));
    stop(&mut old);
    wait_for_owner(&edge, 0, "g1");
    let _standby = Gateway::start_with(options(&nats, "g0", ""));
    wait_until("the route's removal", || {
        (owner.admin().fetch("/routes").json()["routes"] == json!([])).then_some(())
    });
    assert_eq!(owner.metric("framegate_cluster_settings_differing"), 0.0);
    edge.wait_until_ready();
    log_in(&edge, "/").declare("served");
}

#[test]
fn an_edge_needs_jetstream_and_the_cluster_listener() {
    let home = tempfile::tempdir().expect("temporary directory");
    for (backend, expected) in [
        ("journal", "cluster.edge = true: an edge gateway requires storage.backend = \"jetstream\""),
        ("jetstream", "cluster.edge = true: an edge gateway requires listeners.cluster"),
    ] {
        let env = [("FRAMEGATE_CLUSTER__EDGE", "true"), ("FRAMEGATE_STORAGE__BACKEND", backend)];
        let (code, _, error) = run(&["serve", "--check"], &env, home.path());
        assert!(code == Some(2) && error.contains(expected), "{error}");
    }
}

#[test]
fn an_edge_shows_a_browser_neither_silent_subscribers_nor_baggage() {
    let config = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
        keys = [{ algorithm = 'HS256', secret = 'a-secret-for-tests-0123456789abcdef' }]\n";
    let nats = Nats::single();
    let [_owner] = start(&nats, config);
    let edge = Gateway::start_with(edge(&nats, config));
    edge.wait_until_ready();
    let log_in = |user: &str, scope: &str| {
        let sign = ["jwt", "sign", "--config", "framegate.toml", "--sub", user, "--scope", scope];
        let query = format!("?access_token={}", run(&sign, &[], edge.home()).1.trim());
        Ws::try_connect(&edge.address("http"), &query, "framegate.v1.json").expect("a WebSocket")
    };
    let mut backend = log_in("backend", "read:topic:t write:topic:t");
    backend.subscribe("s", "t");
    let watch = json!({"op": "subscribe", "sub": "s", "topic": "t", "presence": true});
    let [mut ann, mut bob] = ["ann", "bob"].map(|user| log_in(user, "subscribe:topic:t"));
    assert_eq!(bob.call(watch.clone())["op"], "ok");
    for page in [bob.message(), bob.call(json!({"op": "presence", "topic": "t"}))] {
        assert_eq!((&page["users"][0]["user"], &page["users"][1]), (&json!("jwt:bob"), &Value::Null));
        assert_eq!(page["userCount"], 2);
    }
    assert_eq!(ann.call(watch)["op"], "ok");
    assert_eq!(bob.message()["user"], "jwt:ann");

    let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "baggage": "a=1"});
    backend.send(json!({"op": "publish", "topic": "t", "event": event}));
    let replies = [backend.message(), backend.message()];
    assert!(replies.iter().any(|reply| reply["event"]["baggage"] == "a=1"), "{replies:?}");
    let live = bob.message()["event"].take();
    for event in [live, bob.call(json!({"op": "history", "topic": "t"}))["events"][0].take()] {
        assert_eq!((&event["id"], &event["baggage"]), (&json!("1"), &Value::Null));
    }
}

#[test]
fn presence_events_and_info_pass_through_an_edge() {
    let config = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
        keys = [{ algorithm = 'HS256', secret = 'a-secret-for-tests-0123456789abcdef' }]\n";
    let nats = Nats::single();
    let [owner] = start(&nats, config);
    let edge = Gateway::start_with(edge(&nats, config));
    edge.wait_until_ready();
    let info = json!({"avatar": "/ann.png"});
    let sign =
        format!("jwt sign --config framegate.toml --sub ann --scope read:topic:rooms.* --claim info={info}");
    let (code, token, error) = run(&sign.split(' ').collect::<Vec<_>>(), &[], edge.home());
    assert_eq!(code, Some(0), "{error}");
    let login = format!("access_token={}", token.trim());
    let observers = [&owner, &edge]
        .map(|node| Sse::open(&node.address("http"), &format!("topic=$presence.rooms.*&{login}"), &[]));

    let mut ann = Ws::try_connect(&edge.address("http"), &format!("?{login}"), "framegate.v1.json")
        .expect("a WebSocket");
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "rooms.a", "presence": true});
    assert_eq!(ann.call(subscribe)["op"], "ok");
    assert_eq!(ann.message()["users"][0]["info"], info);
    assert_eq!(ann.call(json!({"op": "presence", "topic": "rooms.a"}))["users"][0]["info"], info);
    drop(ann);
    for mut observer in observers {
        for (change, info) in
            [("occupied", None), ("join", Some(&info)), ("leave", Some(&info)), ("vacated", None)]
        {
            let event = observer.next_event().json();
            assert_eq!(event["type"], format!("framegate.presence.{change}"));
            assert_eq!(event["data"].get("info"), info);
        }
    }
}

#[test]
fn a_webhook_that_a_jwt_created_through_an_edge_survives_a_takeover() {
    let config = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
        keys = [{ algorithm = 'HS256', secret = 'a-secret-for-tests-0123456789abcdef' }]\n\
        [protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n";
    let nats = Nats::single();
    let [mut first, second] = start(&nats, config);
    let edge = Gateway::start_with(edge(&nats, config));
    let token = |user: &str, scope: &str| {
        let args = ["jwt", "sign", "--config", "framegate.toml", "--subject", user, "--scope", scope];
        let (code, token, error) = run(&args, &[], edge.home());
        assert_eq!(code, Some(0), "{error}");
        token.trim().to_owned()
    };
    let post = |node: &Gateway, path: &str, token: &str, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
        let response = node.http().headers(&headers).send_text(&format!("POST {path}"), &body.to_string());
        assert!(response.status < 300, "{}", response.text());
    };
    let receiver = harness::receiver::Receiver::start();
    let ann = token("ann", "read:topic:t");
    edge.wait_until_ready();
    post(&edge, "/v1/subscriptions", &ann, json!({"config": {"topic": "t"}, "sink": receiver.url()}));
    // The next owner has seen no token of the user.
    stop(&mut first);
    second.wait_until_ready();
    post(&second, "/v1/topics/t/events", &token("bob", "write:topic:t"), json!("waiting"));
    assert_eq!(receiver.post().json()["data"], "waiting");
}

#[test]
fn a_stream_that_a_foreign_page_may_have_forged_creates_no_topic_through_an_edge() {
    let config = "[[auth.users]]\nname = 'admin'\npassword = 'secret'\ntags = ['administrator']\n\
                  permissions = [{ configure = '.*', write = '.*', read = '.*' }]\n";
    let nats = Nats::single();
    let [owner] = start(&nats, config);
    let edge = Gateway::start_with(edge(&nats, config));
    let headers = [("Authorization", ADMIN), ("Sec-Fetch-Site", "cross-site")];
    for (headers, expected) in [(&headers[..], 404), (&headers[..1], 200)] {
        let _stream = Sse::open(&edge.address("http"), "topic=t", headers);
        let shown = owner.admin().headers(&headers[..1]).fetch("/topics/t");
        assert_eq!(shown.status, expected, "{headers:?}");
    }
}

#[test]
fn browser_scopes_and_their_limits_hold_through_an_edge() {
    let config = "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\nbrowser_limits.new_topics_per_hour = 1\n\
                  keys = [{ algorithm = 'HS256', secret = 'a-secret-that-has-at-least-32-bytes' }]\n";
    let nats = Nats::single();
    let [owner] = start(&nats, config);
    let edge = Gateway::start_with(edge(&nats, config));
    edge.wait_until_ready();
    let log_in = |user: &str, scope: &str| {
        let args = ["jwt", "sign", "--config", "framegate.toml", "--subject", user, "--scope", scope];
        let query = format!("?access_token={}", run(&args, &[], owner.home()).1.trim());
        Ws::try_connect(&edge.address("http"), &query, "framegate.v1.json").expect("a WebSocket")
    };
    let join = |group: &str| json!({"op": "subscribe", "sub": group, "topic": "room", "group": group, "ack": "auto"});
    let mut backend = log_in("backend", "read:topic:room configure:topic:room");
    assert_eq!(backend.call(join("archive"))["op"], "ok");

    let mut ann = log_in("ann", "subscribe:topic:* publish:topic:*");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t"});
    let send = |op: &str, topic: &str| json!({"op": op, "topic": topic, "event": event});
    for (op, code) in [
        (join("archive"), Some("forbidden")),
        (join("missing"), Some("forbidden")),
        (send("request", "room"), Some("forbidden")),
        (send("publish", "first"), None),
        (send("publish", "second"), Some("limit")),
        (send("publish", "room"), None),
        (json!({"op": "history", "topic": "room"}), None),
        (json!({"op": "subscribe", "sub": "s", "topic": "room"}), None),
    ] {
        let reply = ann.call(op.clone());
        assert_eq!(reply["code"].as_str(), code, "{op}: {reply}");
    }
    assert_eq!(ann.call(json!({"op": "presence", "topic": "room"}))["members"], json!([]));
    assert_eq!(backend.message()["event"]["framegateuser"], "jwt:ann");
}

#[test]
fn a_revocation_reaches_every_node_and_survives_a_takeover() {
    let config = format!(
        "{TWO_SHARDS}[auth.jwt]\nissuer = 'i'\naudience = 'a'\n\
         keys = [{{ algorithm = 'HS256', secret = 'a-secret-for-tests-0123456789abcdef' }}]\n"
    );
    let nats = Nats::single();
    let [mut owner, standby] = start(&nats, &config);
    let edge = Gateway::start_with(edge(&nats, &config));
    edge.wait_until_ready();
    let bearer = |user: &str, scope: &str| {
        let args = ["jwt", "sign", "--config", "framegate.toml", "--subject", user, "--scope", scope];
        format!("Bearer {}", run(&args, &[], edge.home()).1.trim())
    };
    let open = |node: &Gateway, bearer: &str| {
        Sse::open(&node.address("http"), "topic=t&vhost=billing", &[("Authorization", bearer)])
    };
    let earlier = bearer("ann", "subscribe:topic:t@billing");
    let streams = [&owner, &standby, &edge].map(|node| (node, open(node, &earlier)));

    let path = "/v1/users/jwt:ann/revoke?vhost=billing";
    let backend = bearer("backend", "tag:revoker write:vhost:billing");
    let response = edge.http().header("Authorization", &backend).send_bytes(&format!("POST {path}"), b"");
    assert_eq!(response.status, 204, "{}", response.text());
    let later = bearer("ann", "subscribe:topic:t@billing");
    let statuses = |node: &Gateway| [&earlier, &later].map(|bearer| open(node, bearer).status);
    for (node, mut stream) in streams {
        let mut events = std::iter::from_fn(|| stream.try_next().expect("a readable stream"));
        assert!(events.any(|event| event.data.contains("the token was revoked")));
        assert_eq!(statuses(node), [401, 200]);
    }
    stop(&mut owner);
    for node in [&standby, &edge] {
        wait_until("the takeover", || (open(node, &later).status == 200).then_some(()));
        assert_eq!(statuses(node), [401, 200]);
    }
}

#[test]
fn the_problems_of_an_edges_clients_are_listed() {
    let nats = Nats::single();
    let config = problems::config();
    let [_owner] = start(&nats, &config);
    let edge = Gateway::start_with(edge(&nats, &config));
    problems::check_ten_causes(&edge);
    problems::check_forbidden_topics(&edge);
}

#[test]
fn a_removed_event_is_gone_from_an_edge_and_after_a_change_of_owner() {
    let nats = Nats::single();
    let [owner, standby] = start(&nats, "");
    let edge = Gateway::start_with(edge(&nats, ""));
    let mut page = edge.http().subscribe("topic=room");
    let mut paused = Ws::connect(&edge.address("http"));
    paused.subscribe("s", "room");
    paused.call(json!({"op": "pause", "sub": "s"}));
    for text in ["spam", "kept"] {
        owner.http().publish_json("room", &json!(text));
        assert_eq!(page.next_event().json()["data"], text);
    }
    assert_eq!(edge.http().delete("/v1/topics/room/history?offset=0&notify=true")["removed"], 1);
    assert_eq!(page.next_event().json()["data"]["offsets"], json!([0]));
    paused.send(json!({"op": "resume", "sub": "s"}));
    let first = std::iter::repeat_with(|| paused.message()).find(|message| message["op"] != "ok");
    assert_eq!(first.expect("a message")["event"]["data"], "kept");

    hand_over(&edge, "0", "g1").expect("handed over");
    for node in [&edge, &owner, &standby] {
        let mut replay = wait_until("the new owner", || {
            Some(Sse::open(&node.address("http"), "topic=room&from=offset:0", &[]))
                .filter(|sse| sse.status == 200)
        });
        assert_eq!(replay.header("x-framegate-resume"), Some("exact"));
        assert_eq!(replay.next_event().json()["data"], "kept");
    }
}

#[test]
fn a_removal_is_reported_as_deleted_and_never_as_erased() {
    let nats = Nats::single();
    let [owner] = start(&nats, "[limits]\nsnapshot_every_ms = 500\n");
    for text in ["spam", "kept"] {
        owner.http().publish_json("room", &json!(text));
    }
    assert_eq!(owner.http().delete("/v1/topics/room/history?offset=0")["removed"], 1);
    let log =
        wait_until("the deletion", || Some(owner.log()).filter(|log| log.contains("may still hold them")));
    assert!(log.contains("the storage cannot erase removed events") && !log.contains("erased the"), "{log}");
    assert_eq!(owner.http().get("/v1/topics/room/history")[0]["data"], "kept");
}

#[test]
fn a_worker_reports_the_error_of_a_job_through_an_edge() {
    let nats = Nats::single();
    let [owner] = start(&nats, "");
    let edge = Gateway::start_with(edge(&nats, ""));
    let job = [("queue", "q".into()), ("data", 1.into()), ("jobId", "j".into()), ("maxAttempts", 1.into())];
    harness::bunqueue::Bunqueue::connect(&owner.address("bunqueue")).ok("PUSH", job);
    let mut worker = Ws::connect(&edge.address("http"));
    worker.call(json!({"op": "subscribe", "sub": "s", "queue": "q", "ack": "explicit", "credit": 1}));
    let ids = json!([worker.message()["ackId"]]);
    assert_eq!(
        worker.call(json!({"op": "nack", "sub": "s", "ackIds": ids, "error": "no route"}))["op"],
        "ok"
    );
    wait_until("the error", || owner.admin().get("/jobs/j").to_string().contains("no route").then_some(()));
}
