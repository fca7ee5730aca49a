//! Jobs that other protocols publish or consume, and A2A agents and topics.
//!
//! The hexadecimal numbers in AMQP messages are property flags: `content-type` (0x8000), `priority` (0x0800),
//! `correlation-id` (0x0400), `reply-to` (0x0200) and `message-id` (0x0080).

use harness::bunqueue::{Bunqueue, Value, map};
use harness::peers::a2a::{Client, text_message};
use harness::peers::amqp::{Amqp, args};
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, http};
use serde_json::json;

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

fn start(config: &str) -> (Gateway, Bunqueue) {
    let gateway = Gateway::start_with(Options::default().config(config));
    let worker = Bunqueue::connect(&gateway.address("bunqueue"));
    (gateway, worker)
}

fn bind_topic(gateway: &Gateway) {
    let binding = json!({"exchange": "amq.topic", "queue": "q", "key": "orders.#"});
    assert!(
        gateway
            .admin()
            .header("traceparent", TRACE)
            .send("POST /queues", &json!({"name": "q", "durable": true}))
            .status
            < 300
    );
    assert!(gateway.admin().header("traceparent", TRACE).send("POST /bindings", &binding).status < 300);
}

fn pull(worker: &mut Bunqueue, queue: &str) -> Value {
    worker.ok("PULL", [("queue", queue.into()), ("timeout", 20_000.into())]).get("job").clone()
}

fn complete_next(worker: &mut Bunqueue, queue: &str, result: Value) -> Value {
    let job = pull(worker, queue);
    worker.ok("ACK", [("id", job.get("id").clone()), ("result", result)]);
    job
}

fn fail_next(worker: &mut Bunqueue, queue: &str) {
    let id = pull(worker, queue).get("id").clone();
    worker.ok("FAIL", [("id", id), ("error", "boom".into()), ("unrecoverable", true.into())]);
}

#[test]
fn event_is_a_listed_job_with_attributes_and_progress() {
    let (gateway, mut worker) = start("[protocols.bunqueue]\nattributes_key = \"_event\"\n");
    bind_topic(&gateway);
    let mut events = Sse::request(&gateway.address("bunqueue-http"), "GET", "/events/queues/q", &[], b"");
    let event = json!({"specversion": "1.0", "id": "e1", "source": "/shop", "type": "paid",
        "traceparent": TRACE, "data": {"a": 1}});
    gateway.http().publish("orders.eu", &event);
    let listed = worker.ok("GetJobs", [("queue", "q".into()), ("state", "waiting".into())]);
    let id = listed.get("jobs").at(0).get("id").clone();
    assert_eq!(listed.get("jobs").at(0).get("data").get("a").number(), 1.0);
    worker.ok("Update", [("id", id.clone()), ("data", map([("a", 2.into())]))]);

    let job = pull(&mut worker, "q");
    assert_eq!(["id", "name", "customId"].map(|name| job.get(name).text()), [id.text(), "paid", "e1"]);
    let attributes = job.get("attributes");
    assert_eq!(
        ["source", "traceparent", "framegatetopic"].map(|name| attributes.get(name).text()),
        ["/shop", TRACE, "orders.eu"]
    );
    assert_eq!(*job.get("data"), map([("_event", attributes.clone()), ("a", 2.into())]));

    worker.ok("Progress", [("id", id.clone()), ("progress", 50.into())]);
    let progress = std::iter::repeat_with(|| events.next_event()).find(|event| event.name == "job:progress");
    let progress = progress.expect("an event").json();
    assert_eq!((&progress["jobId"], &progress["progress"]), (&json!(id.text()), &json!(50)));
}

#[test]
fn untyped_json_is_an_object_unless_the_worker_accepts_the_original() {
    let (gateway, mut worker) = start("");
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.declare("q");
    let body = r#"{"x":0.9452706955539223}"#;
    for (accept, data) in
        [(Value::Nil, map([("x", 0.945_270_695_553_922_3.into())])), ("*/*".into(), body.into())]
    {
        amqp.publish(1, "", "q", 0, &args().short(0).0, body.as_bytes());
        let pulled =
            worker.ok("PULL", [("queue", "q".into()), ("timeout", 20_000.into()), ("accept", accept)]);
        assert_eq!(*pulled.get("job").get("data"), data);
    }
    assert!(
        worker
            .fails("PULL", [("queue", "q".into()), ("accept", "xml".into())])
            .starts_with("invalid accept \"xml\"")
    );
}

