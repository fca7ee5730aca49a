//! End-to-end tests of A2A 1.0 and 0.3 with agents that consume their queues.

use harness::peers::a2a::error_code::{
    EXTENDED_CARD_NOT_CONFIGURED, INVALID_PARAMS, METHOD_NOT_FOUND, TASK_NOT_CANCELABLE, TASK_NOT_FOUND,
    UNSUPPORTED_OPERATION, VERSION_NOT_SUPPORTED,
};
use harness::peers::a2a::{Agent, Client, text_message};
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn state(task: &Value) -> &str {
    task["status"]["state"].as_str().unwrap_or_default()
}

fn status_update(state: &str, extra: &Value) -> Value {
    let mut update =
        json!({"taskId": extra["taskId"], "contextId": extra["contextId"], "status": {"state": state}});
    if let Some(text) = extra["text"].as_str() {
        update["status"]["message"] =
            json!({"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": text}]});
    }
    json!({"statusUpdate": update})
}

/// Runs a blocking client call on another thread while the test acts as the agent.
fn spawn_call<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> std::thread::JoinHandle<T> {
    std::thread::spawn(run)
}

#[test]
fn every_method_exists_in_both_versions() {
    let gateway = Gateway::start();
    let _agent = Agent::attach(&gateway, "echo");
    let client = Client::new(&gateway, "/a2a/agents/echo");
    let id = json!({"id": "none"});
    let push =
        json!({"taskId": "none", "id": "none", "url": "https://a.example/", "pushNotificationConfig": {}});
    for (v1, v03, params, code) in [
        ("SendMessage", "message/send", json!({}), INVALID_PARAMS),
        ("SendStreamingMessage", "message/stream", json!({}), INVALID_PARAMS),
        ("GetTask", "tasks/get", id.clone(), TASK_NOT_FOUND),
        ("CancelTask", "tasks/cancel", id.clone(), TASK_NOT_FOUND),
        ("SubscribeToTask", "tasks/resubscribe", id, TASK_NOT_FOUND),
        (
            "CreateTaskPushNotificationConfig",
            "tasks/pushNotificationConfig/set",
            push.clone(),
            TASK_NOT_FOUND,
        ),
        ("GetTaskPushNotificationConfig", "tasks/pushNotificationConfig/get", push.clone(), TASK_NOT_FOUND),
        (
            "ListTaskPushNotificationConfigs",
            "tasks/pushNotificationConfig/list",
            push.clone(),
            TASK_NOT_FOUND,
        ),
        ("DeleteTaskPushNotificationConfig", "tasks/pushNotificationConfig/delete", push, TASK_NOT_FOUND),
        (
            "GetExtendedAgentCard",
            "agent/getAuthenticatedExtendedCard",
            json!({}),
            EXTENDED_CARD_NOT_CONFIGURED,
        ),
    ] {
        assert_eq!((client.fails(v1, &params), client.fails(v03, &params)), (code, code), "{v1}, {v03}");
    }
    assert_eq!(client.call("ListTasks", &json!({}))["totalSize"], 0);
    // EventMesh's aliases.
    for name in ["task/get", "task/cancel", "task/subscribe"] {
        assert_eq!(client.fails(name, &json!({"id": "none"})), TASK_NOT_FOUND, "{name}");
    }
    assert_eq!(client.fails("tasks/send", &json!({})), METHOD_NOT_FOUND);
    let error = client.response("GetTask", &json!({"id": "none"}));
    assert_eq!(error["error"]["data"][0]["reason"], "TASK_NOT_FOUND");
}

#[test]
fn version_header_is_optional_but_must_match_the_method() {
    let gateway = Gateway::start();
    let _agent = Agent::attach(&gateway, "echo");
    let mut client = Client::new(&gateway, "/a2a/agents/echo");
    for (version, v1, v03) in [
        ("", TASK_NOT_FOUND, TASK_NOT_FOUND),
        ("1.0", TASK_NOT_FOUND, VERSION_NOT_SUPPORTED),
        ("0.3", VERSION_NOT_SUPPORTED, TASK_NOT_FOUND),
        ("9.9", VERSION_NOT_SUPPORTED, VERSION_NOT_SUPPORTED),
    ] {
        client.headers = vec![("A2A-Version".to_owned(), version.to_owned())];
        let id = json!({"id": "none"});
        assert_eq!((client.fails("GetTask", &id), client.fails("tasks/get", &id)), (v1, v03), "{version}");
    }
}

