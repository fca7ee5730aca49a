//! A2A cards, the registry, the ways to connect an agent, and the HTTP+JSON binding.

use harness::amqp_spec::*;
use harness::http::{self};
use harness::peers::a2a::error_code::{INVALID_PARAMS, TASK_NOT_FOUND};
use harness::peers::a2a::{Agent, Client, text_message};
use harness::peers::amqp::{Amqp, args};
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// Allows requests to the tests' loopback servers.
const ALLOW_LOOPBACK: &str = "[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.1/32\"]\n";

fn completed_task(id: &Value) -> Value {
    json!({"task": {"id": id, "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"},
        "artifacts": [{"artifactId": "a", "parts": [{"text": "done"}]}]}})
}

#[test]
fn published_card_serves_both_versions_and_is_cacheable() {
    let gateway = Gateway::start();
    let card = json!({
        "name": "Echo",
        "signatures": [{"signature": "x"}],
        "skills": [{"id": "say", "tags": ["talk"]}],
    });
    let _agent = Agent::attach_as(&gateway, "echo", &card);
    for path in [
        "/.well-known/agent-card.json",
        "/.well-known/agent.json",
        "/a2a/agents/echo/.well-known/agent-card.json",
    ] {
        let response = gateway.http().fetch(path);
        let card = response.json();
        let url = format!("http://{}/a2a/agents/echo", gateway.address("http"));
        assert_eq!((&card["url"], &card["supportedInterfaces"][0]["url"]), (&json!(url), &json!(url)));
        assert_eq!((card.get("signatures"), &card["protocolVersion"]), (None, &json!("0.3.0")));
        assert!(response.header("cache-control").is_some_and(|value| value.contains("max-age")));
        for (name, value) in [("If-None-Match", "etag"), ("If-Modified-Since", "last-modified")] {
            let validator = response.header(value).expect("a validator").to_owned();
            let repeated = gateway.http().header(name, validator.as_str()).fetch(path);
            assert_eq!((repeated.status, repeated.text().as_str()), (304, ""));
        }
    }
    // The registry returns the original card unchanged.
    assert_eq!(gateway.http().fetch("/a2a/agents/echo/card").text(), card.to_string());
    let _other = Agent::attach(&gateway, "other");
    assert_eq!(gateway.http().fetch("/.well-known/agent-card.json").json()["skills"][0]["id"], "echo/say");
    let root = Client::new(&gateway, "/a2a");
    assert_eq!(root.fails("GetTask", &json!({"id": "none"})), INVALID_PARAMS);
    assert_eq!(root.fails("GetTask", &json!({"id": "none", "tenant": "echo"})), TASK_NOT_FOUND);
}

#[test]
fn registry_is_searchable_and_survives_a_restart() {
    let gateway = Gateway::start();
    for (name, tag) in [("one", "red"), ("two", "blue")] {
        let card = json!({"name": name, "skills": [{"id": format!("skill-{name}"), "tags": [tag]}]});
        assert_eq!(gateway.http().send(&format!("PUT /a2a/agents/{name}/card"), &card).status, 200);
    }
    let gateway = gateway.kill_and_restart();
    let names = |query: &str| -> Vec<Value> {
        let agents = gateway.http().fetch(&format!("/a2a/agents?{query}")).json()["agents"].take();
        agents.as_array().expect("agents").iter().map(|agent| agent["name"].clone()).collect()
    };
    assert_eq!(names(""), ["one", "two"]);
    assert_eq!(
        (names("skill=skill-one"), names("tag=blue"), names("q=RED")),
        (vec![json!("one")], vec![json!("two")], vec![json!("one")])
    );
    assert!(names("status=live").is_empty());
    assert_eq!(gateway.http().send("POST /a2a/agents/two/heartbeat", &Value::Null).status, 200);
    let _agent = Agent::listen(&gateway, "a2a/agents/one/requests");
    assert_eq!(names("status=live"), ["one", "two"]);
    assert_eq!(gateway.http().send("DELETE /a2a/agents/two/card", &Value::Null).status, 204);
    assert_eq!((names(""), gateway.http().fetch("/a2a/agents/two/card").status), (vec![json!("one")], 404));
}

#[test]
fn amqp_consumer_acts_as_an_agent() {
    let gateway = Gateway::start();
    let card = json!({"name": "worker"});
    assert_eq!(gateway.http().send("PUT /a2a/agents/worker/card", &card).status, 200);
    let client = Client::new(&gateway, "/a2a/agents/worker");
    let pending = std::thread::spawn(move || client.call("SendMessage", &text_message("1", "hi")));
    let mut worker = Amqp::connect(&gateway.address("amqp"));
    worker.consume("a2a/agents/worker/requests", "t", 0);
    let (tag, _, content) = worker.delivery();
    let rpc: Value = serde_json::from_slice(&content.body).expect("valid JSON");
    assert_eq!(rpc["params"]["message"]["parts"][0]["text"], "hi");
    let correlation = content.text(property::CORRELATION_ID).expect("a correlation id");
    let reply_to = content.text(property::REPLY_TO).expect("an address");
    assert_eq!(reply_to, "framegate.reply.a2a");
    let flags = property::CONTENT_TYPE | property::DELIVERY_MODE | property::CORRELATION_ID;
    let properties = args().short(flags).text("text/plain").octet(MODE_PERSISTENT).text(&correlation).0;
    worker.publish(1, "", &reply_to, 0, &properties, b"hello");
    worker.ack(tag, false);
    let result = pending.join().expect("client thread panicked");
    assert_eq!(result["message"]["parts"][0]["text"], "hello");
}

