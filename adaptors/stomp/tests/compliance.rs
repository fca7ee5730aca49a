//! The compliance suite, with STOMP's samples and scenarios.

use framegate_adaptor_api::adaptor::{Adaptors, WireMessage};
use framegate_adaptor_api::compliance::{
    Samples, Scenario, Transcripts, check_adaptors, check_scenarios, check_sessions,
};
use framegate_adaptor_api::internal::protocols;

const CONNECT: &str = "CONNECT\naccept-version:1.2\n\n\0";

#[test]
fn the_adaptor_complies() {
    let message =
        |head: &'static str, body: &'static [u8]| WireMessage { head: head.into(), body: body.into() };
    let messages = vec![
        message("", b""),
        message("amqp-message-id:1\ntype:t\ncontent-type:text/plain\npersistent:true\npriority:3\n", b"text"),
        message("correlation-id:c\nreply-to:/reply-queue/q\na\\cb:line\\none\\\\\nce-source:/s\n", b"\0\xff"),
    ];
    check_adaptors(&Adaptors::collect().unwrap(), &[Samples::new("stomp", messages)]).assert();
}

#[test]
fn sessions_do_not_depend_on_fragmentation() {
    let inputs = [
        "\r\nSEND\r\ndestination:/queue/q\r\ncontent-length:3\r\nreceipt:1\r\n\r\na\0b\0\nDISCONNECT\n\n\0",
        "BEGIN\ntransaction:t\nreceipt:1\n\n\0SEND\ndestination:/topic/t\ntransaction:t\n\nx\0\
         COMMIT\ntransaction:t\n\n\0SUBSCRIBE\nid:1\ndestination:/exchange/e/k\nack:client\n\n\0",
    ];
    let inputs = inputs.map(|input| format!("{CONNECT}{input}").into_bytes()).to_vec();
    check_sessions(&protocols().unwrap(), &[Transcripts::new("stomp", inputs)]).assert();
}

#[test]
fn sessions_comply_against_a_broker() {
    let queue = Scenario::QUEUE;
    let topic = Scenario::TOPIC;
    let body = Scenario::BODY;
    let ack = |output: &[u8]| {
        let output = String::from_utf8_lossy(output);
        let id = output.split_once("\nack:")?.1.split_once('\n')?.0;
        Some(format!("ACK\nid:{id}\n\n\0").into_bytes())
    };
    let scenarios = ["stomp", "stomp-ws"].map(|listener| {
        let subscribe = |rest: String| format!("SUBSCRIBE\nid:1\nreceipt:1\n{rest}\n\n\0");
        Scenario::new(listener)
            .handshake(CONNECT, "CONNECTED")
            .publishes(format!("SEND\ndestination:/queue/{queue}\nreceipt:1\n\n{body}\0"), "RECEIPT", "ERROR")
            .consumes(subscribe(format!("destination:/queue/{queue}\nack:client")), "RECEIPT", ack)
            .subscribes(subscribe(format!("destination:/topic/{topic}")), "RECEIPT", "lost messages")
    });
    check_scenarios(&protocols().unwrap(), &scenarios).assert();
}
