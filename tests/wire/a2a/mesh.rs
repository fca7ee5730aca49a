//! The older and the newer revision of EventMesh's REST API for agents, on the `http` listener and on the
//! dedicated `eventmesh-a2a` listener.

use harness::http::{self};
use harness::peers::a2a::Agent;
use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::{Value, json};

/// Starts a gateway with the `eventmesh-a2a` listener.
fn start() -> Gateway {
    let args = ["--listen", "eventmesh-a2a=127.0.0.1:0"].map(str::to_owned).to_vec();
    Gateway::start_with(Options { args, ..Options::default() })
}

fn reply_with_text(agent: &mut Agent, text: &str) {
    let delivery = agent.next_request();
    agent.reply(&delivery, &json!(text), &json!({"datacontenttype": "text/plain"}));
    agent.ack(&delivery);
}

#[test]
fn newer_revision_submits_streams_and_lists_tasks() {
    let gateway = start();
    for address in [gateway.address("http"), gateway.address("eventmesh-a2a")] {
        let mut agent = Agent::attach(&gateway, "echo");
        assert_eq!(http::Client::new(&address).fetch("/a2a/health").json()["status"], "ok");
        let submission =
            json!({"targetAgent": "echo", "message": "hi", "contextId": "c", "parentTaskId": "p"});
        let accepted = http::Client::new(&address).send("POST /a2a/tasks", &submission);
        assert_eq!((accepted.status, &accepted.json()["state"]), (202, &json!("SUBMITTED")));
        let id = accepted.json()["taskId"].as_str().expect("an id").to_owned();
        let path = format!("/a2a/tasks/{id}");
        let mut sse = Sse::request(&address, "GET", &format!("{path}/stream"), &[], b"");
        assert_eq!(sse.next_event().json()["state"], "SUBMITTED");
        reply_with_text(&mut agent, "hello");
        let last = sse.next_event().json();
        assert_eq!((&last["state"], &last["data"]), (&json!("completed"), &json!("hello")));
        assert_eq!(sse.try_next().expect("a readable stream"), None);

        let task = http::Client::new(&address).fetch(&path).json();
        assert_eq!(task, http::Client::new(&address).fetch(&format!("{path}/wait")).json());
        for (name, value) in [
            ("taskId", id.as_str()),
            ("state", "COMPLETED"),
            ("targetAgent", "echo"),
            ("output", "hello"),
            ("contextId", "c"),
            ("parentTaskId", "p"),
        ] {
            assert_eq!(task[name], value, "{name}");
        }
        let mut sse = Sse::request(&address, "GET", &format!("{path}/stream"), &[], b"");
        assert_eq!(
            (&sse.next_event().json()["state"], sse.next_event().name.as_str()),
            (&json!("COMPLETED"), "end")
        );
        let page = http::Client::new(&address).fetch("/a2a/tasks?state=COMPLETED&limit=1").json();
        assert_eq!((&page["tasks"][0]["taskId"], &page["totalListed"]), (&json!(id), &json!(1)));
        for (id, method, status, code) in [
            (id.as_str(), "DELETE", 404, "not_cancellable"),
            ("none", "DELETE", 404, "not_cancellable"),
            ("none", "GET", 404, "not_found"),
        ] {
            let refused =
                http::Client::new(&address).send(&format!("{method} /a2a/tasks/{id}"), &Value::Null);
            assert_eq!((refused.status, &refused.json()["error"]), (status, &json!(code)), "{method} {id}");
        }
    }
    // Both listeners share the same tasks.
    assert_eq!(gateway.http().fetch("/a2a/tasks").json()["total"], 2);
}

#[test]
fn synchronous_calls_work_in_both_revisions() {
    let gateway = start();
    let address = gateway.address("eventmesh-a2a");
    let mut agent = Agent::attach(&gateway, "echo");
    for (path, sync) in [("/a2a/tasks", json!(true)), ("/a2a/tasks?mode=sync", Value::Null)] {
        let target = address.clone();
        let submission = json!({"targetAgent": "echo", "message": "hi", "sync": sync});
        let pending =
            std::thread::spawn(move || http::Client::new(&target).send(&format!("POST {path}"), &submission));
        reply_with_text(&mut agent, "hello");
        let response = pending.join().expect("client thread panicked");
        assert_eq!((response.status, &response.json()["state"]), (200, &json!("COMPLETED")), "{path}");
        assert_eq!(response.json()["data"], "hello");
    }
    // A failed task has an error instead of data.
    let target = address.clone();
    let submission = json!({"targetAgent": "echo", "message": "hi", "sync": true});
    let pending =
        std::thread::spawn(move || http::Client::new(&target).send("POST /a2a/tasks", &submission).json());
    let delivery = agent.next_request();
    let failed = json!({
        "state": "TASK_STATE_FAILED",
        "message": {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "no"}]},
    });
    agent.respond(&delivery, &json!({"statusUpdate": {"status": failed}}));
    let response = pending.join().expect("client thread panicked");
    assert_eq!(
        (&response["state"], &response["errorMessage"], &response["error"]),
        (&json!("FAILED"), &json!("no"), &json!("no"))
    );
    assert_eq!(response.get("data"), None);

    let submission = json!({"targetAgent": "echo", "message": "hi"});
    let accepted = http::Client::new(&address).send("POST /a2a/tasks?mode=async", &submission).json();
    assert_eq!(accepted["status"], "accepted");
    let path = format!("/a2a/tasks/{}", accepted["taskId"].as_str().expect("an id"));
    let timed_out = http::Client::new(&address).fetch(&format!("{path}/wait?timeout=1"));
    assert_eq!((timed_out.status, &timed_out.json()["state"]), (200, &json!("SUBMITTED")));
    drop(agent);
    let cancelled = http::Client::new(&address).send(&format!("DELETE {path}"), &Value::Null);
    assert_eq!((cancelled.status, &cancelled.json()["state"]), (200, &json!("CANCELLED")));
    for submission in [
        json!({"targetAgent": "none", "message": "x"}),
        json!({"message": "x"}),
        json!({"targetAgent": "echo"}),
    ] {
        let refused = http::Client::new(&address).send("POST /a2a/tasks", &submission);
        assert_eq!((refused.status, &refused.json()["error"]), (400, &json!("bad_request")), "{submission}");
    }
}

