//! Agents on other protocols, whose output is streamed to A2A clients and to plain SSE clients.

use std::sync::mpsc::{Receiver, channel};

use harness::Gateway;
use harness::amqp_spec::*;
use harness::http;
use harness::messagex::MessageX;
use harness::peers::a2a::{Agent, AgentRequest, Client, text_message};
use harness::peers::amqp::{Amqp, args};
use harness::sse::Sse;
use serde_json::{Value, json};

/// An agent that handles one request at a time.
trait TestAgent: Send {
    /// Waits for a request and returns its text.
    fn next_request(&mut self) -> String;
    fn reply(&mut self, content_type: &str, content: &str);
    fn ack(&mut self);
}

fn request_text(request: &Value) -> String {
    request["params"]["message"]["parts"][0]["text"].as_str().expect("a text part").to_owned()
}

struct AmqpAgent {
    client: Amqp,
    tag: u64,
    correlation: String,
    reply_to: String,
}

impl TestAgent for AmqpAgent {
    fn next_request(&mut self) -> String {
        let (tag, _, content) = self.client.delivery();
        self.tag = tag;
        self.correlation = content.text(property::CORRELATION_ID).expect("a correlation id");
        self.reply_to = content.text(property::REPLY_TO).expect("an address");
        request_text(&serde_json::from_slice(&content.body).expect("valid JSON"))
    }

    fn reply(&mut self, content_type: &str, content: &str) {
        let properties = args()
            .short(property::CONTENT_TYPE | property::DELIVERY_MODE | property::CORRELATION_ID)
            .text(content_type)
            .octet(MODE_PERSISTENT)
            .text(&self.correlation)
            .0;
        self.client.publish(1, "", &self.reply_to, 0, &properties, content.as_bytes());
    }

    fn ack(&mut self) {
        self.client.ack(self.tag, false);
    }
}

struct MessageXAgent {
    client: MessageX,
    delivery: Value,
}

impl TestAgent for MessageXAgent {
    fn next_request(&mut self) -> String {
        self.delivery = self.client.delivery();
        request_text(&self.delivery["body"])
    }

    fn reply(&mut self, content_type: &str, content: &str) {
        let body = if content_type.contains("json") {
            serde_json::from_str(content).expect("valid JSON")
        } else {
            json!(content)
        };
        let properties = json!({"correlationId": self.delivery["properties"]["correlationId"], "contentType": content_type});
        let reply_to = &self.delivery["properties"]["replyTo"];
        self.client.ok(
            "PUBLISH",
            json!({"routingKey": reply_to, "body": body, "persistent": true, "properties": properties}),
        );
    }

    fn ack(&mut self) {
        let delivery = self.delivery.clone();
        self.client.ack(&delivery);
    }
}

struct WebSocketAgent {
    agent: Agent,
    delivery: Option<AgentRequest>,
}

impl TestAgent for WebSocketAgent {
    fn next_request(&mut self) -> String {
        let delivery = self.delivery.insert(self.agent.next_request());
        request_text(&delivery.request)
    }

    fn reply(&mut self, content_type: &str, content: &str) {
        let data = if content_type.contains("json") {
            serde_json::from_str(content).expect("valid JSON")
        } else {
            json!(content)
        };
        let delivery = self.delivery.as_ref().expect("a request");
        self.agent.reply(delivery, &data, &json!({"datacontenttype": content_type}));
    }

    fn ack(&mut self) {
        self.agent.ack(self.delivery.as_ref().expect("a request"));
    }
}

/// Consumes requests over SSE and replies with HTTP publishes.
struct HttpAgent {
    address: String,
    requests: Sse,
    event: Value,
    replies: u32,
}

impl TestAgent for HttpAgent {
    fn next_request(&mut self) -> String {
        self.event = self.requests.next_event().json();
        request_text(&self.event["data"])
    }

