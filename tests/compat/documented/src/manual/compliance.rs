//! The compliance test of docs/guides/plugins.md.

use framegate_adaptor_api::ProtocolPlugin;
use framegate_adaptor_api::compliance::{Scenario, Transcripts, check_scenarios, check_sessions};

#[test]
fn complies() {
    let plugins = [ProtocolPlugin::find("lines").expect("a registered plugin")];
    let queue = Scenario::QUEUE;
    let topic = Scenario::TOPIC;
    let body = Scenario::BODY;
    // The output does not depend on how the input is split, and mutated input causes no panic.
    check_sessions(&plugins, &[Transcripts::new("lines", vec![b"PING\nPUB t x\n".to_vec()])]).assert();
    // Against an in-memory broker: confirmations, refusals, deliveries, acknowledgements and loss notices.
    let scenario = Scenario::new("lines")
        .publishes(format!("PUB {topic} {body}\n"), "OK", "ERR")
        .consumes(format!("CONSUME {queue}\n"), "OK", |_| Some(b"ACK 1\n".to_vec()))
        .subscribes(format!("SUB {topic}\n"), "OK", "LOST");
    check_scenarios(&plugins, &[scenario]).assert();
}
