//! An `AdaptorLayer` that refuses a message, or panics on it, withholds only that message and loses none.

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::args;
use harness::peers::stomp::Stomp;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use super::{connect, declare, next_body, publish, removed_count};
use crate::eventmesh::sessions::encode_frame;
use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, subscribe};

const BODIES: [&str; 4] = ["first", "REFUSE", "PANIC", "last"];

fn start() -> Gateway {
    start_with(ALLOW_LOOPBACK)
}

fn start_with(config: &str) -> Gateway {
    Gateway::start_with(with_optional_listeners(Options::default().config(config).env("REFUSE_MARKED", "1")))
}

#[test]
fn consumers_with_automatic_acks_leave_refused_messages_in_the_queue() {
    let gateway = start();
    let mut publisher = connect(&gateway);
    let queues = ["consume", "get", "stomp", "messagex"];
    for queue in queues {
        declare(&mut publisher, queue, &[]);
        for body in BODIES {
            let properties = args().short(property::CONTENT_TYPE).text("text/plain").0;
            publish(&mut publisher, queue, &properties, body.as_bytes());
        }
    }
    let mut consumer = connect(&gateway);
    let mut getter = connect(&gateway);
    consumer.consume("consume", "c", NO_ACK);
    let mut stomp = Stomp::connect(&gateway);
    stomp.send("SUBSCRIBE", &[("id", "s"), ("destination", "/amq/queue/stomp")], b"");
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.ok("CONSUME", json!({"queueName": "messagex", "autoAck": true}));
    for body in ["first", "last"] {
        assert_eq!(consumer.delivery().2.body, body.as_bytes());
        getter.send_method(1, BASIC_GET, args().short(0).text("get").octet(1));
        getter.expect_method(BASIC_GET_OK);
        assert_eq!(getter.content().body, body.as_bytes());
        assert_eq!(stomp.expect("MESSAGE").body, body.as_bytes());
        assert_eq!(messagex.delivery()["body"], body);
    }
    for queue in queues {
        wait_until(queue, || (declare(&mut publisher, queue, &[]) == 2).then_some(()));
    }
    wait_until("the automatic acks", || (removed_count(&gateway, "acked") == 8).then_some(()));
    assert_eq!(gateway.metric("framegate_messages_undeliverable_total") as u64, 8);
}

#[test]
fn refused_job_reaches_no_worker_and_ends_in_the_dead_letter_queue() {
    let gateway = start();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let mut refused = Vec::new();
    for queue in ["tcp", "http"] {
        for data in BODIES {
            let fields = [
                ("queue", queue.into()),
                ("data", data.into()),
                ("maxAttempts", 1.into()),
                ("removeOnFail", true.into()),
            ];
            let id = client.ok("PUSH", fields).get("id").clone();
            refused.extend(["REFUSE", "PANIC"].contains(&data).then_some(id));
        }
    }
    let pulled = client.ok("PULLB", [("queue", "tcp".into()), ("count", 4.into()), ("owner", "w".into())]);
    let data: Vec<_> = pulled.get("jobs").list().iter().map(|job| job.get("data").text()).collect();
    assert_eq!((data, pulled.get("tokens").list().len()), (vec!["first", "last"], 2));
    let pull = || gateway.http_on("bunqueue-http").fetch("/queues/http/jobs").json();
    assert_eq!(json!(BODIES.map(|_| pull()["job"]["data"].take())), json!(["first", null, null, "last"]));
    for id in refused {
        let reply: Value = client.ok("GetJob", [("id", id)]);
        assert_eq!(reply.get("job").get("state").text(), "failed");
        let text = String::from_utf8_lossy(&harness::bunqueue::encode(&reply)).into_owned();
        assert!(!text.contains("REFUSE") && !text.contains("PANIC"), "{text}");
    }
}

