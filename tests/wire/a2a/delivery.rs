//! A2A delivery under crashes, slow clients, duplicates and limits.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use harness::http;
use harness::peers::a2a::error_code::{
    EXTENDED_CARD_NOT_CONFIGURED, INTERNAL_ERROR, INVALID_PARAMS, TASK_NOT_FOUND,
};
use harness::peers::a2a::{Agent, AgentRequest, Client, text_message};
use harness::peers::amqp::Amqp;
use harness::receiver::{Reaction, ReceivedRequest, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// Allows requests to the tests' loopback servers.
const ALLOW_LOOPBACK: &str = "[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.0/8\"]\n";

fn chunk_attributes(n: u32) -> Value {
    json!({"datacontenttype": "text/plain", "a2aseq": n.to_string()})
}

fn completed_update(delivery: &AgentRequest) -> Value {
    json!({"statusUpdate": {"taskId": delivery.event["a2ataskid"],
        "contextId": delivery.event["a2acontextid"],
        "status": {"state": "TASK_STATE_COMPLETED"}}})
}

/// Reads a stream to its end and returns the final artifact text.
fn read_artifact_text(sse: &mut Sse) -> String {
    let mut text = String::new();
    while let Some(event) = sse.try_next().expect("a readable stream") {
        let update = event.json()["result"]["artifactUpdate"].take();
        if let Some(parts) = update["artifact"]["parts"].as_array() {
            if update["append"] != true {
                text.clear();
            }
            text.extend(parts.iter().filter_map(|part| part["text"].as_str()));
        }
    }
    text
}

#[test]
fn another_instance_resumes_an_interrupted_stream() {
    let gateway = Gateway::start();
    let mut first = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let mut sse = client.stream("SendStreamingMessage", &text_message("1", "go"), &[]);
    let delivery = first.next_request();
    for n in 1..=2 {
        first.reply(&delivery, &json!(format!("{n} ")), &chunk_attributes(n));
    }
    drop(first);
    let mut second = Agent::listen(&gateway, "a2a/agents/a/requests");
    let repeated = second.next_request();
    assert_eq!(repeated.request, delivery.request);
    // The new instance starts over, and the gateway skips the duplicates.
    for n in 1..=4 {
        second.reply(&repeated, &json!(format!("{n} ")), &chunk_attributes(n));
    }
    second.respond(&repeated, &completed_update(&repeated));
    assert_eq!(read_artifact_text(&mut sse), "1 2 3 4 ");
}

#[test]
fn second_response_is_dropped() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    for id in ["1", "2"] {
        let client = Client::new(&gateway, "/a2a/agents/a");
        let pending = std::thread::spawn(move || client.call("SendMessage", &text_message(id, "hi")));
        let delivery = agent.next_request();
        agent.reply(&delivery, &json!("first"), &json!({"datacontenttype": "text/plain"}));
        agent.reply(&delivery, &json!("second"), &json!({"datacontenttype": "text/plain"}));
        agent.ack(&delivery);
        assert_eq!(pending.join().expect("client thread panicked")["message"]["parts"][0]["text"], "first");
    }
    wait_until("both duplicate responses to be counted", || {
        (gateway.metric("framegate_a2a_late_replies_total") >= 2.0).then_some(())
    });
}

#[test]
fn slow_client_neither_blocks_others_nor_loses_output() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let mut slow = client.stream("SendStreamingMessage", &text_message("1", "go"), &[]);
    let delivery = agent.next_request();
    agent.reply(&delivery, &json!("0"), &chunk_attributes(1));
    let task = slow.next_event().json()["result"]["task"]["id"].take();
    let mut fast = client.stream("SubscribeToTask", &json!({"id": task}), &[]);
    let subscriber_thread = std::thread::spawn(move || read_artifact_text(&mut fast));
    // This exceeds both the socket buffers and the event log.
    let padding = "x".repeat(100_000);
    for n in 2..=150 {
        agent.reply(&delivery, &json!(format!("{n}{padding}")), &chunk_attributes(n));
    }
    agent.respond(&delivery, &completed_update(&delivery));
    let expected = (2..=150).fold("0".to_owned(), |text, n| format!("{text}{n}{padding}"));
    // The late subscriber got the first chunk as part of the initial task.
    let seen = subscriber_thread.join().expect("the subscriber thread");
    assert!(expected.ends_with(&seen) && seen.len() + 1 >= expected.len());
    assert!(read_artifact_text(&mut slow) == expected, "the slow client missed output");
}

