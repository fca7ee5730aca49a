//! The largest accepted and the first refused input of each protocol.

use std::io::Write;

use harness::amqp_spec::*;
use harness::bunqueue::{Value, encode, map};
use harness::eventmesh::{EventMesh, Generation};
use harness::http;
use harness::messagex::MessageX;
use harness::peers::amqp::args;
use harness::websocket::Ws;

use super::{
    EVENT_BATCH, JSON, MIB, amqp, publish, send_job_packet, with_capped_server, with_string, with_tiny_values,
};

const EVENT: &str = r#"{"specversion":"1.0","id":"1","source":"/","type":"t","data":@}"#;

#[test]
fn amqp_message() {
    with_capped_server(|gateway| {
        let mut client = amqp(gateway);
        client.declare("q");
        publish(gateway, "", "text/plain", &vec![b'x'; 64 * MIB]);
        assert_eq!(client.get("q").unwrap().1.body.len(), 64 * MIB);
        client.publish(1, "", "q", 0, NO_PROPERTIES, &vec![b'x'; 64 * MIB + 1]);
        assert!(client.expect_method(CHANNEL_CLOSE).args.starts_with(&args().short(406).0));
    });
}

#[test]
fn bunqueue_packet() {
    let batch = |last_bytes: usize| {
        let job = |len: usize| map([("data", "x".repeat(len).into())]);
        let mut jobs = vec![job(8 * MIB); 7];
        jobs.push(job(last_bytes));
        encode(&map([("cmd", "PUSHB".into()), ("queue", "q".into()), ("jobs", jobs.into())]))
    };
    let last_bytes = 65 * MIB - batch(MIB).len();
    with_capped_server(|gateway| {
        assert_eq!(send_job_packet(gateway, &batch(last_bytes)).unwrap().get("ids").list().len(), 8);
        let refused = send_job_packet(gateway, &batch(last_bytes + 1));
        assert!(!refused.is_ok_and(|reply| *reply.get("ok") == Value::Bool(true)));
    });
}

#[test]
fn bunqueue_http_body() {
    let template = format!(r#"{{"jobs":[{},{{"data":@}}]}}"#, with_string(r#"{"data":@}"#, 8 * MIB));
    with_capped_server(|gateway| {
        let push = |len| {
            gateway.http_on("bunqueue-http").post_large(
                "/queues/q/jobs/bulk",
                JSON,
                &with_string(&template, len),
            )
        };
        assert_eq!([16 * MIB, 16 * MIB + 1].map(push), [200, 413]);
    });
}

#[test]
fn messagex_packet() {
    let template = r#"{"version":1,"type":"COMMAND","command":"PUBLISH","requestId":"p","payload":{"queueName":"q","body":@}}"#;
    // The delivery must fit into a packet too, so the end of the largest packet is whitespace.
    let packet = with_tiny_values(template, MIB - 4096) + &" ".repeat(4096);
    with_capped_server(|gateway| {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.declare("q");
        client.write_frame(packet.as_bytes()).unwrap();
        client.try_response("p").unwrap().unwrap();
        let _ = client.write_frame((packet + " ").as_bytes());
        assert!(client.try_response("p").is_err(), "the connection should be closed");
    });
}

#[test]
fn eventmesh_packet() {
    let header =
        r#"{"cmd":"ASYNC_MESSAGE_TO_SERVER","seq":"1","properties":{"protocoltype":"eventmeshmessage"}}"#;
    with_capped_server(|gateway| {
        let send = |len: usize| {
            let mut client = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "g");
            let body = with_string(r#"{"topic":"t","body":@}"#, len - 13 - header.len());
            let lengths = [len, header.len()].map(|len| (len as u32).to_be_bytes()).concat();
            let _ = client
                .socket()
                .write_all(&[&b"EventMesh0000"[..], &lengths, header.as_bytes(), body.as_bytes()].concat());
            client.try_read().unwrap()
        };
        assert_eq!(send(4 * MIB).code(), 0);
        assert_eq!(send(4 * MIB + 1).command(), "SERVER_GOODBYE_REQUEST");
    });
}

#[test]
fn http_event() {
    with_capped_server(|gateway| {
        for (listener, path) in
            [("http", "/v1/topics/a/events"), ("eventmesh-http", "/events/publish?topic=b")]
        {
            let send = |len| {
                http::Client::new(&gateway.address(listener)).post_large(
                    path,
                    "application/cloudevents+json",
                    &with_tiny_values(EVENT, len),
                )
            };
            assert_eq!([MIB, MIB + 1].map(send), [202, 413], "{listener}");
        }
    });
}

#[test]
fn cloudevents_batch() {
    let event = |id| with_string(&EVENT.replace(r#""1""#, &format!(r#""{id}""#)), 16 * 1024) + ",";
    let template = format!("[{}{EVENT}]", (2..=1000).map(event).collect::<String>());
    with_capped_server(|gateway| {
        let send =
            |len| gateway.http().post_large("/v1/topics/t/events", EVENT_BATCH, &with_string(&template, len));
        assert_eq!([16 * MIB, 16 * MIB + 1].map(send), [202, 413]);
    });
}

#[test]
fn websocket_message() {
    let template = format!(r#"{{"op":"publish","id":1,"topic":"t","event":{EVENT}}}"#);
    with_capped_server(|gateway| {
        let mut client = Ws::connect(&gateway.address("http"));
        client.send_text(&with_tiny_values(&template, MIB));
        assert_eq!(client.receive().unwrap()["op"], "ok");
        client.send_text(&with_tiny_values(&template, MIB + 1));
        assert_eq!(client.message()["code"], "too_large");
        assert_eq!(client.receive(), Err(1009));
    });
}

#[test]
fn a2a_request() {
    let template = r#"{"message":{"messageId":"m","role":"ROLE_USER","parts":[{"text":@}]},
        "configuration":{"returnImmediately":true,"historyLength":0}}"#;
    with_capped_server(|gateway| {
        let address = gateway.address("http");
        let card = http::Client::new(&address)
            .send_bytes("PUT /a2a/agents/a/card?via=queue", br#"{"name":"a","description":"d"}"#);
        assert!(card.status < 300, "{}", card.text());
        let send =
            |body: String| http::Client::new(&address).post_large("/a2a/agents/a/message:send", JSON, &body);
        assert_eq!(send(with_string(template, 16 * MIB)), 200);
        assert_eq!(send(with_string(template, 16 * MIB + 1)), 413);
        let with_data = template.replace("text", "data").replace(r#""m""#, r#""n""#);
        assert_eq!(send(with_tiny_values(&with_data, 16 * MIB)), 200);
    });
}