#[test]
fn result_answers_amqp_and_http_requests() {
    let (gateway, mut worker) = start("");
    bind_topic(&gateway);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.declare("replies");
    amqp.consume("replies", "c", 0);
    for (result, media_type, body) in [
        (map([("n", 1.into())]), "application/json", &br#"{"n":1}"#[..]),
        ("text".into(), "text/plain", b"text"),
        (Value::Bytes(vec![0xff]), "application/octet-stream", b"\xff"),
    ] {
        amqp.publish(1, "", "q", 0, &args().short(0x0600).text("c1").text("replies").0, b"question");
        complete_next(&mut worker, "q", result);
        let (.., reply) = amqp.delivery();
        assert_eq!([0x8000, 0x0400].map(|flag| reply.text(flag).expect("a property")), [media_type, "c1"]);
        assert_eq!(reply.body, body);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| complete_next(&mut worker, "q", map([("n", 2.into())])));
        let reply = gateway
            .http()
            .header("traceparent", TRACE)
            .send("POST /v1/topics/orders.eu/request", &json!({"a": 1}));
        assert_eq!((reply.status, &reply.json()["data"]), (200, &json!({"n": 2})), "{}", reply.text());
    });
}

#[test]
fn worker_needs_permission_to_reply_and_to_find_a_message() {
    let token = "a-token-for-the-worker";
    let (gateway, mut admin) = start(&format!(
        r#"[auth]
allow_anonymous = true
[[auth.users]]
name = "guest"
password = "guest"
permissions = [{{ vhost = "/", configure = ".*", write = ".*", read = ".*" }}]
[[auth.tokens]]
name = "worker"
token = "{token}"
permissions = [{{ vhost = "/", read = "q" }}]
"#
    ));
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.declare("q");
    amqp.declare("private");
    amqp.publish(1, "", "private", 0, &args().short(0).0, b"secret");
    amqp.publish(1, "", "q", 0, &args().short(0x0200).text("private").0, b"question");
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    worker.ok("Auth", [("token", token.into())]);
    complete_next(&mut worker, "q", "answer".into());
    // The worker's pull must not have enabled priorities on the queue.
    for priority in [1, 9] {
        amqp.publish(1, "", "q", 0, &args().short(0x0800).octet(priority).0, &[priority]);
    }
    assert_eq!(amqp.get("q").expect("a message").1.body, [1]);
    let listed = admin.ok("GetJobs", [("queue", "private".into())]);
    let [message] = listed.get("jobs").list() else { panic!("expected no reply: {listed:?}") };
    for command in ["GetJob", "Cancel"] {
        worker.fails(command, [("id", message.get("id").clone())]);
        admin.ok(command, [("id", message.get("id").clone())]);
    }
}

