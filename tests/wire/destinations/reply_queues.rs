//! A queue takes the replies to its name, but does not reveal the topic of that name to its readers.

use super::*;

/// Starts a server on which `ann` may use every name, but only the topics `news.*`.
fn start() -> Server {
    let ann = format!("{ALL}\ntopic_permissions = [{{ write = 'news.*', read = 'news.*' }}]");
    Server::start("", &[("ann", &ann)])
}

/// Publishes an event that looks like a reply to a topic.
fn reply(server: &Server, topic: &str, data: &str) {
    let mut headers = vec![("Authorization", "Bearer root"), ("ce-emcorrelationid", "c")];
    headers.extend([("ce-specversion", "1.0"), ("ce-id", data), ("ce-source", "/"), ("ce-type", "t")]);
    let path = format!("/v1/topics/{topic}/events");
    headers.push(("Content-Type", "text/plain"));
    assert_eq!(
        server.0.http().headers(&headers).send_bytes(&format!("POST {path}"), data.as_bytes()).status,
        202
    );
}

fn connect(server: &Server, user: &str) -> Amqp {
    let mut client = Amqp::login_as(&server.0.address("amqp"), "/", format!("\0{user}\0{user}").as_bytes());
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

fn get(client: &mut Amqp, queue: &str) -> Option<String> {
    client.get(queue).map(|(_, content)| String::from_utf8_lossy(&content.body).into_owned())
}

fn ready(server: &Server, queue: &str) -> Value {
    server.0.admin().token("root").get(&format!("/queues/{queue}"))["ready"].take()
}

#[test]
fn no_way_of_reading_a_queue_reveals_the_forbidden_topic_of_its_name() {
    let routes = [
        ("http", "GET /v1/queues/$/events?ack=auto"),
        ("bunqueue-http", "GET /queues/$/jobs/list"),
        ("bunqueue-http", "GET /queues/$/jobs"),
    ];
    let server = start();
    for queue in ["0", "1", "2", "get", "consume"] {
        // As after an import, an administrator is the declarer.
        server.0.admin().token("root").post("/queues", json!({"name": queue}));
        reply(&server, queue, "secret");
        let destination = format!("/queue/{queue}");
        let headers =
            [("destination", &*destination), ("persistent", "true"), ("content-type", "text/plain")];
        server.stomp("root").call("SEND", &headers, b"public");
    }
    let server = Server(server.0.restart());
    for (queue, (listener, route)) in routes.into_iter().enumerate() {
        let text = server
            .0
            .http_on(listener)
            .token("ann")
            .send(&route.replace('$', &queue.to_string()), &Value::Null)
            .text();
        assert!(text.contains("public") && !text.contains("secret"), "{route}: {text}");
    }
    let mut puller = connect(&server, "ann");
    assert_eq!([(); 2].map(|()| get(&mut puller, "get")), [Some("public".to_owned()), None]);
    let mut consumer = server.stomp("ann");
    subscribe(&mut consumer, "/queue/consume");
    assert_eq!(receive(&mut consumer), "public");

    // The replies wait for a reader who may have them, and look like any other message.
    for queue in ["0", "get", "consume"] {
        let messages = server.0.admin().token("root").get(&format!("/queues/{queue}/messages"));
        assert_eq!(messages["messages"][0]["deaths"], json!([]), "{messages}");
        assert_eq!(get(&mut connect(&server, "root"), queue).as_deref(), Some("secret"), "{queue}");
    }
}

#[test]
fn a_revocation_applies_to_the_queues_that_the_user_has_declared() {
    let server = start();
    server.0.admin().token("root").put("/users/bob", json!({"password": "bob"}));
    server
        .0
        .admin()
        .token("root")
        .put("/users/bob/permissions", json!({"configure": ".*", "write": ".*", "read": ".*"}));
    assert_eq!(server.amqp("bob", |client| client.send_declare(1, "pay", DURABLE, &[])), "50.11");
    for (readable, expected) in [("news.*", None), ("pay.*", Some("news.*"))] {
        server
            .0
            .admin()
            .token("root")
            .put("/users/bob/topic-permissions/amq.topic", json!({"write": "", "read": readable}));
        reply(&server, "pay", readable);
        assert_eq!(get(&mut connect(&server, "bob"), "pay").as_deref(), expected);
    }
}

#[test]
fn a_transient_queue_does_not_capture_a_forbidden_topic_that_is_missing() {
    let server = start();
    for (declarer, queue) in [("ann", "own"), ("root", "consumed"), ("ann", "news.replies")] {
        assert_eq!(server.amqp(declarer, |client| client.send_declare(1, queue, 0, &[])), "50.11");
    }
    let mut consumer = connect(&server, "ann");
    consumer.consume("consumed", "tag", NO_ACK);
    for name in ["own", "consumed"] {
        reply(&server, name, "secret");
        assert_eq!(ready(&server, name), 0, "{name}");
        assert_eq!(server.0.admin().token("root").get(&format!("/topics/{name}"))["events"], 1, "{name}");
    }
    reply(&server, "news.replies", "allowed");
    assert_eq!(get(&mut consumer, "news.replies").as_deref(), Some("allowed"));
    assert_eq!(server.0.admin().token("root").open("GET /topics/news.replies", &Value::Null).status, 404);
}

#[test]
fn only_the_consumers_that_may_read_the_topic_get_its_replies() {
    let server = start();
    server.amqp("root", |client| client.send_declare(1, "pay", 0, &[]));
    let [mut barred, mut allowed] = ["ann", "root"].map(|user| connect(&server, user));
    barred.consume("pay", "tag", NO_ACK);
    allowed.consume("pay", "tag", NO_ACK);
    for data in ["1", "2", "3"] {
        reply(&server, "pay", data);
        assert_eq!(allowed.delivery().2.body, data.as_bytes());
    }
}

#[test]
fn a_dead_letter_is_still_withheld_but_a_bound_event_is_not() {
    let server = start();
    server.0.admin().token("root").post("/queues", json!({"name": "dead"}));
    let arguments = [
        ("x-dead-letter-exchange", Field::Text("")),
        ("x-dead-letter-routing-key", Field::Text("dead")),
        ("x-max-length", Field::Int(1)),
    ];
    server.amqp("root", |client| client.send_declare(1, "pay", DURABLE, &arguments));
    reply(&server, "pay", "secret");
    server
        .0
        .admin()
        .token("root")
        .post("/bindings", json!({"exchange": "amq.topic", "queue": "pay", "key": "pay"}));
    reply(&server, "pay", "bound");
    assert_eq!(ready(&server, "dead"), 1);
    let mut reader = connect(&server, "ann");
    assert_eq!(["dead", "pay"].map(|queue| get(&mut reader, queue)), [None, Some("bound".to_owned())]);
    assert_eq!(get(&mut connect(&server, "root"), "dead").as_deref(), Some("secret"));
}

#[test]
fn a_relay_does_not_forward_the_marker_of_a_dead_letter() {
    let server = start();
    let remote = Gateway::start();
    let mut reader = Amqp::connect(&remote.address("amqp"));
    reader.declare("to");
    let to_url = format!("amqp://{}", remote.address("amqp"));
    server
        .0
        .admin()
        .token("root")
        .post("/routes", json!({"from": "topic:dead", "to": "queue:to", "to_url": to_url}));
    let arguments = [
        ("x-dead-letter-exchange", Field::Text("amq.topic")),
        ("x-dead-letter-routing-key", Field::Text("dead")),
        ("x-max-length", Field::Int(0)),
    ];
    server.amqp("root", |client| client.send_declare(1, "pay", DURABLE, &arguments));
    reply(&server, "pay", "1");
    let (_, message) = harness::wait_until("the relayed message", || reader.get("to"));
    let headers = String::from_utf8_lossy(&message.properties);
    assert!(headers.contains("maxlen") && !headers.contains("expired"), "{headers:?}");
}

#[tokio::test]
async fn a_dead_letter_reaches_an_engine_without_its_marker() {
    use framegate_broker::external::ExternalTopics;
    use framegate_broker::{
        AMQ_TOPIC, Broker, Config, ConsumerId, DeathReason, Define, Fetch, Name, Principal, Publish,
        QueueProperties, QueueSpec, Reply, Request,
    };
    use framegate_frame::{Frame, FrameKind};

    let name = Name::from_static;
    let topics = ExternalTopics::new(name("main"), name("/"), vec![name("orders.#")]).expect("a valid name");
    let queue = topics.outbound_queue.clone();
    let store = std::sync::Arc::new(framegate_storage_memory::MemoryStore::new());
    let config = Config { external_topics: vec![topics], ..Config::default() };
    let broker = Broker::start(store, config).expect("a broker");
    let bridge = Principal::internal(name("bridge"));
    let vhost = name("/");

    let properties = QueueProperties {
        message_ttl_ms: Some(0),
        dead_letter_exchange: Some(name(AMQ_TOPIC)),
        dead_letter_key: Some(name("orders.dead")),
        ..QueueProperties::default()
    };
    let spec = QueueSpec { name: name("pay"), durable: true, properties, ..QueueSpec::default() };
    broker.call(&bridge, &vhost, Request::Define(Define::Queue(spec))).await.expect("a queue");
    let limits = framegate_frame::Limits::GATEWAY;
    let frame = Frame::build(FrameKind::Event, [("emcorrelationid", "c")], b"", &limits).expect("a frame");
    let publish = Request::Publish(Publish::to_topic(name("pay"), frame));
    broker.call(&Principal::unrestricted(name("root")), &vhost, publish).await.expect("a confirm");

    let fetch = Fetch {
        consumer: ConsumerId(1),
        queue,
        max: 1,
        wait_ms: 30_000,
        auto_ack: true,
        lease_ms: None,
        tokens: false,
    };
    let reply = broker.call(&bridge, &vhost, Request::Fetch(fetch)).await;
    let Ok(Reply::Fetched { messages, .. }) = reply else { panic!("{reply:?}") };
    let deaths: Vec<_> = messages[0].envelope.deaths.iter().map(|d| (d.queue.as_str(), d.reason)).collect();
    assert_eq!(deaths, [("pay", DeathReason::Expired)]);
}

fn mesh_event(data: &str) -> Value {
    json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "data": data})
}