#[test]
fn converts_between_client_and_agent_versions() {
    let gateway = Gateway::start();
    let v03 = json!({"name": "old", "protocolVersion": "0.3.0", "url": "http://localhost/"});
    let v1 = json!({
        "name": "new",
        "supportedInterfaces": [{"url": "http://localhost/", "protocolBinding": "JSONRPC",
            "protocolVersion": "1.0"}],
    });
    let mut agent = Agent::attach_as(&gateway, "old", &v03);
    let client = Client::new(&gateway, "/a2a/agents/old");
    let pending = spawn_call(move || client.call("SendMessage", &text_message("1", "hi")));
    let delivery = agent.next_request();
    assert_eq!(delivery.request["method"], "message/send");
    assert_eq!(delivery.request["params"]["message"]["parts"], json!([{"kind": "text", "text": "hi"}]));
    agent.respond(
        &delivery,
        &json!({"kind": "task", "id": "t", "contextId": "c", "status": {"state": "input-required"}}),
    );
    assert_eq!(
        pending.join().expect("client thread panicked"),
        json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}})
    );

    let mut agent = Agent::attach_as(&gateway, "new", &v1);
    let client = Client::new(&gateway, "/a2a/agents/new");
    let message = json!({
        "message": {"kind": "message", "messageId": "1", "role": "user",
            "parts": [{"kind": "text", "text": "hi"}]},
    });
    let mut sse = client.stream("message/stream", &message, &[]);
    let delivery = agent.next_request();
    assert_eq!(
        (&delivery.request["method"], &delivery.request["params"]["message"]["role"]),
        (&json!("SendStreamingMessage"), &json!("ROLE_USER"))
    );
    agent.respond(
        &delivery,
        &status_update(
            "TASK_STATE_COMPLETED",
            &json!({"taskId": delivery.event["a2ataskid"], "contextId": delivery.event["a2acontextid"]}),
        ),
    );
    let first = sse.next_event().json();
    assert_eq!((&first["id"], &first["result"]["kind"]), (&json!("s"), &json!("task")));
    let last = sse.next_event().json();
    assert_eq!((&last["result"]["kind"], &last["result"]["final"]), (&json!("status-update"), &json!(true)));
    assert_eq!(last["result"]["status"]["state"], "completed");
    assert_eq!(sse.try_next().expect("a readable stream"), None);
}

/// Starts a streaming call. Returns the client's stream and the agent's request.
fn start_stream(
    client: &Client,
    agent: &mut Agent,
    id: &str,
) -> (harness::sse::Sse, harness::peers::a2a::AgentRequest) {
    let sse = client.stream("SendStreamingMessage", &text_message(id, "go"), &[]);
    assert_eq!(sse.header("content-type"), Some("text/event-stream"));
    let delivery = agent.next_request();
    (sse, delivery)
}

fn send_chunk(agent: &mut Agent, delivery: &harness::peers::a2a::AgentRequest, n: u32) {
    agent.reply(delivery, &json!(format!("{n} ")), &json!({"datacontenttype": "text/plain"}));
}

