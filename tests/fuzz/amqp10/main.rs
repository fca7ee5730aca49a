//! libFuzzer entry point of the `amqp10` target. The input is decoded as frames, as a performative and as a message.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    framegate_amqp::fuzz_amqp10(bytes);
});