/// Makes a request as `caller`, who may choose its correlation id. Each responder is a user, and whether it copies
/// `replyto`. Returns the statuses of their replies, and the caller's result.
fn mesh_call(
    server: &Server,
    caller: &str,
    id: Option<&str>,
    responders: &[(&str, bool)],
) -> (Vec<u16>, Value) {
    let call = |user: &str, route: &str, body: Value| {
        server.0.http_on("eventmesh-http").token(user).send(route, &body)
    };
    let subscription = json!({"clientId": "w", "topic": "t", "mode": "LOAD_BALANCE"});
    assert_eq!(call("root", "POST /events/subscribe", subscription).status, 200);
    let mut request = mesh_event("");
    if let Some(id) = id {
        request["emcorrelationid"] = id.into();
    }
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| call(caller, "POST /events/request?topic=t&timeoutMs=30000", request));
        let polled = call("root", "GET /events/poll?clientId=w&timeoutMs=30000", Value::Null).json();
        call("root", "POST /events/ack", json!({"deliveryId": polled[0]["deliveryId"]}));
        let reply = |&(user, has_reply_to): &(&str, bool)| {
            let mut event = mesh_event(user);
            if has_reply_to {
                event["replyto"] = polled[0]["event"]["replyto"].clone();
            }
            let body = json!({"correlationId": polled[0]["event"]["emcorrelationid"], "event": event});
            call(user, "POST /events/reply", body).status
        };
        (responders.iter().map(reply).collect(), waiting.join().expect("the caller").json()["data"].take())
    })
}