#[test]
fn requests_and_streams_are_forwarded_to_an_agent_url() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let mut backend = Agent::attach(&gateway, "back");
    let url = format!("http://{}/a2a/agents/back", gateway.address("http"));
    let card = json!({
        "name": "front",
        "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
    });
    assert_eq!(gateway.http().send("PUT /a2a/agents/front/card", &card).status, 200);
    let client = Client::new(&gateway, "/a2a/agents/front");
    let pending = std::thread::spawn(move || client.call("SendMessage", &text_message("1", "hi")));
    let delivery = backend.next_request();
    backend.respond(&delivery, &completed_task(&json!("t1")));
    // Both hops share one gateway, so the task ID collides and the outer task keeps its generated one.
    assert_eq!(
        pending.join().expect("client thread panicked")["task"]["status"]["state"],
        "TASK_STATE_COMPLETED"
    );

    let client = Client::new(&gateway, "/a2a/agents/front");
    let mut sse = client.stream("SendStreamingMessage", &text_message("2", "go"), &[]);
    let delivery = backend.next_request();
    for n in 0..3 {
        backend.reply(&delivery, &json!(format!("{n}")), &json!({"datacontenttype": "text/plain"}));
    }
    let task = sse.next_event().json()["result"]["task"].clone();
    for n in 0..3 {
        let event = sse.next_event().json()["result"]["artifactUpdate"].take();
        assert_eq!(
            (&event["artifact"]["parts"][0]["text"], &event["taskId"]),
            (&json!(n.to_string()), &task["id"])
        );
    }
    let id = json!({"id": task["id"]});
    let pending = std::thread::spawn(move || client.call("CancelTask", &id));
    let cancel = backend.next_request();
    assert_eq!(cancel.request["method"], "CancelTask");
    backend.respond(
        &cancel,
        &json!({
            "id": delivery.event["a2ataskid"],
            "contextId": delivery.event["a2acontextid"],
            "status": {"state": "TASK_STATE_CANCELED"},
        }),
    );
    assert_eq!(pending.join().expect("client thread panicked")["status"]["state"], "TASK_STATE_CANCELED");
}

#[test]
fn private_agent_urls_are_refused_by_default() {
    let gateway = Gateway::start();
    for (scheme, expected) in [("http", "https"), ("https", "loopback")] {
        let url = format!("{scheme}://{}/", gateway.address("http"));
        let refused = gateway.http().send("PUT /a2a/agents/x/card", &json!({"url": url}));
        assert_eq!(refused.status, 400);
        assert!(refused.text().contains(expected), "{}", refused.text());
    }
}

#[test]
fn http_json_binding_supports_the_task_operations() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let address = gateway.address("http");
    let pending = std::thread::spawn(move || {
        let body = text_message("1", "hi").to_string();
        let headers = [
            ("Content-Type", "application/a2a+json"),
            ("A2A-Version", "1.0"),
            ("Accept", "application/a2a+json"),
        ];
        http::Client::new(&address)
            .headers(&headers)
            .send_bytes("POST /a2a/agents/a/message:send", body.as_bytes())
    });
    let delivery = agent.next_request();
    agent.respond(&delivery, &completed_task(&json!("t1")));
    let response = pending.join().expect("client thread panicked");
    assert_eq!(
        (response.header("content-type"), response.text()),
        (Some("application/a2a+json"), completed_task(&json!("t1")).to_string())
    );
    assert_eq!(
        gateway.http().fetch("/a2a/agents/a/tasks/t1?historyLength=0").json()["artifacts"][0]["parts"][0]["text"],
        "done"
    );
    let page = gateway
        .http()
        .fetch("/a2a/agents/a/tasks?pageSize=1&status=TASK_STATE_COMPLETED&includeArtifacts=true")
        .json();
    assert_eq!(
        (&page["totalSize"], &page["tasks"][0]["artifacts"][0]["artifactId"]),
        (&json!(1), &json!("a"))
    );
    let body = text_message("2", "go").to_string();
    let mut sse =
        Sse::request(&gateway.address("http"), "POST", "/a2a/agents/a/message:stream", &[], body.as_bytes());
    let delivery = agent.next_request();
    agent.respond(&delivery, &completed_task(&json!("t2")));
    assert_eq!(sse.next_event().json()["task"]["id"], "t2");
    for (method, path, status, expected) in [
        ("GET", "/a2a/agents/a/tasks/none", 404, "TASK_NOT_FOUND"),
        ("POST", "/a2a/agents/a/tasks/t1:cancel", 400, "TASK_NOT_CANCELABLE"),
        ("POST", "/a2a/agents/a/tasks/t1:subscribe", 400, "UNSUPPORTED_OPERATION"),
        ("GET", "/a2a/agents/a/extendedAgentCard", 400, "EXTENDED_AGENT_CARD_NOT_CONFIGURED"),
        ("GET", "/a2a/agents/a/other", 404, "METHOD_NOT_FOUND"),
        ("GET", "/a2a/agents/none/tasks", 404, "AGENT_NOT_FOUND"),
    ] {
        let refused = gateway.http().send(&format!("{method} {path}"), &Value::Null);
        let error = refused.json()["error"].take();
        assert_eq!((refused.status, &error["details"][0]["reason"]), (status, &json!(expected)), "{path}");
        assert_eq!(error["code"], status);
    }
}