fn artifact_text(event: &harness::sse::Event) -> String {
    event.json()["result"]["artifactUpdate"]["artifact"]["parts"][0]["text"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn subscribers_receive_events_in_order_and_can_resume() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "writer");
    let client = Client::new(&gateway, "/a2a/agents/writer");
    let (mut first, delivery) = start_stream(&client, &mut agent, "1");
    send_chunk(&mut agent, &delivery, 1);
    let task = first.next_event().json()["result"]["task"].clone();
    let received = first.next_event();
    assert_eq!(artifact_text(&received), "1 ");
    // A disconnect does not end the task.
    drop(first);
    let id = json!({"id": task["id"]});
    let mut second = client.stream("SubscribeToTask", &id, &[]);
    assert_eq!(second.next_event().json()["result"]["task"]["artifacts"][0]["parts"][0]["text"], "1 ");
    for n in 2..=4 {
        send_chunk(&mut agent, &delivery, n);
    }
    let mut third = client.stream("SubscribeToTask", &id, &[("Last-Event-ID", received.id.as_str())]);
    for n in 2..=4 {
        assert_eq!(
            (artifact_text(&second.next_event()), artifact_text(&third.next_event())),
            (format!("{n} "), format!("{n} "))
        );
    }
    agent.reply(&delivery, &json!(""), &json!({"datacontenttype": "text/plain", "a2adone": "true"}));
    for sse in [&mut second, &mut third] {
        let last = std::iter::repeat_with(|| sse.next_event().json())
            .find(|e| e["result"].get("statusUpdate").is_some());
        assert_eq!(state(&last.expect("a final event")["result"]["statusUpdate"]), "TASK_STATE_COMPLETED");
        assert_eq!(sse.try_next().expect("a readable stream"), None);
    }
    assert_eq!(client.fails("SubscribeToTask", &id), UNSUPPORTED_OPERATION);
    assert_eq!(state(&client.call("GetTask", &id)), "TASK_STATE_COMPLETED");
}

#[test]
fn stream_resumes_without_gaps_after_a_kill() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "writer");
    let client = Client::new(&gateway, "/a2a/agents/writer");
    let (mut sse, delivery) = start_stream(&client, &mut agent, "1");
    for n in 1..=5 {
        send_chunk(&mut agent, &delivery, n);
    }
    let task = sse.next_event().json()["result"]["task"].clone();
    let received = (1..=2).map(|_| sse.next_event()).last().expect("second event");
    assert_eq!(artifact_text(&received), "2 ");
    let gateway = gateway.kill_and_restart();
    let mut agent = Agent::listen(&gateway, "a2a/agents/writer/requests");
    let client = Client::new(&gateway, "/a2a/agents/writer");
    let mut sse = client.stream(
        "SubscribeToTask",
        &json!({"id": task["id"]}),
        &[("Last-Event-ID", received.id.as_str())],
    );
    // The request is redelivered, because the agent had not acknowledged it.
    let repeated = agent.next_request();
    assert_eq!(repeated.event["emcorrelationid"], delivery.event["emcorrelationid"]);
    send_chunk(&mut agent, &repeated, 6);
    let texts: Vec<String> = (3..=6).map(|_| artifact_text(&sse.next_event())).collect();
    assert_eq!(texts, ["3 ", "4 ", "5 ", "6 "]);
}

#[test]
fn task_continues_with_client_input_after_a_restart() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "travel");
    let client = Client::new(&gateway, "/a2a/agents/travel");
    let pending = spawn_call(move || client.call("SendMessage", &text_message("1", "book")));
    let delivery = agent.next_request();
    agent.respond(
        &delivery,
        &json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_INPUT_REQUIRED"}}}),
    );
    assert_eq!(state(&pending.join().expect("client thread panicked")["task"]), "TASK_STATE_INPUT_REQUIRED");
    let gateway = gateway.kill_and_restart();
    let mut agent = Agent::listen(&gateway, "a2a/agents/travel/requests");
    let client = Client::new(&gateway, "/a2a/agents/travel");
    assert_eq!(state(&client.call("GetTask", &json!({"id": "t"}))), "TASK_STATE_INPUT_REQUIRED");
    let mut next = text_message("2", "to Rome");
    next["message"]["taskId"] = json!("t");
    let caller = Client::new(&gateway, "/a2a/agents/travel");
    let pending = spawn_call(move || caller.call("SendMessage", &next));
    let delivery = std::iter::repeat_with(|| agent.next_request())
        .find(|delivery| delivery.event["a2amessageid"] == "2")
        .expect("the follow-up request");
    agent.respond(
        &delivery,
        &json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}}}),
    );
    assert_eq!(state(&pending.join().expect("client thread panicked")["task"]), "TASK_STATE_COMPLETED");
    let history = client.call("GetTask", &json!({"id": "t"}))["history"].clone();
    let ids: Vec<_> = history.as_array().expect("a history").iter().map(|m| m["messageId"].clone()).collect();
    assert_eq!(ids, ["1", "2"]);
    let truncated = client.call("GetTask", &json!({"id": "t", "historyLength": 1}));
    assert_eq!(truncated["history"][0]["messageId"], "2");
}

