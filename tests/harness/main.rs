//! The server under test: the product's entry point plus the example plugins, a test codec, a test engine and
//! counters of allocations and conversions.

mod allocator;
mod counting;
mod datagrams;
#[path = "../../docs/examples/lines.rs"]
mod lines;
mod memory_engine;
mod packets;
mod probe;
#[path = "../../docs/examples/redis.rs"]
mod redis;
mod refusing;
mod reversed;
#[path = "../../docs/examples/sequence.rs"]
mod sequence;
mod stateful;
#[path = "../../docs/examples/syslog/src/syslog.rs"]
mod syslog;
#[path = "../../docs/examples/tracker.rs"]
mod tracker;

fn main() -> std::process::ExitCode {
    framegate::main()
}
