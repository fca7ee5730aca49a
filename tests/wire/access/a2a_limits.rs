//! A2A payloads, the task memory budget, and requests to and responses of agents that the gateway calls.

use std::time::{Duration, Instant};

use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn start(card: &Value) -> Gateway {
    let config = "[protocols.a2a]\ntasks_bytes_per_user_max = 1048576\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    assert_eq!(gateway.http().send("PUT /a2a/agents/a/card", card).status, 200);
    gateway
}

fn message(parts: Value) -> Value {
    json!({"message": {"messageId": "m", "role": "ROLE_USER", "parts": parts}})
}

#[test]
fn tasks_are_charged_the_size_of_their_text_also_after_a_restart() {
    let gateway = start(&json!({}));
    // 300 KB as text, and about 15 MB as a tree.
    let data = json!({"rows": vec![json!({"a": 0}); 37_500]});
    let task = json!({"targetAgent": "a", "message": data});
    let responses = [(); 4].map(|()| gateway.http().send("POST /a2a/tasks", &task));
    assert_eq!(responses.each_ref().map(|response| response.status), [202, 202, 202, 429]);
    assert!(responses[3].text().contains("of 1048576 bytes (tasks_bytes_per_user_max)"));
    let gateway = gateway.kill_and_restart();
    assert_eq!(gateway.http().send("POST /a2a/tasks", &task).status, 429);
    let id = responses[0].json()["taskId"].take();
    let stored = gateway.http().fetch(&format!("/a2a/agents/a/tasks/{}", id.as_str().expect("an id")));
    assert!(stored.json()["history"][0]["parts"][0]["data"] == data);
}

#[test]
fn a_request_with_too_many_values_is_refused() {
    let gateway = start(&json!({}));
    let params = message(json!(vec![json!({"text": ""}); 5000]));
    let rpc = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params});
    for (route, body) in [("POST /a2a", &rpc), ("POST /a2a/agents/a/message:send", &params)] {
        let text = gateway.http().send(route, body).text();
        assert!(text.contains("more than 10000 JSON values"), "{route}: {text}");
    }
}

/// An agent's reply as an event stream with a byte order mark and CR line endings.
fn stream_reply(parts: &Value) -> Reaction {
    let artifacts = json!([{"artifactId": "1", "parts": parts}]);
    let task = json!({"id": "t", "status": {"state": "TASK_STATE_COMPLETED"}, "artifacts": artifacts});
    let event = format!("\u{feff}data: {}\r\r", json!({"jsonrpc": "2.0", "id": 1, "result": {"task": task}}));
    Reaction::Respond(200, "Content-Type: text/event-stream\r\n".to_owned(), event.into_bytes())
}

#[test]
fn payloads_are_unchanged_on_every_binding() {
    let parts = json!([{"data": {"rows": [1, {"b": 2}]}, "metadata": {"tags": ["x"]}}]);
    let reply = stream_reply(&parts);
    let agent = Receiver::with_all(move |_| reply.clone());
    let gateway = start(&json!({"url": agent.url()}));
    let sent = gateway.http().send("POST /a2a/agents/a/message:send", &message(parts.clone())).json();
    assert_eq!(sent["task"]["artifacts"][0]["parts"], parts, "{sent}");
    assert_eq!(agent.post().json()["params"]["message"]["parts"], parts);
    let get = |path: &str| gateway.http().fetch(&format!("/a2a/{path}")).json();
    assert_eq!(get("agents/a/tasks")["tasks"][0]["history"][0]["parts"], parts);
    assert_eq!(get("agents/a/v1/tasks/t")["artifacts"][0]["parts"][0]["data"]["data"], parts[0]["data"]);
    assert_eq!(get("tasks/t")["output"].as_str(), Some(r#"{"rows":[1,{"b":2}]}"#));
    assert_eq!(get("agents")["agents"][0]["card"], json!({"url": agent.url()}));
}

#[test]
fn an_agent_is_not_called_again_before_its_retry_after() {
    let mut busy = Some(Reaction::with(429, "Retry-After: 3"));
    let agent = Receiver::with_all(move |_| busy.take().unwrap_or_else(|| stream_reply(&json!([]))));
    let gateway = start(&json!({"url": agent.url()}));
    let started = Instant::now();
    let sent =
        gateway.http().send("POST /a2a/agents/a/message:send", &message(json!([{"text": "x"}]))).json();
    assert_eq!(sent["task"]["status"]["state"], "TASK_STATE_COMPLETED");
    // The gateway's own backoff is 2 s. Only the lower bound is asserted, so load cannot fail this.
    assert!(started.elapsed() > Duration::from_millis(2900));
}

/// Publishes a `CancelTask` directly to the agent's queue, with the attributes of the gateway's requests.
fn publish_cancellation(gateway: &Gateway, reply_to: Option<&str>) -> Value {
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "CancelTask", "params": {"id": "t"}});
    let mut event = json!({"specversion": "1.0", "id": reply_to.unwrap_or("none"), "source": "/test",
        "type": "a2a.request", "datacontenttype": "application/json", "emcorrelationid": "1",
        "a2amethod": "CancelTask", "a2auser": "ann", "a2ataskid": "t", "data": call});
    if let Some(address) = reply_to {
        event["replyto"] = address.into();
    }
    let path = "/v1/queues/a2a%2Fagents%2Fa%2Frequests/events";
    let headers = [("Content-Type", "application/cloudevents+json")];
    let response = gateway.http().headers(&headers).send_text(&format!("POST {path}"), &event.to_string());
    assert_eq!(response.status, 202, "{}", response.text());
    call
}