#[test]
fn idle_stream_sends_keep_alive_comments() {
    let gateway = Gateway::start_with(Options::default().config("[protocols.a2a]\nheartbeat_s = 1\n"));
    let _agent = Agent::attach(&gateway, "a");
    let body = json!({
        "jsonrpc": "2.0",
        "id": 1,
        "method": "SendStreamingMessage",
        "params": text_message("1", "go"),
    });
    let body = body.to_string();
    let mut stream = http::open(&gateway.address("http"), "POST", "/a2a/agents/a", &[], body.as_bytes())
        .expect("a response");
    // The first comment is sent with the headers.
    for _ in 0..3 {
        assert_eq!(stream.next_piece().expect("a comment"), b": \n\n");
    }
}

#[test]
fn requests_fall_back_to_the_shared_queue_without_the_instance() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let instance_queue = "a2a/agents/a/instances/1";
    let mut owner = Amqp::connect(&gateway.address("amqp"));
    owner.declare(instance_queue);
    let client = Client::new(&gateway, "/a2a/agents/a");
    let pending = std::thread::spawn(move || client.call("SendMessage", &text_message("1", "hi")));
    let delivery = agent.next_request();
    let input_required =
        json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}});
    agent.reply(&delivery, &input_required, &json!({"replyto": instance_queue}));
    agent.ack(&delivery);
    pending.join().expect("client thread panicked");
    let path = format!("/admin/v1/queues/{}", instance_queue.replace('/', "%2F"));
    assert_eq!(gateway.http().send_bytes(&format!("DELETE {path}"), b"").status, 200);
    let mut next = text_message("2", "more");
    next["message"]["taskId"] = json!("t");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let pending = std::thread::spawn(move || client.call("SendMessage", &next));
    let delivery = agent.next_request();
    assert_eq!(delivery.event["a2amessageid"], "2");
    agent.respond(
        &delivery,
        &json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}}}),
    );
    assert_eq!(
        pending.join().expect("client thread panicked")["task"]["status"]["state"],
        "TASK_STATE_COMPLETED"
    );
}

#[test]
fn limits_apply_per_user_and_agent() {
    let config = "[protocols.a2a]\nrequests_per_agent_max = 2\ntasks_per_user_max = 1\nwait_s = 1\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let _agents = [Agent::attach(&gateway, "a"), Agent::attach(&gateway, "b")];
    let client = |name: &str| Client::new(&gateway, &format!("/a2a/agents/{name}"));
    let a = client("a");
    let b = client("b");
    let refused = wait_until("more than two requests within a second", || {
        let response = a.response("GetTask", &json!({"id": "none"}));
        (response["error"]["code"] != TASK_NOT_FOUND).then_some(response)
    });
    assert_eq!(refused["error"]["data"][0]["reason"], "RESOURCE_EXHAUSTED");
    // Each agent has its own rate limit.
    assert_eq!(b.fails("GetTask", &json!({"id": "none"})), TASK_NOT_FOUND);
    let submitted = b.call("SendMessage", &text_message("1", "hi"));
    assert_eq!(submitted["task"]["status"]["state"], "TASK_STATE_SUBMITTED");
    let refused = wait_until("the limit of tasks", || {
        let response = b.response("SendMessage", &text_message("2", "hi"));
        response["error"]["message"]
            .as_str()
            .filter(|text| text.contains("unfinished tasks"))
            .map(str::to_owned)
    });
    assert!(refused.contains("of this user"), "{refused}");
}

#[test]
fn blocking_call_waits_for_a_slow_agent() {
    let gateway = Gateway::start();
    gateway.http().ok("PUT /a2a/agents/a/card?via=queue", &json!({"name": "a"}));
    let params = text_message("1", "hi");
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}).to_string();
    // The shared client gives up too early for this test.
    let mut stream = TcpStream::connect(gateway.address("http")).unwrap();
    let head = "POST /a2a/agents/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json";
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    // This is longer than the default of `http.request_timeout_ms`.
    stream.set_read_timeout(Some(Duration::from_secs(35))).unwrap();
    assert_eq!(stream.peek(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    let mut agent = Agent::attach(&gateway, "a");
    let request = agent.next_request();
    let task = json!({"id": "own", "contextId": "own", "status": {"state": "TASK_STATE_COMPLETED"}});
    agent.respond(&request, &json!({"task": task}));
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.contains("TASK_STATE_COMPLETED"), "{response}");
}

#[test]
fn blocking_call_ends_when_its_task_times_out() {
    let config = "[protocols.a2a]\npending_s = 4\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let _agent = Agent::attach(&gateway, "a");
    let result = Client::new(&gateway, "/a2a/agents/a").call("SendMessage", &text_message("1", "hi"));
    let status = &result["task"]["status"];
    assert_eq!(status["state"], "TASK_STATE_FAILED");
    assert_eq!(status["message"]["parts"][0]["text"], "No agent accepted the request");
}

