//! The server under test: the product's entry point plus a counting adaptor layer and a test codec.

mod counting;
mod reversed;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    framegate::main()
}
