//! The server under test: the product's entry point plus a test codec and counters of allocations and conversions.

mod allocator;
mod counting;
mod reversed;

fn main() -> std::process::ExitCode {
    framegate::main()
}