#[test]
fn a_refused_eventmesh_reply_leaves_the_request_waiting() {
    let server =
        Server::start("", &[("reader", "permissions = [{ configure = '', write = '', read = '.*' }]")]);
    let responders = [("reader", false), ("root", false), ("root", false)];
    assert_eq!(mesh_call(&server, "root", None, &responders), (vec![403, 200, 404], json!("root")));
}

/// The reply could be a late one to another user's request with that id, even from before a restart.
#[test]
fn an_eventmesh_reply_needs_replyto_if_the_caller_chose_the_id() {
    let server = Server::start("", &[("ann", ALL)]);
    for caller in ["ann", "root"] {
        let responders = [("root", false), ("ann", true), ("ann", true)];
        assert_eq!(mesh_call(&server, caller, Some("c"), &responders), (vec![409, 200, 404], json!("ann")));
    }
}

#[test]
fn an_eventmesh_reply_does_not_reach_a_user_who_copied_another_callers_id() {
    let server = Server::start("", &[("ann", ALL), ("eve", ALL)]);
    let call = |user: &str, route: &str, body: &Value| {
        server.0.http_on("eventmesh-http").token(user).send(route, body)
    };
    let subscription = json!({"clientId": "w", "topic": "t", "mode": "LOAD_BALANCE"});
    assert_eq!(call("root", "POST /events/subscribe", &subscription).status, 200);
    let next_request = || {
        call("root", "GET /events/poll?clientId=w&timeoutMs=30000", &Value::Null).json()[0]["event"].take()
    };
    std::thread::scope(|scope| {
        let own = scope.spawn(|| {
            let ann = server.0.http().token("ann");
            ann.send("POST /v1/topics/t/request", &json!({})).json()["data"].take()
        });
        let id = next_request()["emcorrelationid"].take();
        let mut copy = mesh_event("");
        copy["emcorrelationid"] = id.clone();
        let copied =
            scope.spawn(move || call("eve", "POST /events/request?topic=t", &copy).json()["data"].take());
        let mut for_eve = mesh_event("public");
        for_eve["replyto"] = next_request()["replyto"].take();
        for event in [mesh_event("secret"), for_eve] {
            let reply = json!({"correlationId": id, "event": event});
            assert_eq!(call("root", "POST /events/reply", &reply).status, 200);
        }
        assert_eq!([own, copied].map(|caller| caller.join().expect("a caller")), ["secret", "public"]);
    });
}
