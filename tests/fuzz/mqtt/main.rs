//! libFuzzer entry point of the `mqtt` target. The mounts `mqtt`, `mqtts` and `mqtt-ws` are three clients.

#![no_main]

#[path = "../src/gateway.rs"]
mod gateway;
#[path = "../src/input.rs"]
mod input;

use framegate_mqtt as _;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    gateway::run(bytes);
});
