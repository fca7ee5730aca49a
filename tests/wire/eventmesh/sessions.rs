//! EventMesh streaming sessions, with workers that exchange raw frames over lite topics.
//!
//! A lite topic is a named channel inside a parent topic. A turn is one prompt and its streamed reply.

use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::http::{self};
use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::{Value, json};

/// Encodes a frame: magic, version, kind, flags, sequence, attributes and data.
pub(crate) fn encode_frame(
    kind: u8,
    (seq, done): (i32, bool),
    attributes: &[(&str, &str)],
    data: &[u8],
) -> Vec<u8> {
    let length = |bytes: usize| u32::try_from(bytes).expect("length fits in u32").to_be_bytes();
    let mut frame = vec![0xEF, 1, kind, u8::from(done)];
    frame.extend(seq.to_be_bytes());
    frame.extend(&length(attributes.len())[2..]);
    frame.extend(length(data.len()));
    for (name, value) in attributes {
        frame.extend(&length(name.len())[2..]);
        frame.extend(name.as_bytes());
        frame.extend(length(value.len()));
        frame.extend(value.as_bytes());
    }
    frame.extend(data);
    frame
}

/// Decodes the attributes and data of a frame.
fn decode_frame(frame: &[u8]) -> (Vec<(String, String)>, String) {
    let number = |offset: usize, bytes: usize| {
        frame[offset..offset + bytes].iter().fold(0, |n, byte| n << 8 | usize::from(*byte))
    };
    let text = |offset: usize, bytes: usize| {
        String::from_utf8(frame[offset..offset + bytes].to_vec()).expect("a string")
    };
    let mut offset = 14;
    let mut attributes = Vec::new();
    for _ in 0..number(8, 2) {
        let name = number(offset, 2);
        let value = number(offset + 2 + name, 4);
        attributes.push((text(offset + 2, name), text(offset + 6 + name, value)));
        offset += 6 + name + value;
    }
    (attributes, text(offset, number(10, 4)))
}

/// A streaming agent that uses only the binary lite topic routes.
pub(crate) struct Worker {
    address: String,
    id: &'static str,
    /// The parent topics from the registration response.
    parents: Value,
}

/// A prompt that the worker has received.
pub(crate) struct Turn {
    address: String,
    session_id: String,
    prompt: String,
    reply_to: String,
}

impl Worker {
    pub(crate) fn start(gateway: &Gateway, id: &'static str, registration: Value) -> Self {
        let address = gateway.address("eventmesh-http");
        let mut registration = registration;
        registration["agentId"] = json!(id);
        let parents = http::Client::new(&address).send("POST /agent/register", &registration).json();
        assert_eq!(
            http::Client::new(&address).send("POST /agent/ready", &json!({"agentId": id})).json(),
            json!({"status": "ok"})
        );
        Self { address, id, parents }
    }

    /// Waits for the next prompt.
    pub(crate) fn turn(&self) -> Turn {
        let parent = self.parents["parent"].as_str().expect("a parent");
        let path =
            format!("/events/lite/poll-bytes?topic={parent}&lite=agent.{}&max=1&timeoutMs=30000", self.id);
        let frames = http::Client::new(&self.address).fetch(&path).json();
        let bytes = STANDARD.decode(frames[0].as_str().expect("a frame")).expect("valid base64");
        assert_eq!(bytes[..3], [0xEF, 1, 1], "a stream request");
        let (attributes, prompt) = decode_frame(&bytes);
        let attribute =
            |name: &str| attributes.iter().find(|(n, _)| n == name).map(|(_, v)| v.clone()).expect(name);
        Turn {
            address: self.address.clone(),
            session_id: attribute("sid"),
            prompt,
            reply_to: attribute("replyTo"),
        }
    }
}

impl Turn {
    pub(crate) fn send_chunk(&self, seq: i32, text: &str, done: bool) {
        let (parent, lite) = self.reply_to.split_once('#').expect("parent#lite");
        let path = format!("/events/lite/publish-bytes?topic={parent}&lite={lite}");
        let chunk = encode_frame(2, (seq, done), &[("sid", &self.session_id)], text.as_bytes());
        assert_eq!(http::Client::new(&self.address).send_bytes(&format!("POST {path}"), &chunk).status, 202);
    }
}