#[test]
fn prefer_wait_limits_a_blocking_call() {
    let gateway = Gateway::start();
    let _agent = Agent::attach(&gateway, "a");
    let mut client = Client::new(&gateway, "/a2a/agents/a");
    client.headers = vec![("Prefer".to_owned(), "wait=1".to_owned())];
    let task = client.call("SendMessage", &text_message("1", "hi"))["task"].take();
    assert_eq!(task["status"]["state"], "TASK_STATE_SUBMITTED");
}

/// Computes the Standard Webhooks signature of a request.
fn signature(secret: &str, request: &ReceivedRequest) -> String {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    let key = STANDARD.decode(secret.strip_prefix("whsec_").expect("a shared secret")).expect("valid base64");
    let text = format!("{}.{}.", request.header("webhook-id"), request.header("webhook-timestamp"));
    let text = [text.as_bytes(), &request.body].concat();
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &key);
    format!("v1,{}", STANDARD.encode(aws_lc_rs::hmac::sign(&key, &text)))
}

#[test]
fn webhook_agent_replies_inline_or_later() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    // The receiver uses these in reverse order: unavailable, a response, a stream, and an empty response.
    let mut reactions = vec![
        Reaction::Respond(202, String::new(), Vec::new()),
        Reaction::Respond(
            200,
            "Content-Type: text/event-stream\r\n".to_owned(),
            b"data: one \n\ndata: two\n\n".to_vec(),
        ),
        Reaction::Respond(200, "Content-Type: text/plain\r\n".to_owned(), b"hello".to_vec()),
        Reaction::status(503),
    ];
    let hook = Receiver::with(move |_| reactions.pop().unwrap_or(Reaction::status(500)));
    let url = hook.url().replace('?', "%3F").replace('=', "%3D");
    let path = format!("/a2a/agents/hooked/card?hook={url}");
    let registered = gateway.http().send_bytes(&format!("PUT {path}"), br#"{"name":"hooked"}"#);
    let secret =
        registered.json()["secret"].as_str().unwrap_or_else(|| panic!("{}", registered.text())).to_owned();
    // The registry does not reveal the secret.
    assert!(!gateway.http().fetch("/a2a/agents").text().contains(&secret));

    let client = Client::new(&gateway, "/a2a/agents/hooked");
    let response = client.call("SendMessage", &text_message("1", "hi"));
    assert_eq!(response["message"]["parts"][0]["text"], "hello");
    let first = hook.post();
    let repeated = hook.post();
    assert_eq!((first.json(), first.header("webhook-id")), (repeated.json(), repeated.header("webhook-id")));
    assert_eq!(
        (&first.json()["method"], first.header("ce-a2amethod")),
        (&json!("SendMessage"), "SendMessage")
    );
    assert_eq!(first.header("webhook-signature"), signature(&secret, &first));

    assert_eq!(
        read_artifact_text(&mut client.stream("SendStreamingMessage", &text_message("2", "hi"), &[])),
        "one two"
    );
    assert_eq!(hook.post().header("ce-a2amethod"), "SendStreamingMessage");

    // The agent accepts the third request, and later publishes to its reply address.
    let mut sse = client.stream("SendStreamingMessage", &text_message("3", "hi"), &[]);
    let request = hook.post();
    let event = json!({"specversion": "1.0", "id": "1", "source": "/hook", "type": "answer",
        "data": {"statusUpdate":
        {"status": {"state": "TASK_STATE_COMPLETED"}}},
        "emcorrelationid": request.header("ce-emcorrelationid")});
    gateway.http().publish(request.header("ce-replyto"), &event);
    let last = std::iter::from_fn(|| sse.try_next().expect("a readable stream"))
        .last()
        .expect("a final event")
        .json();
    assert_eq!(last["result"]["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
}

#[test]
fn push_notifications_are_signed_with_a_secret() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let receiver = Receiver::start();
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let push = |credentials: &str| {
        let authentication = json!({"scheme": "Signature", "credentials": credentials});
        json!({"id": "p", "url": receiver.url(), "authentication": authentication})
    };
    let mut params = text_message("1", "go");
    params["configuration"] = json!({"taskPushNotificationConfig": push(secret)});
    let _sse = client.stream("SendStreamingMessage", &params, &[]);
    let delivery = agent.next_request();
    agent.respond(&delivery, &completed_update(&delivery));
    let posted = receiver.post();
    assert_eq!(
        (posted.header("authorization"), posted.header("webhook-signature")),
        ("", signature(secret, &posted).as_str())
    );
    let mut invalid = text_message("2", "go");
    invalid["configuration"] = json!({"taskPushNotificationConfig": push("whsec_short")});
    invalid["configuration"]["returnImmediately"] = json!(true);
    assert_eq!(client.fails("SendMessage", &invalid), INVALID_PARAMS);
}

#[test]
fn deleted_push_configuration_stops_notifications() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let active = Receiver::start();
    let deleted = Receiver::start();
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let mut sse = client.stream("SendStreamingMessage", &text_message("1", "go"), &[]);
    let delivery = agent.next_request();
    agent.reply(&delivery, &json!("1"), &chunk_attributes(1));
    let task = sse.next_event().json()["result"]["task"]["id"].take();
    for (id, receiver) in [("deleted", &deleted), ("kept", &active)] {
        let push = json!({"taskId": task, "id": id, "url": receiver.url()});
        assert_eq!(client.call("CreateTaskPushNotificationConfig", &push)["id"], id);
    }
    agent.reply(&delivery, &json!("2"), &chunk_attributes(2));
    let text =
        |receiver: &Receiver| receiver.post().json()["artifactUpdate"]["artifact"]["parts"][0]["text"].take();
    assert_eq!((text(&deleted), text(&active)), (json!("2"), json!("2")));
    let config_id = json!({"taskId": task, "id": "deleted"});
    assert_eq!(client.call("DeleteTaskPushNotificationConfig", &config_id), Value::Null);
    // These round trips give an unwanted notification time to arrive.
    for n in 3..=9 {
        agent.reply(&delivery, &json!(n.to_string()), &chunk_attributes(n));
        assert_eq!(text(&active), n.to_string());
    }
    agent.respond(&delivery, &completed_update(&delivery));
    assert_eq!(active.post().json()["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
    assert!(deleted.try_post().is_none());
}

#[test]
fn extended_card_requires_credentials() {
    let permissions = r#"permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]"#;
    let user = format!(
        "[auth]\nallow_anonymous = true\n[[auth.users]]\nname = \"ann\"\npassword = \"a\"\n{permissions}\n"
    );
    let gateway = Gateway::start_with(Options::default().config(&user));
    let _agent = Agent::attach(&gateway, "a");
    let mut client = Client::new(&gateway, "/a2a/agents/a");
    assert_eq!(client.fails("GetExtendedAgentCard", &json!({})), EXTENDED_CARD_NOT_CONFIGURED);
    let card = br#"{"name":"a","skills":[{"id":"more"}]}"#;
    let put = gateway.http().send_bytes("PUT /a2a/agents/a/extended-card", card);
    assert_eq!(put.status, 204, "{}", put.text());
    assert_eq!(client.fails("GetExtendedAgentCard", &json!({})), INTERNAL_ERROR);
    for path in ["extendedAgentCard", "v1/card"] {
        let path = format!("/a2a/agents/a/{path}");
        assert_eq!(gateway.http().fetch(&path).status, 403);
    }
    client.headers = vec![("Authorization".to_owned(), "Basic YW5uOmE=".to_owned())];
    assert_eq!(client.call("GetExtendedAgentCard", &json!({}))["skills"][0]["id"], "more");
}

#[test]
fn message_waits_while_publishers_are_blocked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let low_disk = dir.path().join("low");
    let options = Options::default().env("FRAMEGATE_FAULTS", &format!("low-when={}", low_disk.display()));
    let gateway = Gateway::start_with(options.config("[limits]\nlook_every_ms = 10\n"));
    let mut agent = Agent::attach(&gateway, "a");
    std::fs::write(&low_disk, "").expect("the fault is enabled");
    wait_until("publishers to be blocked", || {
        (gateway.metric("framegate_held_disk_low") > 0.0).then_some(())
    });
    let [sender, observer] = [(); 2].map(|()| Client::new(&gateway, "/a2a/agents/a"));
    let pending = std::thread::spawn(move || sender.call("SendMessage", &text_message("1", "hi")));
    wait_until("the task", || (observer.call("ListTasks", &json!({}))["totalSize"] == 1).then_some(()));
    std::fs::remove_file(&low_disk).expect("the fault is disabled");
    let delivery = agent.next_request();
    agent.respond(&delivery, &completed_update(&delivery));
    assert_eq!(
        pending.join().expect("client thread panicked")["task"]["status"]["state"],
        "TASK_STATE_COMPLETED"
    );
}