    fn reply(&mut self, content_type: &str, content: &str) {
        self.replies += 1;
        let id = format!("{}-{}", self.event["id"], self.replies);
        let correlation = self.event["emcorrelationid"].as_str().expect("a correlation id");
        let path = format!("/v1/topics/{}/events", self.event["replyto"].as_str().expect("an address"));
        let headers = [
            ("content-type", content_type),
            ("ce-specversion", "1.0"),
            ("ce-type", "a2a.response"),
            ("ce-source", "/agent"),
            ("ce-id", id.as_str()),
            ("ce-emcorrelationid", correlation),
        ];
        let response = http::Client::new(&self.address)
            .headers(&headers)
            .send_bytes(&format!("POST {path}"), content.as_bytes());
        assert!(response.status < 300, "{}", response.text());
    }

    fn ack(&mut self) {}
}

fn attach(gateway: &Gateway, protocol: &str) -> Box<dyn TestAgent> {
    let registered = Agent::attach(gateway, protocol);
    drop(registered);
    let queue = format!("a2a/agents/{protocol}/requests");
    match protocol {
        "amqp" => {
            let mut client = Amqp::connect(&gateway.address("amqp"));
            client.consume(&queue, "t", 0);
            Box::new(AmqpAgent { client, tag: 0, correlation: String::new(), reply_to: String::new() })
        }
        "messagex" => {
            let mut client = MessageX::connect(&gateway.address("messagex"));
            client.consume(&queue, 1);
            Box::new(MessageXAgent { client, delivery: Value::Null })
        }
        "websocket" => Box::new(WebSocketAgent { agent: Agent::listen(gateway, &queue), delivery: None }),
        _ => {
            let address = gateway.address("http");
            let requests = Sse::open(&address, &format!("queue={queue}&ack=auto"), &[]);
            Box::new(HttpAgent { address, requests, event: Value::Null, replies: 0 })
        }
    }
}

/// Echoes the request word by word, pausing after the first until a subscriber is connected.
fn serve(mut agent: Box<dyn TestAgent>, subscribed_rx: &Receiver<()>) {
    let text = agent.next_request();
    for (index, content) in text.split(' ').enumerate() {
        if index == 1 {
            subscribed_rx.recv().expect("a subscriber");
        }
        agent.reply("text/plain", content);
    }
    agent.reply("application/json", r#"{"statusUpdate":{"status":{"state":"TASK_STATE_COMPLETED"}}}"#);
    agent.ack();
}

/// Collects the text or the state of each remaining event.
fn read_updates(sse: &mut Sse, result_pointer: &str) -> Vec<String> {
    let events = std::iter::from_fn(|| sse.try_next().expect("a readable stream")).map(|event| event.json());
    let summarize = |event: Value| {
        let event = event.pointer(result_pointer).expect("a result").clone();
        let text = event["artifactUpdate"]["artifact"]["parts"][0]["text"].as_str().map(str::to_owned);
        text.or_else(|| event["statusUpdate"]["status"]["state"].as_str().map(str::to_owned))
            .unwrap_or_default()
    };
    events.map(summarize).collect()
}

#[test]
fn agent_on_any_protocol_streams_to_sse_clients() {
    let gateway = Gateway::start();
    for protocol in ["amqp", "messagex", "websocket", "http"] {
        let agent = attach(&gateway, protocol);
        let (subscribed_tx, subscribed_rx) = channel();
        let agent_thread = std::thread::spawn(move || serve(agent, &subscribed_rx));
        let client = Client::new(&gateway, &format!("/a2a/agents/{protocol}"));
        let mut sse = client.stream("SendStreamingMessage", &text_message("1", "one two three"), &[]);
        let task = sse.next_event().json()["result"]["task"]["id"].as_str().expect("a task").to_owned();
        let path = format!("/a2a/agents/{protocol}/tasks/{task}:subscribe");
        let mut browser =
            Sse::request(&gateway.address("http"), "GET", &path, &[("Last-Event-ID", "0")], b"");
        subscribed_tx.send(()).expect("the agent is running");
        let expected = ["one", "two", "three", "TASK_STATE_COMPLETED"];
        assert_eq!(read_updates(&mut sse, "/result"), expected, "{protocol}");
        assert_eq!(read_updates(&mut browser, ""), expected, "{protocol}");
        agent_thread.join().expect("the agent thread");
    }
}