#[test]
fn follow_up_requests_go_to_the_tasks_instance() {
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
    pending.join().expect("client thread panicked");
    let mut next = text_message("2", "more");
    next["message"]["taskId"] = json!("t");
    next["configuration"] = json!({"returnImmediately": true});
    let _task = Client::new(&gateway, "/a2a/agents/a").call("SendMessage", &next);
    let (_, content) = wait_until("the request", || owner.get(instance_queue));
    assert!(String::from_utf8_lossy(&content.body).contains("more"));
}

#[test]
fn push_notifications_are_authenticated_retried_and_durable() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let mut refusals = 1;
    let receiver = Receiver::with(move |_| {
        refusals -= 1_i32;
        Reaction::status(if refusals == 0 { 503 } else { 204 })
    });
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let mut params = text_message("1", "go");
    params["configuration"] = json!({"taskPushNotificationConfig": {"id": "p", "url": receiver.url(),
        "token": "secret",
        "authentication": {"scheme": "Bearer", "credentials": "key"}}});
    let sse = client.stream("SendStreamingMessage", &params, &[]);
    let delivery = agent.next_request();
    assert!(delivery.request["params"]["configuration"].get("taskPushNotificationConfig").is_none());
    agent.reply(&delivery, &json!("one"), &json!({"datacontenttype": "text/plain"}));
    let id = delivery.event["a2ataskid"].clone();
    let first = receiver.post();
    let repeated = receiver.post();
    assert_eq!(
        (first.header("authorization"), first.header("x-a2a-notification-token")),
        ("Bearer key", "secret")
    );
    assert_eq!((&first.json()["task"]["id"], repeated.json()), (&id, first.json()));
    assert_eq!(receiver.post().json()["artifactUpdate"]["artifact"]["parts"][0]["text"], "one");
    drop((sse, agent));
    let listed = client.call("ListTaskPushNotificationConfigs", &json!({"taskId": id}));
    assert_eq!((&listed["configs"][0]["id"], &listed["configs"][0]["taskId"]), (&json!("p"), &id));
    let v03_config =
        client.call("tasks/pushNotificationConfig/get", &json!({"id": id, "pushNotificationConfigId": "p"}));
    assert_eq!(v03_config["pushNotificationConfig"]["authentication"]["schemes"], json!(["Bearer"]));
    let unlisted = std::net::TcpListener::bind("127.0.0.2:0").expect("a listener");
    let url = format!("http://{}/", unlisted.local_addr().expect("an address"));
    let forbidden = json!({"taskId": id, "url": url});
    assert_eq!(client.fails("CreateTaskPushNotificationConfig", &forbidden), INVALID_PARAMS);

    let gateway = gateway.kill_and_restart();
    let mut agent = Agent::listen(&gateway, "a2a/agents/a/requests");
    let delivery = agent.next_request();
    agent.reply(&delivery, &json!(""), &json!({"datacontenttype": "text/plain", "a2adone": "true"}));
    let last =
        std::iter::repeat_with(|| receiver.post().json()).find(|event| event.get("statusUpdate").is_some());
    assert_eq!(last.expect("a final event")["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let config_id = json!({"taskId": id, "id": "p"});
    for _ in 0..2 {
        assert_eq!(client.call("DeleteTaskPushNotificationConfig", &config_id), Value::Null);
    }
    assert_eq!(client.fails("GetTaskPushNotificationConfig", &config_id), TASK_NOT_FOUND);
}

#[test]
fn ignored_options_are_logged_once() {
    let gateway = Gateway::start();
    for _ in 0..2 {
        assert_eq!(gateway.http().send("PUT /a2a/agents/a/card?via=pigeon", &json!({})).status, 200);
    }
    let task = json!({"targetAgent": "a", "message": "hi", "priority": 1});
    assert_eq!(gateway.http().send("POST /a2a/tasks", &task).status, 202);
    let mut message = text_message("1", "hi");
    message["message"]["contextId"] = json!("c");
    let _ = Client::new(&gateway, "/a2a/topics/t").call("SendMessage", &message);
    let warnings = |option: &str| {
        gateway.log().lines().filter(|line| line.contains("ignoring option") && line.contains(option)).count()
    };
    wait_until("the last warning", || (warnings("contextId") > 0).then_some(()));
    assert_eq!(["via", "priority", "contextId"].map(warnings), [1; 3]);
}