#[test]
fn a_message_in_the_queue_never_reaches_an_agent_url_as_json_rpc() {
    let agent = Receiver::with_all(|_| stream_reply(&json!([])));
    let gateway = start(&json!({"url": agent.url()}));
    for reply_to in [None, Some("framegate.reply.a2a")] {
        let call = publish_cancellation(&gateway, reply_to);
        let posted = agent.post().json();
        assert_eq!(posted["method"], "SendMessage", "{reply_to:?}: {posted}");
        assert_eq!(posted["params"]["message"]["parts"][0]["data"], call);
    }
}

#[test]
fn a_request_for_another_agent_never_reaches_an_agent_url_as_json_rpc() {
    let agent = Receiver::with_all(|_| stream_reply(&json!([])));
    let gateway = start(&json!({"url": agent.url()}));
    assert_eq!(gateway.http().send("PUT /a2a/agents/b/card", &json!({})).status, 200);
    let task = json!({"targetAgent": "b", "message": "x", "contextId": "unchecked"});
    assert_eq!(gateway.http().send("POST /a2a/tasks", &task).status, 202);
    let route = "POST /admin/v1/queues/a2a%2Fagents%2Fb%2Frequests/move";
    assert_eq!(gateway.http().send(route, &json!({"target": "a2a/agents/a/requests"})).json()["moved"], 1);
    let posted = agent.post().json();
    let message = &posted["params"]["message"];
    assert!(message["contextId"].is_null(), "{posted}");
    assert_eq!(message["parts"][0]["data"]["params"]["message"]["contextId"], "unchecked");
}

#[test]
fn only_requests_of_the_gateway_name_a_user_and_a_task_to_a_hook() {
    let hook = Receiver::with_all(|_| stream_reply(&json!([])));
    let gateway = start(&json!({}));
    let url = hook.url().replace('?', "%3F").replace('=', "%3D");
    assert_eq!(gateway.http().send(&format!("PUT /a2a/agents/a/card?hook={url}"), &json!({})).status, 200);

    gateway.http().send("POST /a2a/agents/a/message:send", &message(json!([{"text": "x"}])));
    assert_ne!(hook.post().header("ce-a2ataskid"), "");

    let call = publish_cancellation(&gateway, Some("framegate.reply.a2a"));
    let posted = hook.post();
    assert_eq!(posted.json()["params"]["message"]["parts"][0]["data"], call);
    let headers = ["ce-a2auser", "ce-a2ataskid", "ce-a2amethod"].map(|name| posted.header(name));
    assert_eq!(headers, ["", "", "SendMessage"]);
}

#[test]
fn a_hook_gets_a_queued_body_unchanged_unless_it_could_pass_for_json_rpc() {
    let hook = Receiver::with_all(|_| Reaction::status(204));
    let gateway = start(&json!({}));
    let url = hook.url().replace('?', "%3F").replace('=', "%3D");
    assert_eq!(gateway.http().send(&format!("PUT /a2a/agents/a/card?hook={url}"), &json!({})).status, 200);
    for (body, is_wrapped) in [
        (r#"{"METHOD":"CancelTask"}"#, true),
        (r#"{"param\u017f":{"message":{"taskId":"t"}}}"#, true),
        (r#"[{"method":"CancelTask"}]"#, true),
        ("\u{feff}{\"method\":\"CancelTask\"}", true),
        (r#"{"order":{"method":"card"}}"#, false),
        ("[1,2]", false),
        ("hello {name}", false),
    ] {
        let path = "/v1/queues/a2a%2Fagents%2Fa%2Frequests/events";
        let headers = [("Content-Type", "text/plain")];
        assert_eq!(
            gateway.http().headers(&headers).send_bytes(&format!("POST {path}"), body.as_bytes()).status,
            202
        );
        let posted = hook.post();
        if is_wrapped {
            assert_eq!(posted.json()["method"], "SendMessage", "{body}");
        } else {
            assert_eq!(posted.body, body.as_bytes());
        }
    }
}
