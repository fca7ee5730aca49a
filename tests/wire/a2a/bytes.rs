//! Byte-exact A2A responses: results, events, request IDs, and error codes.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::peers::a2a::{Agent, Client, text_message};
use harness::peers::amqp::{Amqp, args};
use serde_json::{Value, json};

/// Request IDs, most of which parsing and serializing would change.
const IDS: [&str; 6] = ["1", r#""a\u0062""#, "null", "123456789012345678901234567890", "-1.50", "\"\""];

/// An agent that sends its replies byte for byte.
struct RawAgent {
    client: Amqp,
    tag: u64,
    correlation: String,
}

impl RawAgent {
    fn attach(gateway: &Gateway, name: &str) -> Self {
        drop(Agent::attach(gateway, name));
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.consume(&format!("a2a/agents/{name}/requests"), "t", 0);
        Self { client, tag: 0, correlation: String::new() }
    }

    fn next_request(&mut self) -> String {
        let (tag, _, content) = self.client.delivery();
        self.tag = tag;
        self.correlation = content.text(property::CORRELATION_ID).expect("a correlation id");
        String::from_utf8(content.body).expect("valid JSON")
    }

    fn reply(&mut self, result: &str) {
        let properties = args()
            .short(property::CONTENT_TYPE | property::DELIVERY_MODE | property::CORRELATION_ID)
            .text("application/json")
            .octet(MODE_PERSISTENT)
            .text(&self.correlation)
            .0;
        let body = format!(r#"{{"jsonrpc": "2.0", "id": 0, "result": {result}}}"#);
        self.client.publish(1, "", "framegate.reply.a2a", 0, &properties, body.as_bytes());
    }

    fn ack(&mut self) {
        self.client.ack(self.tag, false);
    }
}

/// Builds the parameters of a send. A method name with a slash selects A2A 0.3, and any other 1.0.
fn message(method: &str, number: usize) -> Value {
    let (role, part) = match method.contains('/') {
        true => ("user", json!({"kind": "text", "text": "hi"})),
        false => ("ROLE_USER", json!({"text": "hi"})),
    };
    json!({"message": {"messageId": format!("{method} {number}"), "role": role, "parts": [part]}})
}

/// Whitespace, numbers and escapes that parsing and serializing would change.
const UNUSUAL_JSON: &str = r#""metadata" : { "n":1.0e3 , "big":12345678901234567890123, "s":"\u00e9\/" }"#;

#[test]
fn same_version_result_is_passed_through_with_the_clients_id() {
    let gateway = Gateway::start();
    let mut agent = RawAgent::attach(&gateway, "a");
    for (n, id) in IDS.into_iter().enumerate() {
        for (method, result) in [
            (
                "SendMessage",
                format!(
                    r#"{{"task" : {{"id":"n{n}","contextId":"c",  "status":{{"state":"TASK_STATE_COMPLETED"}},{UNUSUAL_JSON}}}}}"#
                ),
            ),
            (
                "message/send",
                format!(
                    r#"{{"kind":"task", "id":"o{n}","contextId":"c","status" : {{"state":"completed"}},{UNUSUAL_JSON}}}"#
                ),
            ),
        ] {
            let client = Client::new(&gateway, "/a2a/agents/a");
            let params =
                json!({"message": message(method, n)["message"], "configuration": {"blocking": true}});
            let body = format!(r#"{{ "id":{id}, "jsonrpc":"2.0","method":"{method}", "params":{params} }}"#);
            let sent = body.clone();
            let pending = std::thread::spawn(move || client.post(&sent));
            assert_eq!(agent.next_request(), body, "the agent gets the client's bytes");
            agent.reply(&result);
            agent.ack();
            let response = pending.join().expect("client thread panicked");
            assert_eq!(response, format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{result}}}"#));
        }
        let body = format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"GetTask","params":{{"id":"none"}}}}"#);
        let refused = Client::new(&gateway, "/a2a/agents/a").post(&body);
        assert!(refused.starts_with(&format!(r#"{{"jsonrpc":"2.0","id":{id},"error":"#)), "{refused}");
    }
}

#[test]
fn same_version_events_are_passed_through_with_the_clients_id() {
    let gateway = Gateway::start();
    let mut agent = RawAgent::attach(&gateway, "a");
    for (n, id) in IDS.into_iter().enumerate() {
        for (method, events) in [
            (
                "SendStreamingMessage",
                [
                    format!(
                        r#"{{"task":{{"id":"n{n}", "contextId":"c","status":{{"state":"TASK_STATE_WORKING"}},{UNUSUAL_JSON}}}}}"#
                    ),
                    format!(
                        r#"{{"artifactUpdate":{{"taskId":"n{n}","contextId":"c", "artifact":{{"artifactId":"x","parts":[{{"text":"\u0041"}}],{UNUSUAL_JSON}}}}}}}"#
                    ),
                    format!(
                        r#"{{"statusUpdate" :{{"taskId":"n{n}","contextId":"c","status":{{"state":"TASK_STATE_COMPLETED"}},{UNUSUAL_JSON}}}}}"#
                    ),
                ],
            ),
            (
                "message/stream",
                [
                    format!(
                        r#"{{"kind":"task","id":"o{n}", "contextId":"c","status":{{"state":"working"}},{UNUSUAL_JSON}}}"#
                    ),
                    format!(
                        r#"{{"kind":"artifact-update","taskId":"o{n}","contextId":"c","artifact":{{"artifactId":"x","parts":[{{"kind":"text","text":"\u0041"}}],{UNUSUAL_JSON}}}}}"#
                    ),
                    format!(
                        r#"{{"kind":"status-update","taskId":"o{n}","contextId":"c", "status":{{"state":"completed"}},"final":true,{UNUSUAL_JSON}}}"#
                    ),
                ],
            ),
        ] {
            let body = format!(
                r#"{{"jsonrpc":"2.0","id":{id},"method":"{method}","params":{}}}"#,
                message(method, n)
            );
            let address = gateway.address("http");
            let mut sse = harness::sse::Sse::request(&address, "POST", "/a2a/agents/a", &[], body.as_bytes());
            agent.next_request();
            for event in &events {
                agent.reply(event);
                assert_eq!(
                    sse.next_event().data,
                    format!(r#"{{"jsonrpc":"2.0","id":{id},"result":{event}}}"#)
                );
            }
            agent.ack();
            assert_eq!(sse.try_next().expect("a readable stream"), None);
        }
    }
}

#[test]
fn each_error_has_its_code_and_its_reason() {
    let gateway = Gateway::start();
    let extension = json!({"uri": "https://a.example/e", "required": true});
    let card = json!({"name": "strict", "capabilities": {"extensions": [extension]}});
    let _strict = Agent::attach_as(&gateway, "strict", &card);
    let mut agent = Agent::attach(&gateway, "a");
    let round_trip = |agent: &mut Agent, id: &str, result: &Value| {
        let client = Client::new(&gateway, "/a2a/agents/a");
        let params = text_message(id, "hi");
        let pending = std::thread::spawn(move || client.response("SendMessage", &params));
        let delivery = agent.next_request();
        agent.respond(&delivery, result);
        pending.join().expect("client thread panicked")
    };
    let completed =
        json!({"task": {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}}});
    assert_eq!(round_trip(&mut agent, "1", &completed)["result"], completed);
    let invalid = round_trip(&mut agent, "2", &json!(7));

    let post = |path: &str, headers: &[(&str, &str)], body: &str| {
        gateway.http().headers(headers).send_bytes(&format!("POST {path}"), body.as_bytes()).json()
    };
    let call = |method: &str, params: &Value| {
        post(
            "/a2a/agents/a",
            &[],
            &json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string(),
        )
    };
    let id = json!({"id": "t"});
    let mut follow_up = text_message("3", "more");
    follow_up["message"]["taskId"] = json!("t");
    let send_request =
        json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": text_message("4", "hi")})
            .to_string();
    for (error, code, reason) in [
        (post("/a2a/agents/a", &[], "{"), -32700, "PARSE_ERROR"),
        (post("/a2a/agents/a", &[], "[]"), -32600, "INVALID_REQUEST"),
        (call("tasks/send", &json!({})), -32601, "METHOD_NOT_FOUND"),
        (call("GetTask", &json!({"id": "none"})), -32001, "TASK_NOT_FOUND"),
        (call("CancelTask", &id), -32002, "TASK_NOT_CANCELABLE"),
        (call("SubscribeToTask", &id), -32004, "UNSUPPORTED_OPERATION"),
        (call("SendMessage", &follow_up), -32004, "UNSUPPORTED_OPERATION"),
        (
            post("/a2a/agents/a", &[("Content-Type", "text/plain")], "hi"),
            -32005,
            "CONTENT_TYPE_NOT_SUPPORTED",
        ),
        (invalid, -32006, "INVALID_AGENT_RESPONSE"),
        (call("GetExtendedAgentCard", &json!({})), -32007, "EXTENDED_AGENT_CARD_NOT_CONFIGURED"),
        (post("/a2a/agents/strict", &[], &send_request), -32008, "EXTENSION_SUPPORT_REQUIRED"),
        (post("/a2a/agents/a", &[("A2A-Version", "9.9")], &send_request), -32009, "VERSION_NOT_SUPPORTED"),
        (post("/a2a/agents/none", &[], &send_request), -32603, "AGENT_NOT_FOUND"),
    ] {
        let info = &error["error"]["data"][0];
        assert_eq!((&error["error"]["code"], &info["reason"]), (&json!(code), &json!(reason)), "{error}");
        assert_eq!(info["@type"], "type.googleapis.com/google.rpc.ErrorInfo");
        assert_eq!(info["domain"], "a2a-protocol.org");
    }
    let missing_field = call("SendMessage", &json!({}));
    assert_eq!(missing_field["error"]["code"], -32602);
    assert_eq!(missing_field["error"]["data"][0]["fieldViolations"][0]["field"], "message");
}
