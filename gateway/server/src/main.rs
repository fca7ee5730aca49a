//! The framegate binary.

use std::process::ExitCode;

/// Messages are allocated on one thread and freed on another, which is slow in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    framegate::main()
}
