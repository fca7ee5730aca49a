//! A2A tasks and streams when the gateway or a remote agent is killed.

use harness::peers::a2a::error_code::INVALID_AGENT_RESPONSE;
use harness::peers::a2a::{Agent, AgentRequest, Client, text_message};
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// Allows requests to the tests' loopback servers.
const ALLOW_LOOPBACK: &str = "[protocols.a2a]\nplain_http = true\nallow_addresses = [\"127.0.0.0/8\"]\n";

fn status_update(delivery: &AgentRequest, state: &str) -> Value {
    json!({"statusUpdate": {"taskId": delivery.event["a2ataskid"],
        "contextId": delivery.event["a2acontextid"],
        "status": {"state": state}}})
}

fn send_chunk(agent: &mut Agent, delivery: &AgentRequest, n: u32) {
    agent.reply(
        delivery,
        &json!(format!("{n} ")),
        &json!({"datacontenttype": "text/plain", "a2aseq": n.to_string()}),
    );
}

/// Reads until the artifact's text is `expected`, and returns the ID of the last event.
fn read_until_text(sse: &mut Sse, text: &mut String, expected: &str) -> String {
    loop {
        let event = sse.next_event();
        let result = event.json()["result"].take();
        let task = &result["task"]["artifacts"][0];
        let update = &result["artifactUpdate"]["artifact"];
        let artifact = if task.is_null() { update } else { task };
        if let Some(parts) = artifact["parts"].as_array() {
            if result["artifactUpdate"]["append"] != true {
                text.clear();
            }
            text.extend(parts.iter().filter_map(|part| part["text"].as_str()));
        }
        if text == expected {
            return event.id;
        }
        assert!(expected.starts_with(text.as_str()), "'{text}' is not a prefix of '{expected}'");
    }
}

#[test]
fn task_and_reply_survive_kills() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let mut params = text_message("1", "go");
    params["configuration"] = json!({"returnImmediately": true});
    let client = Client::new(&gateway, "/a2a/agents/a");
    let sent = params.clone();
    let pending = std::thread::spawn(move || client.call("SendMessage", &sent));
    let delivery = agent.next_request();
    agent.reply(&delivery, &status_update(&delivery, "TASK_STATE_WORKING"), &json!({}));
    let id = pending.join().expect("client thread panicked")["task"]["id"].take();
    let state = |gateway: &Gateway| {
        Client::new(gateway, "/a2a/agents/a").call("GetTask", &json!({"id": id}))["status"]["state"].take()
    };
    assert_eq!(state(&gateway), "TASK_STATE_WORKING");

    let gateway = gateway.kill_and_restart();
    let mut agent = Agent::listen(&gateway, "a2a/agents/a/requests");
    let redelivered = agent.next_request();
    assert_eq!(redelivered.event["emcorrelationid"], delivery.event["emcorrelationid"]);
    assert_eq!(state(&gateway), "TASK_STATE_WORKING");
    // A confirmed reply is durable, even if the gateway has not applied it yet.
    agent.reply(&redelivered, &status_update(&redelivered, "TASK_STATE_COMPLETED"), &json!({}));
    let gateway = gateway.kill_and_restart();
    wait_until("the task to complete", || (state(&gateway) == "TASK_STATE_COMPLETED").then_some(()));
    // A client that retries gets the same task.
    let retried = Client::new(&gateway, "/a2a/agents/a").call("SendMessage", &params);
    assert_eq!(retried["task"]["id"], id);
}

#[test]
fn forwarded_stream_survives_a_kill_of_either_server() {
    let backend = Gateway::start();
    let mut agent = Agent::attach(&backend, "back");
    let front = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    register(&front, "far", &format!("http://{}/a2a/agents/back", backend.address("http")));
    let client = Client::new(&front, "/a2a/agents/far");
    let mut sse = client.stream("SendStreamingMessage", &text_message("1", "go"), &[]);
    let delivery = agent.next_request();
    let mut text = String::new();
    for n in 1..=2 {
        send_chunk(&mut agent, &delivery, n);
    }
    let task = sse.next_event().json()["result"]["task"]["id"].take();
    let last_event_id = read_until_text(&mut sse, &mut text, "1 2 ");

    let front = front.kill_and_restart();
    send_chunk(&mut agent, &delivery, 3);
    let client = Client::new(&front, "/a2a/agents/far");
    let mut sse =
        client.stream("SubscribeToTask", &json!({"id": task}), &[("Last-Event-ID", last_event_id.as_str())]);
    read_until_text(&mut sse, &mut text, "1 2 3 ");

    // The backend restarts at the same address, with the request still unacknowledged.
    let args = vec!["--listen".to_owned(), format!("http={}", backend.address("http"))];
    let backend = backend.kill_and_restart_with(Options { args, ..Options::default() });
    let mut agent = Agent::listen(&backend, "a2a/agents/back/requests");
    let redelivered = agent.next_request();
    assert_eq!(
        redelivered.event["emcorrelationid"], delivery.event["emcorrelationid"],
        "the request was sent twice"
    );
    send_chunk(&mut agent, &redelivered, 4);
    read_until_text(&mut sse, &mut text, "1 2 3 4 ");
    agent.respond(&redelivered, &status_update(&redelivered, "TASK_STATE_COMPLETED"));
    let last = std::iter::from_fn(|| sse.try_next().expect("a readable stream"))
        .last()
        .expect("a final event")
        .json();
    assert_eq!(last["result"]["statusUpdate"]["status"]["state"], "TASK_STATE_COMPLETED");
}

