//! The server under test: the product's entry point plus a counting adaptor layer.

mod counting;

fn main() -> std::process::ExitCode {
    framegate::main()
}