/// Opens a session and returns its id.
pub(crate) fn open(gateway: &Gateway, client: &str) -> String {
    let body = json!({"clientId": client, "model": "m"});
    let opened = gateway.http_on("eventmesh-http").send("POST /session/open", &body);
    assert_eq!(opened.status, 200, "{}", opened.text());
    opened.json()["sessionId"].as_str().expect("a session").to_owned()
}

fn start_turn(gateway: &Gateway, session: &str, prompt: &str) -> Sse {
    let body = json!({"prompt": prompt, "timeoutMs": 30_000}).to_string();
    let path = format!("/session/stream/{session}");
    let stream = Sse::request(&gateway.address("eventmesh-http"), "POST", &path, &[], body.as_bytes());
    assert_eq!(stream.status, 200);
    stream
}

fn chunks(mut stream: Sse) -> Vec<Value> {
    std::iter::from_fn(|| stream.try_next().expect("read")).map(|event| event.json()).collect()
}

#[test]
fn concurrent_sessions_receive_only_their_own_chunks() {
    let gateway = Gateway::start();
    let worker = Worker::start(&gateway, "raw", json!({"capabilities": ["m"]}));
    let first = open(&gateway, "one");
    let second = open(&gateway, "two");
    assert!(first.starts_with("raw:") && first.len() == 36 && first != second, "{first}");
    for round in ["first", "second"] {
        let streams = [
            start_turn(&gateway, &first, &format!("{round} 1")),
            start_turn(&gateway, &second, &format!("{round} 2")),
        ];
        let turns = [worker.turn(), worker.turn()];
        // Interleave the chunks of both sessions.
        for seq in 0..3 {
            for turn in &turns {
                turn.send_chunk(seq, &format!("{} {seq}", turn.prompt), false);
            }
        }
        turns.iter().for_each(|turn| turn.send_chunk(3, "", true));
        for ((stream, session), number) in streams.into_iter().zip([&first, &second]).zip([1, 2]) {
            let chunks = chunks(stream);
            let texts: Vec<&str> =
                chunks.iter().map(|chunk| chunk["chunk"].as_str().expect("a string")).collect();
            let expected = |seq: u8| format!("{round} {number} {seq}");
            assert_eq!(texts, [&expected(0), &expected(1), &expected(2), ""]);
            assert!(chunks.iter().all(|chunk| chunk["sessionId"] == **session));
            assert_eq!((&chunks[2]["done"], &chunks[3]["done"]), (&json!(false), &json!(true)));
        }
    }
    let address = gateway.address("eventmesh-http");
    let close = |session: &str| {
        http::Client::new(&address).send(&format!("POST /session/close/{session}"), &Value::Null).status
    };
    assert_eq!((close(&first), close(&first)), (200, 404));
    let closed =
        http::Client::new(&address).send(&format!("POST /session/stream/{first}"), &json!({"prompt": "x"}));
    assert_eq!(closed.status, 404);
    assert_eq!(
        http::Client::new(&address).fetch("/session/recommend?clientId=c").json(),
        json!({"instanceUrl": ""})
    );
}

#[test]
fn stale_worker_fails_its_turn_and_is_replaced() {
    let config = "[protocols.eventmesh]\nagent_stale_ms = 5000\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let stale = Worker::start(&gateway, "stale", json!({}));
    let session = open(&gateway, "c");
    let stream = start_turn(&gateway, &session, "hi");
    stale.turn().send_chunk(0, "He", false);
    // The worker sends no heartbeats.
    let chunks = chunks(stream);
    assert_eq!((&chunks[0]["chunk"], chunks.len()), (&json!("He"), 2));
    assert_eq!((&chunks[1]["done"], &chunks[1]["error"]), (&json!(true), &json!("the agent is gone")));
    let address = gateway.address("eventmesh-http");
    let heartbeat = |id: &str| {
        http::Client::new(&address)
            .send("POST /agent/heartbeat", &json!({"agentId": id, "activeSessions": 0}))
            .status
    };
    assert_eq!(heartbeat("stale"), 404);
    let replacement = Worker::start(&gateway, "replacement", json!({}));
    assert_eq!(heartbeat("replacement"), 200);
    let stream = start_turn(&gateway, &open(&gateway, "c"), "hi");
    replacement.turn().send_chunk(0, "Hello", true);
    assert_eq!(self::chunks(stream)[0]["chunk"], "Hello");
    assert_eq!(
        http::Client::new(&address).send("POST /agent/unregister", &json!({"agentId": "replacement"})).status,
        200
    );
    assert_eq!(http::Client::new(&address).send("POST /session/open", &json!({"clientId": "c"})).status, 429);
}