/// Registers an agent that is called at a URL.
fn register(gateway: &Gateway, name: &str, url: &str) {
    let interface = json!({"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"});
    let card = json!({"name": name, "supportedInterfaces": [interface]}).to_string();
    let path = format!("/a2a/agents/{name}/card");
    let put = gateway.http().send_bytes(&format!("PUT {path}"), card.as_bytes());
    assert_eq!(put.status, 200, "{}", put.text());
}

/// An event stream that is truncated after `events`.
fn broken_stream(events: &[Value]) -> Reaction {
    let mut raw =
        "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nContent-Length: 9999\r\n\r\n".to_owned();
    for event in events {
        raw += &format!("data: {}\n\n", json!({"jsonrpc": "2.0", "id": 1, "result": event}));
    }
    Reaction::Raw(raw.into_bytes())
}

#[test]
fn message_is_forwarded_once_if_the_agent_disconnects_after_replying() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let task = |state: &str| json!({"id": "t", "contextId": "c", "status": {"state": state}});
    let mut polls = 0;
    let agent = Receiver::with(move |request| match request.json()["method"].as_str() {
        Some("SendStreamingMessage") => broken_stream(&[json!({"task": task("TASK_STATE_WORKING")})]),
        // The agent is briefly unavailable after each message. It then asks for input, or completes.
        Some("GetTask") => {
            polls += 1;
            let state = match polls {
                3 => "TASK_STATE_INPUT_REQUIRED",
                6 => "TASK_STATE_COMPLETED",
                _ => return Reaction::Close,
            };
            let response = json!({"jsonrpc": "2.0", "id": 1, "result": task(state)}).to_string();
            Reaction::Respond(200, "Content-Type: application/json\r\n".to_owned(), response.into_bytes())
        }
        _ => Reaction::Close,
    });
    register(&gateway, "far", &agent.url());
    let client = Client::new(&gateway, "/a2a/agents/far");
    for (id, expected) in [("1", "TASK_STATE_INPUT_REQUIRED"), ("2", "TASK_STATE_COMPLETED")] {
        let mut message = text_message(id, "go");
        if id == "2" {
            message["message"]["taskId"] = json!("t");
        }
        let mut sse = client.stream("SendStreamingMessage", &message, &[]);
        let last = std::iter::from_fn(|| sse.try_next().expect("a readable stream"))
            .last()
            .expect("a final event")
            .json();
        let result = &last["result"];
        let status = if result["task"].is_null() { &result["statusUpdate"] } else { &result["task"] };
        assert_eq!(status["status"]["state"], expected, "{last}");
    }
    let forwarded =
        agent.requests().into_iter().map(|request| request.json()["params"]["message"]["messageId"].take());
    let forwarded: Vec<Value> = forwarded.filter(|id| !id.is_null()).collect();
    assert_eq!(forwarded, ["1", "2"]);
}

#[test]
fn empty_stream_is_an_invalid_agent_response() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let agent = Receiver::with(|_| broken_stream(&[]));
    register(&gateway, "far", &agent.url());
    assert_eq!(
        Client::new(&gateway, "/a2a/agents/far").fails("SendMessage", &text_message("1", "go")),
        INVALID_AGENT_RESPONSE
    );
}

#[test]
fn long_conversation_is_restored_after_a_kill() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let mut id = Value::Null;
    for turn in 0..12 {
        let mut message = text_message(&turn.to_string(), "more");
        message["message"]["taskId"] = id;
        let mut sse = client.stream("SendStreamingMessage", &message, &[]);
        let delivery = agent.next_request();
        id = delivery.event["a2ataskid"].clone();
        send_chunk(&mut agent, &delivery, turn);
        agent.respond(&delivery, &status_update(&delivery, "TASK_STATE_INPUT_REQUIRED"));
        while sse.try_next().expect("a readable stream").is_some() {}
    }
    let history_and_artifacts = |gateway: &Gateway| {
        let mut task = Client::new(gateway, "/a2a/agents/a").call("GetTask", &json!({"id": id}));
        (task["history"].take(), task["artifacts"].take())
    };
    let (history, artifacts) = history_and_artifacts(&gateway);
    assert_eq!(history[11]["messageId"], "11");
    assert_eq!(artifacts[0]["parts"][0]["text"], "0 1 2 3 4 5 6 7 8 9 10 11 ");
    assert_eq!(history_and_artifacts(&gateway.kill_and_restart()), (history, artifacts));
}
