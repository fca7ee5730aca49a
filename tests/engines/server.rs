//! The server with the Kafka engine and the test codec linked in.

#[path = "../harness/reversed.rs"]
mod reversed;

use framegate_storage_kafka as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    framegate::main()
}