/// Sends more than the socket and the gateway can buffer.
#[test]
fn stalled_client_gets_an_overflow_error() {
    let gateway = Gateway::start();
    let worker = Worker::start(&gateway, "fast", json!({}));
    let stream = start_turn(&gateway, &open(&gateway, "slow"), "tell me everything");
    let turn = worker.turn();
    let text = "x".repeat(32 * 1024);
    thread::scope(|scope| {
        for writer in 0..4 {
            let turn = &turn;
            let text = &text;
            scope.spawn(move || (0..450).for_each(|seq| turn.send_chunk(writer * 450 + seq, text, false)));
        }
    });
    let chunks = chunks(stream);
    let last = chunks.last().expect("chunks");
    assert_eq!((&last["error"], &last["done"], &last["seq"]), (&json!("overflow"), &json!(true), &json!(-1)));
    assert!(chunks.len() > 1024, "buffered chunks are delivered: {}", chunks.len());
}

#[test]
fn session_has_one_subscriber_that_reads_from_the_start() {
    let gateway = Gateway::start();
    let address = gateway.address("eventmesh-http");
    let publish = |seq: i32, text: &str, done: bool| {
        let chunk = json!({"seq": seq, "chunk": text, "done": done, "eventType": "text", "meta": {"n": seq}});
        let response = http::Client::new(&address).send("POST /session/publish/s-1", &chunk);
        assert_eq!((response.status, response.json()), (201, json!({"status": "published"})));
    };
    publish(0, "Hel", false);
    publish(1, "lo", false);
    let subscribe = || Sse::request(&address, "GET", "/session/subscribe/s-1", &[], b"");
    let mut first = subscribe();
    let chunk = first.try_next().expect("read").expect("a chunk").json();
    assert_eq!(
        (&chunk["sessionId"], &chunk["chunk"], &chunk["meta"]),
        (&json!("s-1"), &json!("Hel"), &json!({"n": 0}))
    );
    assert_eq!(subscribe().status, 409);
    publish(2, "", true);
    assert_eq!(chunks(first).len(), 2, "the stream ends after the last chunk");
    assert_eq!(chunks(subscribe()).len(), 3, "a new subscriber reads from the start");
}

#[test]
fn a_json_poll_returns_the_prompts_and_chunks_that_it_consumes() {
    let gateway = Gateway::start();
    let address = gateway.address("eventmesh-http");
    Worker::start(&gateway, "json", json!({}));
    let session = open(&gateway, "c");
    let _stream = start_turn(&gateway, &session, "hi");
    let lite = "?topic=eventmesh.agents&lite=agent.json&timeoutMs=30000";
    let poll = || http::Client::new(&address).fetch(&format!("/events/lite/poll{lite}")).json()[0].take();
    let request = poll();
    assert_eq!(request["type"], "framegate.stream.request");
    assert_eq!((&request["data"]["prompt"], &request["data"]["sid"]), (&json!("hi"), &json!(session)));

    let chunk = encode_frame(2, (0, true), &[("sid", &session)], b"hello");
    let path = format!("/events/lite/publish-bytes{lite}");
    assert_eq!(http::Client::new(&address).send_bytes(&format!("POST {path}"), &chunk).status, 202);
    assert_eq!(poll()["data"]["text"], "hello");
}

#[test]
fn a_poll_does_not_acknowledge_an_event_that_it_cannot_encode() {
    let gateway = Gateway::start();
    let poll = |gateway: &Gateway, route: &str| {
        let path = format!("/events/lite/{route}?topic=p&lite=l&timeoutMs=10000");
        gateway.http_on("eventmesh-http").fetch(&path).json()
    };
    // EventMesh's binary frames limit an attribute to 4 KiB.
    let event =
        json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "note": "x".repeat(5000)});
    gateway.http().publish("p%2Fl", &event);
    assert_eq!(poll(&gateway, "poll-bytes"), json!([]));
    harness::wait_until("the warning", || gateway.log().contains("cannot carry a message").then_some(()));
    assert_eq!(poll(&gateway.restart(), "poll")[0]["id"], "1");
}
