//! An `AdaptorLayer` that refuses a message, or panics on it, withholds only that message and loses none.

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value};
use harness::matrix::with_optional_listeners;
use harness::messagex::MessageX;
use harness::peers::amqp::args;
use harness::peers::stomp::Stomp;
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use super::{connect, declare, publish, removed_count};
use crate::webhooks::{ALLOW_LOOPBACK, subscribe};

const BODIES: [&str; 4] = ["first", "REFUSE", "PANIC", "last"];

fn start() -> Gateway {
    let options = Options::default().config(ALLOW_LOOPBACK).env("REFUSE_MARKED", "1");
    Gateway::start_with(with_optional_listeners(options))
}

#[test]
fn consumers_with_automatic_acks_leave_refused_messages_in_the_queue() {
    let gateway = start();
    let (mut publisher, queues) = (connect(&gateway), ["consume", "get", "stomp", "messagex"]);
    for queue in queues {
        declare(&mut publisher, queue, &[]);
        for body in BODIES {
            let properties = args().short(property::CONTENT_TYPE).text("text/plain").0;
            publish(&mut publisher, queue, &properties, body.as_bytes());
        }
    }
    let (mut consumer, mut getter) = (connect(&gateway), connect(&gateway));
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
    let pull =
        || http::request(&gateway.address("bunqueue-http"), "GET", "/queues/http/jobs", &[], b"").json();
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
    let (gateway, receiver) = (start(), Receiver::start());
    subscribe(&gateway, &receiver, "t", &json!({}));
    for data in ["PANIC", "last"] {
        let event = json!({"specversion": "1.0", "id": data, "source": "/t", "type": "t", "data": data});
        assert_eq!(http::publish(&gateway.address("http"), "t", &event).status, 202);
    }
    assert_eq!(receiver.post().json()["data"], "last");
}

#[test]
fn bare_data_streams_withhold_refused_messages() {
    let gateway = start();
    let address = gateway.address("http");
    declare(&mut connect(&gateway), "work", &[]);
    for (kind, name) in [("topic", "page"), ("queue", "work")] {
        let mut stream = Sse::open(&address, &format!("{kind}={name}&encoding=data"), &[]);
        let (path, headers) = (format!("/v1/{kind}s/{name}/events"), [("Content-Type", "text/plain")]);
        for body in BODIES {
            assert_eq!(http::request(&address, "POST", &path, &headers, body.as_bytes()).status, 202);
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
    let (address, mut agent) = (gateway.address("http"), connect(&gateway));
    let send = |method: &str, path: &str, body: serde_json::Value| {
        let headers = [("Content-Type", "application/json")];
        http::request(&address, method, path, &headers, body.to_string().as_bytes())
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