#[test]
fn webhook_continues_after_a_panic() {
    let gateway = start();
    let receiver = Receiver::start();
    subscribe(&gateway, &receiver, "t", &json!({}));
    for data in ["PANIC", "last"] {
        let event = json!({"specversion": "1.0", "id": data, "source": "/t", "type": "t", "data": data});
        gateway.http().publish("t", &event);
    }
    assert_eq!(receiver.post().json()["data"], "last");
}

#[test]
fn bare_data_streams_withhold_refused_messages() {
    let gateway = start();
    let address = gateway.address("http");
    declare(&mut connect(&gateway), "work", &[]);
    for (kind, name) in [("topic", "page"), ("queue", "work")] {
        let mut stream = Sse::open(&address, &format!("{kind}={name}&encoding=data&ack=auto"), &[]);
        let path = format!("/v1/{kind}s/{name}/events");
        let headers = [("Content-Type", "text/plain")];
        for body in BODIES {
            assert_eq!(
                http::Client::new(&address)
                    .headers(&headers)
                    .send_bytes(&format!("POST {path}"), body.as_bytes())
                    .status,
                202
            );
        }
        assert_eq!([(); 2].map(|()| stream.next_event().data), ["first", "last"], "{kind}");
    }
}

#[test]
fn refused_unroutable_message_is_returned_empty_before_its_confirm() {
    let gateway = start();
    let mut publisher = connect(&gateway);
    for (body, returned) in BODIES.into_iter().zip(["first", "", "", "last"]) {
        publisher.publish(1, "", "missing", MANDATORY, PERSISTENT, body.as_bytes());
        publisher.expect_method(BASIC_RETURN);
        assert_eq!(publisher.content().body, returned.as_bytes());
        publisher.expect_method(BASIC_ACK);
    }
}

#[test]
fn refused_reply_of_an_agent_fails_its_task() {
    let gateway = start();
    let address = gateway.address("http");
    let mut agent = connect(&gateway);
    let send = |method: &str, path: &str, body: serde_json::Value| {
        http::Client::new(&address).send(&format!("{method} {path}"), &body)
    };
    let call = |method: &str, params: serde_json::Value| {
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        send("POST", "/a2a/agents/a", request).json()["result"].take()
    };
    let card = json!({"name": "a", "description": "An agent"});
    assert_eq!(send("PUT", "/a2a/agents/a/card?via=queue", card).status, 200);
    for (id, reply) in [("1", "REFUSE"), ("2", "PANIC")] {
        let message = json!({"messageId": id, "role": "ROLE_USER", "parts": [{"text": "hi"}]});
        let sent =
            call("SendMessage", json!({"message": message, "configuration": {"returnImmediately": true}}));
        let (_, request) = wait_until("the request", || agent.get("a2a/agents/a/requests"));
        let text = |flag| request.text(flag).expect("a property of the request");
        let properties = args().short(property::CORRELATION_ID).text(&text(property::CORRELATION_ID)).0;
        publish(&mut agent, &text(property::REPLY_TO), &properties, reply.as_bytes());
        let task = wait_until("the failure", || {
            let task = call("GetTask", json!({"id": sent["task"]["id"]}));
            (task["status"]["state"] == "TASK_STATE_FAILED").then_some(task)
        });
        assert!(!task.to_string().contains(reply), "{task}");
    }
}

