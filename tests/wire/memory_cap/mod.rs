//! Under a 1 GiB memory cap, large inputs leave the server running and answering other clients.
//!
//! The cap is `RLIMIT_DATA`, which on Linux covers all private writable mappings. An allocation beyond it
//! fails and aborts the server.

mod amplification;
mod crowd;
mod resident;
mod size_limits;

use std::time::Duration;

use harness::amqp_spec::*;
use harness::bunqueue::{self, Bunqueue};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options};
use serde_json::json;

/// The timeout of all reads. An unoptimised server needs minutes for some inputs on a busy machine.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
const MIB: usize = 1 << 20;
const JSON: &str = "application/json";
const EVENT_BATCH: &str = "application/cloudevents-batch+json";

/// Runs `scenario` against a capped server, then checks that an unrelated client is still served.
fn with_capped_server(scenario: impl FnOnce(&Gateway)) {
    // Thread stacks count against the cap, so their number must not depend on the machine.
    let options = Options::default().ulimit("-d 1048576").env("TOKIO_WORKER_THREADS", "2");
    let gateway = Gateway::start_with(harness::matrix::with_optional_listeners(options));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", gateway.pid())).expect("read limits");
    assert!(limits.lines().any(|line| line.starts_with("Max data size") && line.contains("1073741824")));
    let mut bystander = MessageX::connect(&gateway.address("messagex"));
    bystander.declare("bystander");

    scenario(&gateway);

    bystander.publish("bystander", &json!(1));
    assert!(bystander.get("bystander").is_some());
    assert!(!gateway.log().contains("panicked"));
}

/// Publishes a persistent AMQP message with routing key `q` and waits for its confirm.
fn publish(gateway: &Gateway, exchange: &str, content_type: &str, body: &[u8]) {
    let mut client = amqp(gateway);
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client.publish(
        1,
        exchange,
        "q",
        0,
        &args()
            .short(property::CONTENT_TYPE | property::DELIVERY_MODE)
            .text(content_type)
            .octet(MODE_PERSISTENT)
            .0,
        body,
    );
    client.expect_method(BASIC_ACK);
}

fn amqp(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.socket().set_read_timeout(Some(READ_TIMEOUT)).expect("set timeout");
    client
}

fn send_job_packet(gateway: &Gateway, packet: &[u8]) -> std::io::Result<bunqueue::Value> {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    client.socket().set_read_timeout(Some(READ_TIMEOUT))?;
    client.write_packet(packet)?;
    client.try_next_reply()
}

/// Expands the `@` in `template` to a JSON string, so that the result has exactly `len` bytes.
fn with_string(template: &str, len: usize) -> String {
    template.replace('@', &format!("\"{}\"", "x".repeat(len - template.len() - 1)))
}

/// Like `with_string`, but expands to nested arrays, which take over 100 times their size as a JSON tree.
fn with_tiny_values(template: &str, len: usize) -> String {
    const ITEM: &str = "[[[[0]]]],";
    let space = len - template.len() - 2;
    template
        .replace('@', &format!("[{}0{}]", ITEM.repeat(space / ITEM.len()), " ".repeat(space % ITEM.len())))
}