/// Follows EventMesh's Java client, which addresses cards by identity and agents by card name, and expects
/// numeric times and a bare list of agents.
#[test]
fn older_revision_registers_agents_by_identity() {
    let gateway = start();
    let address = gateway.address("eventmesh-a2a");
    // The URL on the card is never called.
    let interface =
        json!({"url": "http://localhost:0/a2a", "protocolBinding": "JSONRPC", "protocolVersion": "0.3"});
    let card = json!({"name": "weather-agent", "version": "1.0.0", "supportedInterfaces": [interface]});
    let path = "/a2a/cards/card/org.a/unit/weather";
    assert_eq!(http::Client::new(&address).send(&format!("POST {path}"), &card).status, 204);
    let entry = http::Client::new(&address).fetch(path).json();
    assert_eq!(
        (&entry["id"], &entry["name"], &entry["status"]),
        (&json!("org.a/unit/weather"), &json!("weather-agent"), &json!("online"))
    );
    assert_eq!(entry["card"], card);
    for (query, count) in [("", 1), ("?org_id=org.a&unit_id=%2B&agent_id=weather", 1), ("?org_id=org", 0)] {
        let cards = http::Client::new(&address).fetch(&format!("/a2a/cards/list{query}")).json();
        assert_eq!(cards.as_array().expect("a list").len(), count, "{query}");
    }
    assert_eq!(http::Client::new(&address).fetch("/a2a/agents").json()[0]["name"], "weather-agent");
    assert_eq!(gateway.http().fetch("/a2a/agents").json()["agents"][0]["name"], "org.a~unit~weather");

    let heartbeat = |id: &str| {
        http::Client::new(&address)
            .send("POST /a2a/heartbeat", &json!({"orgId": "org.a", "unitId": "unit", "agentId": id}))
    };
    assert_eq!(
        (heartbeat("weather").json()["ok"].take(), heartbeat("none").json()["ok"].take()),
        (json!(true), json!(false))
    );

    let mut agent = Agent::listen(&gateway, "a2a/agents/org.a~unit~weather/requests");
    let target = address.clone();
    let submission = json!({"targetAgent": "weather-agent", "message": "Beijing"});
    let pending = std::thread::spawn(move || {
        http::Client::new(&target).send("POST /a2a/tasks?mode=sync", &submission).json()
    });
    reply_with_text(&mut agent, "sunny");
    let response = pending.join().expect("client thread panicked");
    assert_eq!(response["data"], "sunny");
    let task = http::Client::new(&address)
        .fetch(&format!("/a2a/tasks/{}", response["taskId"].as_str().expect("an id")))
        .json();
    assert!(task["result"] == "sunny" && task["createdAt"].is_u64() && task["updatedAt"].is_u64(), "{task}");

    assert_eq!(http::Client::new(&address).send(&format!("DELETE {path}"), &Value::Null).status, 204);
    for method in ["GET", "DELETE"] {
        assert_eq!(
            http::Client::new(&address).send(&format!("{method} {path}"), &Value::Null).status,
            404,
            "{method}"
        );
    }
    assert_eq!(http::Client::new(&address).send("POST /a2a/cards/card/org/unit", &card).status, 400);
}

#[test]
fn eventmesh_listener_serves_jsonrpc_at_its_root() {
    let gateway = start();
    let mut agent = Agent::attach(&gateway, "echo");
    let address = gateway.address("eventmesh-a2a");
    let pending = std::thread::spawn(move || {
        let message = json!({"message": {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hi"}]}});
        let request = json!({"jsonrpc": "2.0", "id": 7, "method": "SendMessage", "params": message});
        http::Client::new(&address).send("POST /", &request).json()
    });
    reply_with_text(&mut agent, "hello");
    let response = pending.join().expect("client thread panicked");
    assert_eq!(
        (&response["id"], &response["result"]["message"]["parts"][0]["text"]),
        (&json!(7), &json!("hello"))
    );
}
