//! The server with the Kafka engine linked in.

use framegate_storage_kafka as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    framegate::main()
}