#[test]
fn late_repeated_and_forged_replies_change_nothing() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let mut other_agent = Agent::attach(&gateway, "b");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let (mut sse, delivery) = start_stream(&client, &mut agent, "1");
    let ids = json!({"taskId": delivery.event["a2ataskid"], "contextId": delivery.event["a2acontextid"]});
    let with_sequence = |n: u32| json!({"a2aseq": n.to_string()});
    agent.reply(&delivery, &status_update("TASK_STATE_WORKING", &ids), &with_sequence(1));
    agent.reply(&delivery, &status_update("TASK_STATE_WORKING", &ids), &with_sequence(1));
    // Another agent does not know the correlation ID, and the right one cannot use it for another task.
    other_agent.reply(
        &delivery,
        &status_update("TASK_STATE_FAILED", &ids),
        &json!({"emcorrelationid": "guess"}),
    );
    agent.reply(&delivery, &status_update("TASK_STATE_FAILED", &json!({"taskId": "other"})), &json!({}));
    let done = json!({"taskId": ids["taskId"], "contextId": ids["contextId"], "text": "done"});
    agent.reply(&delivery, &status_update("TASK_STATE_COMPLETED", &done), &with_sequence(2));
    agent.reply(&delivery, &status_update("TASK_STATE_FAILED", &ids), &with_sequence(3));
    let states: Vec<String> = std::iter::from_fn(|| sse.try_next().expect("a readable stream"))
        .skip(1)
        .map(|event| state(&event.json()["result"]["statusUpdate"]).to_owned())
        .collect();
    assert_eq!(states, ["TASK_STATE_WORKING", "TASK_STATE_COMPLETED"]);
    harness::wait_until("the last reply to be counted", || {
        (gateway.metric("framegate_a2a_late_replies_total") >= 2.0).then_some(())
    });
    let task = client.call("GetTask", &json!({"id": ids["taskId"]}));
    assert_eq!(
        (state(&task), &task["status"]["message"]["parts"][0]["text"]),
        ("TASK_STATE_COMPLETED", &json!("done"))
    );
}

#[test]
fn timed_out_call_returns_a_task_that_completes_later() {
    let gateway = Gateway::start_with(Options::default().config("[protocols.a2a]\nwait_s = 1\n"));
    let mut agent = Agent::attach(&gateway, "slow");
    let client = Client::new(&gateway, "/a2a/agents/slow");
    let task = client.call("SendMessage", &text_message("1", "hi"))["task"].clone();
    assert_eq!(state(&task), "TASK_STATE_SUBMITTED");
    let delivery = agent.next_request();
    agent.respond(
        &delivery,
        &json!({"task": {"id": "own", "contextId": "own", "status": {"state": "TASK_STATE_COMPLETED"}}}),
    );
    // Repeating the message returns the same task.
    let repeated = client.call("SendMessage", &text_message("1", "hi"));
    assert_eq!((&repeated["task"]["id"], state(&repeated["task"])), (&task["id"], "TASK_STATE_COMPLETED"));
    let fetched = client.call("GetTask", &json!({"id": task["id"]}));
    assert_eq!((&fetched["contextId"], state(&fetched)), (&task["contextId"], "TASK_STATE_COMPLETED"));
}

#[test]
fn task_fails_when_its_agent_goes_silent() {
    let gateway = Gateway::start_with(Options::default().config("[protocols.a2a]\nsilence_s = 1\n"));
    let mut agent = Agent::attach(&gateway, "crash");
    let client = Client::new(&gateway, "/a2a/agents/crash");
    let (mut sse, delivery) = start_stream(&client, &mut agent, "1");
    send_chunk(&mut agent, &delivery, 1);
    drop(agent);
    let last = std::iter::from_fn(|| sse.try_next().expect("a readable stream"))
        .last()
        .expect("a final event")
        .json();
    assert_eq!(state(&last["result"]["statusUpdate"]), "TASK_STATE_FAILED");
}