#[test]
fn refused_or_oversized_response_of_a_hook_fails_its_call() {
    let gateway = start_with(
        "limits.message_bytes_max = 8192\n[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.1/32']",
    );
    let address = gateway.address("http");
    let mut caller = connect(&gateway);
    let receiver = Receiver::start();
    let path = format!("/a2a/agents/a/card?hook={}", receiver.url());
    assert_eq!(
        http::Client::new(&address)
            .send(&format!("PUT {path}"), &json!({"name": "a", "description": "An agent"}))
            .status,
        200
    );
    declare(&mut caller, "replies", &[]);
    let responses = [
        ("text/plain", "REJECT".to_owned()),
        ("text/plain", "x".repeat(10_000)),
        ("text/event-stream", "data: REJECT\n\ndata: last\n\n".to_owned()),
    ];
    for (id, (media_type, body)) in responses.into_iter().enumerate() {
        let head = format!("Content-Type: {media_type}\r\n");
        receiver.react(move |_| Reaction::Respond(200, head.clone(), body.clone().into_bytes()));
        let message = json!({"messageId": id.to_string(), "role": "ROLE_USER", "parts": [{"text": "hi"}]});
        let request =
            json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}});
        let response = http::Client::new(&address).send("POST /a2a/agents/a", &request).json();
        assert_eq!(response["error"]["code"], -32006, "{response}");
        assert!(!response.to_string().contains("REJECT"), "{response}");

        // A caller on another protocol has no task, and gets the error as a reply.
        let properties = args().short(property::REPLY_TO).text("replies").0;
        publish(&mut caller, "a2a/agents/a/requests", &properties, b"hi");
        let reply = String::from_utf8(next_body(&mut caller, "replies")).expect("text");
        assert!(reply.contains("The agent failed") && !reply.contains("REJECT"), "{reply}");
    }
}

#[test]
fn management_get_returns_the_other_messages_and_keeps_the_refused_ones() {
    let gateway = start_with("listeners.amqp-http.addr = '127.0.0.1:0'");
    let mut publisher = connect(&gateway);
    declare(&mut publisher, "q", &[]);
    for body in BODIES {
        publish(&mut publisher, "q", PERSISTENT, body.as_bytes());
    }
    let guest = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")];
    for mode in ["ack_requeue_true", "ack_requeue_false"] {
        let options = json!({"count": 2, "ackmode": mode}).to_string();
        let rows = gateway
            .http_on("amqp-http")
            .headers(&guest)
            .send_bytes("POST /api/queues/%2F/q/get", options.as_bytes())
            .json();
        assert_eq!(json!([rows[0]["payload"], rows[1]["payload"]]), json!(["first", "last"]), "{rows}");
    }
    assert_eq!(declare(&mut publisher, "q", &[]), 2);
    assert_eq!(removed_count(&gateway, "acked"), 2);
}

#[test]
fn session_chunks_pass_through_layers_and_a_refused_one_ends_the_stream() {
    let gateway = start();
    let address = gateway.address("eventmesh-http");
    for (seq, text) in ["SECRET", "REFUSE", "last"].into_iter().enumerate() {
        let chunk = json!({"seq": seq, "chunk": text, "done": text == "last"});
        assert_eq!(http::Client::new(&address).send("POST /session/publish/s", &chunk).status, 201);
    }
    let mut stream = Sse::request(&address, "GET", "/session/subscribe/s", &[], b"");
    let [first, second] = [(); 2].map(|()| stream.try_next().expect("read").expect("a chunk").json());
    assert_eq!(json!([first["chunk"], second["error"]]), json!(["masked", "chunks were lost"]));
}

#[test]
fn json_poll_of_session_chunks_passes_through_layers() {
    let gateway = start();
    let address = gateway.address("eventmesh-http");
    let lite = "?topic=p&lite=l&timeoutMs=10000";
    for text in ["SECRET", "REFUSE", "last"] {
        let chunk = encode_frame(2, (0, false), &[("sid", "s")], text.as_bytes());
        let path = format!("/events/lite/publish-bytes{lite}");
        assert_eq!(http::Client::new(&address).send_bytes(&format!("POST {path}"), &chunk).status, 202);
    }
    let mut texts = Vec::new();
    wait_until("the last chunk", || {
        let events = http::Client::new(&address).fetch(&format!("/events/lite/poll{lite}")).json();
        texts.extend(events.as_array()?.iter().map(|event| event["data"]["text"].clone()));
        texts.contains(&json!("last")).then_some(())
    });
    assert_eq!(texts, ["masked", "last"]);
}
