//! A caller cannot make an agent load another user's task or context.

use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options};
use serde_json::{Value, json};

/// Starts an agent that puts its nth request into the task `tN` and the context `cN`, and answers the text `chat`
/// with a message and `fail` with an error. `ann` and `bob` may only call it.
fn start() -> (Gateway, Receiver) {
    let mut config = "[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']\n".to_owned();
    for (name, rest) in [("root", ".*"), ("ann", ""), ("bob", "")] {
        config.extend([
            format!("[[auth.tokens]]\nname = '{name}'\ntoken = '{name}'\n"),
            format!("permissions = [{{ configure = '{rest}', write = '.*', read = '{rest}' }}]\n"),
        ]);
    }
    let mut count = 0;
    let agent = Receiver::with_all(move |request| {
        count += 1;
        let id = format!("t{count}");
        let context = format!("c{count}");
        let text = request.json()["params"]["message"]["parts"][0]["text"].take();
        let result = if text == "chat" {
            json!({"message": {"messageId": id, "contextId": context, "role": "ROLE_AGENT", "parts": []}})
        } else {
            json!({"task": {"id": id, "contextId": context, "status": {"state": "TASK_STATE_COMPLETED"}}})
        };
        let error = json!({"code": -32603, "message": format!("failure {count}")});
        let (member, value) = if text == "fail" { ("error", error) } else { ("result", result) };
        let body = json!({"jsonrpc": "2.0", "id": 1, member: value}).to_string();
        Reaction::Respond(200, "Content-Type: application/json\r\n".to_owned(), body.into_bytes())
    });
    let gateway = Gateway::start_with(Options::default().config(&config));
    gateway
        .http()
        .token("root")
        .send_text("PUT /a2a/agents/a/card", &json!({"url": agent.url()}).to_string());
    (gateway, agent)
}

/// Sends a text, which is also the message's id, with additional members.
fn send(gateway: &Gateway, user: &str, text: &str, mut message: Value) -> Value {
    message["messageId"] = text.into();
    message["role"] = "ROLE_USER".into();
    message["parts"] = json!([{"text": text}]);
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}});
    gateway.http().token(user).send_text("POST /a2a/agents/a", &call.to_string()).json()
}

#[test]
fn an_agent_gets_only_references_to_the_callers_own_tasks() {
    let (gateway, agent) = start();
    for user in ["ann", "bob"] {
        send(&gateway, user, "first", json!({}));
        drop(agent.post());
    }
    for (user, name, expected) in [
        ("ann", "referenceTaskIds", json!(["t1"])),
        ("bob", "reference_task_ids", json!(["t2"])),
        ("root", "referenceTaskIds", json!(["expired"])),
    ] {
        send(&gateway, user, "second", json!({name: ["t1", "t2", "expired"]}));
        let message = agent.post().json()["params"]["message"].take();
        assert_eq!(message["referenceTaskIds"], expected, "{user}: {message}");
    }
}

#[test]
fn another_users_context_is_refused_also_after_a_restart() {
    let (gateway, _agent) = start();
    assert_eq!(send(&gateway, "ann", "task", json!({}))["result"]["task"]["contextId"], "c1");
    assert_eq!(send(&gateway, "ann", "chat", json!({}))["result"]["message"]["contextId"], "c2");
    let assert_refused = |gateway: &Gateway| {
        for context in ["c1", "c2"] {
            let response = send(gateway, "bob", context, json!({"contextId": context}));
            assert!(response["error"].to_string().contains("belongs to another user"), "{response}");
        }
    };
    assert_refused(&gateway);
    let gateway = gateway.restart();
    assert_refused(&gateway);
    for (user, context) in [("ann", "c1"), ("ann", "c2"), ("bob", "new")] {
        let response = send(&gateway, user, context, json!({"contextId": context}));
        assert!(response["result"].is_object(), "{response}");
    }
}

#[test]
fn a_context_is_reserved_although_the_agent_answered_with_an_error() {
    let (gateway, _agent) = start();
    // The retry reaches the agent too.
    for expected in ["failure 1", "failure 2"] {
        assert_eq!(send(&gateway, "ann", "fail", json!({"contextId": "own"}))["error"]["message"], expected);
    }
    let assert_reserved = |gateway: &Gateway| {
        let response = send(gateway, "bob", "task", json!({"contextId": "own"}));
        assert!(response["error"].to_string().contains("belongs to another user"), "{response}");
        assert_eq!(gateway.http().token("ann").fetch("/a2a/agents/a/tasks").json()["tasks"], json!([]));
    };
    assert_reserved(&gateway);
    let gateway = gateway.restart();
    assert_reserved(&gateway);
    assert!(send(&gateway, "ann", "task", json!({"contextId": "own"}))["result"].is_object());
}

#[test]
fn other_spellings_of_checked_members_are_refused() {
    let (gateway, _agent) = start();
    for name in ["TaskId", "taskid", "_taskId", "ta\u{17f}\u{212a}Id", "CONTEXTID", "ReferenceTaskIds"] {
        let response = send(&gateway, "bob", "text", json!({name: "t1"}));
        assert!(response["error"].to_string().contains("must be spelled"), "{name}: {response}");
    }
    // In 0.3, the gateway does not read snake case, but some agents do.
    let message = json!({"messageId": "m", "role": "user", "parts": [{"text": "x"}], "task_id": "t1"});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "message/send", "params": {"message": message}});
    let response = gateway.http().token("bob").send_text("POST /a2a/agents/a", &call.to_string()).json();
    assert!(response["error"].to_string().contains("task_id must be spelled taskId"), "{response}");
}

#[test]
fn an_agent_gets_only_the_checked_one_of_repeated_members() {
    let (gateway, agent) = start();
    for (id, [call, params, message]) in [
        [r#""Method":"unchecked","#, "", ""],
        [r#""PARAMS":{"id":"unchecked"},"#, "", ""],
        ["", r#""message":{"taskId":"unchecked"},"#, ""],
        ["", "", r#""taskId":"unchecked","taskId":"","#],
        ["", "", r#""context_id":"unchecked","contextId":"","#],
    ]
    .into_iter()
    .enumerate()
    {
        let message =
            format!(r#"{{{message}"messageId":"{id}","role":"ROLE_USER","parts":[{{"text":"x"}}]}}"#);
        let body = format!(
            r#"{{"jsonrpc":"2.0","id":1,"method":"SendMessage",{call}"params":{{{params}"message":{message}}}}}"#
        );
        let response = gateway.http().token("bob").send_text("POST /a2a/agents/a", &body).json();
        assert!(response["result"].is_object(), "{response}");
        let posted = String::from_utf8_lossy(&agent.post().body).into_owned();
        assert!(!posted.contains("unchecked"), "{posted}");
    }
}