#[test]
fn cancel_works_with_or_without_a_live_agent() {
    let gateway = Gateway::start();
    let mut agent = Agent::attach(&gateway, "a");
    let client = Client::new(&gateway, "/a2a/agents/a");
    let (mut sse, delivery) = start_stream(&client, &mut agent, "1");
    send_chunk(&mut agent, &delivery, 1);
    let task = sse.next_event().json()["result"]["task"].clone();
    let id = json!({"id": task["id"]});
    let caller = Client::new(&gateway, "/a2a/agents/a");
    let params = json!({"id": task["id"], "metadata": {"reasons": ["late"]}});
    let pending = spawn_call(move || caller.call("CancelTask", &params));
    let cancel = agent.next_request();
    assert_eq!(cancel.request["params"]["metadata"], json!({"reasons": ["late"]}));
    assert_eq!(
        (&cancel.request["method"], &cancel.request["params"]["id"]),
        (&json!("CancelTask"), &task["id"])
    );
    agent.respond(
        &cancel,
        &json!({
            "id": task["id"],
            "contextId": task["contextId"],
            "status": {"state": "TASK_STATE_CANCELED"},
        }),
    );
    assert_eq!(state(&pending.join().expect("client thread panicked")), "TASK_STATE_CANCELED");
    assert_eq!(client.fails("CancelTask", &id), TASK_NOT_CANCELABLE);
    // This time no agent is connected.
    let (sse, delivery) = start_stream(&client, &mut agent, "2");
    agent.ack(&delivery);
    drop((sse, agent));
    let id = json!({"id": delivery.event["a2ataskid"]});
    assert_eq!(state(&client.call("CancelTask", &id)), "TASK_STATE_CANCELED");
}

#[test]
fn task_pages_are_visible_only_to_their_owner() {
    let user = |name: &str, password: &str| {
        let permissions = r#"permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]"#;
        format!("[[auth.users]]\nname = \"{name}\"\npassword = \"{password}\"\n{permissions}\n")
    };
    let config = user("ann", "a") + &user("bob", "b");
    let gateway =
        Gateway::start_with(Options::default().config("[auth]\nallow_anonymous = true\n").config(&config));
    let mut agent = Agent::attach(&gateway, "a");
    let client = |user: &str| {
        let mut client = Client::new(&gateway, "/a2a/agents/a");
        client.headers = vec![("Authorization".to_owned(), format!("Basic {user}"))];
        client
    };
    let ann = client("YW5uOmE=");
    let bob = client("Ym9iOmI=");
    for n in 0..5 {
        let (mut sse, delivery) = start_stream(&ann, &mut agent, &n.to_string());
        agent.respond(&delivery, &json!({
            "task": {"id": format!("t{n}"), "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}},
        }));
        sse.next_event();
    }
    let mut token = json!("");
    let mut received = Vec::new();
    loop {
        let page = ann.call("ListTasks", &json!({"pageSize": 2, "pageToken": token}));
        assert_eq!((&page["totalSize"], page["tasks"][0].get("artifacts")), (&json!(5), None));
        received.extend(page["tasks"].as_array().expect("tasks").iter().map(|task| task["id"].clone()));
        token = page["nextPageToken"].clone();
        if token == "" {
            break;
        }
    }
    assert_eq!(received, ["t4", "t3", "t2", "t1", "t0"]);
    assert_eq!(bob.call("ListTasks", &json!({}))["totalSize"], 0);
    assert_eq!(bob.fails("GetTask", &json!({"id": "t0"})), TASK_NOT_FOUND);
    assert_eq!(bob.fails("CancelTask", &json!({"id": "t0"})), TASK_NOT_FOUND);
    assert!(client("eDp5").post("{}").contains("credentials"));
}
