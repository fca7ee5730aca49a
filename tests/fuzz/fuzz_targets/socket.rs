//! libFuzzer entry point of the `socket` target.

#![no_main]

use framegate_adaptors as _;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    framegate_fuzz::socket::run(input);
});
