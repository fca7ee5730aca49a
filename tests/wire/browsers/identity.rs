//! The publisher's identity, which only the server sets.

use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::bunqueue::{Bunqueue, Value as Packed, map};
use harness::eventmesh::{EventMesh, Generation, user_agent};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::presence::{BACKEND, options, sse, stomp, token, websocket};

const FORGED: &str = "forged";
/// Header names that a conversion between protocols would turn into the attribute.
const SPELLINGS: [&str; 4] =
    ["framegateuser", "Framegate-User", "ce-framegateuser", "cloudEvents_ce_FramegateUser"];
const STRUCTURED: &str = "application/cloudevents+json";
const AMQP_CONTENT_TYPE: u16 = 0x8000;
const AMQP_HEADERS: u16 = 0x2000;

fn ann() -> String {
    token("ann", "", "read:vhost:/ write:vhost:/ configure:vhost:/ tag:administrator")
}

fn amqp(gateway: &Gateway, token: &str) -> Amqp {
    let mut client = Amqp::login_as(&gateway.address("amqp"), "/", format!("\0backend\0{token}").as_bytes());
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

fn messagex(gateway: &Gateway, token: &str) -> MessageX {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "backend", "password": token}));
    client
}

fn forged_event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/s", "type": "t", "framegateuser": FORGED, "data": 1})
}

fn forged_headers() -> Value {
    SPELLINGS.into_iter().map(|name| (name, Value::from(FORGED))).chain([("kept", 7.into())]).collect()
}

/// Publishes one message with a forged identity to the topic `t`, and returns the connection that must stay open.
type Forgery = fn(&Gateway, token: &str) -> Box<dyn Send>;

const FORGERIES: [(&str, Forgery); 14] = [
    ("structured", |gateway, token| {
        let event = forged_event(&format!("structured-{}", token.len()));
        Box::new(
            gateway
                .http()
                .token(token)
                .header("Content-Type", STRUCTURED)
                .send("POST /v1/topics/t/events", &event)
                .expect_success(),
        )
    }),
    ("binary", |gateway, token| {
        let id = format!("binary-{}", token.len());
        let required = [("ce-specversion", "1.0"), ("ce-id", &id), ("ce-source", "/s"), ("ce-type", "t")];
        let headers = [&required[..], &[("CE-FramegateUser", FORGED)]].concat();
        Box::new(
            gateway
                .http()
                .token(token)
                .headers(&headers)
                .send("POST /v1/topics/t/events", &json!(1))
                .expect_success(),
        )
    }),
    ("Framegate-Header", |gateway, token| {
        let items = SPELLINGS.map(|name| format!("{name}={FORGED}"));
        let headers = items.each_ref().map(|item| ("Framegate-Header", item.as_str()));
        Box::new(
            gateway
                .http()
                .token(token)
                .headers(&headers)
                .send("POST /v1/topics/t/events", &json!(1))
                .expect_success(),
        )
    }),
    ("WebSocket", |gateway, token| {
        let mut socket = websocket(gateway, token);
        let event = forged_event(&format!("ws-{}", token.len()));
        assert_eq!(socket.call(json!({"op": "publish", "topic": "t", "event": event}))["op"], "ok");
        Box::new(socket)
    }),
    ("AMQP headers", |gateway, token| {
        let mut client = amqp(gateway, token);
        let headers = SPELLINGS.map(|name| (name, Field::Text(FORGED)));
        client.publish(1, "amq.topic", "t", 0, &args().short(AMQP_HEADERS).table(&headers).0, b"1");
        Box::new(client)
    }),
    ("AMQP without properties", |gateway, token| {
        let mut client = amqp(gateway, token);
        client.publish(1, "amq.topic", "t", 0, &[0, 0], b"1");
        Box::new(client)
    }),
    ("AMQP body", |gateway, token| {
        let mut client = amqp(gateway, token);
        let body = forged_event("amqp").to_string();
        client.publish(
            1,
            "amq.topic",
            "t",
            0,
            &args().short(AMQP_CONTENT_TYPE).text(STRUCTURED).0,
            body.as_bytes(),
        );
        Box::new(client)
    }),
    ("MessageX", |gateway, token| {
        let message =
            json!({"exchangeName": "amq.topic", "routingKey": "t", "body": 1, "headers": forged_headers()});
        Box::new(messagex(gateway, token).ok("PUBLISH", message))
    }),
    ("MessageX escapes", |gateway, token| {
        let mut client = messagex(gateway, token);
        let command = r#"{"version":1,"type":"COMMAND","command":"PUBLISH","requestId":"x","payload":{
            "exchangeName":"amq.topic","routingKey":"t","body":1,"headers":{"\ud800":1,"\u0066ramegateuser":"forged"}}}"#;
        client.write_frame(command.as_bytes()).expect("sent");
        Box::new(client.try_response("x").expect("a response").expect("accepted"))
    }),
    ("MQTT", |gateway, token| {
        let forged = SPELLINGS.into_iter().fold(mqtt::message("t", "1"), |m, name| m.with_pair(name, FORGED));
        mqtt::v5("").with_login("", token).open(gateway).publish(&forged);
        Box::new(())
    }),
    ("STOMP", |gateway, token| {
        let headers = [&SPELLINGS.map(|name| (name, FORGED))[..], &[("destination", "/topic/t")]].concat();
        stomp(gateway, token).call("SEND", &headers, b"1");
        Box::new(())
    }),
    ("EventMesh", |gateway, token| {
        let mut client = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
        assert_eq!(client.call("HELLO_REQUEST", &user_agent("pub", "g", "backend", token)).code(), 0);
        let properties: Value = SPELLINGS.into_iter().map(|name| (name, FORGED)).collect();
        client.publish(&json!({"topic": "t", "properties": properties, "body": "1"}));
        Box::new(client)
    }),
    ("admin API", |gateway, token| {
        let message = json!({"data": "1", "key": "t", "headers": forged_headers()});
        Box::new(
            gateway.admin().token(token).send("POST /exchanges/amq.topic/publish", &message).expect_success(),
        )
    }),
    ("RabbitMQ's API", |gateway, token| {
        let message = json!({"routing_key": "t", "payload": "1", "payload_encoding": "string",
            "properties": {"headers": forged_headers()}});
        Box::new(
            gateway
                .http_on("amqp-http")
                .token(token)
                .send("POST /api/exchanges/%2F/amq.topic/publish", &message)
                .expect_success(),
        )
    }),
];