#[test]
fn replies_of_amqp_and_http_consumers_become_results() {
    let (gateway, mut producer) = start("");
    let id = producer.ok("PUSH", [("queue", "q".into()), ("data", 1.into())]).get("id").clone();
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.consume("q", "c", 0);
    let (tag, _, job) = amqp.delivery();
    let [correlation, address, message_id] =
        [0x0400, 0x0200, 0x0080].map(|flag| job.text(flag).expect("a property"));
    assert_eq!(message_id, id.text());
    amqp.publish(1, "", &address, 0, &args().short(0x0400).text(&correlation).0, br#"{"n":1}"#);
    amqp.ack(tag, false);
    assert_eq!(*producer.ok("WaitJob", [("id", id)]).get("result"), map([("n", 1.into())]));

    producer.ok("PUSH", [("queue", "sse".into()), ("data", 1.into()), ("jobId", "j".into())]);
    let mut sse = Sse::open(&gateway.address("http"), "queue=sse&ack=auto", &[]);
    let job = sse.next_event().json();
    let reply = json!({"specversion": "1.0", "id": "r", "source": "/s", "type": "t",
        "emcorrelationid": job["emcorrelationid"], "data": [2]});
    let response =
        http::publish(&gateway.address("http"), job["replyto"].as_str().expect("an address"), &reply);
    assert_eq!(response.status, 202, "{}", response.text());
    assert_eq!(*producer.ok("GetResult", [("id", "j".into())]).get("result"), vec![2].into());
}

#[test]
fn expired_token_is_refused_while_another_worker_holds_the_job() {
    let (_gateway, mut worker) = start("");
    worker.ok("PUSH", [("queue", "q".into()), ("data", 1.into()), ("jobId", "j".into())]);
    let [expired, current] = [1, 600_000].map(|lock_ms| {
        let pull = [
            ("queue", "q".into()),
            ("owner", "w".into()),
            ("lockTtl", lock_ms.into()),
            ("timeout", 20_000.into()),
        ];
        [("id", "j".into()), ("token", worker.ok("PULL", pull).get("token").clone())]
    });
    for command in ["ACK", "FAIL"] {
        assert_eq!(worker.fails(command, expired.clone()), "Invalid or expired lock token for job j");
    }
    assert_eq!(*worker.ok("ACK", current).get("data"), Value::Absent);
}

#[test]
fn retry_dlq_honours_offset_and_limit() {
    let (_gateway, mut worker) = start("");
    for id in 0..6 {
        worker.ok("PUSH", [("queue", "q".into()), ("data", id.into())]);
        fail_next(&mut worker, "q");
    }
    for (filter, expected) in [
        (map([("offset", 2.into()), ("limit", 2.into())]), &[2.0, 3.0][..]),
        (map([("offset", 1.into())]), &[1.0, 4.0, 5.0]),
        (map([("offset", 1.into())]), &[]),
    ] {
        let count = worker.ok("RetryDlq", [("queue", "q".into()), ("filter", filter)]).get("count").number();
        let retried: Vec<_> =
            (0..count as usize).map(|_| pull(&mut worker, "q").get("data").number()).collect();
        assert_eq!(retried, expected);
    }
}

#[test]
fn longest_queue_name_and_unusual_json_survive_a_restart() {
    let gateway = Gateway::start();
    let queue = "q".repeat(256);
    let body = br#"{"data":["\ud83d",0.9452706955539223]}"#;
    let pushed = gateway.http_on("bunqueue-http").send_bytes(&format!("POST /queues/{queue}/jobs"), body);
    assert_eq!(pushed.status, 200, "{}", pushed.text());
    let gateway = gateway.kill_and_restart();
    let job = pull(&mut Bunqueue::connect(&gateway.address("bunqueue")), &queue);
    assert_eq!(job.get("data").list(), ["\u{fffd}".into(), 0.945_270_695_553_922_3.into()]);
}

#[test]
fn worker_serves_as_an_agent() {
    const QUEUE: &str = "a2a/agents/a/requests";
    let (gateway, mut worker) = start("");
    assert_eq!(
        gateway
            .http()
            .header("traceparent", TRACE)
            .send("PUT /a2a/agents/a/card", &json!({"name": "a"}))
            .status,
        200
    );
    let agent = std::thread::spawn(move || {
        let job = complete_next(&mut worker, QUEUE, map([("n", 1.into())]));
        assert_eq!(job.get("data").get("params").get("message").get("parts").at(0).get("text").text(), "hi");
        let job = complete_next(&mut worker, QUEUE, "streamed".into());
        assert_eq!(job.get("attributes").get("traceparent").text(), TRACE);
        fail_next(&mut worker, QUEUE);
    });
    let client = Client::new(&gateway, "/a2a/agents/a");
    assert_eq!(
        client.call("SendMessage", &text_message("1", "hi"))["message"]["parts"][0]["data"],
        json!({"n": 1})
    );
    let mut stream =
        client.stream("SendStreamingMessage", &text_message("2", "hi"), &[("traceparent", TRACE)]);
    let events: Vec<_> = std::iter::from_fn(|| stream.try_next().expect("a stream"))
        .map(|event| event.json()["result"].take())
        .collect();
    assert_eq!(events[1]["artifactUpdate"]["artifact"]["parts"][0]["text"], "streamed");
    assert_eq!(events[events.len() - 1]["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
    let status = client.call("SendMessage", &text_message("3", "hi"))["task"]["status"].take();
    assert_eq!([&status["state"], &status["message"]["parts"][0]["text"]], ["TASK_STATE_FAILED", "boom"]);
    agent.join().expect("the worker");
}

#[test]
fn credentials_reach_only_the_url_they_were_given_for() {
    const SECRET: &str = "s3cr3t-key";
    const PATH: &str = "/a2a/agents/a/credentials";
    let (gateway, _) = start("[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.1\"]\n");
    let agent = Receiver::with(|_| Reaction::status(400));
    let register = |gateway: &Gateway, path: &str| {
        let card = json!({"name": "a", "url": format!("http://{}/{path}", agent.address())});
        let response = gateway.http().header("traceparent", TRACE).send("PUT /a2a/agents/a/card", &card);
        assert!(response.status == 200 && !response.text().contains(SECRET));
    };
    let sent_key = |gateway: &Gateway, id: &str| {
        let request =
            json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": text_message(id, "hi")});
        gateway.http().header("traceparent", TRACE).send("POST /a2a/agents/a", &request);
        // Registering again can repeat a request that was in flight.
        let mut posts = std::iter::repeat_with(|| agent.post());
        let mut post =
            posts.find(|post| post.json()["params"]["message"]["messageId"] == id).expect("a request");
        assert_eq!(post.header("traceparent"), TRACE);
        post.headers.remove("x-api-key")
    };
    register(&gateway, "old");
    for headers in [json!(SECRET), json!({"Host": SECRET}), json!({"x": format!("{SECRET}\n")})] {
        let refusal = gateway
            .http()
            .header("traceparent", TRACE)
            .send(&format!("PUT {PATH}"), &json!({"headers": headers}));
        assert!(refusal.status == 400 && !refusal.text().contains(SECRET), "{}", refusal.text());
    }
    let credentials = json!({"headers": {"X-API-Key": SECRET}});
    assert_eq!(
        gateway.http().header("traceparent", TRACE).send(&format!("PUT {PATH}"), &credentials).status,
        204
    );
    let gateway = gateway.kill_and_restart();
    register(&gateway, "old");
    assert_eq!(sent_key(&gateway, "1").as_deref(), Some(SECRET));
    for path in [PATH, "/a2a/agents", "/a2a/agents/a", "/a2a/agents/a/card"] {
        assert!(!gateway.http().fetch(path).text().contains(SECRET), "{path}");
    }
    register(&gateway, "new");
    assert_eq!(sent_key(&gateway, "2"), None);
    for (method, expected) in [("PUT", Some(SECRET)), ("DELETE", None)] {
        assert_eq!(
            gateway
                .http()
                .header("traceparent", TRACE)
                .send(&format!("{method} {PATH}"), &credentials)
                .status,
            204
        );
        assert_eq!(sent_key(&gateway, method).as_deref(), expected);
    }
    assert!(!gateway.log().contains(SECRET));
}

#[test]
fn topic_receives_parts_or_the_whole_request() {
    let data = json!({"x": 0.945_270_695_553_922_3});
    let message = json!({"messageId": "m", "role": "ROLE_USER", "parts": [{"data": data}],
        "metadata": {"Request-Id": "r1"}});
    for verbatim in [false, true] {
        let (gateway, _) = start(&format!("[protocols.a2a]\nverbatim_topics = {verbatim}\n"));
        let mut events = Sse::open(&gateway.address("http"), "topic=t", &[]);
        let mut artifacts =
            Client::new(&gateway, "/a2a/topics/t").stream("SubscribeToTask", &json!({"id": "t"}), &[]);
        artifacts.next_event();
        for (method, is_whole) in [("SendMessage", verbatim), ("notifications/alert", true)] {
            let params = json!({"_topic": "t", "message": message});
            let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
            assert!(
                gateway.http().header("traceparent", TRACE).send("POST /a2a", &request).json()["result"]
                    .is_object()
            );
            let expected = if is_whole { &request } else { &data };
            let event = events.next_event().json();
            let artifact = artifacts.next_event().json()["result"]["artifactUpdate"]["artifact"].take();
            assert_eq!([&event["data"], &artifact["parts"][0]["data"]], [expected; 2]);
            for attributes in [&event, &artifact["metadata"]] {
                assert_eq!([&attributes["ema2amethod"], &attributes["traceparent"]], [method, TRACE]);
                assert_eq!(attributes["requestid"].as_str(), (!is_whole).then_some("r1"));
            }
        }
    }
}

#[test]
fn a2a_streams_escape_unicode_line_separators() {
    let gateway = Gateway::start();
    let text = "a\u{85}b\u{2028}c\u{2029}";
    let client = Client::new(&gateway, "/a2a/topics/t");
    let mut stream = client.stream("SubscribeToTask", &json!({"id": "t"}), &[]);
    stream.next_event();
    let result = client.call("SendMessage", &text_message("1", text));
    assert_eq!(result["message"]["parts"][0]["text"], "1 published");
    let event = stream.next_event();
    assert!(event.data.is_ascii(), "{}", event.data);
    assert_eq!(event.json()["result"]["artifactUpdate"]["artifact"]["parts"][0]["text"], text);
}

#[test]
fn remote_agent_answers_an_amqp_request() {
    let (gateway, _) = start("[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.1\"]\n");
    let (remote, mut worker) = start("");
    let url = format!("http://{}/a2a/agents/a", remote.address("http"));
    assert_eq!(
        remote
            .http()
            .header("traceparent", TRACE)
            .send("PUT /a2a/agents/a/card", &json!({"name": "a"}))
            .status,
        200
    );
    assert_eq!(
        gateway
            .http()
            .header("traceparent", TRACE)
            .send("PUT /a2a/agents/a/card", &json!({"name": "a", "url": url}))
            .status,
        200
    );
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.declare("replies");
    amqp.consume("replies", "c", 0);
    let queue = "a2a/agents/a/requests";
    let properties = args().short(0x0600).text("c1").text("replies").0;

    amqp.publish(1, "", queue, 0, &properties, br#"{"a":1}"#);
    let job = complete_next(&mut worker, queue, map([("n", 2.into())]));
    let part = job.get("data").get("params").get("message").get("parts").at(0);
    assert_eq!(*part.get("data"), map([("a", 1.into())]));
    let (.., reply) = amqp.delivery();
    assert_eq!((&*reply.body, reply.text(0x0400).as_deref()), (&br#"{"n":2}"#[..], Some("c1")));

    amqp.publish(1, "", queue, 0, &properties, b"text");
    fail_next(&mut worker, queue);
    assert_eq!(amqp.delivery().2.body, br#"{"error":"boom"}"#);
}

#[test]
fn unread_http_responses_share_one_copy_of_a_job() {
    const READERS: u64 = 32;
    const JOB_KIB: u64 = 8 * 1024;
    let (gateway, mut producer) = start("");
    let data = "x".repeat(JOB_KIB as usize * 1024);
    producer.ok("PUSH", [("queue", "q".into()), ("jobId", "j".into()), ("data", data.as_str().into())]);
    let read =
        || http::open(&gateway.address("bunqueue-http"), "GET", "/jobs/j", &[], b"").expect("a response");
    let first = read();
    let before = gateway.rss_kib();
    let readers: Vec<_> = (0..READERS).map(|_| read()).collect();
    assert!(readers.iter().all(|reader| reader.status == 200));
    // The allocator returns the buffers of finished conversions with a delay.
    harness::wait_until("the readers to share the job", || {
        (gateway.rss_kib() < before + READERS * JOB_KIB * 3 / 4).then_some(())
    });
    assert!(first.finish().expect("a body").json()["job"]["data"] == data);
}