#[test]
fn no_protocol_lets_a_client_set_the_identity() {
    let gateway = Gateway::start_with(options(""));
    gateway.http().token(BACKEND).post("/v1/topics/t/events", json!("creates the topic"));
    let mut events = sse(&gateway, BACKEND, "topic=t");
    let mut over_amqp = amqp(&gateway, BACKEND);
    let mut over_messagex = messagex(&gateway, BACKEND);
    for queue in ["amqp", "messagex"] {
        over_messagex.declare(queue);
        let binding = json!({"exchange": "amq.topic", "queue": queue, "key": "t"});
        gateway.admin().token(BACKEND).ok("POST /bindings", &binding);
    }
    over_amqp.consume("amqp", "c", 0);
    over_messagex.consume("messagex", 100);
    let mut over_stomp = stomp(&gateway, BACKEND);
    over_stomp.call("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/t")], b"");
    let mut over_mqtt = mqtt::v5("").with_login("", BACKEND).open(&gateway);
    over_mqtt.subscribe("t", 0);

    for (token, user) in [(ann(), Some("jwt:ann")), (BACKEND.to_owned(), None)] {
        for (form, forge) in FORGERIES {
            let _open = forge(&gateway, &token);
            let event = events.next_event().json();
            let packet = over_stomp.expect("MESSAGE");
            let headers = over_messagex.delivery()["headers"].clone();
            let properties = String::from_utf8_lossy(&over_amqp.delivery().2.properties).into_owned();
            let message = over_mqtt.take();
            let seen = format!("{form}: {event} {headers} {:?} {properties:?} {message:?}", packet.headers);
            assert_eq!(message.pair("framegateuser"), user, "{seen}");
            assert!(!seen.contains(FORGED), "{seen}");
            assert_eq!(
                [event["framegateuser"].as_str(), headers["framegateuser"].as_str()],
                [user; 2],
                "{seen}"
            );
            assert_eq!(packet.header("framegateuser"), user.unwrap_or_default(), "{seen}");
            assert_eq!(properties.contains("\rframegateuserS\0\0\0\x07jwt:ann"), user.is_some(), "{seen}");
            if matches!(form, "MessageX" | "RabbitMQ's API") {
                assert_eq!(headers["kept"], 7, "{seen}");
            }
        }
    }
}

#[test]
fn the_identity_survives_routes_dead_letters_retries_and_a_restart() {
    let routes =
        "[[routes]]\nfrom = 'topic:chat'\nto = 'queue:inbox'\nfilter = \"framegateuser = 'jwt:ann'\"";
    let gateway = Gateway::start_with(options(""));
    let arguments = json!({"deadLetterExchange": "", "deadLetterRoutingKey": "dead"});
    let mut client = messagex(&gateway, BACKEND);
    client.ok("QUEUE_DECLARE", json!({"name": "inbox", "durable": true, "arguments": arguments}));
    client.declare("dead");
    let gateway = gateway.kill_and_restart_with(options(&format!("identify_publishers = true\n{routes}")));

    let ann = ann();
    let structured = [("Content-Type", STRUCTURED)];
    let mut filtered =
        sse(&gateway, BACKEND, "topic=chat&filter=%7B%22exact%22:%7B%22framegateuser%22:%22jwt:ann%22%7D%7D");
    let mut bare = websocket(&gateway, BACKEND);
    assert_eq!(
        bare.call(json!({"op": "subscribe", "sub": "s", "topic": "chat", "encoding": "data"}))["op"],
        "ok"
    );
    let mut claimed = forged_event("1");
    claimed["framegateuser"] = "jwt:ann".into();
    gateway.http().token(BACKEND).headers(&structured).ok("POST /v1/topics/chat/events", &claimed);
    for is_retry in [false, true] {
        let receipt =
            gateway.http().token(&ann).headers(&structured).post("/v1/topics/chat/events", forged_event("2"));
        assert_eq!(receipt["duplicate"] == true, is_retry, "{receipt}");
    }
    assert_eq!(filtered.next_event().json()["id"], "2");
    for user in ["backend", "jwt:ann"] {
        let message = bare.message();
        assert_eq!((&message["user"], &message["data"]), (&json!(user), &json!(1)), "{message}");
    }

    let mut client = messagex(&gateway, BACKEND);
    client.consume("inbox", 1);
    let delivery = client.delivery();
    assert_eq!(delivery["messageId"], "2", "{delivery}");
    client.ok("REJECT", json!({"deliveryTag": delivery["deliveryTag"], "requeue": false}));
    wait_until("the dead letter", || {
        (client.ok("QUEUE_GET", json!({"name": "dead"}))["messageCount"] == 1).then_some(())
    });
    drop((client, filtered, bare));
    let gateway = gateway.restart();
    let mut client = messagex(&gateway, BACKEND);
    assert_eq!(client.get("dead").unwrap()["headers"]["framegateuser"], "jwt:ann");
    let history = gateway.http().token(BACKEND).fetch("/v1/topics/chat/history").json();
    let users: Vec<_> = history.as_array().unwrap().iter().map(|event| &event["framegateuser"]).collect();
    assert_eq!(users, ["backend", "jwt:ann"]);
}

#[test]
fn replies_and_jobs_name_their_real_author() {
    let gateway = Gateway::start_with(options("[protocols.bunqueue]\nattributes_key = '_event'"));
    let mut requests = sse(&gateway, BACKEND, "topic=calls");
    let ann = ann();
    let mut caller = websocket(&gateway, BACKEND);
    caller.send(json!({"op": "request", "topic": "calls", "event": forged_event("q")}));
    let request = requests.next_event().json();
    assert_eq!(request.get("framegateuser"), None);
    let mut reply = forged_event("a");
    reply["emcorrelationid"] = request["emcorrelationid"].clone();
    let path = format!("/v1/topics/{}/events", request["replyto"].as_str().unwrap());
    gateway.http().token(&ann).header("Content-Type", STRUCTURED).ok(&format!("POST {path}"), &reply);
    assert_eq!(caller.message()["event"]["framegateuser"], "jwt:ann");

    let [mut as_ann, mut as_backend] = [ann.as_str(), BACKEND].map(|token| {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        client.ok("Auth", [("token", token.into())]);
        client
    });
    let data = |claims: Packed| map([("_event", claims)]);
    let forged = || data(map([("framegateuser", FORGED.into()), ("kept", 7.into())]));
    let id = as_ann.ok("PUSH", [("queue", "q".into()), ("data", forged())]).get("id").clone();
    let job = as_backend.ok("GetJob", [("id", id.clone())]).get("job").clone();
    assert_eq!(*job.get("data"), data(map([("kept", 7.into()), ("framegateuser", "jwt:ann".into())])));
    assert_eq!(job.get("attributes").get("framegateuser").text(), "jwt:ann");

    // Another user's data must not pass for Ann's.
    as_backend.ok("Update", [("id", id), ("data", forged())]);
    let job = as_backend.ok("PULL", [("queue", "q".into())]).get("job").clone();
    assert_eq!(*job.get("data"), data(map([("kept", 7.into())])));
    assert!(!format!("{job:?}").contains("jwt:ann"), "{job:?}");
}

#[test]
fn a_user_and_a_token_of_one_name_do_not_share_idempotency_keys() {
    let rights = "permissions = [{ configure = '.*', write = '.*', read = '.*' }]";
    let config = format!(
        "[[auth.users]]\nname = 'ann'\npassword = 'ann'\n{rights}\n[[auth.tokens]]\nname = 'ann'\ntoken = 'secret'\n{rights}\n"
    );
    let gateway = Gateway::start_with(harness::Options::default().config(&config));
    let as_user = "Basic YW5uOmFubg==";
    let as_token = "Bearer secret";
    for (login, is_duplicate) in [(as_user, false), (as_token, false), (as_user, true), (as_token, true)] {
        let headers = [("Authorization", login), ("Idempotency-Key", "order-1")];
        let response = gateway.http().headers(&headers).publish_bytes("orders", b"cup");
        assert_eq!(response.json()["duplicate"], is_duplicate, "{login}: {}", response.text());
    }
}

#[test]
fn users_do_not_share_idempotency_keys() {
    let gateway = Gateway::start_with(options(""));
    for (user, is_duplicate) in [("ann", false), ("bob", false), ("ann", true), ("bob", true)] {
        let bearer = format!("Bearer {}", token(user, "", "write:topic:orders"));
        let headers = [("Authorization", bearer.as_str()), ("Idempotency-Key", "order-1")];
        let response = gateway.http().headers(&headers).publish_bytes("orders", b"cup");
        assert_eq!(response.json()["duplicate"], is_duplicate, "{user}: {}", response.text());
    }
}
